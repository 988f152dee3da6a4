//! Tests that the commands of `ovid grid` reach their boxes, and exit with 0 only if they took effect.

use std::fs;
use std::io::Write as _;
use std::net::TcpListener;
use std::process::{Command, Stdio};

use crate::server::boxes::{Boxes, KVS};
use crate::support::{Process, Run, free_ports, in_own_process, localhost, ovid, temp_dir, wait_until};

/// Starts `ovid grid attach` with `input`.
fn start_with(command: &mut Command, input: &str) -> Process {
    let mut process = command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped()).start();
    // The command may fail before it reads its input.
    let _ = process.stdin.take().expect("piped").write_all(input.as_bytes());
    process
}

fn attach(boxes: &Boxes, arguments: &[&str], input: &str) -> Process {
    start_with(boxes.command(&["attach", "grid.json", "--linger", "0"]).args(arguments), input)
}

#[test]
fn attach_and_status_fail_without_a_majority() {
    let agents = r#"
        "store": {"type": "kvs", "replicas": 3, "boxes": ["{0}", "{1}", "{2}"]},
        "client": {"type": "client", "box": "{0}", "routes": {"kvs": {"store": 1}}},
        "terminal": {"type": "tty", "box": "{0}", "routes": {"app": {"client": 1}}}"#;
    let mut boxes = Boxes::new(3, agents);
    (0..3).for_each(|id| boxes.start(id, &[]));
    wait_until("the grid is healthy", || boxes.ovid("grid status").is_ok());
    for agent in ["store", "terminal"] {
        assert_eq!(attach(&boxes, &[agent], "put k v\nget k").finish().ok(), "ok\nvalue v\n");
        attach(&boxes, &[agent], "fetch k\nget k\n").finish().fails(1, &["commands that failed"]);
    }
    boxes.kill(1);
    boxes.kill(2);
    for session in ["store", "terminal"].map(|agent| attach(&boxes, &[agent, "--timeout", "1"], "put k w\n"))
    {
        session.finish().fails(2, &["no response", "may or may not take effect"]);
    }
    let status = boxes.ovid("grid status");
    assert!(status.code == Some(1) && status.stdout.contains("problem: store-1 "), "{status}");

    // The box dies while the session is waiting for its response.
    let waiting = |boxes: &Boxes| {
        let status = boxes.control_session(0).status();
        let agents = status["agents"].as_array().expect("a list");
        let client = agents.iter().find(|agent| agent["id"] == "client").expect("the client");
        client["counters"]["waiting"].as_u64().expect("a number")
    };
    let before = waiting(&boxes);
    let session = attach(&boxes, &["client"], "put k x\nput k y\n");
    wait_until("the commands have arrived", || waiting(&boxes) > before);
    boxes.kill(0);
    session.finish().fails(2, &["may or may not take effect"]);
}

#[test]
fn status_fails_if_a_box_that_responds_cannot_store_anything() {
    let mut boxes = Boxes::new(1, r#""store": {"type": "kvs", "box": "{0}", "attrs": {"log": "local"}}"#);
    fs::create_dir_all(boxes.data_of(0)).expect("a folder");
    fs::write(boxes.data_of(0).join("store.local"), "not a folder").expect("written");
    boxes.start(0, &[]);
    wait_until("the status names the trouble", || {
        let status = boxes.ovid("grid status");
        assert!(!status.is_ok(), "{status}");
        status.stdout.contains("problem: store reports trouble")
    });
}

#[test]
#[cfg(target_os = "linux")]
fn a_box_whose_default_control_port_is_taken_starts_and_is_found() {
    let (folder, (port, control)) = (temp_dir(), free_ports(1));
    let _other_program = TcpListener::bind(localhost(control)).expect("a free port");
    let configuration =
        format!(r#"{{"store": {{"type": "kvs", "replicas": 1, "box": "127.0.0.1:{port}"}}}}"#);
    fs::write(folder.path().join("grid.json"), configuration).expect("written");
    let grid = |arguments: &[&str]| {
        let mut command = ovid(&["grid"]);
        command.args(arguments).current_dir(folder.path());
        command
    };
    let mut running =
        grid(&["run", "grid.json", &localhost(port).to_string()]).stderr(Stdio::piped()).start();
    let mut warning = String::new();
    let mut stderr = std::io::BufReader::new(running.stderr.take().expect("piped"));
    std::io::BufRead::read_line(&mut stderr, &mut warning).expect("a line");
    assert!(warning.contains("the control port is at 127."), "{warning}");
    wait_until("the box is found", || grid(&["status"]).run().is_ok());
    grid(&["reload"]).run().ok();
    let put = start_with(&mut grid(&["attach", "grid.json", "store", "--linger", "0"]), "put k v").finish();
    assert_eq!(put.ok(), "ok\n");
}

#[test]
fn inspecting_a_folder_without_a_log_fails() {
    assert_eq!(ovid(&["log", "inspect"]).arg(temp_dir().path()).run().code, Some(1));
}

#[test]
fn a_command_whose_output_is_closed_before_its_end_does_not_succeed() {
    in_own_process(|| {
        let mut boxes = Boxes::new(2, KVS);
        boxes.start(1, &["--trace", "trace.jsonl"]);
        boxes.attach(1, "client");
        fs::write(boxes.folder().join("input"), "help\n").expect("written");
        for arguments in [&["grid", "attach", "grid.json", "client"][..], &["trace", "stats", "trace.jsonl"]]
        {
            let input = fs::File::open(boxes.folder().join("input")).expect("it exists");
            let closed = std::io::pipe().expect("a pipe").1;
            let finished =
                ovid(arguments).current_dir(boxes.folder()).stdin(input).stdout(closed).start().finish();
            assert_eq!(finished.code, Some(141), "{arguments:?}");
        }
    });
}
