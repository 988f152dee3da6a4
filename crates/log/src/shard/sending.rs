//! The leader of an old shard sends the frozen batch to the new shards, until each has confirmed it.

use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

use ovid_agent::Key;
use ovid_agent::time::Time;

use super::{Control, Divisible, Out, Parcel, Record, Shard, ShardMessage, marked};

#[derive(Debug)]
pub(super) struct Sending {
    batch: u64,
    /// The shards whose parcels are on their way.
    unconfirmed: BTreeSet<u32>,
    unsent: Range<u32>,
    pub(super) again_at: Time,
}

impl<A: Divisible> Shard<A> {
    /// Sends the frozen batch from its beginning, if there is one and this member leads.
    pub(super) fn restart_sending(&mut self, now: Time, out: &mut Out<A>) {
        let progress = self.progress();
        self.sending = self.ownership.batch().filter(|_| self.leads && self.has_started).map(|batch| {
            let mut unsent = progress.from..progress.to;
            let unconfirmed = unsent.by_ref().take(UNCONFIRMED_MAX).collect();
            Sending { batch, unconfirmed, unsent, again_at: now + SEND_AGAIN }
        });
        self.send_unconfirmed(out);
    }

    /// Repeats what is not confirmed in time, by way of another front.
    pub(super) fn send_again(&mut self, now: Time, out: &mut Out<A>) {
        if let Some(sending) = self.sending.as_mut().filter(|sending| sending.again_at <= now) {
            sending.again_at = now + SEND_AGAIN;
            self.carrier = self.carrier.wrapping_add(1);
            self.send_unconfirmed(out);
        }
    }

    pub(super) fn on_receipt(&mut self, now: Time, target: u32, batch: u64, out: &mut Out<A>) {
        let Some(sending) = self.sending.as_mut().filter(|sending| sending.batch == batch) else { return };
        if !sending.unconfirmed.remove(&target) {
            return;
        }
        sending.again_at = now + SEND_AGAIN;
        if let Some(next) = sending.unsent.next() {
            sending.unconfirmed.insert(next);
            self.send_parcel(next, batch, out);
        } else if sending.unconfirmed.is_empty() {
            self.send_unconfirmed(out);
        }
    }

    /// Sends the parcels without a receipt. If there are none, proposes the end of the batch.
    fn send_unconfirmed(&self, out: &mut Out<A>) {
        let Some(Sending { batch, unconfirmed, .. }) = &self.sending else { return };
        for target in unconfirmed {
            self.send_parcel(*target, *batch, out);
        }
        if unconfirmed.is_empty() {
            out.propose(marked(&Record::Advance { batch: *batch }));
        }
    }

    fn send_parcel(&self, target: u32, batch: u64, out: &mut Out<A>) {
        let Some(front) = self.fronts.iter().nth(self.carrier % self.fronts.len().max(1)) else { return };
        let shards = self.progress().to;
        let frozen = self.ownership.frozen(&self.service);
        let keys: Vec<&str> = frozen.filter(|key| Key::of(key).shard(shards) == target).collect();
        let parcel =
            Parcel { source: self.number, target, batch, exported: self.service.export(&keys).into() };
        out.send(*front, ShardMessage::Control(Control::Parcel(parcel)));
    }
}

/// The most parcels on their way. Each may have 1 MiB, and the queues of links are limited.
const UNCONFIRMED_MAX: usize = 8;
const SEND_AGAIN: Duration = Duration::from_millis(300);
