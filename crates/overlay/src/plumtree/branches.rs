//! The choice of the eager links, which are the branches of the tree.

use ovid_agent::time::Time;

use super::missing::Announcer;
use super::{Neighbour, Out, Plumtree, PlumtreeMessage, Run};
use crate::{Id, MessageId, Payload};

impl<I: Id, P: Payload> Plumtree<I, P> {
    /// Algorithm 1: the neighbour that sends a duplicate is pruned. This is not done if the link over which the
    /// message came first is lazy by now. Otherwise that link is kept for a while: of two messages that are sent at
    /// the same time, each may come first over another link.
    pub(super) fn on_duplicate(&mut self, now: Time, id: &MessageId<I>, from: I, out: &mut Out<I, P>) {
        let first = self.cache.get(now, id).and_then(|cached| cached.from);
        let first = first.filter(|first| *first != from).and_then(|first| self.place(first));
        if first.is_some_and(|first| !self.neighbours[first].eager) {
            return;
        }
        if self.prune(now, from, out)
            && let Some(first) = first
        {
            self.neighbours[first].kept_until = now + self.options.backoff;
        }
    }

    /// A message of this source has come. Returns whether its messages shape the tree.
    pub(super) fn shapes_tree(&mut self, now: Time, source: I) -> bool {
        let hold = self.options.shaper_hold;
        let other = self.shaper.is_some_and(|(shaper, until)| shaper < source && until > now);
        if !other && !hold.is_zero() {
            self.shaper = Some((source, now + hold));
        }
        !other
    }

    /// Collected announcements come after their messages. If the path over the announcing neighbour is much shorter,
    /// it is used from now on.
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

    /// Replaces the link over which a message has come by one whose path is shorter by at least `threshold` hops
    /// (Algorithm 3, Section 3.8).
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

    /// A new message has come over this link.
    pub(super) fn on_first_copy(&mut self, from: I) {
        if let Some(place) = self.place(from) {
            let neighbour = &mut self.neighbours[place];
            let was_long = std::mem::take(&mut neighbour.long_now);
            neighbour.long_before = if was_long { neighbour.long_before.saturating_add(1) } else { 0 };
        }
    }

    /// The path of the message that came over this link was much longer than another one. Returns whether this was
    /// also so for the last few messages.
    fn is_long_again(&mut self, from: I) -> bool {
        let Some(place) = self.place(from) else { return false };
        let neighbour = &mut self.neighbours[place];
        neighbour.long_now = true;
        neighbour.long_before + 1 >= self.options.optimisation_patience
    }

    pub(super) fn graft(&mut self, now: Time, peer: I, run: Option<Run<I>>, out: &mut Out<I, P>) {
        self.make_eager(now, peer, out);
        self.set_no_prune(now, peer);
        self.counts.grafts_sent += 1;
        out.send(peer, PlumtreeMessage::Graft(run));
    }

    /// Makes a link lazy, unless it has to be kept for a while. Returns whether it did.
    pub(super) fn prune(&mut self, now: Time, peer: I, out: &mut Out<I, P>) -> bool {
        let Some(place) = self.place(peer).filter(|_| !self.options.flood) else { return false };
        let neighbour = &mut self.neighbours[place];
        if !neighbour.may_be_pruned(now) {
            return false;
        }
        neighbour.eager = false;
        neighbour.no_graft_before = now + self.options.backoff;
        // Further payloads that are already on their way need no `PRUNE` of their own.
        neighbour.no_prune_before = now + self.options.second_timeout;
        self.counts.prunes_sent += 1;
        out.send(peer, PlumtreeMessage::Prune);
        true
    }

    /// Algorithm 1, receipt of PRUNE.
    pub(super) fn on_prune(&mut self, now: Time, peer: I) {
        let Some(place) = self.place(peer).filter(|_| !self.options.flood) else { return };
        let neighbour = &mut self.neighbours[place];
        // The `PRUNE` has crossed our `GRAFT`, which makes the link eager at the other end.
        let crossed = neighbour.eager && neighbour.no_prune_before > now;
        if !crossed {
            neighbour.eager = false;
            neighbour.no_graft_before = now + self.options.backoff;
        }
    }

    /// Makes a neighbour eager. The collected announcements are sent first, since this neighbour would not get them
    /// later.
    pub(super) fn make_eager(&mut self, now: Time, peer: I, out: &mut Out<I, P>) {
        let Some(place) = self.place(peer).filter(|place| !self.neighbours[*place].eager) else { return };
        if !self.queue.is_empty() {
            self.announce(out);
        }
        self.neighbours[place].eager = true;
        self.neighbours[place].no_graft_before = now;
    }

    pub(super) fn set_no_prune(&mut self, now: Time, peer: I) {
        if let Some(place) = self.place(peer) {
            self.neighbours[place].no_prune_before = now + self.options.backoff;
        }
    }
}

impl<I> Neighbour<I> {
    fn may_be_pruned(&self, now: Time) -> bool {
        self.no_prune_before <= now && self.kept_until <= now
    }
}
