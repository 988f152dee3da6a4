//! One test for each claim of Skeen's "Nonblocking Commit Protocols". The tests run in a small simulated
//! network that injects no faults of its own.

use std::time::Duration;

use ovid_agent::Session;
use ovid_sim::{Carrier, Settings, World};

use super::*;

/// A group of servers, each with its own master.
struct Lab {
    world: World<Commit>,
    servers: u16,
    said: Vec<String>,
}

impl Lab {
    /// Starts a group of `servers` servers.
    fn new(servers: u16) -> Self {
        Self::with_running(servers, servers)
    }

    /// Creates a group of `servers` servers, but starts only the first `running` of them.
    fn with_running(servers: u16, running: u16) -> Self {
        let mut lab =
            Self { world: World::new(Settings::new(1, Carrier::Stream)), servers, said: Vec::new() };
        (0..running).for_each(|id| lab.start(id));
        lab.wait(2000);
        lab
    }

    /// Starts a server for the first time. Servers must be started in order of id.
    fn start(&mut self, id: u16) {
        let peer = self.world.add(Commit::new(id, self.servers, None));
        self.world.give_log(peer);
        (0..peer.0).for_each(|other| self.world.link(peer, Peer(other)));
    }

    /// Advances time. A server that was told to crash does so after its last messages have arrived.
    fn wait(&mut self, ms: u64) {
        for _ in 0..ms / 50 {
            self.world.run_until(self.world.now() + Duration::from_millis(50));
            let has_crashed = |peer: &Peer| self.world.agent(*peer).is_some_and(Commit::has_crashed);
            let crashed: Vec<Peer> = self.world.peers().filter(has_crashed).collect();
            for peer in crashed {
                self.world.crash(peer);
            }
        }
    }

    /// Sends a command to server `id` and returns the replies that arrive within one second.
    fn tell(&mut self, id: u32, line: &str) -> Vec<String> {
        self.world.forget_happened();
        self.world.command(Peer(id), Session(0), line);
        self.wait(1000);
        let happened = self.world.take_happened();
        self.said.extend(happened.said.into_iter().map(|said| said.line));
        happened.answers.into_iter().map(|answer| answer.line).collect()
    }

    fn crash(&mut self, id: u32) {
        self.world.crash(Peer(id));
        self.wait(1000);
    }

    fn restart(&mut self, id: u16) {
        self.world.restart(Peer(id.into()), Commit::new(id, self.servers, None));
        self.wait(1000);
    }

    /// Queries every live server for a song.
    fn get(&mut self, song: &str) -> Vec<String> {
        let live: Vec<Peer> = self.world.peers().filter(|peer| self.world.is_alive(*peer)).collect();
        live.iter().flat_map(|peer| self.tell(peer.0, &format!("get {song}"))).collect()
    }
}

#[test]
fn a_change_commits_if_all_vote_yes() {
    let mut lab = Lab::new(3);
    assert_eq!(lab.tell(0, "add song URL"), ["ack commit"]);
    assert_eq!(lab.get("song"), ["resp URL"; 3]);
    assert_eq!(lab.tell(0, "delete song"), ["ack commit"]);
    assert_eq!(lab.get("song"), ["resp NONE"; 3]);
}

#[test]
fn a_change_aborts_if_one_server_votes_no() {
    let mut lab = Lab::new(3);
    assert!(lab.tell(2, "vote NO").is_empty());
    assert_eq!(lab.tell(0, "add song URL"), ["ack abort"]);
    assert_eq!(lab.tell(0, "add song longer"), ["ack abort"], "server 0 accepts at most 5 bytes");
    assert_eq!(lab.get("song"), ["resp NONE"; 3]);
}

#[test]
fn a_crash_before_voting_counts_as_a_no_vote() {
    let mut lab = Lab::new(3);
    lab.tell(1, "crashBeforeVote");
    assert_eq!(lab.tell(0, "add song URL"), ["ack abort"]);
    assert_eq!(lab.get("song"), ["resp NONE"; 2]);
}

#[test]
fn a_participant_that_crashes_after_its_vote_does_not_block() {
    for verb in ["crashAfterVote", "crashAfterAck"] {
        let mut lab = Lab::new(3);
        lab.tell(1, verb);
        assert_eq!(lab.tell(0, "add song URL"), ["ack commit"], "{verb}");
        assert_eq!(lab.get("song"), ["resp URL"; 2]);
        lab.restart(1);
        assert_eq!(lab.get("song"), ["resp URL"; 3]);
    }
}

#[test]
fn survivors_abort_if_all_of_them_are_uncertain() {
    for verb in ["crashVoteREQ 1", "crashVoteREQ 1 2", "crashVoteREQ", "crashPartialPreCommit"] {
        let mut lab = Lab::new(3);
        lab.tell(0, verb);
        assert!(lab.tell(0, "add song URL").is_empty(), "{verb}");
        assert_eq!(lab.said, ["coordinator 1"]);
        assert_eq!(lab.get("song"), ["resp NONE"; 2], "{verb}");
        lab.restart(0);
        assert_eq!(lab.get("song"), ["resp NONE"; 3], "{verb}");
    }
}

#[test]
fn survivors_commit_if_one_of_them_is_committable() {
    for verb in ["crashPartialPreCommit 2", "crashPartialCommit", "crashPartialCommit 1"] {
        let mut lab = Lab::new(3);
        lab.tell(0, verb);
        assert!(lab.tell(0, "add song URL").is_empty(), "{verb}");
        assert_eq!(lab.get("song"), ["resp URL"; 2], "{verb}");
        lab.restart(0);
        assert_eq!(lab.get("song"), ["resp URL"; 3], "{verb}");
    }
}

#[test]
fn the_next_live_server_takes_over() {
    let mut lab = Lab::new(4);
    lab.crash(1);
    lab.tell(3, "get song");
    lab.crash(0);
    lab.tell(2, "add song URL");
    lab.crash(2);
    assert_eq!(lab.tell(3, "add song URL2"), ["ack commit"], "the last server commits alone");
    assert_eq!(lab.world.agent(Peer(3)).map(Commit::coordinates), Some(true));
}

#[test]
fn after_a_total_failure_all_wait_for_the_last_server_that_failed() {
    let mut lab = Lab::new(3);
    lab.tell(0, "add song URL");
    lab.crash(1);
    lab.tell(0, "add song URL2");
    lab.crash(0);
    lab.tell(2, "add song URL3");
    lab.crash(2);
    lab.restart(1);
    lab.restart(0);
    assert!(lab.tell(1, "add song2 URL").is_empty(), "server 2 may have a later state");
    lab.restart(2);
    assert_eq!(lab.get("song"), ["resp URL3"; 3]);
    assert_eq!(lab.get("song2"), ["resp URL"; 3], "the request was queued");
}

#[test]
fn the_last_server_that_failed_need_not_wait() {
    let mut lab = Lab::new(3);
    lab.crash(1);
    lab.crash(0);
    lab.tell(2, "add song URL");
    lab.crash(2);
    lab.restart(2);
    assert_eq!(lab.tell(2, "add song URL2"), ["ack commit"]);
}

#[test]
fn servers_that_never_started_do_not_block() {
    for running in [1, 2] {
        let mut lab = Lab::with_running(3, running);
        assert_eq!(lab.tell(0, "add song URL"), ["ack commit"]);
        assert_eq!(lab.get("song"), vec!["resp URL"; running.into()]);
        (0..running).for_each(|id| lab.crash(id.into()));
        (0..running).for_each(|id| lab.restart(id));
        assert_eq!(lab.tell(0, "add song URL2"), ["ack commit"], "after a total failure");
    }
}

#[test]
fn a_server_that_starts_late_catches_up_and_votes() {
    let mut lab = Lab::with_running(3, 2);
    lab.tell(0, "add song URL");
    lab.start(2);
    lab.wait(1000);
    assert_eq!(lab.get("song"), ["resp URL"; 3]);
    lab.tell(2, "vote NO");
    assert_eq!(lab.tell(0, "add song URL2"), ["ack abort"]);
}

#[test]
fn a_first_start_does_not_end_a_total_failure() {
    let mut lab = Lab::with_running(3, 2);
    lab.crash(0);
    lab.tell(1, "add song URL");
    lab.crash(1);
    lab.restart(0);
    lab.start(2);
    assert!(lab.tell(0, "add song2 URL").is_empty(), "server 1 may have a later state");
    lab.restart(1);
    assert_eq!(lab.get("song"), ["resp URL"; 3]);
}

#[test]
fn the_url_of_a_delete_is_ignored() {
    let mut lab = Lab::new(2);
    lab.tell(0, "add song URL");
    assert_eq!(lab.tell(0, "delete song too-long-for-all"), ["ack commit"]);
    assert_eq!(lab.get("song"), ["resp NONE"; 2]);
}

#[test]
fn a_partition_loses_committed_changes() {
    let mut lab = Lab::new(3);
    let partition = lab.world.partition(&[Peer(0)], &[Peer(1), Peer(2)]);
    assert!([1, 2].map(Peer).iter().all(|other| lab.world.break_link(Peer(0), *other)));
    lab.wait(1000);
    assert_eq!(lab.tell(0, "add song URL"), ["ack commit"]);
    assert_eq!(lab.tell(1, "add other URL"), ["ack commit"]);
    for id in partition {
        lab.world.heal(id);
    }
    lab.wait(1000);
    let songs = [lab.get("song"), lab.get("other")];
    assert!(songs.contains(&vec!["resp NONE".to_owned(); 3]), "one of the two is lost: {songs:?}");
}
