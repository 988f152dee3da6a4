//! Records a server's trace events. If tracing is off, each event costs only a flag check.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::wire::{Messages, PeerLine};
use ovid_trace::{Event, What};

use super::link_manager::{LinkEvent, LinkManager};
use super::outputs::ConnId;

/// Replies are truncated to this length in the trace.
const ANSWER_BYTES_MAX: usize = 4096;

/// The trace events that the event loop has not collected yet.
#[derive(Debug)]
pub(super) struct Tracing {
    /// The name of this server, or `None` if tracing is off.
    name: Option<String>,
    events: VecDeque<Event>,
}

impl Tracing {
    pub(super) fn new(name: Option<String>) -> Self {
        Self { name, events: VecDeque::new() }
    }

    /// Adds an event. `what` is called only if tracing is on.
    #[inline]
    pub(super) fn note(&mut self, now: Time, what: impl FnOnce() -> What) {
        if let Some(name) = &self.name {
            let event = Event { at_ns: now.as_nanos(), server: name.clone(), what: what() };
            self.events.push_back(event);
        }
    }

    /// Turns tracing off and discards the pending events.
    pub(super) fn end(&mut self) {
        *self = Self::new(None);
    }

    pub(super) fn is_on(&self) -> bool {
        self.name.is_some()
    }

    pub(super) fn next_event(&mut self) -> Option<Event> {
        self.events.pop_front()
    }

    /// Records lines sent to one peer, or to all peers if `to` is `None`.
    pub(super) fn sent_lines(&mut self, now: Time, links: &LinkManager, to: Option<ServerId>, bytes: &[u8]) {
        if !self.is_on() {
            return;
        }
        for (peer, link) in links.up().filter(|(peer, _)| to.is_none_or(|to| to == *peer)) {
            let messages =
                bytes.split(|byte| *byte == b'\n').filter_map(|line| match PeerLine::parse(line) {
                    Ok(PeerLine::Msg { contents, .. }) => Some(contents),
                    _ => None,
                });
            for contents in messages {
                self.note(now, || What::Send {
                    to: links.roster().name(peer),
                    link: link.to_owned(),
                    kind: "msg".into(),
                    text: contents.to_owned(),
                    id: None,
                });
            }
        }
    }

    /// Records lines received from a peer.
    pub(super) fn received_lines(
        &mut self,
        now: Time,
        links: &LinkManager,
        conn: ConnId,
        peer: ServerId,
        messages: &Messages<'_>,
    ) {
        if !self.is_on() {
            return;
        }
        for contents in messages.peek_all() {
            self.note(now, || What::Receive {
                from: links.roster().name(peer),
                link: links.label(conn).to_owned(),
                kind: "msg".into(),
                text: String::from_utf8_lossy(contents).into_owned(),
                id: None,
            });
        }
    }

    /// Records a reply to a master. The reply is the concatenation of `parts`.
    pub(super) fn answer(&mut self, now: Time, parts: &[Bytes]) {
        if self.is_on() {
            let bytes: Vec<u8> = parts.iter().flatten().take(ANSWER_BYTES_MAX).copied().collect();
            self.answer_text(now, &String::from_utf8_lossy(&bytes));
        }
    }

    /// Records a reply to a master.
    pub(super) fn answer_text(&mut self, now: Time, text: &str) {
        self.note(now, || What::Answer { text: text.to_owned() });
    }

    /// Records a link event.
    pub(super) fn link_event(&mut self, now: Time, links: &LinkManager, event: &LinkEvent) {
        let name = |peer: &ServerId| links.roster().name(*peer);
        self.note(now, || match event {
            LinkEvent::Up { peer, conn, .. } => {
                What::Up { peer: name(peer), link: links.label(*conn).to_owned() }
            }
            LinkEvent::Down { peer, label, why, .. } => {
                What::Down { peer: name(peer), link: label.clone(), why: why.to_string() }
            }
            LinkEvent::Suspected { peer } => What::Note { text: format!("suspects {}", name(peer)) },
            LinkEvent::Resumed { peer } => {
                What::Note { text: format!("{} is no longer suspected", name(peer)) }
            }
            LinkEvent::Redundant { .. } => What::Note { text: "closing a redundant connection".into() },
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_events_are_kept_after_the_end_of_the_trace() {
        let mut tracing = Tracing::new(Some("0".to_owned()));
        tracing.note(Time::ZERO, || What::Start);
        tracing.note(Time::ZERO, || What::Stop);
        assert_eq!(tracing.next_event().map(|event| event.what), Some(What::Start));
        tracing.end();
        tracing.note(Time::ZERO, || What::Crash);
        assert_eq!(tracing.next_event(), None);
    }
}
