//! The links between agents as a sparse set, since each of ten thousand agents may have only a few. This
//! module holds the tables only; `linking` and `carrying` hold the behaviour.

use ovid_agent::time::Time;
use ovid_agent::{Epoch, Peer};
use smallvec::SmallVec;

use super::flights::Chain;

/// A place in the table of links. It is reused once its link is removed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LinkId(pub(super) u32);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct LaneId {
    pub(super) link: LinkId,
    /// The end that sends in this direction.
    pub(super) from_end: usize,
}

/// A link, whether it is up or not. It fits into one cache line: with many links, most messages are the first
/// on their link for a while, and its data is no longer cached.
#[derive(Debug)]
#[repr(align(64))]
pub(super) struct Link {
    /// The two agents, the smaller number first.
    pub(super) ends: [Peer; 2],
    /// The number of times that it has come up.
    pub(super) epoch: Epoch,
    /// Whether each end considers it up. Only one does if the other has died and that is not detected yet.
    pub(super) up: [bool; 2],
    /// Whether an attempt to connect is under way.
    pub(super) connecting: bool,
    /// Whether the world's user added it, so that it is connected again whenever it goes down. Links that
    /// agents open are removed once they are down.
    pub(super) persistent: bool,
    /// The ends that requested it and have no answer yet.
    pub(super) requested: [bool; 2],
    /// Whether the waiting time of those ends is limited already.
    pub(super) limited: bool,
    /// The end that has closed it while earlier messages of that end are still in flight; `true` stands for
    /// the higher one.
    pub(super) closing_end: Option<bool>,
    /// Nothing arrives before this time.
    pub(super) stalled_until: Time,
    /// The messages in flight from each end.
    pub(super) lanes: [Lane; 2],
    /// Changes whenever the events that are scheduled for this link become obsolete.
    pub(super) generation: u32,
}

#[derive(Debug, Default)]
pub(super) struct Lane {
    pub(super) chain: Chain,
    /// Whether the arrival of the first message is scheduled. It is not while something of unknown duration
    /// blocks it: a partition or a pause.
    pub(super) scheduled: bool,
}

impl Link {
    /// The index of the end of `peer`.
    pub(super) fn end(&self, peer: Peer) -> usize {
        usize::from(self.ends[1] == peer)
    }

    pub(super) fn is_up(&self) -> bool {
        self.up == [true, true]
    }

    pub(super) fn is_down(&self) -> bool {
        self.up == [false, false]
    }

    /// Whether this end has closed it and the other one does not know yet.
    pub(super) fn closed_by(&self, end: usize) -> bool {
        self.closing_end == Some(end == 1)
    }

    pub(super) fn is_requested(&self) -> bool {
        self.requested != [false, false]
    }
}

/// The links of one agent, in ascending order of the agent at the other end. A few links fit into one cache
/// line.
#[derive(Debug, Default)]
#[repr(align(64))]
struct Few(SmallVec<[(Peer, LinkId); 7]>);

#[derive(Debug, Default)]
pub(super) struct Links {
    table: Vec<Option<Link>>,
    free: Vec<LinkId>,
    of: Vec<Few>,
    generation: u32,
    /// The last epoch that was given to a link that an agent opened.
    epoch: Epoch,
}

impl Links {
    /// Adds an agent.
    pub(super) fn add_peer(&mut self) {
        self.of.push(Few::default());
    }

    /// The link between two agents.
    #[inline]
    pub(super) fn find(&self, one: Peer, other: Peer) -> Option<LinkId> {
        let links = &self.of[one.index()].0;
        let place = links.binary_search_by_key(&other, |&(peer, _)| peer).ok()?;
        Some(links[place].1)
    }

    /// The links of an agent, in ascending order of the agent at the other end.
    pub(super) fn of(&self, peer: Peer) -> &[(Peer, LinkId)] {
        &self.of[peer.index()].0
    }

    /// All links, in the order of the table.
    pub(super) fn ids(&self) -> Vec<LinkId> {
        let id = |place: usize| LinkId(u32::try_from(place).expect("fewer than 2^32 links"));
        (0..self.table.len()).filter(|&place| self.table[place].is_some()).map(id).collect()
    }

    /// The link at a place that is in use.
    #[inline]
    pub(super) fn get(&self, id: LinkId) -> &Link {
        self.table[id.0 as usize].as_ref().expect("the link is there")
    }

    /// The link at a place that is in use.
    #[inline]
    pub(super) fn get_mut(&mut self, id: LinkId) -> &mut Link {
        self.table[id.0 as usize].as_mut().expect("the link is there")
    }

    /// The link for which an event was scheduled, unless the event is obsolete.
    #[inline]
    pub(super) fn current(&self, id: LinkId, generation: u32) -> Option<&Link> {
        self.table[id.0 as usize].as_ref().filter(|link| link.generation == generation)
    }

    /// Whether there is a link in that place.
    pub(super) fn is_there(&self, id: LinkId) -> bool {
        self.table[id.0 as usize].is_some()
    }

    /// The epoch of the next link that an agent opens. These links are removed when they go down, and with
    /// them the count of their epochs. One counter for all of them grows for each pair, too.
    pub(super) fn next_epoch(&mut self) -> Epoch {
        self.epoch.0 += 1;
        self.epoch
    }

    /// Makes all scheduled events of a link obsolete. Returns the generation for its new events.
    pub(super) fn void_events(&mut self, id: LinkId) -> u32 {
        self.generation = self.generation.wrapping_add(1);
        let generation = self.generation;
        let link = self.get_mut(id);
        link.generation = generation;
        link.limited = false;
        for lane in &mut link.lanes {
            lane.scheduled = false;
        }
        generation
    }

    /// Adds a link that is down. Returns `None` if there is one already.
    pub(super) fn add(&mut self, one: Peer, other: Peer, persistent: bool) -> Option<LinkId> {
        assert!(one != other, "an agent has no link to itself");
        let place = self.of[one.index()].0.binary_search_by_key(&other, |&(peer, _)| peer).err()?;
        self.generation = self.generation.wrapping_add(1);
        let link = Link {
            ends: [one.min(other), one.max(other)],
            epoch: Epoch(0),
            up: [false, false],
            connecting: false,
            persistent,
            requested: [false, false],
            limited: false,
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
        self.of[one.index()].0.insert(place, (other, id));
        let place = self.of[other.index()].0.partition_point(|&(peer, _)| peer < one);
        self.of[other.index()].0.insert(place, (one, id));
        Some(id)
    }

    /// Removes a link without messages in flight.
    pub(super) fn remove(&mut self, id: LinkId) {
        let ends = self.get(id).ends;
        for end in ends {
            self.of[end.index()].0.retain(|&mut (_, other)| other != id);
        }
        self.table[id.0 as usize] = None;
        self.free.push(id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_fits_into_a_line_of_the_cache() {
        assert_eq!(size_of::<Option<Link>>(), 64);
    }

    #[test]
    fn links_are_found_from_both_ends_and_their_places_are_used_again() {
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
