//! Tests gossip daemons as processes, through the command line and with the requests of real clients.

use std::io::Write as _;
use std::path::Path;

use crate::support::{Console, Process, Run, connect, loopback_network, ovid, temp_dir, wait_until};

pub(super) struct Daemon {
    pub(super) process: Process,
    pub(super) ip: String,
}

impl Daemon {
    /// Starts a daemon with the default ports on an address of its own, and waits for its first line.
    pub(super) fn start([a, b, c]: [u8; 3], host: u8, folder: &Path, words: &[&str]) -> (Self, String) {
        let (ip, name) = (format!("{a}.{b}.{c}.{host}"), format!("host{host}"));
        let mut command = ovid(&["gossip", "serve", "--bind", &ip, "--http", &format!("{ip}:8080")]);
        if !words.contains(&"--name") {
            command.args(["--name", &name]);
        }
        command.args(["--dns", &format!("{ip}:8600"), "--data"]).arg(folder.join(&name)).args(words);
        let (process, mut console) = Console::start(&mut command);
        (Self { process, ip }, with_key_file(&console.line()))
    }

    fn run(&self, words: &[&str]) -> String {
        ovid(&["gossip"]).args(words).env("OVID_GOSSIP", format!("{}:8080", self.ip)).run().to_string()
    }

    /// Sends an HTTP request without a body, and returns the whole response.
    fn fetch(&self, target: &str, host: &str) -> String {
        let mut stream = connect(format!("{}:8080", self.ip).parse().expect("an address"));
        write!(stream, "{target} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n").expect("sent");
        std::io::read_to_string(stream).expect("a response")
    }

    /// Runs a command until its output is as expected.
    #[track_caller]
    fn wait_for(&self, words: &[&str], expected: impl Fn(&str) -> bool) {
        wait_until(&format!("{words:?} has the expected output"), || expected(&self.run(words)));
    }
}

/// Lets the printed command for the next host run without a shell: `--key $(cat FILE)` becomes `--key FILE`.
fn with_key_file(line: &str) -> String {
    line.replace("$(cat ", "").replace(')', "")
}

#[test]
fn three_hosts_find_each_other_and_their_services() {
    let (network, folder) = (loopback_network(), temp_dir());
    let service = folder.path().join("web.json");
    let check = r#""check": {"args": ["true"], "interval": "1s"}"#;
    std::fs::write(&service, format!(r#"{{"service": {{"name": "web", "port": 80, {check}}}}}"#))
        .expect("written");
    let (first, line) =
        Daemon::start(network, 1, folder.path(), &["--services", service.to_str().expect("text")]);
    let join: Vec<&str> = line.split_whitespace().skip_while(|word| *word != "--join").collect();
    let (second, _) = Daemon::start(network, 2, folder.path(), &join);
    let (third, _) = Daemon::start(network, 3, folder.path(), &join);
    let alive = |output: &str| output.matches("alive").count();
    third.wait_for(&["members"], |output| alive(output) == 3);
    third.wait_for(&["services", "web"], |output| {
        output.contains(&format!("{}:80", first.ip)) && output.contains("passing")
    });
    third.run(&["event", "deploy", "v42"]);
    let answers = second.run(&["query", "uptime", "--timeout-ms", "5000"]);
    assert!(answers.contains("host1: 0:00:") && answers.contains("3 of 3"), "{answers}");
    let keys = third.run(&["keys", "rotate"]);
    assert!(keys.lines().any(|line| line.contains('3') && line.contains("encrypts")), "{keys}");
    first.run(&["leave"]);
    second.wait_for(&["members"], |output| output.contains("left") && alive(output) == 2);
    drop(third);
    second.wait_for(&["members"], |output| output.contains("failed"));
    // A restarted daemon needs neither a contact nor the key.
    let (third, _) = Daemon::start(network, 3, folder.path(), &[]);
    second.wait_for(&["members"], |output| alive(output) == 2);
    third.wait_for(&["members"], |output| alive(output) == 2);
}

#[test]
fn a_host_with_a_duplicate_name_exits() {
    let (network, folder) = (loopback_network(), temp_dir());
    let (first, line) = Daemon::start(network, 11, folder.path(), &[]);
    let mut words: Vec<&str> = line.split_whitespace().skip_while(|word| *word != "--join").collect();
    words.extend(["--name", "host11"]);
    // The longer uptime keeps the name, and a daemon prints its line before its uptime starts.
    first.wait_for(&["members"], |members| members.contains("alive"));
    let (mut second, _) = Daemon::start(network, 12, folder.path(), &words);
    assert_eq!(second.process.wait_for_exit().code(), Some(2));
    assert!(first.run(&["members"]).contains("alive"));
}

#[test]
fn a_voter_with_a_duplicate_name_exits_with_a_failure() {
    let (network, folder) = (loopback_network(), temp_dir());
    let (first, line) = Daemon::start(network, 13, folder.path(), &[]);
    let mut words: Vec<&str> = line.split_whitespace().skip_while(|word| *word != "--join").collect();
    words.extend(["--name", "host13", "--voters", "3"]);
    first.wait_for(&["members"], |members| members.contains("alive"));
    let (mut second, _) = Daemon::start(network, 14, folder.path(), &words);
    assert_eq!(second.process.wait_for_exit().code(), Some(2));
}

#[test]
fn loopback_can_accept_another_host_name() {
    let (network, folder) = (loopback_network(), temp_dir());
    let (daemon, _) = Daemon::start(network, 15, folder.path(), &["--origin", "http://consul:8080"]);
    daemon.wait_for(&["members"], |members| members.contains("alive"));
    let leader_at = |host: &str| daemon.fetch("GET /v1/status/leader", host);
    assert!(leader_at("consul:8080").starts_with("HTTP/1.1 200"));
    assert!(leader_at("other:8080").contains("--origin http://other:8080"));
}

#[test]
fn a_backup_ends_no_session() {
    let (network, folder) = (loopback_network(), temp_dir());
    let (leader, line) = Daemon::start(network, 16, folder.path(), &["--voters", "1"]);
    let join: Vec<&str> = line.split_whitespace().skip_while(|word| *word != "--join").collect();
    let (other, _) = Daemon::start(network, 17, folder.path(), &join);
    other.wait_for(&["kv", "put", "a", "blue"], str::is_empty);
    let value = "x".repeat(100_000);
    for key in 0..100 {
        leader.wait_for(&["kv", "put", &key.to_string(), &value], str::is_empty);
    }
    let sessions = [&leader, &other].map(|daemon| daemon.fetch("PUT /v1/session/create", "localhost"));
    let file = folder.path().join("keys.json");
    other.wait_for(&["kv", "backup", file.to_str().expect("text")], |output| output.contains("keys: 101"));
    other.wait_for(&["members"], |members| members.matches("alive").count() == 2);
    let listed = leader.fetch("GET /v1/session/list", "localhost");
    assert_eq!(listed.matches("serfHealth").count(), 2, "{sessions:?} {listed}");
}

#[test]
fn a_wrong_key_and_a_skipped_file_are_reported() {
    let (network, folder) = (loopback_network(), temp_dir());
    let (first, _) = Daemon::start(network, 21, folder.path(), &[]);
    let services = folder.path().join("services");
    std::fs::create_dir(&services).expect("created");
    std::fs::write(services.join("web.yaml"), "service {}").expect("written");
    let log = folder.path().join("log");
    let [a, b, c] = network;
    let ip = format!("{a}.{b}.{c}.22");
    let mut command = ovid(&["gossip", "serve", "--bind", &ip, "--http", &format!("{ip}:8080")]);
    command.args([
        "--dns",
        &format!("{ip}:8600"),
        "--join",
        &first.ip,
        "--key",
        &format!("{}=", "A".repeat(43)),
    ]);
    command.arg("--services").arg(&services).arg("--data").arg(folder.path().join("second"));
    let (process, _console) = Console::start(command.stderr(std::fs::File::create(&log).expect("created")));
    let second = Daemon { process, ip };
    let warning = format!("cannot join through {}:7946: it accepts connections but rejects", first.ip);
    second.wait_for(&["members"], |output| output.contains(&warning));
    let log = std::fs::read_to_string(log).expect("readable");
    assert!(log.contains(&warning) && log.contains("web.yaml is skipped"), "{log}");
}

#[test]
fn commands_fail_if_their_request_has_no_effect() {
    let (network, folder) = (loopback_network(), temp_dir());
    let (first, line) = Daemon::start(network, 21, folder.path(), &[]);
    let key: Vec<&str> = line.split_whitespace().skip_while(|word| *word != "--key").collect();
    let (second, _) = Daemon::start(network, 22, folder.path(), &key);
    let (stranger, _) = Daemon::start(network, 23, folder.path(), &[]);
    second.wait_for(&["members"], |output| output.contains("alive"));
    let run = |words: &[&str]| {
        ovid(&["gossip"]).args(words).env("OVID_GOSSIP", format!("{}:8080", second.ip)).run()
    };
    let dead = format!("{}:7947", first.ip);
    let join_in_vain = |contact: &str| {
        run(&["join", "--timeout-ms", "300", contact]).fails(1, &["no live member", contact]);
    };
    join_in_vain(&dead);
    join_in_vain(&stranger.ip);
    run(&["join", &second.ip]).fails(1, &["this daemon itself"]);
    assert_eq!(
        run(&["join", "--timeout-ms", "100000", &first.ip, &second.ip]).ok(),
        "joined; 2 members are alive\n"
    );
    join_in_vain(&dead);
    let query =
        |node: &str| run(&["query", "uptime", "--timeout-ms", "300", "--node", "host22", "--node", node]);
    query("host22").ok();
    query("nobody").fails(1, &["not acknowledged by nobody"]);
    let empty = temp_dir();
    run(&["register", empty.path().to_str().expect("text")]).fails(2, &["defines no service"]);
}
