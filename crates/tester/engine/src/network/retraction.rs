//! Takes back what a step has just sent, so that a crash can come just before a message.
//!
//! A step does not end at a send, since that would cost a stop for each. But nothing else outlasts a crash: a
//! step ends before it changes a file.

use ovid_agent::time::Time;
use ovid_stepper::net::SocketId;

use super::socket::Segment;
use super::{Network, Timer};

#[derive(Clone, Copy)]
pub(super) enum Sent {
    Segment(SocketId),
    /// The key of its timer.
    Datagram((Time, u64)),
}

impl Network {
    /// Removes what the last step has sent from its first message to one of the receivers on. If the order of
    /// its messages is lost, it removes all, since no crash loses only a message in the middle.
    pub(crate) fn retract(&mut self, host: u32, receivers: &[u32]) {
        self.last_sent.retain(|&((from, _), _)| from == host);
        let Some(first) = self.last_sent.iter().position(|((_, to), _)| receivers.contains(to)) else {
            return;
        };
        for (_, sent) in self.last_sent.split_off(if self.was_reordered { 0 } else { first }) {
            match sent {
                Sent::Segment(id) => self.retract_segment(id),
                Sent::Datagram(key) => {
                    if let Some(Timer::Datagram(datagram)) = self.timers.remove(&key) {
                        self.discard_datagram(&datagram);
                    }
                }
            }
        }
    }

    /// The end of the connection stays on the wire, since the crash would send one too.
    fn retract_segment(&mut self, id: SocketId) {
        let Some(pipe) = self.sockets.get_mut(&id).map(|it| &mut it.pipe) else { return };
        let last = pipe.on_wire.iter().rposition(|(_, segment)| matches!(segment, Segment::Data(..)));
        if let Some((_, Segment::Data(bytes, _))) = last.and_then(|place| pipe.on_wire.remove(place)) {
            pipe.bytes -= bytes.len();
        }
    }
}
