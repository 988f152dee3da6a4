//! Messages to and from the tester: one JSON object per line on standard input and output.
//!
//! Sending does not wait for the receiver. Messages between nodes may be delayed, reordered or lost, and are
//! not sent again. Print debug output to standard error only.

use std::collections::{BTreeMap, HashMap};
use std::io::{self, BufRead};
use std::sync::mpsc::{self, Receiver, RecvTimeoutError};
use std::thread;
use std::time::{Duration, Instant};

use crate::json::Json;

// Error codes.
pub const TIMEOUT: i64 = 0;
pub const NOT_SUPPORTED: i64 = 10;

pub struct Message {
    pub src: String,
    pub body: Json,
}

impl Message {
    /// The body's `type`.
    pub fn kind(&self) -> &str {
        self.body["type"].as_str().unwrap_or_default()
    }
}

pub enum Event<C, T> {
    Request(Message),
    /// The value that was passed to `rpc`, and the reply's body.
    Reply(C, Json),
    Timer(T),
}

enum Deadline<T> {
    Call(i64),
    Timer(T),
}

/// `C` and `T` are your types for telling calls and timers apart.
pub struct Node<C, T> {
    /// `init` sets `id` and `node_ids` before the first request is delivered.
    pub id: String,
    pub node_ids: Vec<String>,
    lines: Receiver<String>,
    calls: HashMap<i64, C>,
    deadlines: BTreeMap<(Instant, i64), Deadline<T>>,
    last_id: i64,
}

impl<C, T> Node<C, T> {
    pub fn new() -> Self {
        let (sender, lines) = mpsc::channel();
        thread::spawn(move || {
            io::stdin().lock().lines().try_for_each(|line| sender.send(line.expect("cannot read a message")))
        });
        let (calls, deadlines) = (HashMap::new(), BTreeMap::new());
        Node { id: String::new(), node_ids: Vec::new(), lines, calls, deadlines, last_id: 0 }
    }

    pub fn send(&self, dest: &str, body: Json) {
        println!(
            "{}",
            Json::object([("src", self.id.as_str().into()), ("dest", dest.into()), ("body", body)])
        );
    }

    /// The reply's type is the request's type plus `_ok`, unless the body has a type.
    pub fn reply(&self, request: &Message, mut body: Json) {
        if body["type"] == Json::Null {
            body.set("type", format!("{}_ok", request.kind()));
        }
        body.set("in_reply_to", request.body["msg_id"].clone());
        self.send(&request.src, body);
    }

    /// Replies that the request's type is not supported.
    pub fn reject(&self, request: &Message) {
        let mut body = error(NOT_SUPPORTED);
        body.set("text", format!("no handler for {}", request.kind()));
        self.reply(request, body);
    }

    /// Delivers `Event::Reply` exactly once: with the reply, or after the timeout with an error of code
    /// `TIMEOUT`. A request that has timed out may still take effect.
    pub fn rpc(&mut self, dest: &str, mut body: Json, timeout: Duration, call: C) {
        self.last_id += 1;
        self.calls.insert(self.last_id, call);
        self.deadlines.insert((Instant::now() + timeout, self.last_id), Deadline::Call(self.last_id));
        body.set("msg_id", self.last_id);
        self.send(dest, body);
    }

    /// Delivers `Event::Timer(timer)` once, after the delay. For a periodic timer, call this again then.
    pub fn after(&mut self, delay: Duration, timer: T) {
        self.last_id += 1;
        self.deadlines.insert((Instant::now() + delay, self.last_id), Deadline::Timer(timer));
    }

    /// Waits for the next event. Returns `None` when standard input ends.
    pub fn next_event(&mut self) -> Option<Event<C, T>> {
        loop {
            let now = Instant::now();
            let event = match self.deadlines.keys().next().copied() {
                Some(key @ (due, _)) if due <= now => match self.deadlines.remove(&key)? {
                    Deadline::Call(msg_id) => self.finish(msg_id, error(TIMEOUT)),
                    Deadline::Timer(timer) => Some(Event::Timer(timer)),
                },
                Some((due, _)) => match self.lines.recv_timeout(due - now) {
                    Ok(line) => self.dispatch(&line),
                    Err(RecvTimeoutError::Timeout) => None,
                    Err(RecvTimeoutError::Disconnected) => return None,
                },
                None => self.dispatch(&self.lines.recv().ok()?),
            };
            if event.is_some() {
                return event;
            }
        }
    }

    fn dispatch(&mut self, line: &str) -> Option<Event<C, T>> {
        let fields = Json::parse(line).unwrap_or_else(|| panic!("not JSON: {line}"));
        let message = Message { src: fields["src"].as_str()?.to_owned(), body: fields["body"].clone() };
        if message.body.get("in_reply_to").is_some() {
            return self.finish(message.body["in_reply_to"].as_i64()?, message.body);
        }
        if message.kind() != "init" {
            return Some(Event::Request(message));
        }
        self.id = message.body["node_id"].as_str()?.to_owned();
        let ids = message.body["node_ids"].as_array()?;
        self.node_ids = ids.iter().filter_map(Json::as_str).map(str::to_owned).collect();
        self.reply(&message, Json::object([]));
        None
    }

    fn finish(&mut self, msg_id: i64, body: Json) -> Option<Event<C, T>> {
        Some(Event::Reply(self.calls.remove(&msg_id)?, body))
    }
}

fn error(code: i64) -> Json {
    Json::object([("type", "error".into()), ("code", code.into())])
}
