//! The commands of `docs/guides/cluster.md`, run as they stand there, but for addresses: its hosts are folders here, each with a loopback address of
//! its own. Those of `docs/guides/kubernetes.md` are run by `make test-kubernetes`.

use anyhow::{Context, Result, ensure};
use ballast_e2e::cluster::free_port;
use ballast_e2e::process::Process;
use ballast_e2e::tiny::{Scene, play};
use std::cell::RefCell;
use std::fs;
use std::path::Path;
use std::time::Duration;

/// What a worker's machine gets of the files of `ballast certs`.
const OF_WORKERS: [&str; 4] = ["ca.pem", "worker.pem", "worker.key", "worker.token"];

/// A step of the software device may take a minute on a busy machine.
const EMULATED: Duration = Duration::from_secs(900);

/// A command of the manual: on which host, and its words.
#[derive(Clone, Debug, PartialEq)]
struct Documented {
    host: String,
    words: Vec<String>,
}

/// Those that have not been run.
struct Manual {
    left: RefCell<Vec<Documented>>,
}

impl Manual {
    fn read() -> Result<Self> {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/guides/cluster.md");
        let text = fs::read_to_string(&path).with_context(|| path.display().to_string())?;
        let mut commands: Vec<Documented> = Vec::new();
        for line in text.replace("\\\n", " ").lines().filter_map(|line| line.strip_prefix("    ")) {
            let (line, _) = line.split_once(" #").unwrap_or((line, ""));
            let (host, line) = line.split_once("$ ").unwrap_or(("", line));
            let Some(line) = line.strip_prefix("ballast ") else { continue };
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            let words = filled_in(words, &commands);
            commands.push(Documented { host: host.to_owned(), words });
        }
        Ok(Self { left: RefCell::new(commands) })
    }

    /// The first command on this host that has these words and has not been run.
    fn command(&self, host: &str, words: &[&str]) -> Result<Vec<String>> {
        let has = |command: &&Documented| {
            command.host == host && words.iter().all(|word| command.words.iter().any(|w| w == word))
        };
        let found = self.left.borrow().iter().find(has).cloned();
        let found = found.with_context(|| format!("no command on {host:?} with {words:?}"))?;
        self.left.borrow_mut().retain(|command| *command != found);
        Ok(found.words)
    }
}

/// `...` stands for the options of the command before it that are not given anew.
fn filled_in(words: Vec<String>, before: &[Documented]) -> Vec<String> {
    let Some(gap) = words.iter().position(|word| word == "...") else { return words };
    let Some(earlier) = before.iter().find(|command| command.words[0] == words[0]) else { return words };
    let given: Vec<&String> = words.iter().filter(|word| word.starts_with("--")).collect();
    let mut filled = words[..gap].to_vec();
    let mut options = earlier.words[1..].iter().peekable();
    while let Some(option) = options.next() {
        let value = options.next_if(|word| !word.starts_with("--"));
        if !given.contains(&option) {
            filled.extend([option].into_iter().chain(value).cloned());
        }
    }
    filled.extend_from_slice(&words[gap + 1..]);
    filled
}

/// The hosts of the manual on this machine.
struct Hosts<'a> {
    scene: &'a Scene,
    port: u16,
}

impl Hosts<'_> {
    /// An argument with addresses that are here: 10.0.0.N is 127.0.0.N, and each host listens on its own alone.
    fn here(&self, host: &str, word: &str) -> String {
        let number: u8 = host.strip_prefix("host-").and_then(|number| number.parse().ok()).unwrap_or(0) + 1;
        let word = word.replace("https://host-0:7070", "https://127.0.0.1:7070");
        let word = word.replace("0.0.0.0:", &format!("127.0.0.{number}:")).replace("10.0.0.", "127.0.0.");
        word.replace(":7070", &format!(":{}", self.port))
    }

    /// Starts a command of the manual in its host's folder.
    fn start(&self, host: &str, words: &[String], more: &[&str]) -> Result<Process> {
        let folder = self.scene.path(if host.is_empty() { "host-0" } else { host });
        let mut command = self.scene.ballast(&words[0]);
        command.args(words[1..].iter().map(|word| self.here(host, word))).args(more).current_dir(folder);
        self.scene.start(&format!("{host} {}", words[0]), &mut command)
    }
}

/// A host with these files; a run file has all that the manual leaves to the user.
fn host(scene: &Scene, name: &str, sections: &str) -> Result<()> {
    let folder = scene.path(name);
    fs::create_dir_all(&folder)?;
    let fixtures = Path::new(env!("CARGO_MANIFEST_DIR")).join("fixtures");
    let text = fs::read_to_string(fixtures.join("tiny.toml"))?;
    let text = text.replace("\"tiny-model\"", &format!("{:?}", fixtures.join("tiny-model")));
    let text = text.replace("\"rows.jsonl\"", &format!("{:?}", fixtures.join("rows.jsonl")));
    let text = text.replace("[cluster]\nbind = \"127.0.0.1:0\"\n", "[cluster]\nworkers = 2\n");
    fs::write(folder.join("run.toml"), format!("{text}\n{sections}"))?;
    Ok(())
}

fn ends_well(process: &mut Process) -> Result<()> {
    let code = process.exit_code_within(EMULATED)?;
    ensure!(code == 0, "ended with {code}:\n{}", process.printed());
    Ok(())
}

#[test]
fn the_manual_works_as_it_is_written() -> Result<()> {
    play(|scene| {
        let manual = Manual::read()?;
        let expected = scene.train("undisturbed", &[])?;
        let hosts = Hosts { scene, port: free_port()? };

        host(scene, "host-0", "")?;
        let mut certs = hosts.start("host-0", &manual.command("host-0", &["certs"])?, &[])?;
        ends_well(&mut certs)?;
        let printed = certs.printed();
        let (_, security) = printed.split_once("[security]\n").context("no section")?;
        let (security, _) = security.split_once("\n\n").context("no end of the section")?;
        host(scene, "host-0", &format!("[security]\n{security}\n"))?;
        let mut coordinator = hosts.start("host-0", &manual.command("host-0", &["coordinator"])?, &[])?;
        let mut workers = Vec::new();
        for name in ["host-1", "host-2"] {
            fs::create_dir(scene.path(name))?;
            for file in OF_WORKERS {
                fs::copy(scene.path("host-0/certs").join(file), scene.path(name).join(file))?;
            }
            workers.push(hosts.start(name, &manual.command(name, &["worker"])?, &[])?);
        }
        ends_well(&mut coordinator)?;
        workers.iter_mut().try_for_each(ends_well)?;
        scene.check_run("host-0/runs/tiny", &expected)?;

        // On one machine.
        let hosts = Hosts { scene, port: free_port()? };
        host(scene, "host-0", "")?;
        let bind = format!("cluster.bind=127.0.0.1:{}", hosts.port);
        let more = ["--set", &bind, "--set", "run.dir=near"];
        let mut coordinator = hosts.start("", &manual.command("", &["coordinator"])?, &more)?;
        let worker = manual.command("", &["worker", "http://127.0.0.1:7070"])?;
        let mut workers = [hosts.start("", &worker, &[])?, hosts.start("", &worker, &[])?];
        ends_well(&mut coordinator)?;
        workers.iter_mut().try_for_each(ends_well)?;
        scene.check_run("host-0/near", &expected)?;

        evaluate(scene, &manual)?;
        on_a_gpu(scene, &manual)?;
        let left = manual.left.borrow();
        ensure!(left.is_empty(), "never run: {left:#?}");
        Ok(())
    })
}

/// Local workers and one on another host give the same answers.
fn evaluate(scene: &Scene, manual: &Manual) -> Result<()> {
    let (hosts, short) = (Hosts { scene, port: free_port()? }, ["--max-new-tokens", "4"]);
    fs::rename(scene.path("host-0/runs/tiny"), scene.path("host-0/runs/my-run"))?;
    fs::write(scene.path("host-0/prompts.csv"), "prompt\nWhy?\n")?;
    ends_well(&mut hosts.start("", &manual.command("", &["evaluate"])?, &short)?)?;
    let local = fs::read(scene.path("host-0/safety/answers.csv"))?;
    fs::remove_dir_all(scene.path("host-0/safety"))?;
    let mut server = hosts.start("host-0", &manual.command("host-0", &["evaluate"])?, &short)?;
    ends_well(&mut hosts.start("host-1", &manual.command("host-1", &["worker"])?, &[])?)?;
    ends_well(&mut server)?;
    ensure!(fs::read(scene.path("host-0/safety/answers.csv"))? == local, "the answers differ");
    Ok(())
}

/// With one worker, whose device may be the only one; emulated where it is in software.
fn on_a_gpu(scene: &Scene, manual: &Manual) -> Result<()> {
    let (doctor, worker) = (manual.command("", &["doctor"])?, manual.command("", &["worker", "cuda:0"])?);
    let hosts = Hosts { scene, port: free_port()? };
    let mut doctor = hosts.start("", &doctor, &[])?;
    if doctor.exit_code()? != 0 {
        println!("skipped: `ballast {}` wants a CUDA device", worker.join(" "));
        return Ok(());
    }
    let security = [
        "certificate=certs/server.pem",
        "private_key=certs/server.key",
        "client_ca=certs/ca.pem",
        "token_file=certs/tokens",
    ];
    let security: Vec<String> = security.iter().map(|setting| format!("security.{setting}")).collect();
    let bind = format!("cluster.bind=127.0.0.1:{}", hosts.port);
    // One step tells whether it works.
    let settings = [bind.as_str(), "run.dir=on-gpu", "cluster.workers=1", "cluster.device=cuda", "train.max_steps=1"];
    let more: Vec<&str> =
        settings.into_iter().chain(security.iter().map(String::as_str)).flat_map(|s| ["--set", s]).collect();
    let words = ["coordinator", "run.toml"].map(str::to_owned);
    let mut coordinator = hosts.start("", &words, &more)?;
    for file in OF_WORKERS {
        fs::copy(scene.path("host-0/certs").join(file), scene.path("host-0").join(file))?;
    }
    let mut worker = hosts.start("", &worker, &[])?;
    ends_well(&mut coordinator)?;
    ends_well(&mut worker)
}
