//! Disks of agents that implement a log themselves, barriers of plain logs, and clocks that drift.

use std::collections::BTreeSet;
use std::time::Duration;

use ovid::agent::{
    Agent, Entry, Found, Index, Input, NoMessage, Outbox, Peer, Read, Recovered, Session, Term, Write,
};
use ovid::sim::{Carrier, Damage, Delay, Settings, World};
use ovid::time::Time;

const A: Peer = Peer(0);

/// Writes and reads on command, and records its inputs.
#[derive(Default)]
struct Scribe {
    log: Vec<String>,
    recovered: Option<Recovered>,
    last: u64,
    wakes: Option<Time>,
    woken: Option<Time>,
}

impl Scribe {
    /// Executes one command: `append`, `truncate <from>`, `read <from> <upto>`, `propose`, `barrier <token>`
    /// or `wake <ms>`.
    fn obey(&mut self, now: Time, line: &str, out: &mut Outbox<NoMessage>) {
        let words: Vec<&str> = line.split(' ').collect();
        let number = |place: usize| words[place].parse::<u64>().expect("a number");
        match words[0] {
            "append" => {
                self.last += 1;
                let record = format!("record {}", self.last).into();
                out.write(Write::Append { entry: Entry { index: Index(self.last), term: Term(1), record } });
            }
            "truncate" => {
                self.last = number(1) - 1;
                out.write(Write::Truncate { from: Index(number(1)) });
            }
            "read" => {
                out.read(Read::Entries { from: Index(number(1)), upto: Index(number(2)), bytes_max: 1_000 });
            }
            "propose" => out.propose(b"record".to_vec()),
            "barrier" => out.barrier(number(1)),
            "wake" => self.wakes = Some(now + Duration::from_millis(number(1))),
            other => panic!("{other:?}"),
        }
    }
}

impl Agent for Scribe {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        match input {
            Input::Start => self.log.push("start".to_owned()),
            Input::Timeout => (self.wakes, self.woken) = (None, Some(now)),
            Input::Recovered { recovered } => {
                self.last = recovered.last.0;
                self.recovered = Some(recovered.clone());
                self.log.push(format!("recovered {}", recovered.last));
            }
            Input::Stored { upto } => self.log.push(format!("stored {upto}")),
            Input::StoreFailed { .. } => self.log.push("failed".to_owned()),
            Input::Found { found: Found::Entries { entries, .. } } => {
                self.log.push(format!("found {}", entries.len()));
            }
            Input::Committed { index, .. } => self.log.push(format!("committed {index}")),
            Input::Barrier { token } => self.log.push(format!("barrier {token}")),
            Input::Commands { mut commands } => {
                let line = commands.take().expect("a line");
                let line = String::from_utf8(line.to_vec()).expect("text");
                self.obey(now, &line, out);
            }
            other => panic!("{other:?}"),
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.wakes
    }
}

fn world(change: impl FnOnce(&mut Settings)) -> World<Scribe> {
    let mut settings = Settings::new(1, Carrier::Stream);
    settings.syncing = Delay::uniform_ms(2, 2);
    change(&mut settings);
    let mut world = World::new(settings);
    world.add(Scribe::default());
    world
}

fn command(world: &mut World<Scribe>, line: &str) {
    world.command(A, Session(0), line);
}

fn wait(world: &mut World<Scribe>, ms: u64) {
    world.run_until(world.now() + Duration::from_millis(ms));
    assert_eq!(world.wrong(), None);
}

fn events(world: &World<Scribe>) -> Vec<&str> {
    world.agent(A).expect("it lives").log.iter().map(String::as_str).collect()
}

fn restarted(world: &mut World<Scribe>) -> Recovered {
    world.restart(A, Scribe::default());
    world
        .agent(A)
        .and_then(|agent| agent.recovered.clone())
        .expect("it has received the contents of its disk")
}

#[test]
fn writes_during_a_sync_become_durable_together() {
    let mut world = world(|_| ());
    world.give_store(A);
    for _ in 0..3 {
        command(&mut world, "append");
    }
    command(&mut world, "read 2 9");
    wait(&mut world, 1);
    assert_eq!(events(&world), ["recovered 0", "start"]);
    wait(&mut world, 4);
    assert_eq!(events(&world)[2..], ["stored 1", "found 2", "stored 3"]);
    assert_eq!(world.durable(A).expect("a disk").last(), Index(3));
}

#[test]
fn a_crash_keeps_durable_writes_and_a_prefix_of_the_others_if_writes_are_torn() {
    let mut left = BTreeSet::new();
    for (torn, seeds) in [(false, 0..1), (true, 0..50)] {
        for seed in seeds {
            let mut world = world(|settings| (settings.seed, settings.torn) = (seed, torn));
            world.give_store(A);
            command(&mut world, "append");
            wait(&mut world, 5);
            for line in ["append", "truncate 1", "append", "append"] {
                command(&mut world, line);
            }
            assert_eq!(world.written(A).expect("a disk").last(), Index(2));
            world.crash(A);
            left.insert((torn, restarted(&mut world).last.0));
        }
    }
    // With torn writes, the log can have the length that it had after any of the writes. Length 2 occurs both
    // before and after the truncation.
    assert_eq!(left, BTreeSet::from([(false, 1), (true, 0), (true, 1), (true, 2)]));
}

#[test]
fn damage_is_reported_and_removed_by_truncating_the_log() {
    let mut world = world(|_| ());
    world.give_store(A);
    for _ in 0..5 {
        command(&mut world, "append");
    }
    wait(&mut world, 10);
    world.crash(A);
    assert!(world.damage(A, Damage::Entries { from: Index(3), upto: Index(4) }));
    assert!(!world.damage(A, Damage::Entries { from: Index(7), upto: Index(9) }));
    let recovered = restarted(&mut world);
    assert_eq!((recovered.last, recovered.damaged), (Index(5), vec![(Index(3), Index(4))]));
    command(&mut world, "read 1 5");
    wait(&mut world, 5);
    assert_eq!(events(&world).last(), Some(&"found 2"));
    command(&mut world, "truncate 3");
    wait(&mut world, 5);
    assert!(world.durable(A).expect("a disk").is_whole());
}

#[test]
fn a_failed_disk_accepts_no_writes_until_its_agent_restarts() {
    let mut world = world(|_| ());
    world.give_store(A);
    command(&mut world, "append");
    wait(&mut world, 5);
    assert!(world.fail_store(A) && !world.fail_store(A));
    command(&mut world, "append");
    wait(&mut world, 10);
    assert_eq!(events(&world).last(), Some(&"failed"));
    world.crash(A);
    assert_eq!(restarted(&mut world).last, Index(1));
    command(&mut world, "append");
    wait(&mut world, 5);
    assert_eq!(events(&world).last(), Some(&"stored 1"));
}

#[test]
fn a_write_without_a_disk_breaks_a_rule() {
    let mut world = world(|_| ());
    command(&mut world, "append");
    assert_eq!(world.wrong().map(|wrong| wrong.law), Some("outputs"));
}

#[test]
fn an_invalid_write_breaks_a_rule() {
    let mut world = world(|_| ());
    world.give_store(A);
    command(&mut world, "truncate 3");
    command(&mut world, "append");
    assert_eq!(world.wrong().map(|wrong| wrong.law), Some("disk"));
}

#[test]
fn a_barrier_completes_at_once_but_after_the_command() {
    let mut world = world(|_| ());
    world.give_log(A);
    command(&mut world, "propose");
    command(&mut world, "barrier 7");
    assert_eq!(events(&world), ["start"]);
    wait(&mut world, 0);
    assert_eq!(events(&world)[1..], ["barrier 7"]);
    wait(&mut world, 5);
    assert_eq!(events(&world)[2..], ["committed 1"]);
}

#[test]
fn an_agent_whose_clock_runs_slowly_wakes_late() {
    let mut world = world(|_| ());
    world.drift(A, -200_000);
    command(&mut world, "wake 80");
    wait(&mut world, 99);
    assert_eq!(world.agent(A).expect("it lives").woken, None);
    wait(&mut world, 1);
    let woken = world.agent(A).and_then(|agent| agent.woken).expect("it woke");
    assert_eq!(woken, Time::from_nanos(80_000_000));
}
