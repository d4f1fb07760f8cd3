//! A local server that answers as the Hugging Face hub does: small files by way of another path, large ones from another host; and
//! small files compressed, without regard to ranges, for whoever accepts that.

use ballast_hub::Hub;
use serde_json::json;
use sha2::{Digest, Sha256};
use std::collections::{BTreeMap, HashMap};
use std::io::{BufRead, BufReader, Write};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

pub(crate) const TOKEN: &str = "hf_secretsecretsecret";

pub(crate) type Files = BTreeMap<String, Vec<u8>>;

/// What the server does wrong.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) enum Fault {
    #[default]
    None,
    /// Closes the connection in the middle of a weight file.
    CutBody,
    /// Sends a shorter file than it announces.
    ShortFile,
    /// Flips a bit of a weight file.
    WrongBytes,
    /// Announces weights that are larger than any disk.
    Endless,
    /// Announces a redirection to nowhere.
    NoLocation,
    /// Accepts and never answers.
    Silence,
    /// Fails, or refuses, with this status.
    Status(u16),
    /// Has had too many requests, and says how many seconds it wants to be left alone.
    Busy(u32),
    /// Wants a licence accepted.
    Gated,
}

/// A request as the server saw it.
#[derive(Clone, Debug)]
pub(crate) struct Seen {
    pub(crate) method: String,
    pub(crate) path: String,
    pub(crate) range: Option<String>,
    pub(crate) authorization: Option<String>,
    /// Whether it went to the host of large files.
    pub(crate) storage: bool,
}

/// What both hosts know.
struct State {
    /// By `models/owner/name@revision`.
    repositories: BTreeMap<String, Files>,
    private: bool,
    storage: String,
    seen: Mutex<Vec<Seen>>,
    /// And how many requests it concerns.
    fault: Mutex<(Fault, usize)>,
}

pub(crate) struct Server {
    pub(crate) address: String,
    state: Arc<State>,
}

impl Server {
    /// With the model `org/tiny`.
    pub(crate) fn start(files: Files, private: bool) -> Self {
        Self::with([("models/org/tiny@main", files)], private)
    }

    pub(crate) fn with(repositories: impl IntoIterator<Item = (&'static str, Files)>, private: bool) -> Self {
        let [hub, storage] = [(); 2].map(|()| TcpListener::bind("127.0.0.1:0").unwrap());
        let [address, elsewhere] = [&hub, &storage].map(|host| format!("http://{}", host.local_addr().unwrap()));
        let state = Arc::new(State {
            repositories: repositories.into_iter().map(|(name, files)| (name.to_owned(), files)).collect(),
            private,
            storage: elsewhere,
            seen: Mutex::default(),
            fault: Mutex::default(),
        });
        for (listener, storage) in [(hub, false), (storage, true)] {
            let state = Arc::clone(&state);
            std::thread::spawn(move || {
                for stream in listener.incoming().map_while(Result::ok) {
                    let state = Arc::clone(&state);
                    std::thread::spawn(move || state.serve(stream, storage));
                }
            });
        }
        Self { address, state }
    }

    /// Does this wrong from now on.
    pub(crate) fn fail(&self, fault: Fault) {
        self.fail_times(usize::MAX, fault);
    }

    /// Does this wrong with so many requests that it concerns.
    pub(crate) fn fail_times(&self, times: usize, fault: Fault) {
        *self.state.fault.lock().unwrap() = (fault, times);
    }

    pub(crate) fn requests(&self) -> Vec<Seen> {
        self.state.seen.lock().unwrap().clone()
    }

    /// A hub with its cache in `home`, that does not wait long.
    pub(crate) fn hub(&self, home: &Path, more: &[(&str, &str)]) -> Hub {
        let mut variables: HashMap<&str, String> = more.iter().map(|(k, v)| (*k, (*v).to_owned())).collect();
        variables.insert("HF_HOME", home.to_str().unwrap().to_owned());
        variables.entry("HF_ENDPOINT").or_insert_with(|| self.address.clone());
        Hub::from_variables(|name| variables.get(name).cloned()).unwrap().with_pause(Duration::from_millis(1))
    }
}

/// The commit at which a repository's branch is.
pub(crate) fn commit(repository: &str) -> String {
    hex::encode(Sha256::digest(repository))[..40].to_owned()
}

impl State {
    fn serve(&self, mut stream: TcpStream, storage: bool) {
        let mut lines = BufReader::new(stream.try_clone().unwrap()).lines().map_while(Result::ok);
        let Some(first) = lines.next() else { return };
        let mut words = first.split(' ').map(str::to_owned);
        let (method, path) = (words.next().unwrap(), words.next().unwrap_or_default());
        let headers: HashMap<String, String> = lines
            .take_while(|line| !line.is_empty())
            .filter_map(|line| line.split_once(": ").map(|(k, v)| (k.to_lowercase(), v.to_owned())))
            .collect();
        let header = |name: &str| headers.get(name).cloned();
        let (range, authorization) = (header("range"), header("authorization"));
        let seen = Seen { method, path, range, authorization, storage };
        self.seen.lock().unwrap().push(seen.clone());
        if *self.fault.lock().unwrap() == (Fault::Silence, usize::MAX) {
            // Until the client has gone.
            let _ = std::io::copy(&mut stream, &mut std::io::sink());
            return;
        }
        let packs = header("accept-encoding").is_some_and(|accepted| accepted.contains("gzip"));
        let answer = self.answer(&seen, packs);
        let head = answer.windows(4).position(|end| end == b"\r\n\r\n").unwrap() + 4;
        let _ = stream.write_all(if seen.method == "HEAD" { &answer[..head] } else { &answer });
    }

    /// Whether to do this wrong with the request at hand.
    fn fails(&self, concerned: impl Fn(Fault) -> bool) -> Option<Fault> {
        let mut fault = self.fault.lock().unwrap();
        if fault.1 == 0 || !concerned(fault.0) {
            return None;
        }
        fault.1 -= usize::from(fault.1 < usize::MAX);
        Some(fault.0)
    }

    fn answer(&self, seen: &Seen, packs: bool) -> Vec<u8> {
        match self.fails(|fault| matches!(fault, Fault::Status(_) | Fault::Busy(_) | Fault::Gated)) {
            Some(Fault::Busy(seconds)) => {
                return answer("429 Too Many", &[("retry-after", seconds.to_string())], b"", 0);
            }
            Some(Fault::Gated) => return answer("403 Forbidden", &[("x-error-code", "GatedRepo".into())], b"", 0),
            Some(Fault::Status(status)) => return answer(&format!("{status} So"), &[], b"", 0),
            _ => {}
        }
        if self.private && !seen.storage && seen.authorization != Some(format!("Bearer {TOKEN}")) {
            return answer("401 Unauthorized", &[("x-error-code", "RepoNotFound".into())], b"", 0);
        }
        let nothing = || answer("404 Not Found", &[], b"", 0);
        if let Some(asked) = seen.path.strip_prefix("/api/").and_then(|path| path.split_once("/revision/")) {
            let (of, revision) = (asked.0, asked.1.replace("%2F", "/"));
            let found = self.repositories.iter().find(|(name, _)| {
                **name == format!("{of}@{revision}") || name.starts_with(&format!("{of}@")) && commit(name) == revision
            });
            let Some((name, files)) = found else { return nothing() };
            let siblings: Vec<_> = files.keys().map(|f| json!({"rfilename": f})).collect();
            let body = json!({"sha": commit(name), "siblings": siblings}).to_string();
            return answer("200 OK", &[("content-type", "application/json".into())], body.as_bytes(), body.len());
        }
        let found = self.repositories.iter().find_map(|(name, files)| {
            let place = name.split('@').next()?.trim_start_matches("models/").to_owned();
            let resolved = format!("/{place}/resolve/{}/", commit(name));
            let near = format!("/near/{}/", commit(name));
            let (file, near) = match seen.path.strip_prefix(&resolved) {
                Some(file) => (file, false),
                None => (seen.path.strip_prefix(&near)?, true),
            };
            let file = file.replace("%20", " ");
            files.get_key_value(&file).map(|(file, content)| (commit(name), file, content, near))
        });
        let Some((commit, name, content, near)) = found else { return nothing() };
        let large = [".safetensors", ".gguf", ".parquet"].iter().any(|ending| name.ends_with(ending));
        let sha256 = hex::encode(Sha256::digest(content));
        // Of small files it is the hash that git has for them.
        let etag = if large { &*sha256 } else { &sha256[..40] };
        let mut headers = vec![("x-repo-commit", commit.clone()), ("etag", format!("\"{etag}\""))];
        if !near {
            let host = if large { &*self.storage } else { "" };
            if large {
                headers.push(("x-linked-etag", format!("\"{etag}\"")));
                let endless = self.fails(|fault| fault == Fault::Endless).map(|_| 1 << 60);
                headers.push(("x-linked-size", endless.unwrap_or(content.len()).to_string()));
            }
            if self.fails(|fault| large && fault == Fault::NoLocation).is_none() {
                headers.push(("location", format!("{host}/near/{commit}/{}", name.replace(' ', "%20"))));
            }
            return answer(if large { "302 Found" } else { "307 Temporary Redirect" }, &headers, b"", 0);
        }
        if packs && !large {
            headers.push(("content-encoding", "gzip".into()));
            return answer("200 OK", &headers, b"packed", 6);
        }
        self.content(seen, content, headers, large)
    }

    fn content(&self, seen: &Seen, content: &[u8], mut headers: Vec<(&str, String)>, large: bool) -> Vec<u8> {
        let from =
            seen.range.as_ref().map(|range| range["bytes=".len()..].trim_end_matches('-').parse::<usize>().unwrap());
        let mut body = content[from.unwrap_or(0)..].to_vec();
        let status = if from.is_some() { "206 Partial Content" } else { "200 OK" };
        if let Some(from) = from {
            headers.push(("content-range", format!("bytes {from}-{}/{}", content.len() - 1, content.len())));
        }
        let announced = body.len();
        let get = large && announced > 1 && seen.method == "GET";
        match self.fails(|fault| get && matches!(fault, Fault::CutBody | Fault::ShortFile | Fault::WrongBytes)) {
            Some(Fault::CutBody) => body.truncate(announced / 2),
            Some(Fault::ShortFile) => {
                body.truncate(announced / 2);
                return answer(status, &headers, &body, body.len());
            }
            Some(Fault::WrongBytes) => body[announced - 1] ^= 1,
            _ => {}
        }
        answer(status, &headers, &body, announced)
    }
}

fn answer(status: &str, headers: &[(&str, String)], body: &[u8], length: usize) -> Vec<u8> {
    let mut out = format!("HTTP/1.1 {status}\r\nconnection: close\r\ncontent-length: {length}\r\n");
    headers.iter().for_each(|(k, v)| out.push_str(&format!("{k}: {v}\r\n")));
    [out.as_bytes(), b"\r\n", body].concat()
}
