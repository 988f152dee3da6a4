//! The link tables. They are sparse, because each of ten thousand agents may have only a few links. This
//! module holds only the data; the behaviour is in `link_state` and `delivery`.

use ovid_agent::time::Time;
use ovid_agent::{Epoch, Peer};
use smallvec::SmallVec;

use super::flights::Chain;

/// An index into the link table. It is reused after its link is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkId(pub(super) u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LaneId {
    pub(super) link: LinkId,
    /// The end that sends in this direction.
    pub(super) from_end: usize,
}

/// A link, whether up or down. It is kept within one cache line, because with many links, looking up a
/// message's link is usually a cache miss.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct Link {
    /// The two agents, with the lower number first.
    pub(super) ends: [Peer; 2],
    /// The epoch, which increases each time the link comes up.
    pub(super) epoch: Epoch,
    /// Whether each end considers the link up. The two values differ while one end has crashed and the other
    /// has not noticed.
    pub(super) up: [bool; 2],
    /// Whether a connection attempt is in progress.
    pub(super) connecting: bool,
    /// Whether the test added the link, in which case it reconnects whenever it goes down. Links opened by
    /// agents are removed once they are down.
    pub(super) persistent: bool,
    /// Which ends have requested the link and are waiting for the outcome.
    pub(super) requested: [bool; 2],
    /// Whether a connect timeout has been scheduled for those requests.
    pub(super) has_connect_timeout: bool,
    /// The end that has closed the link while its earlier messages are still in flight. `true` means the
    /// higher-numbered agent.
    pub(super) closing_end: Option<bool>,
    /// Nothing arrives before this time.
    pub(super) stalled_until: Time,
    /// The messages in flight from each end.
    pub(super) lanes: [Lane; 2],
    /// Changes whenever the events scheduled for this link become stale.
    pub(super) generation: u32,
}

#[derive(Debug, Default)]
pub(super) struct Lane {
    pub(super) chain: Chain,
    /// Whether the arrival of the first message is scheduled. False while a partition or a pause blocks the
    /// lane, because the end time of those faults is not known in advance.
    pub(super) scheduled: bool,
}

impl Link {
    /// The index of `peer`'s end.
    pub(super) fn end(&self, peer: Peer) -> usize {
        usize::from(self.ends[1] == peer)
    }

    pub(super) fn is_up(&self) -> bool {
        self.up == [true, true]
    }

    pub(super) fn is_down(&self) -> bool {
        self.up == [false, false]
    }

    /// Whether `end` has closed the link and the other end does not know yet.
    pub(super) fn closed_by(&self, end: usize) -> bool {
        self.closing_end == Some(end == 1)
    }

    pub(super) fn is_requested(&self) -> bool {
        self.requested != [false, false]
    }
}

/// The links of one agent, sorted by peer. Up to seven are stored inline, in one cache line.
#[derive(Debug, Default)]
#[repr(align(64))]
struct PeerLinks(SmallVec<(Peer, LinkId), 7>);

#[derive(Debug, Default)]
pub(super) struct Links {
    table: Vec<Option<Link>>,
    free: Vec<LinkId>,
    of: Vec<PeerLinks>,
    generation: u32,
    /// The last epoch assigned to a link opened by an agent.
    epoch: Epoch,
}

impl Links {
    /// Adds an agent.
    pub(super) fn add_peer(&mut self) {
        self.of.push(PeerLinks::default());
    }

    /// The link between two agents.
    #[inline]
    pub(super) fn find(&self, one: Peer, other: Peer) -> Option<LinkId> {
        let links = &self.of[one.index()].0;
        let position = links.binary_search_by_key(&other, |&(peer, _)| peer).ok()?;
        Some(links[position].1)
    }

    /// The links of an agent, sorted by peer.
    pub(super) fn of(&self, peer: Peer) -> &[(Peer, LinkId)] {
        &self.of[peer.index()].0
    }

    /// All links, in table order.
    pub(super) fn ids(&self) -> Vec<LinkId> {
        let id = |position: usize| LinkId(u32::try_from(position).expect("fewer than 2^32 links"));
        (0..self.table.len()).filter(|&position| self.table[position].is_some()).map(id).collect()
    }

    /// The link with this id, which must exist.
    #[inline]
    pub(super) fn get(&self, id: LinkId) -> &Link {
        self.table[id.0 as usize].as_ref().expect("the link exists")
    }

    /// The link with this id, which must exist.
    #[inline]
    pub(super) fn get_mut(&mut self, id: LinkId) -> &mut Link {
        self.table[id.0 as usize].as_mut().expect("the link exists")
    }

    /// The link that an event was scheduled for, or `None` if the event is stale.
    #[inline]
    pub(super) fn current(&self, id: LinkId, generation: u32) -> Option<&Link> {
        self.table[id.0 as usize].as_ref().filter(|link| link.generation == generation)
    }

    /// Whether a link with this id exists.
    pub(super) fn exists(&self, id: LinkId) -> bool {
        self.table[id.0 as usize].is_some()
    }

    /// The epoch for the next link that an agent opens. Such links are removed when they go down, so they
    /// cannot keep their own counters. They share a global counter, which still guarantees increasing epochs
    /// for each pair of agents.
    pub(super) fn next_epoch(&mut self) -> Epoch {
        self.epoch.0 += 1;
        self.epoch
    }

    /// Invalidates all events scheduled for a link. Returns the generation for new events.
    pub(super) fn invalidate_events(&mut self, id: LinkId) -> u32 {
        self.generation = self.generation.wrapping_add(1);
        let generation = self.generation;
        let link = self.get_mut(id);
        link.generation = generation;
        link.has_connect_timeout = false;
        for lane in &mut link.lanes {
            lane.scheduled = false;
        }
        generation
    }

    /// Adds a link in the down state. Returns `None` if the link already exists.
    pub(super) fn add(&mut self, one: Peer, other: Peer, persistent: bool) -> Option<LinkId> {
        assert!(one != other, "an agent has no link to itself");
        let position = self.of[one.index()].0.binary_search_by_key(&other, |&(peer, _)| peer).err()?;
        self.generation = self.generation.wrapping_add(1);
        let link = Link {
            ends: [one.min(other), one.max(other)],
            epoch: Epoch(0),
            up: [false, false],
            connecting: false,
            persistent,
            requested: [false, false],
            has_connect_timeout: false,
            closing_end: None,
            stalled_until: Time::ZERO,
            lanes: [Lane::default(), Lane::default()],
            generation: self.generation,
        };
        let id = if let Some(id) = self.free.pop() {
            self.table[id.0 as usize] = Some(link);
            id
        } else {
            self.table.push(Some(link));
            LinkId(u32::try_from(self.table.len() - 1).expect("fewer than 2^32 links"))
        };
        self.of[one.index()].0.insert(position, (other, id));
        let position = self.of[other.index()].0.partition_point(|&(peer, _)| peer < one);
        self.of[other.index()].0.insert(position, (one, id));
        Some(id)
    }

    /// Removes a link, which must have no messages in flight.
    pub(super) fn remove(&mut self, id: LinkId) {
        let ends = self.get(id).ends;
        for end in ends {
            self.of[end.index()].0.retain_mut(|&mut (_, other)| other != id);
        }
        self.table[id.0 as usize] = None;
        self.free.push(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_fits_into_a_cache_line() {
        assert_eq!(size_of::<Option<Link>>(), 64);
    }

    #[test]
    fn links_are_found_from_both_ends_and_their_ids_are_reused() {
        let mut links = Links::default();
        (0..4).for_each(|_| links.add_peer());
        let first = links.add(Peer(2), Peer(1), true).expect("new");
        assert!(links.add(Peer(1), Peer(2), true).is_none());
        let second = links.add(Peer(1), Peer(3), true).expect("new");
        links.add(Peer(1), Peer(0), true).expect("new");
        assert_eq!(links.find(Peer(1), Peer(2)), Some(first));
        assert_eq!(links.find(Peer(3), Peer(1)), Some(second));
        assert_eq!(links.find(Peer(3), Peer(2)), None);
        let of_one: Vec<Peer> = links.of(Peer(1)).iter().map(|&(peer, _)| peer).collect();
        assert_eq!(of_one, [Peer(0), Peer(2), Peer(3)]);

        let generation = links.get(first).generation;
        links.remove(first);
        assert_eq!(links.find(Peer(1), Peer(2)), None);
        let again = links.add(Peer(2), Peer(3), true).expect("new");
        assert_eq!(again, first);
        assert!(
            links.current(again, generation).is_none(),
            "an event for the old link must not reach the new one"
        );
        assert_eq!(links.ids().len(), 3);
    }
}
