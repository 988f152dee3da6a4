//! Wraps a server's broadcast service to validate its inputs and record its deliveries.

use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;

use super::flaw::Flaw;
use crate::{Delivered, Layer, LayerInput, MessageId, OverlayEvent, Sends, Service, ServiceMessage};

type Out = Sends<Peer, ServiceMessage<Peer>>;

/// A broadcast service whose inputs are validated and whose deliveries are recorded. The command `speak`
/// starts periodic broadcasts.
#[derive(Debug)]
pub(super) struct Monitor {
    inner: Service<Peer>,
    /// The neighbours that the layer has been told about.
    up: SortedSet<Peer>,
    /// The deliveries, in order.
    delivered: Vec<Delivery>,
    /// The time of the last delivery from each source.
    last_delivery_at: SortedMap<Peer, Time>,
    violation: Option<String>,
    speaks_at: Option<Time>,
    /// The number of periodic broadcasts sent.
    spoken: u64,
    /// The send times of the last two periodic broadcasts, most recent first.
    spoke: [Option<Time>; 2],
    flaw: Option<Flaw>,
}

/// A delivered broadcast.
#[derive(Clone, Copy, Debug)]
pub(super) struct Delivery {
    pub(super) id: MessageId<Peer>,
    /// For a periodic broadcast, its number in the source's series.
    pub(super) spoken: Option<u64>,
}

impl Monitor {
    pub(super) fn new(inner: Service<Peer>, flaw: Option<Flaw>) -> Self {
        Self {
            inner,
            up: SortedSet::new(),
            delivered: Vec::new(),
            last_delivery_at: SortedMap::new(),
            violation: None,
            speaks_at: None,
            spoken: 0,
            spoke: [None, None],
            flaw,
        }
    }

    /// Announces that this server is leaving.
    pub(super) fn leave(&mut self, now: Time, out: &mut Out) {
        self.inner.leave(now, out);
    }

    /// Whether the layer has been told that `peer` is a neighbour.
    pub(super) fn is_up(&self, peer: Peer) -> bool {
        self.up.contains(&peer)
    }

    /// The deliveries since the server started, in order.
    pub(super) fn delivered(&self) -> &[Delivery] {
        &self.delivered
    }

    /// The servers that this server considers alive.
    pub(super) fn alive(&self) -> impl Iterator<Item = u16> {
        self.inner.alive()
    }

    /// The time of the last delivery from this source.
    pub(super) fn last_delivery_at(&self, source: Peer) -> Option<Time> {
        self.last_delivery_at.get(&source).copied()
    }

    /// The send time of the second-to-last periodic broadcast.
    pub(super) fn previous_broadcast_at(&self) -> Option<Time> {
        self.spoke[1]
    }

    /// A description of the first input that `watch` found invalid, if any.
    pub(super) fn violation(&self) -> Option<&str> {
        self.violation.as_deref()
    }

    /// Checks that an input is valid: a peer's `LinkUp` and `LinkDown` must alternate, and its messages may
    /// arrive only while its link is up.
    fn watch<M>(&mut self, input: &LayerInput<Peer, M>) {
        let violation = match input {
            LayerInput::LinkUp(peer) if !self.up.insert(*peer) => format!("{peer} came up twice"),
            LayerInput::LinkDown(peer, why) if !self.up.remove(peer) => {
                format!("{peer} went down ({why}) although its link was not up")
            }
            LayerInput::Message { from, .. } if !self.up.contains(from) => {
                format!("{from} sent a message although its link was not up")
            }
            _ => return,
        };
        self.violation.get_or_insert(violation);
    }

    fn record_delivery(&mut self, now: Time, delivery: Delivery) {
        if self.flaw == Some(Flaw::SkippedDelivery) && delivery.spoken == Some(2) {
            return;
        }
        self.last_delivery_at.insert(delivery.id.source, now);
        self.delivered.push(delivery);
        let len = self.delivered.len();
        if self.flaw == Some(Flaw::DuplicateDelivery) {
            self.delivered.extend(self.delivered.last().copied());
        }
        if self.flaw == Some(Flaw::ReorderedDelivery) && len > 1 {
            self.delivered.swap(len - 2, len - 1);
        }
    }

    fn speak(&mut self, now: Time, out: &mut Out) {
        self.speaks_at = Some(now + BROADCAST_INTERVAL);
        self.spoke = [Some(now), self.spoke[0]];
        self.spoken += 1;
        let line = format!("broadcast spoken {}", self.spoken);
        self.inner.command(now, &line, out);
    }
}

impl Layer<Peer> for Monitor {
    type Msg = ServiceMessage<Peer>;

    fn handle(&mut self, now: Time, input: LayerInput<Peer, Self::Msg>, out: &mut Out) {
        let comes_up = matches!(input, LayerInput::LinkUp(_));
        if comes_up && self.flaw == Some(Flaw::MissingNeighbourUp) {
            return;
        }
        if comes_up && self.flaw == Some(Flaw::DuplicateNeighbourUp) {
            self.watch(&input);
        }
        self.watch(&input);
        if matches!(input, LayerInput::Timeout) && self.speaks_at.is_some_and(|at| at <= now) {
            self.speak(now, out);
        }
        self.inner.handle(now, input, out);
        while let Some(event) = self.inner.next_event() {
            if let OverlayEvent::Delivered(Delivered { source, incarnation, seq, payload }) = event {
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

/// The interval between periodic broadcasts.
const BROADCAST_INTERVAL: Duration = Duration::from_secs(1);
