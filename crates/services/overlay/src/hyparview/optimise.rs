//! X-BOT: replaces slow links with faster ones. Disabled by default.
//!
//! Source: Leitão, Marques, Pereira and Rodrigues, "X-BOT: a protocol for resilient optimization of
//! unstructured overlay networks", SRDS 2009.
//!
//! An *exchange* replaces two links with two others among the same four nodes, so every node keeps its
//! degree. The *initiator* `i` knows a *candidate* `c` that is closer (has a lower latency) than its *old*
//! neighbour `o`. The candidate's active view is full, so it drops one of its neighbours, the *displaced*
//! node `d`. Then `d` and `o` become neighbours:
//!
//! ```text
//!   i ---- o           i      o
//!                =>    |      |
//!   c ---- d           c      d
//! ```
//!
//! First all four nodes agree: `i` sends `OPTIMISE` to `c`, `c` sends `REPLACE` to `d`, and `d` sends
//! `SWITCH` to `o`. Then `i` replaces `o` with `c`, and `c` replaces `d` with `i`. On receiving the resulting
//! `DISCONNECT`s, `o` and `d` become neighbours. A node takes part in one exchange at a time. Each node's
//! agreement is tied to one link and lapses when that link closes, so an unresponsive node does no harm.
//!
//! The cost of a link is the round-trip time of a `PING`. A node never replaces its slowest neighbour
//! (the paper's *unbiased neighbour*), because an overlay with only short links would split into regions.

use std::time::Duration;

use ovid_agent::time::Time;

use super::links::{RequestKind, Stage};
use super::{HyParView, NEVER};
use crate::{Control, Effect, Id};

#[derive(Debug)]
pub(super) struct Optimising<I> {
    at: Time,
    /// The sequence number and send time of the last round of `PING`s.
    number: u32,
    pinged_at: Time,
    exchange: Option<Exchange<I>>,
}

/// The role of this node in an exchange.
#[derive(Clone, Copy, Debug)]
enum Exchange<I> {
    Initiator { candidate: I, old: I, old_rtt_us: u32, pinged_at: Time },
    Candidate { initiator: I, displaced: I, agreed: bool },
    Displaced { by: I, initiator: I, old: I, limit_us: u32, pinged_at: Time, promised: bool },
    Old { initiator: I, instead: I },
}

impl<I: Copy> Exchange<I> {
    /// The peer at the other end of the link that this role depends on.
    fn link(&self) -> I {
        match *self {
            Self::Initiator { candidate, .. } => candidate,
            Self::Candidate { initiator, .. } => initiator,
            Self::Displaced { old, .. } => old,
            Self::Old { instead, .. } => instead,
        }
    }
}

impl<I: Id> HyParView<I> {
    pub(super) fn start_optimising(&mut self, now: Time) {
        let period = self.options.optimise_period;
        if !period.is_zero() && self.own_dialect() {
            let at = now + self.rng.duration(Duration::ZERO, period);
            self.optimising = Some(Box::new(Optimising { at, number: 0, pinged_at: now, exchange: None }));
        }
    }

    pub(super) fn optimising_due(&self) -> Time {
        self.optimising.as_ref().map_or(NEVER, |optimising| optimising.at)
    }

    /// Runs once per optimisation period: pings all neighbours, and checks whether a random node from the
    /// passive view is closer than one of them.
    pub(super) fn optimise(&mut self, now: Time) {
        let Some(optimising) = &mut self.optimising else { return };
        optimising.at = now + self.options.optimise_period;
        optimising.number = optimising.number.wrapping_add(1);
        optimising.pinged_at = now;
        let (number, busy) = (optimising.number, optimising.exchange.is_some());
        for index in 0..self.active.len() {
            let peer = self.active.peers()[index];
            self.send_to_neighbour(now, peer, Control::Ping { number });
        }
        if busy {
            return;
        }
        let Some((old, old_rtt_us)) = self.slow_neighbour() else { return };
        let Some(candidate) = self.rng.pick(self.passive.ids()).copied() else { return };
        if self.links.find(candidate).is_none() {
            self.exchange(Some(Exchange::Initiator { candidate, old, old_rtt_us, pinged_at: now }));
            self.request(now, candidate, RequestKind::Exchange);
        }
    }

    /// The second slowest neighbour and its round-trip time. The slowest is never replaced. Returns `None`
    /// unless the active view is full and every neighbour has been measured.
    fn slow_neighbour(&self) -> Option<(I, u32)> {
        if self.active.len() < self.options.active_size {
            return None;
        }
        let mut costs: Vec<(u32, I)> =
            self.active.states().iter().map(|state| state.rtt_us).zip(self.active()).collect();
        costs.sort_unstable();
        let measured = costs.first().is_some_and(|(rtt_us, _)| *rtt_us > 0);
        let (rtt_us, peer) = *costs.iter().rev().nth(1).filter(|_| measured)?;
        Some((peer, rtt_us))
    }

    fn exchange(&mut self, exchange: Option<Exchange<I>>) {
        if let Some(optimising) = &mut self.optimising {
            optimising.exchange = exchange;
        }
    }

    /// The current exchange, if it is tied to the link to `peer`.
    fn exchange_with(&self, peer: I) -> Option<Exchange<I>> {
        self.optimising.as_ref()?.exchange.filter(|exchange| exchange.link() == peer)
    }

    fn can_exchange(&self) -> bool {
        self.optimising.as_ref().is_some_and(|optimising| optimising.exchange.is_none())
    }

    /// Returns the first message for an exchange's new link. This is a `PING`, because the round-trip time is
    /// measured before `OPTIMISE` or `SWITCH` is sent.
    pub(super) fn on_exchange_link_up(&mut self, now: Time) -> Control<I> {
        if let Some(Exchange::Initiator { pinged_at, .. } | Exchange::Displaced { pinged_at, .. }) =
            self.optimising.as_mut().and_then(|optimising| optimising.exchange.as_mut())
        {
            *pinged_at = now;
        }
        Control::Ping { number: 0 }
    }

    /// Handles a `PONG` from a neighbour.
    pub(super) fn on_neighbour_pong(&mut self, now: Time, index: usize, number: u32) {
        if let Some(optimising) = &self.optimising
            && optimising.number == number
        {
            self.active.states_mut()[index].rtt_us = microseconds(now.since(optimising.pinged_at));
        }
    }

    /// Handles a `PONG` from a prospective neighbour.
    pub(super) fn on_candidate_pong(&mut self, now: Time, index: usize) {
        let peer = self.links[index].peer;
        match self.exchange_with(peer) {
            Some(Exchange::Initiator { old, old_rtt_us, pinged_at, .. }) => {
                let rtt_us = microseconds(now.since(pinged_at));
                // A gain of less than one eighth is not worth an exchange, and may be noise.
                if rtt_us < old_rtt_us - old_rtt_us / 8 && self.is_active(old) {
                    self.send(peer, Control::Optimise { old, gain_us: old_rtt_us - rtt_us });
                } else {
                    self.close(now, index);
                    self.cancel_exchange(now, peer);
                }
            }
            Some(Exchange::Displaced { initiator, limit_us, pinged_at, .. })
                if microseconds(now.since(pinged_at)) < limit_us =>
            {
                self.send(peer, Control::Switch { initiator });
            }
            _ => {
                self.close(now, index);
                self.cancel_exchange(now, peer);
            }
        }
    }

    /// Handles `OPTIMISE`: the sender would gain by replacing its neighbour `old` with this node.
    pub(super) fn on_optimise(&mut self, now: Time, index: usize, old: I, gain_us: u32) {
        let initiator = self.links[index].peer;
        let slow = self.slow_neighbour().filter(|(peer, _)| *peer != old && self.can_exchange());
        let Some((displaced, rtt_us)) = slow else { return self.refuse(now, index) };
        self.promise(now, index, Exchange::Candidate { initiator, displaced, agreed: false });
        let limit_us = rtt_us.saturating_add(gain_us);
        self.send_to_neighbour(now, displaced, Control::Replace { initiator, old, limit_us });
    }

    /// Handles `REPLACE`: neighbour `by` wants to replace this node with `initiator`. This node can take
    /// `old` as a neighbour instead, if `old` is close enough.
    pub(super) fn on_replace(&mut self, now: Time, by: I, initiator: I, old: I, limit_us: u32) {
        let fits = self.can_exchange() && old != self.me && !self.is_active(old);
        if fits && self.links.find(old).is_none() {
            let (pinged_at, promised) = (now, false);
            self.exchange(Some(Exchange::Displaced { by, initiator, old, limit_us, pinged_at, promised }));
            self.request(now, old, RequestKind::Exchange);
        } else {
            self.send_to_neighbour(now, by, Control::ReplaceReply { initiator, accept: false });
        }
    }

    /// Handles `SWITCH`: this node's neighbour `initiator` is about to drop it, and the sender offers to take
    /// the place of `initiator`.
    pub(super) fn on_switch(&mut self, now: Time, index: usize, initiator: I) {
        let instead = self.links[index].peer;
        if !self.can_exchange() || !self.is_active(initiator) {
            return self.refuse(now, index);
        }
        self.promise(now, index, Exchange::Old { initiator, instead });
        self.send(instead, Control::NeighbourReply { accept: true });
    }

    fn refuse(&mut self, now: Time, index: usize) {
        self.send(self.links[index].peer, Control::NeighbourReply { accept: false });
        self.links[index].stage = Stage::Closing;
        self.links[index].deadline = now + self.options.timeout;
    }

    fn promise(&mut self, now: Time, index: usize, exchange: Exchange<I>) {
        self.links[index].stage = Stage::Promised;
        self.links[index].deadline = now + self.options.timeout;
        self.exchange(Some(exchange));
    }

    /// Handles the reply to `REPLACE`.
    pub(super) fn on_replace_reply(&mut self, now: Time, from: I, initiator: I, accept: bool) {
        let (Some(Exchange::Candidate { displaced, .. }), Some(index)) =
            (self.exchange_with(initiator), self.links.find(initiator))
        else {
            return;
        };
        if displaced != from {
            return;
        }
        if accept {
            self.exchange(Some(Exchange::Candidate { initiator, displaced, agreed: true }));
            self.send(initiator, Control::NeighbourReply { accept: true });
        } else {
            self.exchange(None);
            self.refuse(now, index);
        }
    }

    /// Handles the reply to `OPTIMISE` or `SWITCH`. Also handles the later accepting `NeighbourReply` on the
    /// same link, with which the peer confirms that it has completed its swap.
    pub(super) fn on_exchange_reply(&mut self, now: Time, index: usize, accept: bool) {
        let peer = self.links[index].peer;
        match self.exchange_with(peer) {
            Some(Exchange::Initiator { old, .. }) if accept && self.is_active(old) => {
                self.swap(now, old, peer);
            }
            Some(Exchange::Displaced { by, initiator, old, limit_us, pinged_at, promised: false })
                if accept =>
            {
                let promised = true;
                self.exchange(Some(Exchange::Displaced {
                    by,
                    initiator,
                    old,
                    limit_us,
                    pinged_at,
                    promised,
                }));
                self.send_to_neighbour(now, by, Control::ReplaceReply { initiator, accept: true });
            }
            Some(Exchange::Displaced { by, promised: true, .. }) if accept => self.swap(now, by, peer),
            Some(Exchange::Candidate { displaced, agreed: true, .. }) if accept => {
                self.swap(now, displaced, peer);
            }
            Some(Exchange::Old { initiator, .. }) if accept => self.swap(now, initiator, peer),
            _ => {
                self.close(now, index);
                self.cancel_exchange(now, peer);
            }
        }
    }

    /// Replaces the neighbour `old` with `new`, which must already have a link.
    fn swap(&mut self, now: Time, old: I, new: I) {
        self.exchange(None);
        if let Some(index) = self.neighbour(old) {
            self.demote(now, index);
        }
        let Some(index) = self.links.find(new) else { return };
        if self.active.len() >= self.options.active_size {
            // Another node has taken the slot in the meantime.
            self.send(new, Control::Disconnect);
            self.links[index].stage = Stage::Closing;
            self.links[index].deadline = now + self.options.timeout;
            return;
        }
        self.admit(now, index);
        self.send(new, Control::NeighbourReply { accept: true });
        self.notify_up(new);
        self.counts.exchanged = self.counts.exchanged.wrapping_add(1);
    }

    /// Completes the swap if an exchange was waiting for `peer` to leave the active view.
    pub(super) fn on_exchange_neighbour_lost(&mut self, now: Time, peer: I) {
        let Some(exchange) = self.optimising.as_ref().and_then(|optimising| optimising.exchange) else {
            return;
        };
        match exchange {
            Exchange::Displaced { by, old, promised: true, .. } if by == peer => self.swap(now, peer, old),
            Exchange::Old { initiator, instead } if initiator == peer => self.swap(now, peer, instead),
            _ => {}
        }
    }

    /// Cancels the exchange tied to the link to `peer`, because that link went down or is now used for
    /// something else.
    pub(super) fn cancel_exchange(&mut self, now: Time, peer: I) {
        let Some(exchange) = self.exchange_with(peer) else { return };
        self.exchange(None);
        if let Exchange::Displaced { by, initiator, .. } = exchange {
            self.send_to_neighbour(now, by, Control::ReplaceReply { initiator, accept: false });
        }
    }

    /// Handles `PING`: replies immediately on the same link.
    pub(super) fn on_ping(&mut self, from: I, number: u32) {
        self.effects.push_back(Effect::Send(from, Control::Pong { number }));
    }
}

/// Converts to microseconds. The result is at least 1, because 0 means "not measured".
fn microseconds(time: Duration) -> u32 {
    u32::try_from(time.as_micros()).unwrap_or(u32::MAX).max(1)
}
