//! Parked links, which delay their packets for as long as the caller wants.
//!
//! A parked link is a queue in front of the receiver, behind all other faults. So a cut keeps new packets out
//! of the queue, but does not take those that are in it. Packets leave it in the order in which they came.

use ovid_stepper::net::SocketId;

use super::Network;

impl Network {
    /// From now on, these links keep whatever would arrive. That includes the packets on the wire.
    pub fn park(&mut self, links: impl IntoIterator<Item = (u32, u32)>) {
        for ends in links.into_iter().filter(|(from, to)| from != to) {
            self.parked.entry(ends).or_default();
        }
    }

    /// Delivers what these links have kept, and lets later packets pass.
    pub fn unpark(&mut self, links: impl IntoIterator<Item = (u32, u32)>) {
        for ends in links {
            let Some(datagrams) = self.parked.remove(&ends) else { continue };
            if let Some(receiver) = self.hosts.get_mut(&ends.1) {
                receiver.has_release = true;
            }
            for datagram in datagrams {
                if self.unpowered.contains(&ends.1) {
                    self.discard_datagram(&datagram);
                } else {
                    self.hand_over_datagram(Box::new(datagram));
                }
            }
            for id in self.connections(|it| it == ends) {
                if self.sockets.get(&id).is_some_and(|it| !it.pipe.parked.is_empty()) {
                    self.unpark_stream(id, ends.1);
                }
            }
        }
    }

    /// Whether a link to the host has been unparked since its last step.
    pub(crate) fn has_release(&self, host: u32) -> bool {
        self.hosts.get(&host).is_some_and(|it| it.has_release)
    }

    pub(super) fn lose_parked_datagrams(&mut self, selects: impl Fn((u32, u32)) -> bool) {
        let queues = self.parked.iter_mut().filter(|(ends, _)| selects(**ends));
        let lost: Vec<_> = queues.flat_map(|(_, queue)| std::mem::take(queue)).collect();
        for datagram in &lost {
            self.discard_datagram(datagram);
        }
    }

    /// A host without power misses the segments, so they wait for their retransmission.
    fn unpark_stream(&mut self, id: SocketId, receiver: u32) {
        if self.unpowered.contains(&receiver) {
            let (now, pipe) = (self.now, &mut self.socket(id).pipe);
            while let Some(segment) = pipe.parked.pop_back() {
                pipe.held.push_front((now, segment));
            }
        } else {
            self.deliver_parked(id);
        }
        self.pump(id);
    }
}
