use std::time::{Duration, Instant};

use bytes::Bytes;
use ovid_agent::{CommandExit, CommandResult};

use super::*;
use crate::reactor::start_clock;

fn ran(command: &HostCommand) -> CommandResult {
    let (done, process) = run(command);
    process.expect("it was started").reap();
    let Done::Ran(result) = done else { panic!("{done:?}") };
    result
}

fn shell(line: &str) -> HostCommand {
    HostCommand::shell(line)
}

#[test]
fn a_command_gets_its_input_and_variables_and_returns_its_status_and_both_outputs() {
    let mut command = shell("read line; echo \"$NAME: $line\"; echo trouble >&2; exit 3");
    command.environment.insert("NAME".to_owned(), "web 1".to_owned());
    command.input = Bytes::from_static(b"hello\nunread\n");
    assert_eq!(ran(&command), CommandResult::exited(3, "web 1: hello\ntrouble\n"));
    assert_eq!(ran(&shell("kill -9 $$")).exit, CommandExit::Signal(9));
}

#[test]
fn input_and_output_larger_than_the_pipe_buffers_do_not_deadlock() {
    let mut command = shell("cat; echo end");
    command.input = vec![b'x'; 1 << 20].into();
    let result = ran(&command);
    assert_eq!(result.output_bytes, (1 << 20) + 4);
    assert_eq!(
        result.output.len(),
        command.output_bytes_max,
        "the rest was dropped while the command went on"
    );
    assert!(result.output.ends_with(b"xxxend\n"));
}

#[test]
fn a_command_that_takes_too_long_is_killed_with_its_children() {
    let started = start_clock();
    let mut command = shell("sleep 60 & echo $!; sleep 60; echo late");
    command.time_max = Some(Duration::from_millis(300));
    let result = ran(&command);
    assert_eq!(result.exit, CommandExit::TimedOut);
    let child = String::from_utf8(result.output.to_vec()).expect("a number");
    // The killed child is either gone or a zombie, and a zombie has an empty command line.
    let line = std::fs::read(format!("/proc/{}/cmdline", child.trim())).unwrap_or_default();
    assert!(line.is_empty(), "{child} still runs");
    assert!(started.elapsed() < Duration::from_secs(30));
}

#[test]
fn a_process_left_in_the_background_is_not_waited_for() {
    let started = start_clock();
    let result = ran(&shell("sleep 20 & echo started"));
    assert_eq!(result, CommandResult::exited(0, "started\n"));
    assert!(started.elapsed() < Duration::from_secs(15));
}

#[test]
fn a_command_that_cannot_be_started_says_why() {
    for (words, why) in
        [(vec!["/no/such/program"], "No such file"), (vec![], "there is no command"), (vec!["a\0b"], "nul")]
    {
        let (done, _) = run(&HostCommand::new(words));
        assert!(matches!(&done, Done::Failed(text) if text.contains(why)), "{done:?}");
    }
}

#[test]
fn a_command_whose_earlier_run_has_survived_fails_until_that_ends() {
    let poll = mio::Poll::new().expect("a poll");
    let mut commands = Commands::new(Arc::new(Waker::new(poll.registry(), mio::Token(0)).expect("a waker")));
    commands.running = 1;
    commands.reports.0.send(Report::Survives(WorkId(1), shell("true"))).expect("there is room");
    assert_eq!(commands.next_result(), None);
    let refusal = commands.run(WorkId(2), shell("true"));
    assert!(matches!(&refusal, Some(Done::Failed(why)) if why.contains("cannot be killed")), "{refusal:?}");
    assert_eq!(commands.run(WorkId(3), shell("false")), None);
    commands.reports.0.send(Report::Ended(WorkId(1))).expect("there is room");
    while commands.next_result().is_some() {}
    assert_eq!(commands.run(WorkId(4), shell("true")), None);
}

#[test]
fn commands_beyond_the_concurrency_limit_are_queued() {
    let poll = mio::Poll::new().expect("a poll");
    let waker = Arc::new(Waker::new(poll.registry(), mio::Token(0)).expect("a waker"));
    let mut commands = Commands::new(waker);
    commands.running_max = 32;
    let count = 40;
    for id in 0..count {
        assert_eq!(commands.run(WorkId(id), shell("sleep 0.2")), None);
    }
    assert_eq!((commands.running, commands.waiting.len()), (32, 8));
    let mut vitals = Vitals::default();
    commands.add_vitals(&mut vitals);
    assert!(format!("{vitals:?}").contains("has reached its limit of 32 running commands"), "{vitals:?}");
    let (mut finished, started): (Vec<u64>, Instant) = (Vec::new(), start_clock());
    while finished.len() < usize::try_from(count).expect("few") {
        assert!(started.elapsed() < Duration::from_secs(60), "only {finished:?}");
        match commands.next_result() {
            Some((id, done)) => {
                assert_eq!(done, Done::Ran(CommandResult::exited(0, "")));
                finished.push(id.0);
            }
            None => thread::yield_now(),
        }
    }
    finished.sort_unstable();
    assert_eq!(finished, (0..count).collect::<Vec<_>>());
}
