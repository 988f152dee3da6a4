//! Flow control for a voter's responses. They share the server's bounded inbox with Raft's messages, so only
//! a few megabytes are sent in each turn of the event loop, and a large response is sent in parts.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_service::message::{Message, Response};

use crate::daemon::quorum::packet::{Packet, encode};

#[derive(Default)]
pub(super) struct Responses {
    queue: VecDeque<Queued>,
    queued_bytes: usize,
    /// The number of bytes sent in this turn without being queued.
    turn_bytes: usize,
}

struct Queued {
    link: u32,
    call: u64,
    bytes: Bytes,
    sent: usize,
}

const PART_BYTES: usize = 1 << 20;
const TURN_BYTES_MAX: usize = 8 << 20;
/// The maximum size of one answer, and of all queued answers together. It is enough to list a full store.
pub(in crate::daemon::quorum) const ANSWER_BYTES_MAX: usize = 1 << 30;

impl Responses {
    /// Returns the packet to send now, or `None` if the message is queued.
    pub(super) fn push(&mut self, link: u32, message: &Message) -> Option<Packet> {
        let whole = |bytes: Bytes| Packet::Response { offset: 0, total: bytes.len(), bytes };
        // Only answers to queries may need splitting. The reply to a command always fits into one frame.
        let Message::Answer { call, key, response } = message else { return Some(whole(encode(message, 0))) };
        let len = response.body.len();
        if len <= PART_BYTES && self.turn_bytes + len <= TURN_BYTES_MAX {
            self.turn_bytes += len;
            return Some(whole(encode(message, len)));
        }
        if self.queued_bytes + len > ANSWER_BYTES_MAX {
            let response =
                Response { status: 429, body: "too many large responses are queued: try again later".into() };
            return Some(whole(encode(&Message::Answer { call: *call, key: key.clone(), response }, 0)));
        }
        // A client resends its query if the answer is slow, so skip answers that are already queued.
        if !self.queue.iter().any(|queued| (queued.link, queued.call) == (link, *call)) {
            let bytes = encode(message, len);
            self.queued_bytes += bytes.len();
            self.queue.push_back(Queued { link, call: *call, bytes, sent: 0 });
        }
        None
    }

    /// Starts a new turn, and returns the queued packets to send in it, each with its link.
    pub(super) fn next_turn(&mut self) -> Vec<(u32, Packet)> {
        let (mut packets, mut bytes_sent) = (Vec::new(), 0);
        self.turn_bytes = 0;
        while bytes_sent < PART_BYTES
            && let Some(Queued { link, bytes, sent, .. }) = self.queue.front_mut()
        {
            let (offset, total) = (*sent, bytes.len());
            *sent = total.min(offset + PART_BYTES);
            bytes_sent += *sent - offset;
            packets.push((*link, Packet::Response { offset, total, bytes: bytes.slice(offset..*sent) }));
            if *sent == total {
                self.queued_bytes -= total;
                self.queue.pop_front();
            }
        }
        packets
    }

    pub(super) fn is_waiting(&self) -> bool {
        !self.queue.is_empty()
    }

    pub(super) fn forget(&mut self, link: u32) {
        self.queue.retain(|queued| queued.link != link);
        self.queued_bytes = self.queue.iter().map(|queued| queued.bytes.len()).sum();
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn many_answers_at_once_leave_over_several_turns_and_each_only_once() {
        let answer = |call| Message::Answer {
            call,
            key: "".into(),
            response: Response { status: 200, body: vec![0; 700_000].into() },
        };
        let mut responses = Responses::default();
        let mut sent = (0..30).chain([29]).filter_map(|call| responses.push(1, &answer(call))).count();
        assert_eq!(sent, TURN_BYTES_MAX / 700_000);
        while responses.is_waiting() {
            let packets = responses.next_turn();
            assert!(packets.len() <= 2);
            sent += packets.len();
        }
        assert_eq!((sent, responses.queued_bytes), (30, 0));
    }
}
