//! Scripts of the lab, and what the servers print. A simulated master obeys them line by line, with a pause after each.

use ovid_agent::{Port, Session, Wire};
use ovid_sim::{Carrier, CommandOutcome, Settings, World};

use super::*;

struct Master {
    world: World<Chain>,
    /// The servers that it believes to live, in ascending order.
    living: Vec<Peer>,
}

impl Master {
    /// A master that has started this many servers.
    fn of(servers: usize) -> Self {
        let mut master = Self { world: World::new(Settings::new(1, Carrier::Stream)), living: Vec::new() };
        (0..servers).for_each(|_| drop(master.obey("addReplica")));
        master
    }

    /// Obeys a line as the master of the course does, and returns what is printed within four seconds.
    fn obey(&mut self, line: &str) -> Vec<String> {
        let (verb, number) = line.split_once(' ').unwrap_or((line, ""));
        // The place in the chain, counted from the head.
        let place = || self.living.len() - 1 - number.parse::<usize>().expect("a place");
        match verb {
            "addReplica" => {
                let id = u32::try_from(self.world.peers().count()).expect("a few");
                let peer = self.world.add(Chain::new(id, None));
                self.living.iter().for_each(|&other| self.world.link(peer, other));
                self.living.push(peer);
            }
            "get" => self.send(self.living[0], line),
            "crash" => {
                let place = place();
                let peer = self.living.remove(place);
                self.send(peer, verb);
            }
            "crashAfterReceiving" | "crashAfterSending" => self.send(self.living[place()], verb),
            _ => self.send(*self.living.last().expect("a head"), line),
        }
        // The simulated host goes on when an agent stops it. So the master ends it.
        for _ in 0..400 {
            self.world.run_until(self.world.now() + Duration::from_millis(10));
            for peer in self.world.peers() {
                if self.world.agent(peer).is_some_and(|server| server.has_stopped) {
                    self.world.crash(peer);
                    self.living.retain(|&other| other != peer);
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

/// What the servers print after a script, without acknowledgements.
fn printed(script: &str) -> Vec<String> {
    let mut master = Master::of(0);
    let lines = script.split(';').flat_map(|line| master.obey(line.trim()));
    lines.filter(|line| line != "ack commit").collect()
}

/// The same after the start of three servers and a first song. Then the songs 1 and 2 are asked for, and the histories.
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
fn a_server_that_finds_no_other_one_begins_a_new_chain() {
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
fn strange_messages_do_no_harm() {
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
