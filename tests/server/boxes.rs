//! Tests boxes of a configuration as processes, with real sockets, files and control ports.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use rustix::process::Signal;
use tempfile::TempDir;

use crate::server::small_disks::SmallDisks;
use crate::support::{
    Console, Finished, Master, OVID, Process, Run, free_ports, localhost, replace_file, temp_dir, wait_until,
};

/// A configuration in a temporary folder, and its running boxes.
pub(crate) struct Boxes {
    running: BTreeMap<u16, Process>,
    link_base: u16,
    master_base: u16,
    /// Small file systems for the data of some boxes, if the test uses them.
    disks: Option<SmallDisks>,
    folder: TempDir,
    /// Environment variables for all processes.
    pub(crate) variables: Vec<(&'static str, String)>,
}

impl Boxes {
    /// Writes the configuration `text` for `n` boxes. In it, `{0}` stands for the address of box 0.
    pub(crate) fn new(n: u16, text: &str) -> Self {
        Self::with(n, text, |_| String::new())
    }

    /// Like [`Boxes::new`], and adds the result of `more` to the settings of each box.
    pub(crate) fn with(n: u16, text: &str, more: impl Fn(u16) -> String) -> Self {
        let (link_base, master_base) = free_ports(n);
        let folder = temp_dir();
        let boxes = Self {
            folder,
            link_base,
            master_base,
            running: BTreeMap::new(),
            disks: None,
            variables: Vec::new(),
        };
        boxes.write_with(n, text, more);
        boxes
    }

    /// The folder of the configuration.
    pub(crate) fn folder(&self) -> &Path {
        self.folder.path()
    }

    /// Replaces the configuration.
    pub(crate) fn write(&self, n: u16, text: &str) {
        self.write_with(n, text, |_| String::new());
    }

    fn write_with(&self, n: u16, text: &str, more: impl Fn(u16) -> String) {
        let place = |text: String, id: u16| text.replace(&format!("{{{id}}}"), &self.address(id));
        let agents = (0..n).fold(text.to_owned(), place);
        let control = |id: u16| {
            let (on, control) = (self.address(id), self.control(id));
            format!(
                r#""box{id}": {{"type": "box", "box": "{on}", "attrs": {{"control": "{control}", "data": "data"{}}}}}"#,
                more(id)
            )
        };
        let settings: Vec<String> = (0..n).map(control).collect();
        let text = format!("{{\n{},\n{agents}\n}}\n", settings.join(",\n"));
        replace_file(&self.folder().join("grid.json"), &text);
    }

    pub(crate) fn address(&self, id: u16) -> String {
        format!("127.0.0.1:{}", self.link_base + id)
    }

    fn control(&self, id: u16) -> SocketAddr {
        localhost(self.master_base + id)
    }

    /// The data folder of box `id`.
    pub(crate) fn data_of(&self, id: u16) -> PathBuf {
        self.folder.path().join("data").join(self.address(id).replace(':', "-"))
    }

    /// Starts boxes on these file systems from now on, and keeps their standard error.
    pub(crate) fn use_disks(&mut self, disks: SmallDisks) {
        self.disks = Some(disks);
    }

    pub(crate) fn disks(&self) -> Option<&SmallDisks> {
        self.disks.as_ref()
    }

    /// The standard error of a box, over all its restarts.
    pub(crate) fn stderr_of(&self, id: u16) -> String {
        fs::read_to_string(self.stderr_path(id)).expect("it is kept")
    }

    fn stderr_path(&self, id: u16) -> PathBuf {
        self.folder.path().join(format!("box{id}.txt"))
    }

    fn program(&self) -> Command {
        let mut command = match &self.disks {
            Some(disks) => disks.command(self.folder.path(), OVID),
            None => Command::new(OVID),
        };
        command.current_dir(self.folder.path()).envs(self.variables.clone());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    pub(crate) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.program();
        command.arg("grid").args(arguments);
        command
    }

    pub(crate) fn start(&mut self, id: u16, flags: &[&str]) {
        let mut command = self.command(&["run", "grid.json", &self.address(id)]);
        let stderr = File::options().create(true).append(true).open(self.stderr_path(id));
        command.stderr(stderr.expect("a file"));
        self.running.insert(id, command.args(flags).start());
    }

    pub(crate) fn kill(&mut self, id: u16) {
        self.running.remove(&id).expect("the box was started");
    }

    pub(crate) fn process(&self, id: u16) -> &Process {
        &self.running[&id]
    }

    /// A connection to the control port of box `id`.
    pub(crate) fn control_session(&self, id: u16) -> Master {
        Master::connect(self.master_base + id)
    }

    /// A session with `agent` of box `id`.
    pub(crate) fn attach(&self, id: u16, agent: &str) -> Master {
        let mut session = self.control_session(id);
        wait_until("the agent has started", || {
            let status = session.status();
            let agents = status["agents"].as_array().expect("a list");
            agents.iter().any(|entry| entry["id"] == agent && entry["started"] == true)
        });
        session.attach(agent)
    }

    /// Runs `ovid` in the folder of the configuration. The arguments are separated by spaces.
    pub(crate) fn ovid(&self, arguments: &str) -> Finished {
        self.program().args(arguments.split_whitespace()).run()
    }

    /// Applies the file to the running boxes, and waits until all data has been moved.
    pub(crate) fn reload_and_wait(&self) {
        wait_until("the file is applied", || {
            let output = self.ovid("grid reload grid.json");
            print!("{}", output.stdout);
            output.is_ok()
        });
        assert!(self.command(&["reload", "--wait", "grid.json"]).start().wait_for_exit().success());
    }

    /// Waits until all members on the first `n` boxes have their logs. Only then do they take part in
    /// elections.
    pub(crate) fn wait_for_all_members(&self, n: u16) {
        for id in 0..n {
            let mut control = self.control_session(id);
            wait_until("all members take part", || {
                let status = control.ask("status");
                !status.contains("standing=waiting") && !status.contains("standing=repairing")
            });
        }
    }

    /// Runs `ovid log` for a folder in the data of box `id`.
    pub(crate) fn log(&self, verb: &str, id: u16, folder: &str) -> Finished {
        self.program().args(["log", verb]).arg(self.data_of(id).join(folder)).run()
    }
}

/// A store with a local log on box 0, and its client on box 1.
pub(crate) const KVS: &str = r#"
    "store": {"type": "kvs", "box": "{0}", "attrs": {"log": "local"}},
    "client": {"type": "client", "box": "{1}", "routes": {"kvs": {"store": 1}}}"#;
/// A terminal on each of two boxes, which receives what the other is given.
const TERMINALS: &str = r#"
    "a": {"type": "tty", "box": "{0}", "routes": {"app": {"b": 1}}},
    "b": {"type": "tty", "box": "{1}", "routes": {"app": {"a": 1}}}"#;

#[test]
fn acknowledged_writes_of_a_store_survive_a_kill() {
    let mut boxes = Boxes::new(2, KVS);
    boxes.start(0, &[]);
    boxes.start(1, &[]);
    let mut client = boxes.attach(1, "client");
    assert_eq!(client.ask("put city Tomis by the sea"), "ok");
    boxes.kill(0);
    // Sent while the store is down: the client retries until it is up.
    client.send("put river Hister");
    boxes.start(0, &[]);
    assert_eq!(client.answer(), "ok");
    assert_eq!(client.ask("get city"), "value Tomis by the sea");
    assert_eq!(client.ask("delete city"), "ok");
    boxes.kill(0);
    boxes.start(0, &[]);
    assert_eq!(client.ask("get city"), "nothing");
    assert_eq!(client.ask("get river"), "value Hister");
}

#[test]
fn a_store_with_a_local_log_gets_replicas_and_shards_and_outlives_its_box() {
    let mut boxes = Boxes::new(3, KVS);
    boxes.start(0, &[]);
    boxes.start(1, &[]);
    // Write enough that the first keys are in the snapshot and the last ones only in the log.
    let value = |key: u32| key.to_string().repeat(30_000);
    let mut client = boxes.attach(1, "client");
    (10..99).for_each(|key| assert_eq!(client.ask(&format!("put k{key} {}", value(key))), "ok"));
    boxes.write(3, r#""store": {"type": "kvs", "replicas": 3, "shards": 2, "boxes": ["{0}", "{1}", "{2}"]}"#);
    let refused = boxes.ovid("grid reload grid.json");
    assert!(refused.stdout.contains("start them with the new file"), "{refused:?}");
    boxes.kill(0);
    boxes.kill(1);
    let log = boxes.log("inspect", 0, "store.local").stdout;
    assert!(log.contains("rows: ") && !log.contains("up to entry 0 "), "{log}");
    for id in [1, 2, 0] {
        boxes.start(id, &[]);
    }
    boxes.reload_and_wait();
    boxes.wait_for_all_members(3);
    boxes.kill(0);
    let mut front = boxes.attach(2, "store@3");
    (10..99).for_each(|key| {
        assert!(front.ask(&format!("get k{key}")) == format!("value {}", value(key)), "k{key}");
    });
}

#[test]
fn every_request_in_a_lossy_grid_is_answered_once() {
    let mut boxes = Boxes::new(2, KVS);
    let flags = ["--loss", "0.2", "--duplicate", "0.2", "--delay", "5", "--seed", "7"];
    boxes.start(0, &flags);
    boxes.start(1, &flags);
    let mut client = boxes.attach(1, "client");
    for number in 0..8 {
        assert_eq!(client.ask(&format!("put k {number}")), "ok");
        assert_eq!(client.ask("get k"), format!("value {number}"));
    }
    let status = boxes.control_session(1).status();
    assert!(status["frames_lost_on_purpose"].as_u64().expect("a number") > 0, "{status}");
}

#[test]
fn running_boxes_apply_a_changed_file() {
    let mut boxes = Boxes::new(3, KVS);
    boxes.start(0, &[]);
    boxes.start(1, &[]);
    let mut client = boxes.attach(1, "client");
    assert_eq!(client.ask("put a 1"), "ok");
    // A second store, which the client uses from now on.
    let changed = KVS.replace(r#""store": 1"#, r#""other": 1"#)
        + r#", "other": {"type": "kvs", "box": "{2}", "attrs": {"log": "memory"}}"#;
    boxes.write(3, &changed);
    boxes.start(2, &[]);
    wait_until("the file is applied everywhere", || boxes.ovid("grid reload grid.json").is_ok());
    assert_eq!(client.ask("get a"), "nothing", "the other store does not have it");
    boxes.write(3, KVS);
    boxes.ovid("grid reload grid.json").ok();
    assert_eq!(client.ask("get a"), "value 1", "the first store was never restarted");
    // An invalid file changes nothing.
    boxes.write(3, r#""client": {"type": "clinet", "box": "{1}"}"#);
    let output = boxes.ovid("grid reload grid.json");
    assert!(!output.is_ok() && output.stderr.contains("clinet"), "{output}");
    assert_eq!(client.ask("get a"), "value 1");
}

#[test]
fn up_starts_all_boxes_and_leaves_no_processes() {
    let boxes = Boxes::new(2, KVS);
    for (signal, in_order) in [(Signal::INT, true), (Signal::KILL, false)] {
        let mut up = boxes.command(&["up", "grid.json"]).start();
        let mut client = boxes.attach(1, "client");
        assert_eq!(client.ask("put a 1"), "ok");
        up.signal(signal);
        let status = up.wait_for_exit();
        assert_eq!(status.code().is_some(), in_order, "{status}");
        for id in 0..2 {
            wait_until("the box is gone", || std::net::TcpStream::connect(boxes.control(id)).is_err());
        }
    }
}

#[test]
fn an_agent_can_be_attached_to_standard_input_and_a_box_stopped_by_a_command() {
    let mut boxes = Boxes::new(2, TERMINALS);
    let mut one = boxes.command(&["run", "grid.json", &boxes.address(0), "--attach", "a"]);
    let (process, mut console) = Console::start(&mut one);
    boxes.running.insert(0, process);
    boxes.start(1, &["--trace", "two.jsonl"]);
    let mut other = boxes.attach(1, "b");
    wait_until("the boxes have found each other", || {
        boxes.control_session(1).ask("status").contains("\"alive\"")
    });
    other.send("hello from b");
    assert_eq!(console.line(), "hello from b");
    for id in 0..2 {
        assert_eq!(boxes.control_session(id).ask("stop"), "stopping");
        assert_eq!(boxes.running.remove(&id).expect("started").wait_for_exit().code(), Some(0));
    }
    let trace = fs::read_to_string(boxes.folder.path().join("two.jsonl")).expect("written");
    assert!(trace.contains("hello from b") && trace.trim_end().ends_with(r#""event":"stop"}"#), "{trace}");
}

#[test]
fn a_message_between_boxes_can_have_4_mib() {
    let mut boxes = Boxes::new(2, TERMINALS);
    boxes.start(0, &[]);
    boxes.start(1, &[]);
    let (mut sender, mut receiver) = (boxes.attach(0, "a"), boxes.attach(1, "b"));
    wait_until("the boxes have found each other", || {
        boxes.control_session(0).ask("status").contains("\"alive\"")
    });
    assert!(sender.ask(&"x".repeat((4 << 20) + 1)).starts_with("error length"));
    let line = "y".repeat(4 << 20);
    sender.send(&line);
    assert!(receiver.answer() == line);
}

#[test]
fn wrong_arguments_are_reported_before_anything_is_started() {
    let boxes = Boxes::new(1, r#""a": {"type": "dummy", "box": "{0}"}"#);
    boxes.ovid("grid run grid.json 127.0.0.1:1").fails(2, &["has no box 127.0.0.1:1"]);
    boxes.ovid(&format!("grid run grid.json {} --attach b", boxes.address(0))).fails(2, &["no such agent"]);
}
