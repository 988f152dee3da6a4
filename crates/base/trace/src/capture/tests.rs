//! Converts seeded captures. `tests/python/scripts/test_tracing.py` has the cases for a master's captures.

use std::fmt::{Arguments, Write};
use std::fs;

use base64::prelude::{BASE64_STANDARD, Engine};
use serde_json::json;

use super::{convert, convert_application};
use crate::redaction::Redaction;
use crate::{History, Trace, page};

#[test]
fn any_run_gives_a_valid_trace_and_a_log_without_control_characters() {
    for capture in (0..SEEDS).map(mixed_run).chain([String::new()]) {
        let (trace, log) = converted(&capture);
        let count = |name| trace.matches(&format!(r#""event":"{name}""#)).count();
        assert_eq!(count("send"), count("receive") + count("drop"), "{capture}");
        assert!(
            !log.contains(|it: char| it.is_control() && it != '\n' && it != '\t' || it == '\u{202e}'),
            "{log}"
        );
    }
}

#[test]
fn a_run_beyond_the_limits_says_what_it_omits() {
    let (trace, log) = converted(&run_beyond_the_limits());
    for text in [
        "omitted: Only the first 500 of 510 connections are marked.",
        "of 15300 messages of kind ping are shown. The others are repeats.",
        "omitted: 100 chunks of server n10's output are not shown.",
        "omitted: 100 changes of server n10's state are not shown.",
        r#""text":"state: {}""#,
        r#""kind":"other""#,
    ] {
        assert!(trace.contains(text), "{text}");
    }
    assert!(log.contains(" lines are omitted]\n") && log.len() < (8 << 20) + 100);
}

#[test]
fn a_link_in_place_of_a_result_is_not_followed() {
    let folder = tempfile::tempdir().unwrap();
    let target = folder.path().join("target");
    for name in ["log.txt", "run.jsonl"] {
        std::os::unix::fs::symlink(&target, folder.path().join(name)).unwrap();
    }
    convert(folder.path()).unwrap();
    assert_eq!(fs::read_to_string(folder.path().join("run.jsonl")).unwrap().lines().count(), 2);
    assert!(!target.exists());
}

#[test]
fn a_long_story_has_every_request_and_the_output_of_the_one_that_fails() {
    const COUNT: usize = 10_100;
    let mut run = Run::new(0);
    for number in 0..COUNT {
        let status = if number == COUNT / 2 { 500 } else { 200 };
        let request = format!("GET /orders/{number} HTTP/1.1\r\nHost: n1\r\n\r\n");
        let reply = format!("HTTP/1.1 {status} X\r\nContent-Length: 0\r\n\r\n");
        for (from, to, data) in [(3, 2, request), (2, 3, reply)] {
            let ends = format!(r#""link": 1, "from": {from}, "to": {to}"#);
            run.add("write", format_args!(r#"{ends}, "data": "{}""#, BASE64_STANDARD.encode(&data)));
            run.add("deliver", format_args!(r#"{ends}, "size": {}"#, data.len()));
            if to == 2 {
                run.print(2, &format!("order {number} gets {status}\n"));
            }
        }
    }
    let folder = tempfile::tempdir().unwrap();
    fs::write(folder.path().join("run.capture"), run.text).unwrap();
    let story = convert_application(folder.path(), &Redaction::default()).unwrap().unwrap();
    let data = json!(story);
    assert_eq!(data["exchanges"].as_array().unwrap().len(), COUNT);
    assert_eq!(data["kinds"], json!(["GET /orders/N", "HTTP 200", "HTTP 500"]));

    let history = History::of(Trace::read(&[folder.path().join("run.jsonl")]).unwrap());
    let mut html = Vec::new();
    page::write_story(&history, ("", ""), &story, &mut html).unwrap();
    let html = String::from_utf8(html).unwrap();
    assert!(html.contains("order 5050 gets 500") && !html.contains("order 4000 gets"));
    assert!(html.len() < 5 << 20, "{} bytes", html.len());
}

#[test]
fn the_story_accepts_any_run_and_leaves_the_log_as_it_is() {
    for seed in 0..SEEDS {
        let folders = [(); 2].map(|()| tempfile::tempdir().unwrap());
        for folder in &folders {
            fs::write(folder.path().join("run.capture"), mixed_run(seed)).unwrap();
        }
        convert(folders[0].path()).unwrap();
        convert_application(folders[1].path(), &Redaction::default()).unwrap();
        let [lab, application] = folders.map(|folder| fs::read(folder.path().join("log.txt")).unwrap());
        assert_eq!(lab, application);
    }
}

/// The trace and the log.
fn converted(capture: &str) -> (String, String) {
    let folder = tempfile::tempdir().unwrap();
    let path = |name| folder.path().join(name);
    fs::write(path("run.capture"), capture).unwrap();
    convert(folder.path()).unwrap();
    assert!(!path("run.capture").exists());
    assert!(Trace::read(&[path("run.jsonl")]).unwrap().remarks.is_empty());
    (fs::read_to_string(path("run.jsonl")).unwrap(), fs::read_to_string(path("log.txt")).unwrap())
}

/// A run with a few connections, and with faults and output in between.
fn mixed_run(seed: usize) -> String {
    let mut run = Run::new(seed);
    for link in 0..=run.below(8) {
        // In every other run, all connections have the same protocol.
        let protocol = if seed.is_multiple_of(2) { seed / 2 } else { run.below(PROTOCOLS) } % PROTOCOLS;
        run.connection(link, protocol);
    }
    run.text + r#"{"event": "wri"#
}

/// A run with too many messages, kinds, connections, notes and bytes of log.
fn run_beyond_the_limits() -> String {
    let mut run = Run::new(0);
    for link in 0..510 {
        let ends = format!(r#""link": {link}, "from": {}, "to": 3"#, link % 3);
        let mut lines = format!("kind{} {link}\n", link % 30) + &"ping\n".repeat(30);
        lines.extend((0..10).map(|_| ["a 1\n", "a 2\n", "b\n"][run.below(3)]));
        run.add("open", format_args!(r#"{ends}, "port": 80"#));
        run.add("write", format_args!(r#"{ends}, "data": "{}""#, BASE64_STANDARD.encode(&lines)));
        run.add("deliver", format_args!(r#"{ends}, "size": {}"#, lines.len() - link % 7));
    }
    let states = (0..2100).map(|term| format!("{{\"state\": {{\"term\": {term}}}}}\nline {term}\n"));
    for chunk in states.collect::<Vec<_>>().chunks(7) {
        run.print(1, &chunk.concat());
    }
    // Each of these characters takes six bytes in the log.
    run.print(2, &format!("{}\n", "\u{80}".repeat(3000)).repeat(480));
    run.text
}

struct Run {
    text: String,
    at_us: usize,
    random: u64,
    datagrams: usize,
}

impl Run {
    fn new(seed: usize) -> Self {
        let mut run = Self { text: String::new(), at_us: 0, random: seed as u64, datagrams: 0 };
        run.add("origin", format_args!(r#""unix_ns": 1700000000123456789"#));
        run.add("names", format_args!(r#""names": {{"0": "n2", "1": "n10", "2": "n1", "3": "n1-client"}}"#));
        for server in 0..4 {
            run.add("start", format_args!(r#""server": {server}"#));
        }
        run
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random =
            self.random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        usize::try_from(self.random >> 33).unwrap() % bound
    }

    fn pick<T: Copy>(&mut self, items: &[T]) -> T {
        items[self.below(items.len())]
    }

    fn add(&mut self, event: &str, fields: Arguments<'_>) {
        self.at_us += self.pick(&[0, 0, 0, 1, 700, 30_000]);
        let (seconds, micros) = (self.at_us / 1_000_000, self.at_us % 1_000_000);
        writeln!(self.text, r#"{{"event": "{event}", "at": {seconds}.{micros:06}, {fields}}}"#).unwrap();
    }

    fn print(&mut self, server: usize, text: &str) {
        let stream = self.pick(&["err", "err", "err", "out"]);
        self.add(
            "stderr",
            format_args!(r#""server": {server}, "stream": "{stream}", "text": {}"#, json!(text)),
        );
    }

    fn connection(&mut self, link: usize, protocol: usize) {
        let (from, to) = (self.below(4), self.below(4));
        let ends = format!(r#""link": {link}, "from": {from}, "to": {to}"#);
        if self.below(10) > 0 {
            self.add("open", format_args!(r#"{ends}, "port": 700{to}"#));
        }
        let (count, splits) = (1 + self.below(8), self.below(3) == 0);
        let (mut unwritten, mut in_transit) = (Vec::new(), 0);
        for index in 1..=count {
            unwritten.extend(self.message(protocol));
            let size =
                if splits && index < count { self.below(unwritten.len() + 1) } else { unwritten.len() };
            let data = BASE64_STANDARD.encode(unwritten.drain(..size));
            self.add("write", format_args!(r#"{ends}, "data": "{data}""#));
            in_transit += size;
            self.disturb();
            let sizes = [in_transit, in_transit, in_transit.saturating_sub(1), self.below(in_transit + 1)];
            let size = self.pick(&sizes);
            self.add("deliver", format_args!(r#"{ends}, "size": {size}"#));
            in_transit -= size;
        }
        if self.below(2) == 0 {
            self.add("close", format_args!(r#""link": {link}, "why": "reset""#));
        }
    }

    fn message(&mut self, protocol: usize) -> Vec<u8> {
        let payload = match protocol {
            0..3 => self.json(0).into_bytes(),
            3..6 => self.words().into_bytes(),
            _ => self.payload(),
        };
        let size = payload.len();
        let fixed = |size: usize, width: usize| size.to_be_bytes()[size_of::<usize>() - width..].to_vec();
        let (prefix, suffix): (Vec<u8>, &str) = match protocol {
            0 | 3 | 6 => (Vec::new(), ""),
            1 | 4 => (Vec::new(), self.pick(&["\n", "\n", "\r\n", "\n\n"])),
            2 | 5 => (Vec::new(), "\0"),
            7 => (fixed(size, 2), ""),
            8 => (fixed(size + 4, 4), ""),
            9 => (size.to_le_bytes().to_vec(), ""),
            10 if size < 128 => (fixed(size, 1), ""),
            10 => ([fixed(size | 128, 1), fixed(size >> 7, 1)].concat(), ""),
            11 => (format!("{size}{}", self.pick(&["-", ":", "\n", "\r\n", "   "])).into(), ""),
            12 => (format!("{size:06}").into(), ""),
            13 => (format!("{}frame a b 1 {size}\n", self.pick(&["", "ping 7\n"])).into(), ""),
            14 => (format!("{}\r\nContent-Length: {size}\r\n\r\n", self.pick(START_LINES)).into(), ""),
            15 if self.below(2) == 0 => {
                (format!("{size:x};a=b\r\n").into(), self.pick(&["\r\n", "\r\n0\r\n\r\n"]))
            }
            15 => {
                (format!("PUT / HTTP/1.1\r\nTransfer-Encoding: chunked\r\n\r\n{size:x}\r\n").into(), "\r\n")
            }
            16 => (format!("{}\r\nHost: x\r\n\r\n", self.pick(START_LINES)).into(), ""),
            17 => (format!("*3\r\n$3\r\nset\r\n:1\r\n${size}\r\n").into(), "\r\n"),
            _ => return self.pick(RESP).into(),
        };
        let mut message = [&prefix, &payload, suffix.as_bytes()].concat();
        if self.below(25) == 0 && !message.is_empty() {
            message.remove(self.below(message.len()));
        }
        message
    }

    fn payload(&mut self) -> Vec<u8> {
        match self.below(12) {
            0 => {
                (0..self.pick(&[0, 3, 20, 300])).map(|_| self.pick(b"\0\x01\x02\n a1\x80\xc3\xff")).collect()
            }
            1 => b"java \xc0\x80 \xed\xa0\xbd\xed\xb8\x80".to_vec(),
            2..7 => self.json(0).into_bytes(),
            _ => self.words().into_bytes(),
        }
    }

    fn words(&mut self) -> String {
        let text: String = (0..=self.below(5)).map(|_| self.pick(WORDS)).collect();
        if self.below(60) == 0 { text.repeat(4100 / text.len()) } else { text }
    }

    fn json(&mut self, depth: usize) -> String {
        let count = self.below(4);
        match if depth == 0 { self.below(3) } else { self.below(4 + 2 * depth) } {
            0 => format!("[{}]", (0..count).map(|_| self.json(depth + 1)).collect::<Vec<_>>().join(" ,")),
            1 | 2 => {
                let first = self.below(KEYS.len());
                let field =
                    |index| format!(r#""{}": {}"#, KEYS[(first + index) % KEYS.len()], self.json(depth + 1));
                format!("{{{}}}", (0..count).map(field).collect::<Vec<_>>().join(","))
            }
            3 | 4 => json!(self.words()).to_string(),
            _ => self.pick(SCALARS).to_owned(),
        }
    }

    /// Adds an event that does not belong to a connection.
    fn disturb(&mut self) {
        let server = self.below(4);
        match self.below(16) {
            0 | 1 => {
                let event = self.pick(&["start", "start", "died"]);
                self.add(event, format_args!(r#""server": {server}"#));
            }
            2 | 3 => {
                let text = self.pick(&[
                    "pause n1",
                    "pause n2",
                    "resume n1",
                    "resume n2",
                    r"n1 lost a\nn1 lost b\r\n",
                ]);
                self.add("fault", format_args!(r#""line": 0, "text": "{text}""#));
            }
            4 => {
                let (event, text) = (self.pick(&["sent", "heard"]), json!(self.words()));
                self.add(event, format_args!(r#""server": {server}, "text": {text}"#));
            }
            5 | 6 => {
                let (side, is_exact) = (self.below(4), self.below(2) == 0);
                let all = (0..16).map(|pair| (pair / 4, pair % 4)).filter(|(from, to)| from != to);
                let pairs: Vec<_> = all
                    .filter(
                        |&(from, to)| {
                            if is_exact { (from < side) != (to < side) } else { self.below(2) == 0 }
                        },
                    )
                    .collect();
                self.add("cut", format_args!(r#""pairs": {}"#, json!(pairs)));
            }
            7 | 8 => {
                self.datagrams += 1;
                let (id, data) = (self.datagrams, BASE64_STANDARD.encode(self.payload()));
                self.add(
                    "datagram",
                    format_args!(r#""id": {id}, "from": {server}, "to": 0, "data": "{data}""#),
                );
                let id = id - self.below(2);
                self.add("arrive", format_args!(r#""id": {id}"#));
            }
            9 if self.below(3) == 0 => {
                let event = self.pick(&["finish", "truncated", "output_truncated"]);
                self.add(event, format_args!(r#""line": 0"#));
            }
            9..12 => {
                let mut line = format!("{{\"state\": {}}}\n", self.json(0));
                if self.below(20) == 0 {
                    let value = self.pick(WORDS).repeat(10);
                    let fields = (0..26).map(|index| (format!("{index:é<50}"), json!(value.repeat(index))));
                    line = format!("{}\n", json!({"state": fields.collect::<serde_json::Map<_, _>>()}));
                }
                self.print(server, &line);
            }
            _ => {
                for _ in 0..4 {
                    let text = if self.below(3) == 0 { self.words() } else { self.pick(OUTPUT).to_owned() };
                    self.print(server, &text);
                }
            }
        }
    }
}

const SEEDS: usize = 76;
const PROTOCOLS: usize = 19;
#[rustfmt::skip]
const WORDS: &[&str] = &[
    "ping", "P1a", "vote-request", "-x2", " ", " ", "17", "5 ", "|", "=", ":", "_", "\t", "\"", "\\", "grüße",
    "😀", "type", "msg_type=ack-1", " Kind : 'put'", "a_very_long_type=no", "{'from': 1, ", "[",
    "\u{a0}", "\n",
];
const KEYS: &[&str] = &["type", "from", "Msg_Type", "t", "body", "@op", "term", "P2b", "data", "17", "cmd"];
#[rustfmt::skip]
const SCALARS: &[&str] = &[
    "3", "-4", "-0", "1.50", "1E3", "1e-7", "2.5e+20", "1e999", "123456789012345678901234567890",
    "true", "false", "null", "NaN", "-Infinity", "01", r#""7""#, r#""""#,
    r#""\u00fc\ud83d\ude00\/\b""#, r#""\ud800""#, "\"a\tb\"",
];
const START_LINES: &[&str] =
    &["PUT /k?v=1 HTTP/1.1", "GET / HTTP/1.0", "HTTP/1.1 200 OK", "HTTP/1.1 204 No Content"];
#[rustfmt::skip]
const RESP: &[&str] = &[
    "+OK\r\n", "-ERR no\r\n", "$-1\r\n", "_\r\n", "*0\r\n", "*2\r\n", "%1\r\n+a b\r\n$0\r\n\r\n",
    "$2\r\n\0é\r\n", "REDIS",
];
#[rustfmt::skip]
const OUTPUT: &[&str] = &[
    "Traceback (most recent call last):\n", "  File \"a.py\", line 1\n    main()\n", "KeyError: 1\r\n",
    "\n", " \n", "unfinished ", "\u{1b}[31mred\r\u{202e}\u{200b}\u{200d}\u{ffff}\u{85}\u{1c}\n",
    "{\"state\": {}, \"more\": 1}\n",
];
