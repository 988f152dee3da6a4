//! Chooses the eager links, which carry payloads and form the spanning tree. Algorithm and section numbers
//! refer to the Plumtree paper ("Epidemic Broadcast Trees", SRDS 2007).

use ovid_agent::time::Time;

use super::missing::Announcer;
use super::{Neighbour, Out, Plumtree, PlumtreeMessage, Run};
use crate::{Id, MessageId, Payload};

impl<I: Id, P: Payload> Plumtree<I, P> {
    /// Algorithm 1: prunes the link on which a duplicate arrived. The link becomes lazy, and then carries
    /// only announcements.
    ///
    /// Two concurrent messages that arrive first on different links could cause both links to be pruned. To
    /// prevent that, nothing is pruned if the link that delivered the first copy has since become lazy, and
    /// after a prune that link is protected from pruning for a while.
    pub(super) fn on_duplicate(&mut self, now: Time, id: &MessageId<I>, from: I, out: &mut Out<I, P>) {
        let first = self.cache.get(now, id).and_then(|cached| cached.from);
        let first = first.filter(|first| *first != from).and_then(|first| self.position_of(first));
        if first.is_some_and(|first| !self.neighbours[first].eager) {
            return;
        }
        if self.prune(now, from, out)
            && let Some(first) = first
        {
            self.neighbours[first].kept_until = now + self.options.backoff;
        }
    }

    /// Records a message from `source`, and returns whether that source's messages may change the tree. The
    /// answer is no if a source with a smaller id has sent a message within `shaper_hold`.
    pub(super) fn shapes_tree(&mut self, now: Time, source: I) -> bool {
        let hold = self.options.shaper_hold;
        let other = self.shaper.is_some_and(|(shaper, until)| shaper < source && until > now);
        if !other && !hold.is_zero() {
            self.shaper = Some((source, now + hold));
        }
        !other
    }

    /// Runs `optimise` for an announcement that arrives after its message, as batched announcements do. The
    /// announcer's link replaces the link that delivered the message if the path through the announcer is
    /// much shorter.
    pub(super) fn optimise_late(
        &mut self,
        now: Time,
        id: &MessageId<I>,
        announcer: Announcer<I>,
        out: &mut Out<I, P>,
    ) {
        let other = self.shaper.is_some_and(|(shaper, until)| shaper < id.source && until > now);
        if self.options.optimisation_threshold.is_none() || other {
            return;
        }
        let cached = self.cache.get(now, id);
        let Some((from, hops)) = cached.and_then(|cached| Some((cached.from?, cached.round))) else { return };
        if self.find(from).is_some_and(|neighbour| neighbour.eager) {
            self.optimise(now, id, (from, hops.saturating_sub(1)), announcer, out);
        }
    }

    /// Replaces the link that delivered a message with a link whose path is at least `optimisation_threshold`
    /// hops shorter (Algorithm 3, Section 3.8).
    pub(super) fn optimise(
        &mut self,
        now: Time,
        id: &MessageId<I>,
        (from, round): (I, u16),
        (better, better_round): Announcer<I>,
        out: &mut Out<I, P>,
    ) {
        let Some(threshold) = self.options.optimisation_threshold else { return };
        let shorter = round > better_round && round - better_round >= threshold && better != from;
        let may_graft = self.find(better).is_some_and(|neighbour| neighbour.no_graft_before <= now);
        let may_prune = self.find(from).is_some_and(|neighbour| neighbour.may_be_pruned(now));
        if !shorter || !may_graft || !may_prune || !self.is_long_again(from) {
            return;
        }
        self.counts.optimised += 1;
        self.graft(now, better, None, out);
        self.prune(now, from, out);
        if let Some(cached) = self.cache.get_mut(now, id) {
            cached.from = Some(better);
            cached.round = better_round.saturating_add(1);
        }
    }

    /// Called when a link delivers a new message. Updates the link's count of consecutive messages that took
    /// an overly long path.
    pub(super) fn on_first_copy(&mut self, from: I) {
        if let Some(index) = self.position_of(from) {
            let neighbour = &mut self.neighbours[index];
            let was_long = std::mem::take(&mut neighbour.long_now);
            neighbour.long_before = if was_long { neighbour.long_before.saturating_add(1) } else { 0 };
        }
    }

    /// Records that the latest message on this link took a much longer path than an alternative. Returns
    /// whether that has happened often enough in a row to replace the link.
    fn is_long_again(&mut self, from: I) -> bool {
        let Some(index) = self.position_of(from) else { return false };
        let neighbour = &mut self.neighbours[index];
        neighbour.long_now = true;
        neighbour.long_before.saturating_add(1) >= self.options.optimisation_patience
    }

    pub(super) fn graft(&mut self, now: Time, peer: I, run: Option<Run<I>>, out: &mut Out<I, P>) {
        self.make_eager(now, peer, out);
        self.set_no_prune(now, peer);
        self.counts.grafts_sent += 1;
        out.send(peer, PlumtreeMessage::Graft(run));
    }

    /// Makes a link lazy unless it is protected from pruning. Returns whether the link was pruned.
    pub(super) fn prune(&mut self, now: Time, peer: I, out: &mut Out<I, P>) -> bool {
        let Some(index) = self.position_of(peer).filter(|_| !self.options.flood) else { return false };
        let neighbour = &mut self.neighbours[index];
        if !neighbour.may_be_pruned(now) {
            return false;
        }
        neighbour.eager = false;
        neighbour.no_graft_before = now + self.options.backoff;
        // Payloads that are already in flight should not each trigger another `PRUNE`.
        neighbour.no_prune_before = now + self.options.second_timeout;
        self.counts.prunes_sent += 1;
        out.send(peer, PlumtreeMessage::Prune);
        true
    }

    /// Algorithm 1, receipt of PRUNE.
    pub(super) fn on_prune(&mut self, now: Time, peer: I) {
        let Some(index) = self.position_of(peer).filter(|_| !self.options.flood) else { return };
        let neighbour = &mut self.neighbours[index];
        // If the `PRUNE` crossed our `GRAFT` in transit, ignore it, because the other end will make the link
        // eager again when the `GRAFT` arrives.
        let crossed = neighbour.eager && neighbour.no_prune_before > now;
        if !crossed {
            neighbour.eager = false;
            neighbour.no_graft_before = now + self.options.backoff;
        }
    }

    /// Makes a neighbour eager. Flushes the queued announcements first, because announcements go only to lazy
    /// neighbours and this one would miss them.
    pub(super) fn make_eager(&mut self, now: Time, peer: I, out: &mut Out<I, P>) {
        let Some(index) = self.position_of(peer).filter(|index| !self.neighbours[*index].eager) else {
            return;
        };
        if !self.queue.is_empty() {
            self.announce(out);
        }
        self.neighbours[index].eager = true;
        self.neighbours[index].no_graft_before = now;
    }

    pub(super) fn set_no_prune(&mut self, now: Time, peer: I) {
        if let Some(index) = self.position_of(peer) {
            self.neighbours[index].no_prune_before = now + self.options.backoff;
        }
    }
}

impl<I> Neighbour<I> {
    fn may_be_pruned(&self, now: Time) -> bool {
        self.no_prune_before <= now && self.kept_until <= now
    }
}
