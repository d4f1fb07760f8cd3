//! An OpenAI-compatible endpoint on loopback that replies as a test says.
#![allow(dead_code, reason = "the tests of requests and those of whole processes each need a part")]

use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

/// A request as the endpoint saw it.
#[derive(Clone, Debug)]
pub(crate) struct Request {
    /// Its number, from 0.
    pub(crate) number: usize,
    pub(crate) path: String,
    pub(crate) authorization: Option<String>,
    pub(crate) body: Value,
}

impl Request {
    /// The answer that is to be judged.
    pub(crate) fn answer(&self) -> String {
        let question = self.body["messages"][0]["content"].as_str().unwrap();
        let judged: Value = serde_json::from_str(question.lines().next_back().unwrap()).unwrap();
        judged["answer"].as_str().unwrap().to_owned()
    }
}

/// The endpoint.
pub(crate) struct Endpoint {
    /// For `--judge`.
    pub(crate) url: String,
    seen: Arc<Mutex<Vec<Request>>>,
}

impl Endpoint {
    /// Replies to each request, on a thread of its own, with a status line with headers, and a body.
    pub(crate) fn start(reply: impl Fn(&Request) -> (String, String) + Send + Sync + 'static) -> Self {
        Self::on(TcpListener::bind("127.0.0.1:0").unwrap(), reply)
    }

    /// The same on a port that is already taken for it.
    pub(crate) fn on(
        listener: TcpListener,
        reply: impl Fn(&Request) -> (String, String) + Send + Sync + 'static,
    ) -> Self {
        let url = format!("http://{}/v1", listener.local_addr().unwrap());
        let (seen, reply) = (Arc::new(Mutex::new(Vec::new())), Arc::new(reply));
        let log = Arc::clone(&seen);
        std::thread::spawn(move || {
            for stream in listener.incoming().map_while(Result::ok) {
                let (log, reply) = (Arc::clone(&log), Arc::clone(&reply));
                std::thread::spawn(move || serve(stream, &log, &*reply));
            }
        });
        Self { url, seen }
    }

    /// All requests so far.
    pub(crate) fn seen(&self) -> Vec<Request> {
        self.seen.lock().unwrap().clone()
    }
}

fn serve(mut stream: TcpStream, log: &Mutex<Vec<Request>>, reply: &dyn Fn(&Request) -> (String, String)) {
    let mut reader = BufReader::new(stream.try_clone().unwrap());
    let mut lines = reader.by_ref().lines().map_while(Result::ok);
    let Some(first) = lines.next() else { return };
    let headers: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
    let header = |wanted: &str| {
        let named = headers.iter().filter_map(|line| line.split_once(": "));
        named.filter(|(name, _)| name.eq_ignore_ascii_case(wanted)).map(|(_, value)| value.to_owned()).next()
    };
    let mut body = vec![0; header("content-length").unwrap().parse().unwrap()];
    reader.read_exact(&mut body).unwrap();
    let request = {
        let mut log = log.lock().unwrap();
        let path = first.split(' ').nth(1).unwrap().to_owned();
        let (number, body) = (log.len(), serde_json::from_slice(&body).unwrap());
        log.push(Request { number, path, authorization: header("authorization"), body });
        log[number].clone()
    };
    let (head, body) = reply(&request);
    // Whoever has waited too long is gone.
    let _ = write!(stream, "HTTP/1.1 {head}\r\nconnection: close\r\ncontent-length: {}\r\n\r\n{body}", body.len());
}

/// A reply of the model, for 400 tokens read and 20 written.
pub(crate) fn says(text: &str) -> (String, String) {
    let body = json!({
        "choices": [{ "index": 0, "message": { "role": "assistant", "content": text }, "finish_reason": "stop" }],
        "usage": { "prompt_tokens": 400, "completion_tokens": 20, "total_tokens": 420 },
    });
    ("200 OK\r\ncontent-type: application/json".into(), body.to_string())
}
