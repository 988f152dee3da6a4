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
    /// Removes the data that the last step has sent on these links. Its sender must not run again.
    pub fn retract(&mut self, links: &[(u32, u32)]) {
        let retracted: Vec<_> = self.last_sent.extract_if(.., |(ends, _)| links.contains(ends)).collect();
        for (_, sent) in retracted {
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
        let last = pipe.on_wire.iter().rposition(|(_, segment)| matches!(segment, Segment::Data(_)));
        if let Some((_, Segment::Data(bytes))) = last.and_then(|place| pipe.on_wire.remove(place)) {
            pipe.bytes -= bytes.len();
        }
    }
}
