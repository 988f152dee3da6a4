//! Tests boxes of a configuration as processes, with real sockets, files and control ports.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

use crate::grid::{Master, connect, free_ports, wait_for_exit, wait_until};
use crate::small_disks::SmallDisks;

/// A configuration in a temporary folder, and its running boxes.
pub(crate) struct Boxes {
    folder: TempDir,
    link_base: u16,
    master_base: u16,
    running: Vec<(u16, Child)>,
    /// Small file systems for the data of some boxes, if the test uses them.
    disks: Option<SmallDisks>,
    /// Variables of the environment for all processes.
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
        let folder = tempfile::tempdir().expect("a scratch folder");
        let boxes =
            Self { folder, link_base, master_base, running: Vec::new(), disks: None, variables: Vec::new() };
        boxes.write_with(n, text, more);
        boxes
    }

    /// The folder of the configuration.
    pub(crate) fn folder(&self) -> &std::path::Path {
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
        // Replaced atomically, since a box that is starting may be reading it.
        let new = self.file().with_extension("new");
        fs::write(&new, text).and_then(|()| fs::rename(new, self.file())).expect("written");
    }

    fn file(&self) -> PathBuf {
        self.folder.path().join("grid.json")
    }

    pub(crate) fn address(&self, id: u16) -> String {
        format!("127.0.0.1:{}", self.link_base + id)
    }

    fn control(&self, id: u16) -> SocketAddr {
        SocketAddr::from((Ipv4Addr::LOCALHOST, self.master_base + id))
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

    /// The standard error of a box, which is kept if the boxes use small disks.
    pub(crate) fn stderr_of(&self, id: u16) -> String {
        fs::read_to_string(self.stderr_path(id)).expect("it is kept")
    }

    fn stderr_path(&self, id: u16) -> PathBuf {
        self.folder.path().join(format!("box{id}.txt"))
    }

    fn program(&self) -> Command {
        let program = env!("CARGO_BIN_EXE_ovid");
        let mut command = match &self.disks {
            Some(disks) => disks.command(self.folder.path(), program),
            None => Command::new(program),
        };
        command.current_dir(self.folder.path()).envs(self.variables.clone());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
        command
    }

    fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.program();
        command.arg("grid").args(arguments);
        command
    }

    pub(crate) fn start(&mut self, id: u16, flags: &[&str]) {
        let mut command = self.command(&["run", "grid.json", &self.address(id)]);
        if self.disks.is_some() {
            let stderr = File::options().create(true).append(true).open(self.stderr_path(id));
            command.stderr(stderr.expect("a file"));
        }
        self.spawn(id, command.args(flags));
    }

    pub(crate) fn start_with_environment(&mut self, id: u16, variables: &[(&str, &str)]) {
        let mut command = self.command(&["run", "grid.json", &self.address(id)]);
        self.spawn(id, command.envs(variables.iter().copied()));
    }

    fn spawn(&mut self, id: u16, command: &mut Command) {
        self.running.push((id, command.spawn().expect("the binary runs")));
    }

    pub(crate) fn kill(&mut self, id: u16) {
        let index = self.running.iter().position(|(running, _)| *running == id).expect("runs");
        let (_, mut child) = self.running.remove(index);
        child.kill().expect("it still runs");
        wait_for_exit(&mut child);
    }

    /// A connection to the control port of box `id`.
    pub(crate) fn control_session(&self, id: u16) -> Master {
        Master::new(connect(self.control(id)))
    }

    /// A session with `agent` of box `id`.
    pub(crate) fn attach(&self, id: u16, agent: &str) -> Master {
        let mut session = Master::new(connect(self.control(id)));
        wait_until("the agent has started", || {
            let status: serde_json::Value = serde_json::from_str(&session.ask("status")).expect("JSON");
            let agents = status["agents"].as_array().expect("a list");
            agents.iter().any(|entry| entry["id"] == agent && entry["started"] == true)
        });
        assert_eq!(session.ask(&format!("attach {agent}")), format!("attached {agent}"));
        session
    }

    pub(crate) fn ovid(&self, arguments: &[&str]) -> Output {
        let mut command = self.command(arguments);
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).output().expect("the binary runs")
    }

    /// Applies the file to the running boxes, and waits until all data is in its place.
    pub(crate) fn reload_and_wait(&self) {
        wait_until("the file is applied", || {
            let output = self.ovid(&["reload", "grid.json"]);
            print!("{}", String::from_utf8_lossy(&output.stdout));
            output.status.success()
        });
        let mut waiting = self.command(&["reload", "--wait", "grid.json"]).spawn().expect("the binary runs");
        wait_until("all data is in its place", || waiting.try_wait().expect("a process").is_some());
        assert!(waiting.wait().expect("it has ended").success());
    }

    /// Waits until all members on the first `n` boxes have their logs. Only then they take part in elections.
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
    pub(crate) fn log(&self, verb: &str, id: u16, folder: &str) -> Output {
        let mut command = self.program();
        command.args(["log", verb]).arg(self.data_of(id).join(folder));
        command.stdout(Stdio::piped()).stderr(Stdio::piped()).output().expect("the binary runs")
    }
}

impl Drop for Boxes {
    fn drop(&mut self) {
        for (_, child) in &mut self.running {
            let _ = child.kill();
            let _ = child.wait();
        }
    }
}

/// A store with a local log on box 0, and its client on box 1.
pub(crate) const KVS: &str = r#"
    "store": {"type": "kvs", "box": "{0}", "attrs": {"log": "local"}},
    "client": {"type": "client", "box": "{1}", "routes": {"kvs": {"store": 1}}}"#;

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
    // So much that the first keys are in rows, and the last ones only in records.
    let value = |key: u32| key.to_string().repeat(30_000);
    let mut client = boxes.attach(1, "client");
    (10..99).for_each(|key| assert_eq!(client.ask(&format!("put k{key} {}", value(key))), "ok"));
    boxes.write(3, r#""store": {"type": "kvs", "replicas": 3, "shards": 2, "boxes": ["{0}", "{1}", "{2}"]}"#);
    let refused = boxes.ovid(&["reload", "grid.json"]);
    assert!(String::from_utf8_lossy(&refused.stdout).contains("start them with the new file"), "{refused:?}");
    boxes.kill(0);
    boxes.kill(1);
    let log = String::from_utf8(boxes.log("inspect", 0, "store.local").stdout).expect("UTF-8");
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
    let status = Master::new(connect(boxes.control(1))).ask("status");
    let status: serde_json::Value = serde_json::from_str(&status).expect("JSON");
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
    wait_until("the file is applied everywhere", || {
        boxes.ovid(&["reload", "grid.json"]).status.code() == Some(0)
    });
    assert_eq!(client.ask("get a"), "nothing", "the other store does not have it");
    boxes.write(3, KVS);
    let output = boxes.ovid(&["reload", "grid.json"]);
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    assert_eq!(client.ask("get a"), "value 1", "the first store was never restarted");
    // A file with mistakes changes nothing.
    boxes.write(3, r#""client": {"type": "clinet", "box": "{1}"}"#);
    let output = boxes.ovid(&["reload", "grid.json"]);
    let stderr = String::from_utf8_lossy(&output.stderr).into_owned();
    assert!(output.status.code() != Some(0) && stderr.contains("clinet"), "{stderr}");
    assert_eq!(client.ask("get a"), "value 1");
}

#[test]
fn up_starts_all_boxes_and_leaves_no_processes() {
    let mut boxes = Boxes::new(2, KVS);
    for (signal, in_order) in [(Signal::INT, true), (Signal::KILL, false)] {
        let mut command = boxes.command(&["up", "grid.json"]);
        boxes.spawn(u16::MAX, &mut command);
        let mut client = boxes.attach(1, "client");
        assert_eq!(client.ask("put a 1"), "ok");
        let (_, up) = boxes.running.last_mut().expect("just spawned");
        kill_process(Pid::from_child(up), signal).expect("it still runs");
        let status = wait_for_exit(up);
        assert_eq!(status.code().is_some(), in_order, "{status}");
        for id in 0..2 {
            wait_until("the box is gone", || std::net::TcpStream::connect(boxes.control(id)).is_err());
        }
    }
}

#[test]
fn an_agent_can_be_attached_to_standard_input_and_a_box_stopped_by_a_command() {
    let mut boxes = Boxes::new(
        2,
        r#""a": {"type": "tty", "box": "{0}", "routes": {"app": {"b": 1}}}, "b": {"type": "tty", "box": "{1}", "routes": {"app": {"a": 1}}}"#,
    );
    let mut one = boxes.command(&["run", "grid.json", &boxes.address(0), "--attach", "a"]);
    one.stdin(Stdio::piped()).stdout(Stdio::piped());
    boxes.spawn(0, &mut one);
    boxes.start(1, &["--trace", "two.jsonl"]);
    let first = &mut boxes.running[0].1;
    let (input, output) = (first.stdin.take().expect("piped"), first.stdout.take().expect("piped"));
    let mut console = crate::grid::Console::new(input, output);
    let mut other = boxes.attach(1, "b");
    let linked = || {
        let status = Master::new(connect(boxes.control(1))).ask("status");
        status.contains("\"alive\"")
    };
    wait_until("the boxes have found each other", linked);
    other.send("hello from b");
    assert_eq!(console.line(), "hello from b");
    for id in 0..2 {
        assert_eq!(Master::new(connect(boxes.control(id))).ask("stop"), "stopping");
        assert_eq!(wait_for_exit(&mut boxes.running[usize::from(id)].1).code(), Some(0));
    }
    let trace = fs::read_to_string(boxes.folder.path().join("two.jsonl")).expect("written");
    assert!(trace.contains("hello from b") && trace.trim_end().ends_with(r#""event":"stop"}"#), "{trace}");
}

#[test]
fn wrong_arguments_are_reported_before_anything_is_started() {
    let boxes = Boxes::new(1, r#""a": {"type": "dummy", "box": "{0}"}"#);
    let nowhere = boxes.ovid(&["run", "grid.json", "127.0.0.1:1"]);
    assert_eq!(nowhere.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&nowhere.stderr).contains("names no box 127.0.0.1:1"));
    let nobody = boxes.ovid(&["run", "grid.json", &boxes.address(0), "--attach", "b"]);
    assert_eq!(nobody.status.code(), Some(2));
    assert!(String::from_utf8_lossy(&nobody.stderr).contains("no such agent"));
}
