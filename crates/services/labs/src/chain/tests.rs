//! Runs lab scripts and checks the servers' output. A simulated master (the test driver) executes each line
//! and then waits.

use ovid_agent::{Port, Session, Wire};
use ovid_sim::{Carrier, CommandOutcome, Settings, World};

use super::*;

struct Master {
    world: World<Chain>,
    /// The servers that the master considers alive, in ascending order.
    live: Vec<Peer>,
}

impl Master {
    /// Creates a master and starts `servers` servers.
    fn of(servers: usize) -> Self {
        let mut master = Self { world: World::new(Settings::new(1, Carrier::Stream)), live: Vec::new() };
        (0..servers).for_each(|_| drop(master.obey("addReplica")));
        master
    }

    /// Executes a script line as the real master does, and returns the servers' output during the next four
    /// seconds.
    fn obey(&mut self, line: &str) -> Vec<String> {
        let (verb, number) = line.split_once(' ').unwrap_or((line, ""));
        // The position in the chain, counted from the head.
        let position = || self.live.len() - 1 - number.parse::<usize>().expect("a position in the chain");
        match verb {
            "addReplica" => {
                let id = u32::try_from(self.world.peers().count()).expect("the server count fits in u32");
                let peer = self.world.add(Chain::new(id, None));
                self.live.iter().for_each(|&other| self.world.link(peer, other));
                self.live.push(peer);
            }
            "get" => self.send(self.live[0], line),
            "crash" => {
                let position = position();
                let peer = self.live.remove(position);
                self.send(peer, verb);
            }
            "crashAfterReceiving" | "crashAfterSending" => self.send(self.live[position()], verb),
            _ => self.send(*self.live.last().expect("a head"), line),
        }
        // The simulated process keeps running after the server inside it stops, so crash the process
        // explicitly.
        for _ in 0..400 {
            self.world.run_until(self.world.now() + Duration::from_millis(10));
            for peer in self.world.peers() {
                if self.world.agent(peer).is_some_and(|server| server.has_stopped) {
                    self.world.crash(peer);
                    self.live.retain(|&other| other != peer);
                }
            }
        }
        let happened = self.world.take_happened();
        let said = happened.said.into_iter().map(|said| said.line);
        said.chain(happened.answers.into_iter().map(|answer| answer.line)).collect()
    }

    fn send(&mut self, to: Peer, line: &str) {
        assert!(matches!(self.world.command(to, Session(0), line), CommandOutcome::Taken(_)), "{line}");
    }
}

/// Runs a script and returns the servers' output, without acknowledgements.
fn printed(script: &str) -> Vec<String> {
    let mut master = Master::of(0);
    let lines = script.split(';').flat_map(|line| master.obey(line.trim()));
    lines.filter(|line| line != "ack commit").collect()
}

/// Starts three servers, adds song 1, runs the script `crash` and adds song 2. Then queries both songs, takes
/// a snapshot, and returns the output.
fn printed_after(crash: &str) -> Vec<String> {
    let start = "addReplica; addReplica; addReplica; add song1 url1";
    printed(&format!("{start}; {crash}; add song2 url2; get song1; get song2; snapshot"))
}

const ONE: &str = "snapshot <<add:song1:url1>><<add:song1:url1>>";
const BOTH: &str = "snapshot <<add:song1:url1><add:song2:url2>><<add:song1:url1><add:song2:url2>>";

#[test]
fn an_update_that_only_the_dead_head_knew_is_lost() {
    assert_eq!(printed_after("crashAfterReceiving 0"), ["resp url1", "resp NONE", ONE, ONE]);
}

#[test]
fn an_update_survives_every_other_crash() {
    for crash in ["crash 0", "crash 1", "crash 2", "crashAfterReceiving 1", "crashAfterReceiving 2"] {
        assert_eq!(printed_after(crash), ["resp url1", "resp url2", BOTH, BOTH], "{crash}");
    }
    for crash in ["crashAfterSending 0", "crashAfterSending 1", "crashAfterSending 2"] {
        assert_eq!(printed_after(crash), ["resp url1", "resp url2", BOTH, BOTH], "{crash}");
    }
    assert_eq!(printed_after("crash 0; crash 0"), ["resp url1", "resp url2", BOTH]);
}

#[test]
fn a_new_server_copies_the_history_and_becomes_the_head() {
    let all = printed_after("addReplica; delete song1; add song1 url1; addReplica");
    let history = "<<add:song1:url1><delete:song1><add:song1:url1><add:song2:url2>>";
    assert_eq!(all[..2], ["resp url1", "resp url2"]);
    assert_eq!(all[2..], vec![format!("snapshot {history}{history}"); 5]);
}

#[test]
fn a_server_that_finds_no_peer_starts_a_new_chain() {
    assert_eq!(
        printed("addReplica; add song url; crash 0; addReplica; get song; add song url2; get song"),
        ["resp NONE", "resp url2"]
    );
}

#[test]
fn an_update_is_acknowledged_when_the_tail_has_it() {
    let mut master = Master::of(3);
    master.world.pause(Peer(0));
    assert!(master.obey("add song url").is_empty(), "the tail does not answer");
    assert_eq!(
        master.world.agent(Peer(1)).map(|server| (server.history.len(), server.acknowledged)),
        Some((1, 0))
    );
    master.world.resume(Peer(0));
    assert_eq!(master.obey("get another"), ["ack commit", "resp NONE"]);
    assert_eq!(master.obey("get song"), ["resp url"]);
}

#[test]
fn only_the_head_takes_updates_and_only_the_tail_answers_queries() {
    let mut master = Master::of(3);
    master.send(Peer(1), "add song url");
    master.send(Peer(1), "get song");
    master.send(Peer(1), "sing song");
    let answers = master.world.take_happened().answers;
    let expected = "error expected add, delete, get, snapshot or crash, not \"sing song\"";
    assert_eq!(
        answers.into_iter().map(|answer| answer.line).collect::<Vec<_>>(),
        ["error server 2 is the head", "error server 0 is the tail", expected]
    );
}

#[test]
fn invalid_messages_are_ignored() {
    let mut server = Chain::new(0, None);
    let mut out = Outbox::default();
    for body in [
        Body::Status { received: usize::MAX, acknowledged: usize::MAX },
        Body::Updates { skipped: usize::MAX, updates: vec![Update::Snapshot] },
        Body::Updates { skipped: 0, updates: vec![] },
        Body::New,
    ] {
        for from in [0, 1, u32::MAX] {
            let message = ChainMessage { from, body: body.clone() };
            server.handle(Time::ZERO, Input::Message { from: Peer(7), port: Port(1), message }, &mut out);
        }
    }
    assert!(server.history.is_empty());
    assert!(ChainMessage::decode(Port(1), b"{}").is_err());
}
