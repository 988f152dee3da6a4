//! Sends migrating keys to their new shards. The leader of an old shard splits the current batch of keys into
//! one parcel per new shard, and retransmits each parcel until it is acknowledged.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use ovid_agent::Key;
use ovid_agent::time::Time;

use super::{Control, Divisible, Out, Parcel, Record, Shard, ShardMessage, marked};

#[derive(Debug)]
pub(super) struct Transfer {
    batch: u64,
    /// The shards whose parcels are in flight.
    unconfirmed: BTreeSet<u32>,
    unsent: Range<u32>,
    pub(super) retransmit_at: Time,
}

impl<A: Divisible> Shard<A> {
    /// Starts sending the current batch from scratch, if there is one and this member is the leader.
    pub(super) fn restart_transfer(&mut self, now: Time, out: &mut Out<A>) {
        let progress = self.progress();
        self.transfer = self.ownership.batch().filter(|_| self.leads && self.has_started).map(|batch| {
            let mut unsent = progress.from..progress.to;
            let unconfirmed = unsent.by_ref().take(UNCONFIRMED_MAX).collect();
            Transfer { batch, unconfirmed, unsent, retransmit_at: now + RETRANSMIT_TIMEOUT }
        });
        // If an oversized key blocks the move, the batch is empty. Send it only when the retransmission timer
        // expires, to avoid a busy loop of empty batches.
        if self.ownership.oversized().is_none() {
            self.send_unconfirmed(out);
        }
    }

    /// Retransmits the unacknowledged parcels once the timeout has expired. Each retransmission is relayed by
    /// the next front (proxy) in turn.
    pub(super) fn retransmit(&mut self, now: Time, out: &mut Out<A>) {
        if let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.retransmit_at <= now) {
            transfer.retransmit_at = now + RETRANSMIT_TIMEOUT;
            self.relay = self.relay.wrapping_add(1);
            self.send_unconfirmed(out);
        }
    }

    pub(super) fn on_receipt(&mut self, now: Time, target: u32, batch: u64, out: &mut Out<A>) {
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| transfer.batch == batch) else {
            return;
        };
        if !transfer.unconfirmed.remove(&target) {
            return;
        }
        transfer.retransmit_at = now + RETRANSMIT_TIMEOUT;
        if let Some(next) = transfer.unsent.next() {
            transfer.unconfirmed.insert(next);
            self.send_parcel(next, batch, out);
        } else if transfer.unconfirmed.is_empty() {
            self.send_unconfirmed(out);
        }
    }

    /// Sends the unacknowledged parcels. If none are left, proposes advancing to the next batch.
    fn send_unconfirmed(&self, out: &mut Out<A>) {
        let Some(Transfer { batch, unconfirmed, .. }) = &self.transfer else { return };
        for target in unconfirmed {
            self.send_parcel(*target, *batch, out);
        }
        if unconfirmed.is_empty() {
            let record = if A::has_stable_sizes() {
                Record::Advance { batch: *batch }
            } else {
                Record::AdvanceTo { batch: *batch, end: self.ownership.end() }
            };
            out.propose(marked(&record));
        }
    }

    fn send_parcel(&self, target: u32, batch: u64, out: &mut Out<A>) {
        let Some(front) = self.fronts.iter().nth(self.relay % self.fronts.len().max(1)) else { return };
        let shards = self.progress().to;
        let frozen = self.ownership.frozen(&self.service);
        let keys: Vec<&str> = frozen.filter(|key| Key::of(key).shard(shards) == target).collect();
        let parcel =
            Parcel { source: self.number, target, batch, exported: self.service.export(&keys).into() };
        out.send(*front, ShardMessage::Control(Control::Parcel(parcel)));
    }
}

/// The maximum number of parcels in flight. A parcel can be 1 MiB, and link queues are bounded.
const UNCONFIRMED_MAX: usize = 8;
const RETRANSMIT_TIMEOUT: Duration = Duration::from_millis(300);
