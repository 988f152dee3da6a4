//! Flow control for a voter's responses. They share the server's bounded inbox with Raft's messages, so only
//! a few megabytes are sent in each turn of the event loop, and a large response is sent in parts.

use std::collections::VecDeque;

use bytes::Bytes;
use ovid_agent::codec::Encoded as _;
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
    /// The encoded message is `head` followed by `body`, which is too long to be copied in one turn.
    head: Vec<u8>,
    body: Bytes,
    /// The number of bytes of `body` that have been sent.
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
            let empty = Response { status: response.status, body: Bytes::new() };
            let mut head = Message::Answer { call: *call, key: key.clone(), response: empty }.encoded();
            assert_eq!(head.pop(), Some(0), "an answer ends with the length of its body, and the body");
            len.put(&mut head);
            self.queued_bytes += len;
            self.queue.push_back(Queued { link, call: *call, head, body: response.body.clone(), sent: 0 });
        }
        None
    }

    /// Starts a new turn, and returns the queued packets to send in it, each with its link.
    pub(super) fn next_turn(&mut self) -> Vec<(u32, Packet)> {
        let (mut packets, mut bytes_sent) = (Vec::new(), 0);
        self.turn_bytes = 0;
        while bytes_sent < PART_BYTES
            && let Some(Queued { link, head, body, sent, .. }) = self.queue.front_mut()
        {
            let part = body.slice(*sent..body.len().min(*sent + PART_BYTES));
            let (offset, bytes) = match *sent {
                0 => (0, [&head[..], &part[..]].concat().into()),
                sent => (head.len() + sent, part.clone()),
            };
            *sent += part.len();
            bytes_sent += part.len();
            packets.push((*link, Packet::Response { offset, total: head.len() + body.len(), bytes }));
            if *sent == body.len() {
                self.queued_bytes -= body.len();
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
        self.queued_bytes = self.queue.iter().map(|queued| queued.body.len()).sum();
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
