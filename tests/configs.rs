//! Tests the example configurations: they are valid, and their agents behave as docs/build/configurations.md
//! describes.
//!
//! The agents run in a test host without boxes or a network, where every message arrives immediately and in
//! order. Other tests cover real boxes.

mod chat;
mod nodes;
mod service;

use std::collections::{BTreeMap, VecDeque};
use std::fs;
use std::path::PathBuf;

use ovid::agent::{
    AgentBytes, Commands, Dest, ErasedAgent, Index, Input, Outbox, Output, Peer, Port, Registry, Request,
    Session, Setup, Taken,
};
use ovid::config;
use ovid::config::{AgentId, Configuration, Format};
use ovid::time::Time;
use ovid_server::config::LOG_ATTR;

use crate::support::{Finished, Run, ovid, root, temp_dir};

fn folder() -> PathBuf {
    root().join("configs")
}

fn example(name: &str) -> Configuration {
    let text = fs::read_to_string(folder().join(name)).expect("an example");
    config::read(&text, Format::of_file_name(name), &Registry::builtin())
        .unwrap_or_else(|findings| panic!("{name}: {findings:#?}"))
}

fn parse_valid(text: &str, format: Format) -> Configuration {
    config::read(text, format, &Registry::builtin()).unwrap_or_else(|findings| panic!("{findings:#?}"))
}

fn errors_of(text: &str) -> Vec<String> {
    let findings = config::read(text, Format::Json, &Registry::builtin()).expect_err("invalid");
    findings.iter().map(ToString::to_string).collect()
}

/// Hosts all agents of a configuration.
struct Host {
    configuration: Configuration,
    ids: Vec<AgentId>,
    agents: Vec<Box<dyn ErasedAgent>>,
    messages: VecDeque<(Peer, Peer, Port, AgentBytes)>,
    /// The output and the answers of each agent.
    lines: BTreeMap<AgentId, Vec<String>>,
    proposed: u64,
}

impl Host {
    fn of(configuration: Configuration) -> Self {
        let registry = Registry::builtin();
        let make = |(id, entry): (&AgentId, &config::Entry)| {
            let mut attrs = entry.attrs.clone();
            attrs.0.remove(LOG_ATTR);
            let routes: Vec<String> = entry.routes.keys().cloned().collect();
            let made = registry.make(&entry.kind, &mut Setup::new(id.as_str(), &attrs, &routes, 1));
            made.expect("a known type").expect("an agent")
        };
        let agents = configuration.agents.iter().map(make).collect();
        let ids = configuration.agents.keys().cloned().collect();
        let (messages, lines) = (VecDeque::new(), BTreeMap::new());
        let mut host = Self { configuration, ids, agents, messages, lines, proposed: 0 };
        for index in 0..host.agents.len() {
            host.handle(index, Input::Start);
        }
        host.run();
        host
    }

    fn index(&self, id: &str) -> usize {
        self.ids.iter().position(|known| known.as_str() == id).expect("an agent")
    }

    /// Sends a line to an agent, and handles all messages that follow.
    fn send(&mut self, id: &str, line: &str) {
        let (taken, region) = (Taken::default(), format!("{line}\n"));
        let request = Request { session: Session(1), number: 1 };
        let commands = Commands::new(region.as_bytes(), true, request, &taken);
        self.handle(self.index(id), Input::Commands { commands });
        assert_eq!(taken.bytes_left(), 0, "{id} does not understand {line:?}");
        self.run();
    }

    /// The output and the answers of an agent since the last call.
    fn output(&mut self, id: &str) -> Vec<String> {
        self.lines.remove(&self.ids[self.index(id)]).unwrap_or_default()
    }

    fn counter(&self, id: &str, name: &str) -> u64 {
        let counters = self.agents[self.index(id)].counters();
        counters.into_iter().find(|(known, _)| *known == name).expect("a counter").1
    }

    fn run(&mut self) {
        while let Some((from, to, port, message)) = self.messages.pop_front() {
            self.handle(to.index(), Input::Message { from, port, message });
        }
    }

    fn handle(&mut self, index: usize, input: Input<'_, AgentBytes>) {
        let mut out = Outbox::default();
        self.agents[index].handle(Time::default(), input, &mut out).expect("a message that is understood");
        let outputs: Vec<_> = out.drain().collect();
        for output in outputs {
            self.carry_out(index, output);
        }
    }

    fn carry_out(&mut self, index: usize, output: Output<AgentBytes>) {
        let from = Peer(u32::try_from(index).expect("few agents"));
        let id = self.ids[index].clone();
        match output {
            Output::Send { to: Dest::Peer(to, port), message } => {
                self.messages.push_back((from, to, port, message));
            }
            Output::Send { to: Dest::Route(route), message } => {
                let targets = self.configuration.agents[&id].routes[route.as_ref()].0.clone();
                for (to, port) in targets {
                    let to = Peer(u32::try_from(self.index(to.as_str())).expect("few agents"));
                    self.messages.push_back((from, to, port, message.clone()));
                }
            }
            Output::Reply { parts, .. } => {
                let line = String::from_utf8(parts.concat()).expect("UTF-8");
                self.lines.entry(id).or_default().push(line);
            }
            Output::Say { line } => {
                self.lines.entry(id).or_default().push(String::from_utf8_lossy(&line).into_owned());
            }
            Output::Propose { record } => {
                assert!(self.configuration.agents[&id].attrs.0.contains_key(LOG_ATTR), "{id} has no log");
                self.proposed += 1;
                self.handle(index, Input::Committed { index: Index(self.proposed), record: &record });
            }
            Output::Barrier { token } => self.handle(index, Input::Barrier { token }),
            Output::Lines { .. }
            | Output::Stop
            | Output::Discard
            | Output::Note { .. }
            | Output::Link { .. }
            | Output::Unlink { .. }
            | Output::Post { .. }
            | Output::Look(_)
            | Output::Outside(_)
            | Output::Compute { .. }
            | Output::Write(_)
            | Output::Read(_) => {}
        }
    }
}

#[test]
fn every_example_is_valid_and_printed_by_check() {
    let mut names: Vec<PathBuf> =
        fs::read_dir(folder()).expect("examples").map(|entry| entry.expect("an example").path()).collect();
    names.sort();
    assert!(names.len() >= 4, "{names:?}");
    for path in names {
        let scratch = temp_dir();
        let picture = scratch.path().join("grid.svg");
        let shown = ovid(&["grid", "check"]).arg(&path).arg("--svg").arg(&picture).run().ok();
        let name = path.file_name().expect("a name").to_string_lossy().into_owned();
        let agents = example(&name).agents.len();
        assert!(shown.contains(&format!(", {agents} agents\n")), "{shown}");
        let picture = fs::read_to_string(&picture).expect("a picture");
        assert_eq!(picture.matches("class=\"agent\"").count(), agents);
    }
}

#[test]
fn errors_are_printed_with_their_positions_and_exit_with_status_1() {
    let scratch = temp_dir();
    let path = scratch.path().join("grid.json");
    let text = fs::read_to_string(folder().join("dummy.json")).expect("an example");
    fs::write(
        &path,
        text.replace("\"type\": \"dummy\"", "\"type\": \"dumy\"").replace("\"there\": 1", "\"thre\": 1"),
    )
    .expect("written");
    let Finished { code, stdout: shown, .. } = ovid(&["grid", "check"]).arg(&path).run();
    assert_eq!(code, Some(1));
    let lines: Vec<&str> = shown.lines().collect();
    assert_eq!(lines.len(), 4, "{shown}");
    let place = format!(
        "{}:2:86: terminal.routes.app.thre: there is no agent \"thre\" (do you mean \"there\"?)",
        path.display()
    );
    assert_eq!(lines[0], place);
    assert!(
        lines[1].starts_with(&format!("{}:3:20: here.type: unknown type \"dumy\"", path.display())),
        "{shown}"
    );
}

#[test]
fn the_toml_example_equals_the_json_one() {
    assert_eq!(example("chat.toml"), example("chat.json"));
}

#[test]
fn the_examples_can_run_side_by_side() {
    let boxes: Vec<_> =
        ["chat.json", "kvs.json", "dummy.json"].iter().flat_map(|name| example(name).boxes()).collect();
    let different: std::collections::BTreeSet<_> = boxes.iter().collect();
    assert_eq!(different.len(), boxes.len(), "{boxes:?}");
}

#[test]
fn users_of_the_chat_example_write_to_each_other() {
    let mut host = Host::of(example("chat.json"));
    host.send("alice-tty", "hello, everybody");
    assert_eq!(host.output("bob-tty"), ["Alice: hello, everybody"]);
    assert_eq!(host.output("carol-tty"), ["Alice: hello, everybody"]);
    host.send("bob-tty", "/to alice psst");
    assert_eq!(host.output("alice-tty"), ["Bob: psst"]);
    assert_eq!(host.output("carol-tty"), Vec::<String>::new());
    host.send("carol-tty", "/who");
    assert_eq!(host.output("carol-tty"), ["Alice is here", "Bob is here"]);
    host.send("alice-tty", "!!");
    assert_eq!(host.output("bob-tty"), ["Alice: hello, everybody"]);
}

#[test]
fn a_store_is_used_from_a_terminal() {
    let mut host = Host::of(example("kvs.json"));
    for (line, answer) in [
        ("put city Tomis", "ok"),
        ("get city", "value Tomis"),
        ("delete city", "ok"),
        ("get city", "nothing"),
    ] {
        host.send("terminal", line);
        assert_eq!(host.output("terminal"), [answer], "{line}");
    }
}

#[test]
fn a_multicast_reaches_every_dummy() {
    let mut host = Host::of(example("dummy.json"));
    host.send("terminal", "to all");
    host.send("terminal", "again");
    for id in ["here", "there", "elsewhere"] {
        assert_eq!(host.counter(id, "messages"), 2, "{id}");
    }
}

#[test]
fn a_ledger_needs_a_log_on_a_disk_to_keep_rows() {
    let ledger = |log: &str| {
        let text = format!(
            r#"{{"l": {{"type": "ledger", "box": "127.0.0.1:4000", "attrs": {{"rows": true{log}}}}}}}"#
        );
        config::read(&text, Format::Json, &Registry::builtin())
    };
    for log in ["", r#", "log": "memory""#] {
        let findings = ledger(log).expect_err("this log keeps no rows");
        let shown: Vec<String> = findings.iter().map(ToString::to_string).collect();
        assert_eq!(shown.len(), 1, "{shown:?}");
        assert!(shown[0].contains("1:69: l.attrs.rows: only a log on a disk keeps rows"), "{shown:?}");
    }
    for log in [r#", "log": "local""#, r#", "log": {"members": ["l"]}"#] {
        assert!(ledger(log).is_ok(), "{log}");
    }
    let findings = ledger(r#", "log": "none""#).expect_err("no such log");
    assert_eq!(findings.len(), 1, "there is no second error about the rows: {findings:?}");
}

/// The output of `ovid grid check` for a file, and its exit status.
fn checked(name: &str, bytes: &[u8]) -> (String, Option<i32>) {
    let scratch = temp_dir();
    fs::write(scratch.path().join(name), bytes).expect("written");
    let output = ovid(&["grid", "check", name]).current_dir(scratch.path()).run();
    (output.to_string(), output.code)
}

#[test]
fn a_configuration_can_be_saved_in_many_encodings_and_formats() {
    let json = fs::read_to_string(folder().join("chat.json")).expect("an example");
    let toml = fs::read_to_string(folder().join("chat.toml")).expect("an example");
    let expected = checked("chat.json", json.as_bytes());
    assert_eq!(expected.1, Some(0), "{}", expected.0);
    let end = json.rfind('}').expect("an object");
    let with_extras = format!("// three people\n{} , /* no more */ }}\n", json[..end].trim_end());
    let utf16: Vec<u8> = format!("\u{feff}{json}").encode_utf16().flat_map(u16::to_le_bytes).collect();
    for (name, bytes) in [
        ("chat.conf", toml.as_bytes()),
        ("chat.json", toml.as_bytes()),
        ("chat.toml", json.as_bytes()),
        ("chat.json", with_extras.as_bytes()),
        ("chat.json", format!("\u{feff}{}", json.replace('\n', "\r\n")).as_bytes()),
        ("chat.json", &utf16),
    ] {
        assert_eq!(checked(name, bytes), expected, "{name}");
    }
    let (printed, status) = checked("empty.json", b"");
    assert_eq!(
        (printed.trim_end(), status),
        ("ovid: cannot read the configuration empty.json: it is empty, or has only comments", Some(2))
    );
}
