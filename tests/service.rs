//! Tests the tutorial `docs/build/services.md`, and its lock service on real boxes with curl as the client.
//! `.ci/service` builds the crate of `ovid new` outside this repository.

use std::fs;
use std::path::PathBuf;
use std::process::{Command, Stdio};

use ovid::agent::Key;
use serde_json::{Value, json};
use tempfile::TempDir;

use crate::guide::{blocks, program, text};
use crate::server::jetstream::{Nats, SYNCS};
use crate::support::{Master, Process, Run, free_ports, localhost, ovid, temp_dir, wait_for, wait_until};

const TUTORIAL: &str = "docs/build/services.md";

/// The lock service on three boxes.
struct Locks {
    boxes: [Option<Process>; 3],
    program: PathBuf,
    folder: TempDir,
    configuration: Value,
    /// The first of six consecutive ports: three link ports, then three HTTP ports.
    ports: u16,
    control: u16,
    /// The options and the URL scheme for curl.
    curl: (Vec<&'static str>, &'static str),
}

impl Locks {
    fn new(attrs: &Value) -> Self {
        let (ports, control) = free_ports(6);
        let addresses = |first: u16| (first..first + 3).map(localhost).collect::<Vec<_>>();
        let mut configuration: Value =
            serde_json::from_str(&text("examples/locks/locks.json")).expect("JSON");
        configuration["locks"]["boxes"] = json!(addresses(ports));
        configuration["locks"]["attrs"] = attrs.clone();
        configuration["locks"]["attrs"]["http"] = json!(addresses(ports + 3));
        for (on, control) in addresses(ports).iter().zip(addresses(control)) {
            let entry = json!({"type": "box", "box": on, "attrs": {"control": control}});
            configuration[format!("box-{}", on.port())] = entry;
        }
        let (program, folder, curl) = (program("locks"), temp_dir(), (Vec::new(), "http"));
        Self { boxes: [None, None, None], program, folder, configuration, ports, control, curl }
    }

    /// Writes the configuration, and returns a command of the service's program.
    fn command(&self, words: &[&str]) -> Command {
        fs::write(self.folder.path().join("new.json"), self.configuration.to_string()).expect("written");
        fs::rename(self.folder.path().join("new.json"), self.folder.path().join("grid.json"))
            .expect("renamed");
        let mut command = Command::new(&self.program);
        command.args(words).current_dir(&self.folder).stdin(Stdio::null());
        command
    }

    fn start(&mut self) {
        for number in 0..3 {
            let on = localhost(self.ports + number).to_string();
            let mut command = self.command(&["grid", "run", "grid.json", &on]);
            self.boxes[usize::from(number)]
                .get_or_insert_with(|| command.stdout(Stdio::null()).stderr(Stdio::null()).start());
        }
    }

    fn curl(&self, on: u16, target: &str, options: &[&str]) -> Command {
        let mut curl = Command::new("curl");
        curl.args(["-s", "--noproxy", "*", "-w", "\n%{http_code}"]).args(&self.curl.0).args(options);
        curl.arg(format!("{}://{}{target}", self.curl.1, localhost(self.ports + 3 + on)));
        curl.current_dir(&self.folder);
        curl
    }

    /// Repeats a request until it succeeds, and returns the reply.
    fn call(&self, on: u16, target: &str, options: &[&str]) -> Value {
        wait_for(target, || {
            let output = self.curl(on, target, options).run().stdout;
            assert!(!output.rsplit('\n').next().expect("a status").starts_with('4'), "{output}");
            Some(serde_json::from_str(output.strip_suffix("\n200")?).expect("JSON"))
        })
    }

    fn apply(&self, on: u16, id: &str, command: &Value) -> Value {
        self.call(on, "/command", &["-H", &format!("Idempotency-Key: {id}"), "-d", &command.to_string()])
    }

    fn get(&self, on: u16, lock: &str) -> Value {
        self.call(on, &format!("/query?key={lock}"), &[])
    }

    fn agent(&self, on: u16, id: &str) -> Value {
        let status = Master::connect(self.control + on).status();
        status["agents"]
            .as_array()
            .expect("a list")
            .iter()
            .find(|agent| agent["id"] == id)
            .cloned()
            .unwrap_or_default()
    }
}

fn acquire(lock: &str, owner: &str, lease_ms: u64) -> Value {
    json!({"Acquire": {"lock": lock, "owner": owner, "lease_ms": lease_ms}})
}

fn held(owner: &str, token: u64) -> Value {
    json!({"owner": owner, "token": token})
}

const LONG: u64 = 3_600_000;

#[test]
fn the_tutorial_shows_the_examples_and_the_lock_service_has_at_most_50_lines() {
    let (locks, bank) = (text("examples/locks/src/main.rs"), text("examples/bank/src/main.rs"));
    let shown = blocks(TUTORIAL, "rust");
    assert_eq!(shown[..2].join("\n"), locks);
    assert!(shown.len() == 3 && bank.ends_with(&shown[2]));
    assert_eq!(blocks(TUTORIAL, "json"), [text("examples/locks/locks.json")]);
    assert!(locks.lines().count() <= 50);
}

#[test]
fn ovid_new_writes_a_crate_and_overwrites_nothing() {
    let folder = temp_dir();
    let new = |arguments: &[&str]| ovid(&["new"]).args(arguments).current_dir(&folder).run();
    new(&["a/my-queue"]).ok();
    let read = |file: &str| fs::read_to_string(folder.path().join("a/my-queue").join(file)).unwrap();
    assert!(read("src/main.rs").contains(r#"::new("my-queue", include_str!("../my-queue.json")"#));
    assert!(read("my-queue.json").contains(r#""type": "my-queue""#));
    // `.ci/service` builds such a crate.
    assert!(read("Cargo.toml").contains(r#"ovid = { path = "vendor/ovid","#));
    assert_eq!(
        read("vendor/ovid/crates/services/service/src/lib.rs"),
        text("crates/services/service/src/lib.rs")
    );
    assert!(read("Cargo.lock").contains("my-queue") && !read("Cargo.lock").contains("ovid-chat"));
    let upgrade = || new(&["--upgrade", "a/my-queue"]).ok();
    assert!(!upgrade().contains("former"));
    for (number, file) in [(1, "src/added.rs"), (2, "src/lib.rs")] {
        fs::write(folder.path().join("a/my-queue/vendor/ovid").join(file), "// mine").unwrap();
        let kept = format!("vendor/ovid-before-upgrade-{number}");
        assert!(upgrade().contains(&kept));
        assert_eq!(read(&format!("{kept}/{file}")), "// mine");
    }
    assert!(!folder.path().join("a/my-queue/vendor/ovid/src/added.rs").exists());
    assert_eq!(read("vendor/ovid/src/lib.rs"), text("src/lib.rs"));
    new(&["--upgrade", "a"]).fails(2, &["a is not a crate"]);
    new(&["a"]).fails(2, &["a already exists"]);
    new(&["two words"]).fails(2, &["is not a valid service name"]);
    new(&["b", "--ovid", "a"]).fails(2, &["neither a checkout"]);
    assert!(!folder.path().join("b").exists());
    new(&["b", "--ovid", "file:///ovid"]).ok();
    assert!(
        fs::read_to_string(folder.path().join("b/Cargo.toml")).unwrap().contains(r#"git = "file:///ovid""#)
    );
}

#[test]
fn locks_survive_the_loss_of_the_leader_and_a_restart() {
    let mut locks = Locks::new(&json!({"timeout_ms": 2000}));
    locks.start();
    assert_eq!(locks.apply(0, "1", &acquire("printer", "ann", LONG)), held("ann", 1));
    assert_eq!(locks.apply(1, "2", &acquire("printer", "ben", LONG)), held("ann", 1));
    let document = locks.call(2, "/openapi.json", &[]);
    assert!(document["components"]["schemas"]["Command"].to_string().contains("lease_ms"), "{document}");

    // A lease expires without any further command.
    let applied = || locks.agent(0, "locks-1")["counters"]["commands_applied"].clone();
    assert_eq!(locks.apply(0, "3", &acquire("door", "cleo", 1500)), held("cleo", 1));
    wait_until("the lease has expired", || locks.call(2, "/query?key=door&wait=3", &[])["owner"].is_null());
    wait_until("the first replica has applied the expiry", || applied() == 4);

    let is_leader = |on: &u16| locks.agent(*on, &format!("locks-{}", on + 1))["log"]["role"] == "leader";
    let leader = wait_for("a leader", || (0..3).find(is_leader));
    let (second, third) = ((leader + 1) % 3, (leader + 2) % 3);
    locks.boxes[usize::from(leader)] = None;
    let release = json!({"Release": {"lock": "printer", "token": 1}});
    assert_eq!(locks.apply(second, "4", &release)["owner"], Value::Null);
    assert_eq!(locks.apply(third, "1", &acquire("printer", "ann", LONG)), held("ann", 1), "a late retry");
    assert_eq!(locks.apply(third, "5", &acquire("printer", "ben", LONG)), held("ben", 2));

    // Without a quorum, only stale queries work.
    wait_until("the follower has caught up", || {
        locks.agent(third, &format!("locks-{}", third + 1))["counters"]["commands_applied"] == 6
    });
    locks.boxes[usize::from(second)] = None;
    assert_eq!(locks.call(third, "/query?key=printer&stale", &[]), held("ben", 2));
    assert!(locks.curl(third, "/query?key=printer", &[]).run().ok().ends_with("\n504"));

    locks.boxes = [None, None, None];
    locks.start();
    assert_eq!(locks.get(leader, "printer"), held("ben", 2));
}

#[test]
fn a_running_service_gains_shards_and_is_restored_from_its_backup() {
    let mut locks = Locks::new(&json!({"backup": {"to": "backups", "every_ms": 100}}));
    fs::create_dir(locks.folder.path().join("backups")).unwrap();
    locks.start();
    locks.get(0, "any");
    let mut lines = Master::connect(locks.control).attach("locks@1");
    for number in 0..300 {
        lines.send(&acquire(&format!("lock-{}", number % 100), &number.to_string(), LONG).to_string());
    }
    for number in 0..300 {
        assert_eq!(lines.answer(), format!("ok {}", held(&(number % 100).to_string(), 1)));
    }
    assert!(lines.ask("{\"a\\nb\": 1}").starts_with("error refused the command is invalid"));
    locks.configuration["locks"]["shards"] = json!(2);
    locks.command(&["grid", "reload"]).run().ok();
    let counter = |id: &str, name: &str| locks.agent(0, id)["counters"][name].as_u64().unwrap_or_default();
    wait_until("the keys have moved", || {
        let (first, second) = (counter("locks-1", "keys"), counter("locks-1.s2", "commands_scheduled"));
        counter("locks@1", "shards") == 2 && second > 0 && first + second == 100
    });
    for (on, id) in [(0, "locks-1"), (1, "locks-2.s2")] {
        wait_until("the backup is complete", || {
            let agent = locks.agent(on, id);
            agent["counters"]["backup_entry"].as_u64() >= agent["log"]["committed"].as_u64()
        });
    }
    locks.boxes = [None, None, None];
    fs::remove_dir_all(locks.folder.path().join("ovid-data")).unwrap();
    locks.command(&["backup", "restore", "grid.json", "--at", "end"]).run().ok();
    locks.start();
    for number in (0..100).step_by(9) {
        assert_eq!(locks.get(number % 3, &format!("lock-{number}")), held(&number.to_string(), 1));
    }
}

#[test]
fn a_service_on_jetstream_serves_https_with_tokens() {
    let Some(mut nats) = Nats::find() else { return };
    nats.start(SYNCS);
    let mut locks = Locks::new(&json!({"log": nats.log("locks", &json!({})), "tokens": ["t0"], "tls": true}));
    ovid(&["cert", "--out", "."]).current_dir(&locks.folder).run().ok();
    for (_, entry) in locks.configuration.as_object_mut().unwrap().iter_mut().filter(|(id, _)| *id != "locks")
    {
        entry["attrs"]["tls"] =
            json!({"certificate": "certificate.pem", "key": "key.pem", "authority": "authority.pem"});
    }
    locks.start();
    locks.curl = (vec!["--cacert", "authority.pem", "--oauth2-bearer", "t0"], "https");
    assert_eq!(locks.apply(0, "1", &acquire("printer", "ann", LONG)), held("ann", 1));
    locks.boxes[0] = None;
    assert_eq!(locks.get(1, "printer"), held("ann", 1));
    locks.curl.0[3] = "wrong";
    assert!(locks.curl(1, "/query?key=printer", &[]).run().ok().ends_with("\n401"));
}

#[test]
fn configuration_errors_say_what_to_change() {
    let mut locks = Locks::new(&json!({"timeout": 5}));
    let check = |locks: &Locks, text: &str| {
        let finished = locks.command(&["grid", "check"]).run();
        assert!(!finished.is_ok() && finished.stdout.contains(text), "{}", finished.stdout);
    };
    check(&locks, "locks.attrs.timeout: unknown attribute");
    locks.configuration["locks"]["attrs"] = json!({"http": "127.0.0.1:80"});
    check(&locks, "one address for each box");
    locks.configuration =
        json!({"locks": {"type": "locks", "box": "127.0.0.1:1", "attrs": {"log": "local"}}});
    check(&locks, "replace \"box\" with a list");
}

#[test]
fn resharding_waits_at_a_key_that_is_too_large_and_keeps_serving_it() {
    let mut locks = Locks::new(&json!({"idempotency_ms": 1}));
    locks.start();
    let key = (0..99).map(|number| format!("key-{number}")).find(|key| Key::of(key).shard(2) == 1).unwrap();
    // The command is within the size limit for requests, but the resulting state and its scheduled release
    // exceed the limit for moving a key to another shard.
    let owner = "x".repeat(512 * 1024 - 60);
    fs::write(locks.folder.path().join("large.json"), acquire(&key, &owner, LONG).to_string()).unwrap();
    locks.call(0, "/command", &["-o", "/dev/null", "-w", "null\n%{http_code}", "-d", "@large.json"]);
    locks.configuration["locks"]["shards"] = json!(2);
    let _reload = locks.command(&["grid", "reload"]).stdout(Stdio::null()).start();
    wait_until("the move waits", || {
        locks.agent(0, "locks-1").to_string().contains("resharding waits until the key")
    });
    let released = json!({"owner": null, "token": 1});
    assert_eq!(locks.apply(1, "1", &json!({"Release": {"lock": key, "token": 1}})), released);
    wait_until("the key has moved", || locks.agent(0, "locks-1.s2")["counters"]["keys"] == 1);
    assert_eq!(locks.get(2, &key), released);
}
