//! The layer on top of a server's membership: the broadcast service. This wrapper records its inputs and
//! deliveries.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::time::Time;

use super::flaw::Flaw;
use crate::{Delivered, Layer, LayerInput, MessageId, OverlayEvent, Sends, Service, ServiceMessage};

type Out = Sends<Peer, ServiceMessage<Peer>>;

/// The layer. After the command `speak` it broadcasts periodically.
#[derive(Debug)]
pub(super) struct Watched {
    inner: Service<Peer>,
    /// The neighbours of which it was notified.
    up: BTreeSet<Peer>,
    /// The deliveries, in order.
    delivered: Vec<Delivery>,
    /// The time of the last delivery from each source.
    last_delivery_at: BTreeMap<Peer, Time>,
    complaint: Option<String>,
    speaks_at: Option<Time>,
    /// The number of its periodic broadcasts.
    spoken: u64,
    /// The times of its last two periodic broadcasts, the last one first.
    spoke: [Option<Time>; 2],
    flaw: Option<Flaw>,
}

/// A delivered broadcast.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) id: MessageId<Peer>,
    /// The number of a periodic broadcast in the series of its source.
    pub(super) spoken: Option<u64>,
}

impl Watched {
    pub(super) fn new(inner: Service<Peer>, flaw: Option<Flaw>) -> Self {
        Self {
            inner,
            up: BTreeSet::new(),
            delivered: Vec::new(),
            last_delivery_at: BTreeMap::new(),
            complaint: None,
            speaks_at: None,
            spoken: 0,
            spoke: [None, None],
            flaw,
        }
    }

    /// Announces that this server leaves.
    pub(super) fn leave(&mut self, now: Time, out: &mut Out) {
        self.inner.leave(now, out);
    }

    /// Whether it was notified that `peer` is a neighbour.
    pub(super) fn is_up(&self, peer: Peer) -> bool {
        self.up.contains(&peer)
    }

    /// The deliveries since the server started, in order.
    pub(super) fn delivered(&self) -> &[Delivery] {
        &self.delivered
    }

    /// The servers that it considers alive.
    pub(super) fn alive(&self) -> impl Iterator<Item = u16> {
        self.inner.alive()
    }

    /// The time of the last delivery from this source.
    pub(super) fn last_delivery_at(&self, source: Peer) -> Option<Time> {
        self.last_delivery_at.get(&source).copied()
    }

    /// The time of its last but one periodic broadcast.
    pub(super) fn previous_broadcast_at(&self) -> Option<Time> {
        self.spoke[1]
    }

    /// The first invalid input that it received, if any.
    pub(super) fn complaint(&self) -> Option<&str> {
        self.complaint.as_deref()
    }

    /// Checks whether an input is valid.
    fn watch<M>(&mut self, happening: &LayerInput<Peer, M>) {
        let complaint = match happening {
            LayerInput::LinkUp(peer) if !self.up.insert(*peer) => format!("{peer} came up twice"),
            LayerInput::LinkDown(peer, why) if !self.up.remove(peer) => {
                format!("{peer} went down ({why}) and was not up")
            }
            LayerInput::Message { from, .. } if !self.up.contains(from) => {
                format!("{from} sent a message and was not up")
            }
            _ => return,
        };
        self.complaint.get_or_insert(complaint);
    }

    fn record_delivery(&mut self, now: Time, delivery: Delivery) {
        if self.flaw == Some(Flaw::Skips) && delivery.spoken == Some(2) {
            return;
        }
        self.last_delivery_at.insert(delivery.id.source, now);
        self.delivered.push(delivery);
        let len = self.delivered.len();
        if self.flaw == Some(Flaw::Repeats) {
            self.delivered.extend(self.delivered.last().copied());
        }
        if self.flaw == Some(Flaw::Muddles) && len > 1 {
            self.delivered.swap(len - 2, len - 1);
        }
    }

    fn speak(&mut self, now: Time, out: &mut Out) {
        self.speaks_at = Some(now + SPEAKS_EVERY);
        self.spoke = [Some(now), self.spoke[0]];
        self.spoken += 1;
        let line = format!("broadcast spoken {}", self.spoken);
        self.inner.command(now, &line, out);
    }
}

impl Layer<Peer> for Watched {
    type Msg = ServiceMessage<Peer>;

    fn handle(&mut self, now: Time, happening: LayerInput<Peer, Self::Msg>, out: &mut Out) {
        let comes_up = matches!(happening, LayerInput::LinkUp(_));
        if comes_up && self.flaw == Some(Flaw::Deaf) {
            return;
        }
        if comes_up && self.flaw == Some(Flaw::Stutters) {
            self.watch(&happening);
        }
        self.watch(&happening);
        if matches!(happening, LayerInput::Timeout) && self.speaks_at.is_some_and(|at| at <= now) {
            self.speak(now, out);
        }
        self.inner.handle(now, happening, out);
        while let Some(news) = self.inner.next_event() {
            if let OverlayEvent::Delivered(Delivered { source, incarnation, seq, payload }) = news {
                let spoken = std::str::from_utf8(&payload).ok().and_then(|text| text.strip_prefix("spoken "));
                let spoken = spoken.and_then(|number| number.parse().ok());
                self.record_delivery(now, Delivery { id: MessageId { source, incarnation, seq }, spoken });
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        match (self.inner.deadline(), self.speaks_at) {
            (Some(one), Some(other)) => Some(one.min(other)),
            (one, other) => one.or(other),
        }
    }

    fn command(&mut self, now: Time, line: &str, out: &mut Out) -> bool {
        if line == "speak" {
            self.speak(now, out);
            return true;
        }
        self.inner.command(now, line, out)
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.inner.counters()
    }
}

/// The interval of periodic broadcasts.
const SPEAKS_EVERY: Duration = Duration::from_secs(1);
