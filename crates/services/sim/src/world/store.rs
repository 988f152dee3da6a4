//! Simulated disks for agents that run a log protocol such as Raft themselves, using [`Write`] and [`Read`].
//!
//! When a sync completes, all writes that preceded it become durable. A crash keeps the durable writes. The
//! other writes are lost, but if [`Settings::torn`](super::Settings::torn) is set, a random prefix of
//! them survives. Each write is atomic. A failed disk accepts no writes until its agent restarts.

use std::collections::VecDeque;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use ovid_agent::{Found, Index, Input, Lsn, Peer, Read, Write};
use ovid_trace::What;

use super::contents::{Contents, Damage, RowSnapshot, begins_snapshot};
use super::{Agent, Event, World, mark};

/// The disk of one agent that runs a log protocol itself.
#[derive(Debug, Default)]
pub(super) struct Store {
    /// The contents that are guaranteed to survive a crash.
    durable: Contents,
    /// The contents after all writes, durable or not.
    seen: Contents,
    /// The writes that are not durable yet.
    pending: VecDeque<(Lsn, Write)>,
    /// The sequence number of the last write.
    last: Lsn,
    /// The last write that the current sync covers.
    syncing: Option<Lsn>,
    /// Read results that the agent has not received yet.
    found: VecDeque<Found>,
    snapshots: SortedMap<u64, RowSnapshot>,
    failed: bool,
    /// An earlier state of `durable`. It is kept here so that it moves with the disk.
    copy: Option<Contents>,
}

impl Store {
    /// Makes the first `count` pending writes durable.
    fn settle(&mut self, count: usize) {
        for (_, write) in self.pending.drain(..count) {
            self.durable.write(&write).expect("the write was valid when it was issued");
        }
    }

    fn take_synced(&mut self) -> Option<Lsn> {
        let upto = self.syncing.take()?;
        self.settle(self.pending.partition_point(|&(lsn, _)| lsn <= upto));
        Some(upto)
    }

    /// Simulates a crash by discarding writes that are not durable.
    pub(super) fn crash(&mut self, torn: bool, forgets: bool, rng: &mut Rng) {
        if torn || self.failed {
            self.settle(rng.index(self.pending.len() + 1));
        }
        if forgets && rng.chance(Probability::percent(50)) {
            self.durable = Contents::default();
        }
        let durable = std::mem::take(&mut self.durable);
        *self = Self { seen: durable.clone(), durable, copy: self.copy.take(), ..Self::default() };
    }

    fn read(&mut self, read: &Read) -> Option<Found> {
        if let Some(token) = begins_snapshot(read) {
            self.snapshots.insert(token, self.seen.snapshot());
        }
        match *read {
            Read::Look(ref scan) => Some(self.seen.scan(scan)),
            Read::Entries { from, upto, bytes_max } => Some(self.seen.read(from, upto, bytes_max)),
            Read::Rows { token, part, bytes_max } => {
                self.snapshots.get_mut(&token).map(|snapshot| snapshot.next(token, part, bytes_max))
            }
            Read::EndRows { token } => {
                self.snapshots.remove(&token);
                None
            }
        }
    }
}

impl<A: Agent> World<A> {
    /// Gives an agent an empty disk, on which it keeps its log with `Write` and `Read`. From now on, its
    /// first input after each start is [`Input::Recovered`].
    pub fn give_store(&mut self, peer: Peer) {
        self.disk_mut(peer).store.get_or_insert_default();
    }

    /// The contents of an agent's disk (see [`World::give_store`]), including writes that are not durable
    /// yet.
    pub fn written(&self, peer: Peer) -> Option<&Contents> {
        self.store(peer).map(|store| &store.seen)
    }

    /// The contents of an agent's disk that are guaranteed to survive a crash.
    pub fn durable(&self, peer: Peer) -> Option<&Contents> {
        self.store(peer).map(|store| &store.durable)
    }

    /// Whether all writes to an agent's disk are durable.
    pub fn is_synced(&self, peer: Peer) -> bool {
        self.store(peer).is_none_or(|store| store.pending.is_empty())
    }

    /// Whether an agent's disk has failed since the agent started.
    pub fn has_failed(&self, peer: Peer) -> bool {
        self.store(peer).is_some_and(|store| store.failed)
    }

    /// Damages the disk of a crashed agent. Returns whether there was anything to damage.
    ///
    /// # Panics
    /// If the agent is running. A disk can be damaged only while its agent is down.
    pub fn damage(&mut self, peer: Peer, damage: Damage) -> bool {
        assert!(!self.is_alive(peer), "agent {peer} is running, so its disk cannot be damaged");
        let Some(store) = self.node_mut(peer).disk.as_mut().and_then(|disk| disk.store.as_mut()) else {
            return false;
        };
        let done = store.durable.damage(damage);
        store.seen = store.durable.clone();
        if done {
            self.trace_event(peer, |_| What::Note { text: format!("its disk is damaged: {damage:?}") });
        }
        done
    }

    /// Replaces the disk of a crashed agent with `copy`, an earlier result of [`World::durable`], as
    /// restoring a virtual machine does. The agent finds no sign of damage.
    ///
    /// # Panics
    /// If the agent is running.
    pub fn roll_back(&mut self, peer: Peer, copy: Contents) {
        assert!(!self.is_alive(peer), "agent {peer} is running, so its disk cannot be rolled back");
        let Some(store) = self.store_mut(peer) else { return };
        store.durable.roll_back(copy);
        store.seen = store.durable.clone();
        self.trace_event(peer, |_| What::Note { text: "its disk is replaced by an older copy".to_owned() });
    }

    pub(crate) fn copy_disk(&mut self, peer: Peer) {
        if let Some(store) = self.store_mut(peer) {
            store.copy = Some(store.durable.clone());
        }
    }

    pub(crate) fn copy_of_disk(&self, peer: Peer) -> Option<&Contents> {
        self.store(peer)?.copy.as_ref()
    }

    /// Swaps the disks of two crashed agents, to model servers that restart at each other's address.
    ///
    /// # Panics
    /// If either agent is running.
    pub fn exchange_disks(&mut self, one: Peer, other: Peer) {
        for peer in [one, other] {
            assert!(!self.is_alive(peer), "agent {peer} is running, so it cannot be given another disk");
            self.trace_event(peer, |_| What::Note {
                text: format!("{one} and {other} exchange their disks"),
            });
        }
        let disk = self.node_mut(one).disk.take();
        let disk = std::mem::replace(&mut self.node_mut(other).disk, disk);
        self.node_mut(one).disk = disk;
    }

    /// Draws random damage for an agent's disk: usually one or a few entries, and less often the tail of the
    /// log, the hard state (Raft's term and vote), or everything.
    pub(crate) fn random_damage(&self, peer: Peer, rng: &mut Rng) -> Option<Damage> {
        let contents = self.durable(peer)?;
        let (first, last) = (contents.first(), contents.last());
        let kind = rng.below(12);
        let from = Index(rng.between(first.0..=last.0.max(first.0)));
        let length = rng.below(8);
        Some(match kind {
            0..=5 => Damage::Entries { from, upto: from },
            6..=7 => Damage::Entries { from, upto: Index(from.0 + length) },
            // Never truncate applied entries, because the snapshot already reflects them.
            8 => Damage::Tail {
                from: Index(last.0.saturating_sub(length)).max(Index(contents.applied().index.0 + 1)),
            },
            9 => Damage::State,
            _ => Damage::Everything,
        })
    }

    /// Makes an agent's disk fail until the agent restarts. The agent is notified after a delay. Returns
    /// whether the disk was working before.
    pub fn fail_store(&mut self, peer: Peer) -> bool {
        if !self.is_alive(peer) {
            return false;
        }
        let after = self.settings.syncing.draw(&mut self.disks);
        let at = self.now + after;
        let node = self.node_mut(peer);
        let incarnation = node.incarnation;
        let Some(store) = node.disk.as_mut().and_then(|disk| disk.store.as_mut()) else { return false };
        if std::mem::replace(&mut store.failed, true) {
            return false;
        }
        store.syncing = None;
        self.digest(mark::FAIL, peer, 0);
        self.trace_event(peer, |_| What::Note { text: "its disk fails".to_owned() });
        self.push(at, Event::StoreFailed { peer, incarnation });
        true
    }

    /// Whether a member of a replicated log is running, has an intact disk, and is participating in the log.
    #[doc(hidden)]
    pub fn is_sound_member(&self, peer: Peer) -> bool {
        let takes_no_part =
            |about: String| about.contains("standing=repairing") || about.contains("standing=waiting");
        self.is_alive(peer)
            && self.durable(peer).is_some_and(Contents::is_whole)
            && self.is_synced(peer)
            && !self.has_failed(peer)
            && !self.agent(peer).and_then(Agent::about).is_some_and(takes_no_part)
    }

    fn store(&self, peer: Peer) -> Option<&Store> {
        self.node(peer).disk.as_ref()?.store.as_deref()
    }

    /// The disk of an agent that has issued a write or read. Reports a violation if the agent was not given
    /// one.
    fn store_mut(&mut self, peer: Peer) -> Option<&mut Store> {
        if self.store(peer).is_none() {
            self.report_violation(
                "outputs",
                format!("agent {peer} implements its own log but has no disk; call `give_store`"),
            );
        }
        self.nodes[peer.index()].disk.as_mut().and_then(|disk| disk.store.as_deref_mut())
    }

    pub(super) fn write(&mut self, peer: Peer, write: Write) {
        self.digest(mark::WRITE, peer, 0);
        self.trace_event(peer, |_| What::Note { text: format!("writes {write:?}") });
        let write = self.keep_some_entries(write);
        let Some(store) = self.store_mut(peer) else { return };
        if store.failed {
            return;
        }
        store.last = store.last.next();
        if let Err(why) = store.seen.write(&write) {
            return self.report_violation("disk", format!("{write:?} of agent {peer} is invalid: {why}"));
        }
        store.pending.push_back((store.last, write.clone()));
        self.happened.written.push((peer, write));
        self.sync_store(peer);
    }

    /// Sometimes compacts fewer entries than requested, because a real log deletes only whole files.
    fn keep_some_entries(&mut self, write: Write) -> Write {
        match write {
            Write::Compact { upto } if self.disks.chance(Probability::percent(50)) => {
                Write::Compact { upto: Index(upto.0.saturating_sub(self.disks.below(16))) }
            }
            other => other,
        }
    }

    fn sync_store(&mut self, peer: Peer) {
        let node = &mut self.nodes[peer.index()];
        let incarnation = node.incarnation;
        let Some(store) = node.disk.as_mut().and_then(|disk| disk.store.as_mut()) else { return };
        if store.syncing.is_some() || store.pending.is_empty() {
            return;
        }
        store.syncing = Some(store.last);
        let at = self.now + self.settings.syncing.draw(&mut self.disks);
        self.push(at, Event::Stored { peer, incarnation });
    }

    pub(super) fn stored(&mut self, peer: Peer, incarnation: u32) {
        let event = Event::Stored { peer, incarnation };
        if self.node(peer).incarnation != incarnation || self.hold(peer, event) {
            return;
        }
        let upto = self.store_mut(peer).and_then(Store::take_synced);
        let Some(upto) = upto else { return };
        self.digest(mark::STORED, peer, upto.0);
        self.trace_event(peer, |_| What::Note { text: format!("all writes up to {upto} are durable") });
        self.apply_input(peer, Input::Stored { upto });
        self.sync_store(peer);
    }

    pub(super) fn store_failed(&mut self, peer: Peer, incarnation: u32) {
        let event = Event::StoreFailed { peer, incarnation };
        if self.node(peer).incarnation == incarnation && !self.hold(peer, event) {
            self.apply_input(peer, Input::StoreFailed { why: "the disk is broken" });
        }
    }

    pub(super) fn read(&mut self, peer: Peer, read: &Read) {
        let incarnation = self.node(peer).incarnation;
        let Some(store) = self.store_mut(peer) else { return };
        let Some(found) = store.read(read) else { return };
        store.found.push_back(found);
        let at = self.now + self.settings.syncing.draw(&mut self.disks);
        self.push(at, Event::Found { peer, incarnation });
    }

    pub(super) fn found(&mut self, peer: Peer, incarnation: u32) {
        let event = Event::Found { peer, incarnation };
        if self.node(peer).incarnation != incarnation || self.hold(peer, event) {
            return;
        }
        // Results arrive in the order of the requests.
        if let Some(found) = self.store_mut(peer).and_then(|store| store.found.pop_front()) {
            self.digest(mark::FOUND, peer, 0);
            self.apply_input(peer, Input::Found { found });
        }
    }

    /// Delivers the recovery summary to an agent, if it has a `Store`.
    pub(super) fn recover_store(&mut self, peer: Peer) {
        let Some(recovered) = self.store(peer).map(|store| store.seen.recovered()) else { return };
        self.digest(mark::RECOVER, peer, recovered.last.0);
        self.trace_event(peer, |_| What::Note { text: format!("finds on its disk: {recovered:?}") });
        self.apply_input(peer, Input::Recovered { recovered: &recovered });
    }
}
