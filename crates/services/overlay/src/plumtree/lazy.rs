//! Lazy push: links outside the tree (*lazy* links) carry only announcements of messages. This module sends
//! the announcements, and requests announced messages that do not arrive. Algorithm numbers refer to the
//! Plumtree paper ("Epidemic Broadcast Trees", SRDS 2007).

use ovid_agent::time::Time;

use super::{Out, Plumtree, PlumtreeMessage, Run};
use crate::{Id, MessageId, Payload};

impl<I: Id, P: Payload> Plumtree<I, P> {
    /// Sends the queued announcements to the lazy neighbours. A neighbour that has just become lazy may
    /// already have some of the messages, which is harmless.
    pub(super) fn announce(&mut self, out: &mut Out<I, P>) {
        self.announce_at = None;
        if let [(from, run)] = self.queue[..] {
            for neighbour in &self.neighbours {
                if !neighbour.eager && Some(neighbour.peer) != from {
                    self.counts.ihaves_sent += 1;
                    out.send(neighbour.peer, PlumtreeMessage::IHave(run));
                }
            }
        } else {
            for neighbour in self.neighbours.iter().filter(|neighbour| !neighbour.eager) {
                let others = self.queue.iter().filter(|(from, _)| *from != Some(neighbour.peer));
                let runs: Vec<Run<I>> = others.map(|(_, run)| *run).collect();
                if !runs.is_empty() {
                    self.counts.ihaves_sent += 1;
                    out.send(neighbour.peer, PlumtreeMessage::announcing(&runs));
                }
            }
        }
        self.queue.clear();
    }

    /// Algorithm 2, receipt of IHAVE.
    pub(super) fn on_ihave(&mut self, now: Time, from: I, run: Run<I>, out: &mut Out<I, P>) {
        if self.position_of(from).is_none() {
            return;
        }
        let due = now + self.first_timeout;
        for id in run.ids() {
            if self.seen.contains(&id) {
                self.optimise_late(now, &id, (from, run.round), out);
            } else if self.missing.announce(id, (from, run.round), due).is_err() {
                self.counts.refused += 1;
                self.overflow = Some((from, id));
            }
        }
    }

    /// Algorithm 2, timer expiry: requests each missing message from one of its announcers.
    ///
    /// One new tree link is enough for all messages that go missing together, so only one neighbour gets a
    /// `GRAFT`. Messages that this neighbour did not announce are fetched from others without a `GRAFT`.
    /// Another neighbour gets a `GRAFT` only if the first fails to answer.
    pub(super) fn request_missing(&mut self, now: Time, out: &mut Out<I, P>) {
        let mut requests: Vec<((I, bool), Run<I>)> = Vec::new();
        while let Some((id, again)) = self.missing.expired(now) {
            let (neighbours, chosen) = (&self.neighbours, requests.first().map(|((peer, _), _)| *peer));
            let better = |peer| match chosen {
                Some(chosen) => peer == chosen,
                None => neighbours.iter().any(|known| known.peer == peer && known.no_graft_before <= now),
            };
            if let Some((peer, round)) =
                self.missing.next_announcer(now, &id, self.options.second_timeout, better)
            {
                add_to_runs(&mut requests, (peer, again), &id, round);
            }
        }
        let mut grafted = None;
        for ((peer, again), run) in requests {
            let Some(neighbour) = self.find(peer) else { continue };
            let first = self.grafted_until <= now || again;
            let may_graft = neighbour.no_graft_before <= now && first;
            if (may_graft && grafted.is_none()) || grafted == Some(peer) {
                grafted = Some(peer);
                self.graft(now, peer, Some(run), out);
            } else {
                self.counts.grafts_sent += 1;
                out.send(peer, PlumtreeMessage::Fetch(run));
            }
        }
        if grafted.is_some() {
            self.grafted_until = now + self.options.backoff;
        }
    }

    /// Sends the requested messages that are still in the cache.
    pub(super) fn serve(&mut self, now: Time, to: I, run: Option<Run<I>>, out: &mut Out<I, P>) {
        for id in run.iter().flat_map(|run| run.ids()) {
            if let Some(cached) = self.cache.get(now, &id) {
                self.counts.payloads_sent += 1;
                let (round, payload) = (cached.round, cached.payload.clone());
                out.send(to, PlumtreeMessage::Gossip { id, round, payload });
            }
        }
    }
}

/// Adds a broadcast to a list of runs (ranges of consecutive broadcasts). Extends the last run if that run
/// has the same `key` and the broadcast is next in sequence. Otherwise starts a new run.
pub(super) fn add_to_runs<K: PartialEq, I: Id>(
    runs: &mut Vec<(K, Run<I>)>,
    key: K,
    id: &MessageId<I>,
    round: u16,
) {
    let extended = runs.last_mut().is_some_and(|(last, run)| *last == key && run.extend(id, round));
    if !extended {
        runs.push((key, Run::one(*id, round)));
    }
}
