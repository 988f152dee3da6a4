//! Tests of `ovid grid up`. They use shell scripts in place of the boxes (server processes).

use rustix::process::{Pid, Signal, kill_process, test_kill_process};

use super::board::fake;
use super::*;

/// The timeout of each wait, generous enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(20);

/// Builds one fake box per shell script.
fn launches(scripts: &[&str]) -> Vec<Launch> {
    (1..)
        .zip(scripts)
        .map(|(port, script)| Launch {
            on: format!("127.0.0.1:{port}").parse().expect("an address"),
            program: "/bin/sh".into(),
            arguments: vec!["-c".into(), script.into()],
        })
        .collect()
}

fn start(scripts: &[&str]) -> (Fleet, Receiver<BoxEvent>, EventSource, Board, fake::Shown) {
    let launches = launches(scripts);
    let boxes: Vec<BoxAddress> = launches.iter().map(|launch| launch.on).collect();
    let (mut board, shown) = fake::board(&boxes);
    // SIGINT keeps its default action, so that Ctrl-C still stops the tests.
    let (source, events) = EventSource::open(&[SIGCHLD]).expect("events");
    let fleet = Fleet::start(&launches, &source, &mut board).expect("started");
    (fleet, events, source, board, shown)
}

fn pid(fleet: &Fleet, number: usize) -> Pid {
    Pid::from_raw(i32::try_from(fleet.processes[number].pid()).expect("a number")).expect("a process")
}

/// Handles events until a box has printed `line`.
fn until(line: &str, fleet: &mut Fleet, events: &Receiver<BoxEvent>, board: &mut Board) {
    loop {
        match events.recv_timeout(TIMEOUT).expect("the line in time") {
            BoxEvent::Output { line: printed, .. } if printed == line => return,
            BoxEvent::Signal(SIGCHLD) => fleet.reap(board).expect("reaped"),
            event => fleet.print(event, board),
        }
    }
}

#[test]
fn the_last_output_of_the_last_box_is_printed() {
    let (mut fleet, events, _source, mut board, shown) = start(&["echo why >&2; exit 2"]);
    let code = fleet.run(&events, &mut board).expect("the event loop succeeds");
    assert_eq!(code, ExitCode::FAILURE);
    let mut lines = shown.lines().split_off(1);
    // The exit may be reported before the output.
    lines.sort();
    assert_eq!(lines, ["127.0.0.1:1 DIED: exit status 2", "127.0.0.1:1 | why"]);
}

/// A script that behaves like a box: it reads standard input until end of file, and exits with status 0 on
/// SIGTERM.
const GRACEFUL: &str = "trap 'exit 0' TERM; echo ready; while read -r line; do :; done";

#[test]
fn the_exit_status_of_a_dead_box_is_printed_and_the_others_keep_running() {
    let (mut fleet, events, _source, mut board, shown) = start(&["echo out; echo err >&2; exit 3", GRACEFUL]);
    until("ready", &mut fleet, &events, &mut board);
    let second = pid(&fleet, 1);
    // Wait until the first box's exit is reported.
    while fleet.processes[0].is_running() {
        match events.recv_timeout(TIMEOUT).expect("the box exits in time") {
            BoxEvent::Signal(SIGCHLD) => fleet.reap(&mut board).expect("reaped"),
            event => fleet.print(event, &mut board),
        }
    }
    assert!(fleet.processes[1].is_running());
    kill_process(second, Signal::KILL).expect("killed");
    let code = fleet.run(&events, &mut board).expect("the event loop succeeds");
    assert_eq!(code, ExitCode::FAILURE);
    let lines = shown.lines();
    assert!(lines.contains(&"127.0.0.1:1 DIED: exit status 3".to_owned()), "{lines:?}");
    assert!(lines.contains(&"127.0.0.1:2 DIED: signal 9".to_owned()), "{lines:?}");
}

#[test]
fn a_signal_stops_all_boxes_gracefully() {
    let (mut fleet, events, source, mut board, shown) = start(&[GRACEFUL, GRACEFUL]);
    for _ in 0..2 {
        until("ready", &mut fleet, &events, &mut board);
    }
    source.simulate_signal(SIGTERM);
    let code = fleet.run(&events, &mut board).expect("the event loop succeeds");
    assert_eq!(code, ExitCode::SUCCESS);
    let lines = shown.lines();
    assert!(
        lines.ends_with(&["stopping all boxes".to_owned(), lines[3].clone(), lines[4].clone()]),
        "{lines:?}"
    );
    assert!(
        lines[3].ends_with(" ended: exit status 0") && lines[4].ends_with(" ended: exit status 0"),
        "{lines:?}"
    );
}

#[test]
fn a_box_that_does_not_exit_is_killed_at_the_second_signal() {
    let (mut fleet, events, source, mut board, shown) =
        start(&["trap '' TERM; echo ready; while :; do read -r line || :; done"]);
    until("ready", &mut fleet, &events, &mut board);
    source.simulate_signal(SIGINT);
    source.simulate_signal(SIGINT);
    let code = fleet.run(&events, &mut board).expect("the event loop succeeds");
    assert_eq!(code, ExitCode::FAILURE);
    let lines = shown.lines();
    assert_eq!(lines[2..], ["127.0.0.1:1 did not exit; killing it", "127.0.0.1:1 ended: signal 9"]);
}

#[test]
fn dropping_a_fleet_kills_its_processes() {
    let (mut fleet, events, _source, mut board, _) = start(&[GRACEFUL]);
    until("ready", &mut fleet, &events, &mut board);
    let process = pid(&fleet, 0);
    assert!(test_kill_process(process).is_ok());
    drop(fleet);
    assert!(test_kill_process(process).is_err());
}

#[test]
fn a_box_gets_the_given_options() {
    #[derive(clap::Parser)]
    struct Cli {
        #[command(flatten)]
        args: UpArgs,
    }
    let line = ["up", "g.json", "--loss", "0.5", "--seed=3", "-vv", "--data", "d", "--trace", "t"];
    let args = <Cli as clap::Parser>::parse_from(line).args;
    let on: BoxAddress = "127.0.0.1:4001".parse().expect("an address");
    let passed: Vec<String> =
        arguments(&args, on, 2).iter().map(|argument| argument.to_string_lossy().into_owned()).collect();
    assert_eq!(
        passed.join(" "),
        "grid run g.json 127.0.0.1:4001 --die-with-parent --loss=0.5 --seed=5 --data d \
         --trace t/127.0.0.1-4001.jsonl -v -v"
    );
}

#[test]
fn addresses_of_this_machine_are_known() {
    assert!(is_local("127.3.2.1:4000".parse().expect("an address")));
    // A network that is reserved for documentation (RFC 5737).
    assert!(!is_local("192.0.2.1:4000".parse().expect("an address")));
}
