//! Tests `ovid maelstrom` with real nodes. The crate's own tests cover the checkers, in simulated time.

use std::fs;
use std::io::Read;
use std::path::Path;

use serde_json::Value;

use crate::support::{Console, Finished, Run, http, ovid, root, temp_dir};

/// Tests one flawed node for three seconds, with the results in `store`.
fn test(store: &Path, flaw: &str, arguments: &str) -> Finished {
    let mut command = ovid(&["maelstrom", "test", flaw, "--node-count", "1", "--time-limit", "3"]);
    command.arg("--bin").arg(root().join("tests/maelstrom/flawed_node.py")).arg("--store").arg(store);
    command.args(arguments.split(' ')).run()
}

fn check(file: &Path) -> Finished {
    ovid(&["maelstrom", "check"]).arg(file).run()
}

fn read(store: &Path, name: &str) -> String {
    fs::read_to_string(store.join("latest").join(name)).expect(name)
}

#[test]
fn stale_reads_are_found_at_the_highest_rate_and_again_in_the_history_file() {
    for workload in ["lin-kv", "txn-rw-register", "txn-list-append"] {
        let store = temp_dir();
        let arguments = format!("-w {workload} --rate 100000 --seed 1 --no-trace");
        for done in [test(store.path(), "lags", &arguments), check(&store.path().join("latest/history.edn"))]
        {
            assert!(done.code == Some(1) && done.stdout.starts_with("INVALID"), "{done}");
        }
        assert!(read(store.path(), "results.edn").contains(":valid? false"));
        assert!(read(store.path(), "timeline.html").contains(" evidence\""));
    }
}

#[test]
fn a_check_gives_the_conflicting_operations_as_json() {
    let folder = temp_dir();
    let file = folder.path().join("history.edn");
    let events = [":invoke :f :write :value 1", ":ok :f :write :value 1", ":invoke :f :read", ":ok :f :read"];
    fs::write(&file, events.map(|event| format!("{{:process 0 :type {event}}}\n")).concat()).unwrap();
    let done = ovid(&["maelstrom", "check", "--json"]).arg(&file).run();
    let result: Value = serde_json::from_str(&done.stdout).expect(&done.stdout);
    assert!(done.code == Some(1) && result["valid"] == "invalid", "{done}");
    assert_eq!(
        result["findings"][0]["operations"],
        serde_json::json!([{"line": 3, "f": "read", "value": null}, {"line": 1, "f": "write", "value": 1}])
    );
}

#[test]
fn nodes_that_do_too_little_are_not_valid() {
    for (flaw, arguments, why) in [
        ("refuses-cas", "-w lin-kv", "cas requests succeeded"),
        ("refuses-writes", "-w lin-kv", "write requests succeeded"),
        (
            "forgets-writes",
            "-w txn-rw-register --consistency-models read-uncommitted",
            "must see its own writes",
        ),
    ] {
        let done = test(temp_dir().path(), flaw, &format!("{arguments} --rate 500 --recovery 0 --seed 1"));
        assert!(!done.is_ok() && done.stdout.contains(why), "{done}");
    }
}

#[test]
fn each_run_has_its_own_seed_and_sees_a_fault_end() {
    let store = temp_dir();
    let printed =
        test(store.path(), "none", "-w txn-list-append --rate 100 --test-count 2 --nemesis pause").ok();
    let seeds =
        printed.lines().filter_map(|line| line.split_once("(--seed ")?.1.strip_suffix(')')?.parse().ok());
    let seeds: Vec<u64> = seeds.collect();
    assert!(seeds.len() == 2 && seeds[0] != seeds[1], "{printed}");
    let results: Value = serde_json::from_str(&read(store.path(), "results.json")).expect("JSON");
    assert_eq!(results["seed"], seeds[1]);
    assert!(read(store.path(), "history.txt").contains(":nemesis\t:info\t:stop-faults"));
}

#[test]
fn the_results_of_a_run_can_be_checked_and_browsed() {
    let store = temp_dir();
    test(store.path(), "none", "-w lin-kv --rate 500 --seed 1").ok();
    assert!(check(&store.path().join("latest/history.edn")).ok().starts_with("valid: "));
    check(&store.path().join("latest/history.jsonl")).fails(2, &["line 1", "history.edn"]);
    assert!(read(store.path(), "history.txt").contains("\t:ok\t:write\t[0 "));

    let (_server, mut console) =
        Console::start(ovid(&["maelstrom", "serve", "--port", "0", "--store"]).arg(store.path()));
    let line = console.line();
    let address = line.split('/').nth(2).and_then(|address| address.parse().ok()).expect(&line);
    assert!(line.starts_with("http://127.0.0.1:"), "{line}");
    for (path, part) in [
        ("/", "\">valid</span>"),
        ("/latest", "node-logs</a>"),
        ("/latest/results.edn", ":valid? true"),
        ("/latest/timeline.html", "&lt;script&gt;"),
        ("/latest/messages.html", "cas_ok"),
        ("/latest/../../..", "404"),
    ] {
        let mut response = String::new();
        http(address, &format!("GET {path}"), "\r\n").read_to_string(&mut response).expect("a response");
        assert!(response.contains(part), "{path}: {response:.2000}");
    }
}
