//! Fills in the kinds (message types) of received messages. A frame between servers does not carry its kind,
//! which only the sending agent knows. When the trace is read, the kind is therefore copied from the send
//! event to the receive event.

use std::collections::{BTreeMap, VecDeque};

use super::{Event, What};

/// The placeholder that a server records if it does not know a message's kind.
pub const FRAME: &str = "frame";

/// For each receive whose kind is [`FRAME`], copies the kind from the corresponding send, provided that their
/// contents match. The n-th receive on a link corresponds to the n-th send.
pub(super) fn name_received_frames(events: &mut [Event]) {
    let mut sends: BTreeMap<_, VecDeque<(&str, &str)>> = BTreeMap::new();
    for event in &*events {
        if let What::Send { to, link, kind, text, id: None } = &event.what {
            let ends = (event.server.as_str(), to.as_str(), link.as_str());
            sends.entry(ends).or_default().push_back((kind, text));
        }
    }
    let mut names = Vec::new();
    for (index, event) in events.iter().enumerate() {
        if let What::Receive { from, link, kind, text, id: None } = &event.what
            && let Some(sent) = sends.get_mut(&(from.as_str(), event.server.as_str(), link.as_str()))
            && let Some((sent_kind, sent_text)) = sent.pop_front()
            && kind == FRAME
            && text == sent_text
        {
            names.push((index, sent_kind.to_owned()));
        }
    }
    for (index, name) in names {
        if let What::Receive { kind, .. } = &mut events[index].what {
            *kind = name;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::testing::{received, sent};
    use super::super::{History, Trace};
    use super::*;

    fn of_kind(name: &str, mut event: Event) -> Event {
        if let What::Send { kind, .. } | What::Receive { kind, .. } = &mut event.what {
            *kind = name.to_owned();
        }
        event
    }

    #[test]
    fn a_received_frame_takes_the_kind_of_its_send() {
        let history = History::of(Trace::new(vec![
            of_kind("P1a", sent(0, "a", "b", None)),
            of_kind("P2a", sent(1, "a", "b", None)),
            of_kind(FRAME, received(2, "b", "a", None)),
            of_kind(FRAME, received(3, "b", "a", None)),
            of_kind(FRAME, received(4, "b", "c", None)),
        ]));
        let receives: Vec<String> =
            history.trace.events[2..].iter().map(|event| event.what.to_string()).collect();
        assert_eq!(
            receives,
            ["receives P1a from a: hello", "receives P2a from a: hello", "receives frame from c: hello"]
        );
        assert_eq!(history.clocks.messages().send_of(3), Some(1));
        assert_eq!(history.oddities, []);
    }
}
