//! Simulated disks for agents that use a log provided by their host, instead of running a log protocol
//! themselves. The log is kept in the legacy single-file format of the crate `ovid-store`.
//!
//! A proposed record is written immediately. After a delay, everything written so far is synced together. The
//! log is not replicated, so a synced record is committed, and the agent is notified. A crash keeps the
//! synced data, unless a test has deliberately made the disk faulty (`forgetful_disks`). The unsynced data is
//! lost, but if [`Settings::torn`](super::Settings::torn) is set, a random prefix of it survives.

use std::collections::VecDeque;

use ovid_agent::rng::Rng;
use ovid_agent::{Index, Input, Peer, Refusal};
use ovid_store::{RECORD_BYTES_MAX, encode, scan};

use super::store::Store;
use super::{Agent, Event, World, mark};

#[derive(Debug, Default)]
pub(super) struct Disk {
    /// Whether the agent has a log at all.
    has_log: bool,
    bytes: Vec<u8>,
    /// The number of bytes that survive a crash.
    synced_bytes: usize,
    /// The value that `synced_bytes` will have when the sync in progress completes.
    syncing_bytes: Option<usize>,
    /// The last index in the log.
    last: Index,
    /// The written records that are not committed yet.
    written: VecDeque<Written>,
    /// Rejected proposals that the agent has not been told about yet.
    refused: VecDeque<(Vec<u8>, Refusal)>,
    /// The tokens of pending barriers (requests to catch up with all committed records).
    barriers: VecDeque<u64>,
    /// Used instead of the fields above by an agent that runs a log protocol itself.
    pub(super) store: Option<Box<Store>>,
}

#[derive(Debug)]
struct Written {
    index: Index,
    record: Vec<u8>,
    end: usize,
}

impl Disk {
    fn write(&mut self, record: Vec<u8>) {
        self.last = Index(self.last.0 + 1);
        encode(self.last, &record, &mut self.bytes);
        self.written.push_back(Written { index: self.last, record, end: self.bytes.len() });
    }

    /// Completes a sync and takes the records that it covers, in order.
    fn take_synced(&mut self) -> Vec<Written> {
        self.synced_bytes = self.syncing_bytes.take().unwrap_or(self.synced_bytes);
        let done = self.written.partition_point(|written| written.end <= self.synced_bytes);
        self.written.drain(..done).collect()
    }

    /// Simulates a crash by discarding a suffix of the log.
    fn crash(&mut self, torn: bool, forgets: bool, rng: &mut Rng) {
        let sure = if forgets { 0 } else { self.synced_bytes };
        let kept = if torn || forgets { sure + rng.index(self.bytes.len() - sure + 1) } else { sure };
        self.bytes.truncate(kept);
        self.written.clear();
        self.refused.clear();
        self.barriers.clear();
        self.syncing_bytes = None;
        if let Some(store) = &mut self.store {
            store.crash(torn, forgets, rng);
        }
    }

    /// Recovers the surviving log, as a server does at startup.
    fn reopen(&mut self) -> Vec<(Index, Vec<u8>)> {
        let scan = scan(&self.bytes);
        self.bytes.truncate(scan.kept_bytes);
        self.synced_bytes = self.bytes.len();
        self.last = Index(scan.next.0 - 1);
        scan.records
    }
}

impl<A: Agent> World<A> {
    /// Gives an agent an empty log on its own disk.
    pub fn give_log(&mut self, peer: Peer) {
        self.disk_mut(peer).has_log = true;
    }

    /// The bytes of an agent's log, synced or not.
    pub fn log(&self, peer: Peer) -> &[u8] {
        self.node(peer).disk.as_ref().map_or(&[], |disk| &disk.bytes)
    }

    /// The records in an agent's log, synced or not. Each call decodes the whole log, so use this only on
    /// short logs.
    pub fn records(&self, peer: Peer) -> Vec<(Index, Vec<u8>)> {
        scan(self.log(peer)).records
    }

    /// The index of the last record in an agent's log, synced or not.
    pub fn last_record(&self, peer: Peer) -> Index {
        self.node(peer).disk.as_ref().map_or(Index(0), |disk| disk.last)
    }

    /// Mutable access to the log of a crashed agent, so that the caller can corrupt it.
    ///
    /// # Panics
    /// If the agent is running. A disk can be damaged only while its agent is down.
    pub fn log_mut(&mut self, peer: Peer) -> &mut Vec<u8> {
        assert!(!self.is_alive(peer), "agent {peer} is running, so its log cannot be damaged");
        &mut self.disk_mut(peer).bytes
    }

    pub(super) fn disk_mut(&mut self, peer: Peer) -> &mut Disk {
        self.node_mut(peer).disk.get_or_insert_default()
    }

    pub(super) fn propose(&mut self, peer: Peer, record: Vec<u8>) {
        self.digest(mark::PROPOSE, peer, 0);
        self.digest.bytes(&record);
        let incarnation = self.node(peer).incarnation;
        let disk = self.disk_mut(peer);
        let refusal = if !disk.has_log {
            Refusal::NoLog
        } else if record.len() > RECORD_BYTES_MAX {
            Refusal::TooLong { bytes: record.len(), bytes_max: RECORD_BYTES_MAX }
        } else {
            disk.write(record);
            return self.sync(peer);
        };
        disk.refused.push_back((record, refusal));
        self.push(self.now, Event::Refused { peer, incarnation });
    }

    /// Starts syncing the written records, unless a sync is already in progress.
    fn sync(&mut self, peer: Peer) {
        let after = self.settings.syncing.draw(&mut self.disks);
        let now = self.now;
        let node = &mut self.nodes[peer.index()];
        let Some(disk) = &mut node.disk else { return };
        if disk.syncing_bytes.is_none() && !disk.written.is_empty() {
            disk.syncing_bytes = Some(disk.bytes.len());
            let incarnation = node.incarnation;
            self.push(now + after, Event::Synced { peer, incarnation });
        }
    }

    pub(super) fn synced(&mut self, peer: Peer, incarnation: u32) {
        let event = Event::Synced { peer, incarnation };
        if self.node(peer).incarnation != incarnation || self.hold(peer, event) {
            return;
        }
        for Written { index, record, .. } in self.disk_mut(peer).take_synced() {
            self.happened.committed.push((peer, index));
            self.commit(peer, index, &record);
        }
        self.sync(peer);
    }

    pub(super) fn refused(&mut self, peer: Peer, incarnation: u32) {
        let event = Event::Refused { peer, incarnation };
        if self.node(peer).incarnation != incarnation || self.hold(peer, event) {
            return;
        }
        if let Some((record, why)) = self.disk_mut(peer).refused.pop_front() {
            self.apply_input(peer, Input::NotCommitted { record: &record, why: &why });
        }
    }

    /// Completes a barrier (a request to catch up with all committed records) without delay. Only this agent
    /// writes to its log, so it has already seen every committed record.
    pub(super) fn barrier(&mut self, peer: Peer, token: u64) {
        let incarnation = self.node(peer).incarnation;
        let disk = self.disk_mut(peer);
        if disk.has_log {
            disk.barriers.push_back(token);
            self.push(self.now, Event::Barrier { peer, incarnation });
        }
    }

    pub(super) fn barrier_due(&mut self, peer: Peer, incarnation: u32) {
        let event = Event::Barrier { peer, incarnation };
        if self.node(peer).incarnation != incarnation || self.hold(peer, event) {
            return;
        }
        if let Some(token) = self.disk_mut(peer).barriers.pop_front() {
            self.apply_input(peer, Input::Barrier { token });
        }
    }

    fn commit(&mut self, peer: Peer, index: Index, record: &[u8]) {
        self.digest(mark::COMMIT, peer, index.0);
        self.apply_input(peer, Input::Committed { index, record });
    }

    pub(super) fn crash_disk(&mut self, peer: Peer) {
        let (torn, forgets) = (self.settings.torn, self.settings.forgetful_disks);
        if let Some(disk) = &mut self.nodes[peer.index()].disk {
            disk.crash(torn, forgets, &mut self.disks);
        }
    }

    /// Replays the log of an agent that is about to start.
    pub(super) fn replay_disk(&mut self, peer: Peer) {
        let Some(disk) = &mut self.nodes[peer.index()].disk else { return };
        for (index, record) in disk.reopen() {
            self.commit(peer, index, &record);
        }
    }
}
