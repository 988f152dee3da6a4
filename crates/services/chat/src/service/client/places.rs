//! Tracks which messages a client has received and read, across all clusters that it has connected to.

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};

use super::super::{ConversationId, Place, Sequence};
use crate::proto::{Message, Position};

/// The location of a message. A [`Place`] (a conversation id and a sequence number) is valid only within one
/// cluster, so the location also names the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MessageLocation {
    /// The identity of the cluster that delivered the message. Empty if the cluster does not report one.
    pub cluster: Bytes,
    /// The message's place in that cluster.
    pub place: Place,
    /// The cluster in which the message was originally sent, and its place there. `None` if the origin is
    /// `cluster` itself or is unknown.
    pub origin: Option<(Bytes, Place)>,
}

/// The client's progress in each conversation of each cluster. One sequence number per conversation is
/// enough, because a cluster delivers a conversation's messages in order, even those that it fetched from
/// other clusters.
#[derive(Debug, Default)]
pub(super) struct Places {
    /// The current cluster, once it is known.
    current: Option<Bytes>,
    clusters: SortedMap<Bytes, SortedMap<ConversationId, Progress>>,
    /// Messages that a second cluster delivered again while the original was still unread. They are keyed by
    /// their original cluster and conversation, and sorted by their original sequence number. A duplicate is
    /// marked as read together with its original.
    duplicates: SortedMap<(Bytes, ConversationId), Vec<Duplicate>>,
    /// Conversations whose read mark has to be acknowledged to the current cluster.
    unacknowledged: SortedSet<ConversationId>,
}

/// A message that `cluster` delivered again, at `place`. `there` is its sequence number in its original
/// cluster.
#[derive(Debug)]
struct Duplicate {
    there: Sequence,
    cluster: Bytes,
    place: Place,
}

#[derive(Clone, Copy, Debug, Default)]
struct Progress {
    received: Sequence,
    read: Sequence,
}

impl Places {
    /// The current cluster, if it is known.
    pub(super) fn current_cluster(&self) -> Option<&Bytes> {
        self.current.as_ref()
    }

    /// Forgets the current cluster, because the next server may belong to a different one.
    pub(super) fn leave(&mut self) {
        self.current = None;
        self.unacknowledged.clear();
    }

    /// Sets the current cluster. Returns `true` if a different cluster was current before.
    pub(super) fn enter(&mut self, cluster: Bytes) -> bool {
        if self.current.as_ref() == Some(&cluster) {
            return false;
        }
        let was_elsewhere = self.current.is_some();
        self.leave();
        self.current = Some(cluster);
        was_elsewhere
    }

    /// The last message received in each conversation of the current cluster.
    pub(super) fn received(&self) -> impl Iterator<Item = Place> {
        let progress = self.current.as_ref().and_then(|here| self.clusters.get(here));
        let received = |(conversation, progress): (&ConversationId, &Progress)| Place {
            conversation: *conversation,
            sequence: progress.received,
        };
        progress.into_iter().flatten().map(received)
    }

    /// Records a message. Returns its location if it is new, and `None` if it was received before, here or in
    /// another cluster.
    pub(super) fn receive(&mut self, message: &Message) -> Option<MessageLocation> {
        let place = Place::from(message.position?);
        let here = self.current.clone().unwrap_or_default();
        let origin = message.origin.as_ref().filter(|origin| origin.cluster != here);
        let origin = origin.map(|origin| (origin.cluster.clone(), Place::from(origin.position)));
        if !self.mark_received(&here, place) {
            return None;
        }
        if let Some((cluster, there)) = &origin
            && !self.mark_received(cluster, *there)
        {
            if self.progress(cluster, there.conversation).is_some_and(|it| it.read >= there.sequence) {
                self.mark_read_in(&here, place);
            } else {
                let duplicates = self.duplicates.entry((cluster.clone(), there.conversation)).or_default();
                let at = duplicates.partition_point(|duplicate| duplicate.there <= there.sequence);
                duplicates.insert(at, Duplicate { there: there.sequence, cluster: here, place });
                if duplicates.len() > DUPLICATES_MAX {
                    drop_redundant(duplicates);
                }
            }
            return None;
        }
        Some(MessageLocation { cluster: here, place, origin })
    }

    /// Marks everything up to this message as read, in the cluster that delivered it and in the one where it
    /// was sent.
    pub(super) fn mark_read(&mut self, location: &MessageLocation) {
        if let Some((cluster, place)) = &location.origin {
            self.mark_read_in(cluster, *place);
        }
        self.mark_read_in(&location.cluster, location.place);
    }

    /// Whether any read marks are waiting to be acknowledged.
    pub(super) fn has_unacknowledged(&self) -> bool {
        !self.unacknowledged.is_empty()
    }

    /// Queues all read marks for acknowledgement again, because earlier acknowledgements may have been lost.
    pub(super) fn acknowledge_again(&mut self) {
        let progress = self.current.as_ref().and_then(|here| self.clusters.get(here));
        let read = progress.into_iter().flatten().filter(|(_, progress)| progress.read > Sequence(0));
        self.unacknowledged.extend(read.map(|(conversation, _)| *conversation));
    }

    /// Takes the read marks that have to be acknowledged.
    pub(super) fn take_unacknowledged(&mut self) -> Vec<Position> {
        let reported = std::mem::take(&mut self.unacknowledged);
        let progress = self.current.as_ref().and_then(|here| self.clusters.get(here));
        let position = |conversation: ConversationId| {
            let progress = progress?.get(&conversation)?;
            Some(Position { conversation: conversation.0, sequence: progress.read.0 })
        };
        reported.into_iter().filter_map(position).collect()
    }

    fn progress(&self, cluster: &Bytes, conversation: ConversationId) -> Option<&Progress> {
        self.clusters.get(cluster)?.get(&conversation)
    }

    /// The client's progress in a conversation. Returns `None` if the cluster is not tracked yet and the
    /// limit on tracked clusters is reached. The current cluster is exempt from the limit.
    fn progress_mut(&mut self, cluster: &Bytes, conversation: ConversationId) -> Option<&mut Progress> {
        if !self.clusters.contains_key(cluster) {
            let is_here = self.current.as_ref().is_none_or(|here| here == cluster);
            if self.clusters.len() >= CLUSTERS_MAX && !is_here {
                return None;
            }
            self.clusters.insert(cluster.clone(), SortedMap::new());
        }
        Some(self.clusters.get_mut(cluster)?.entry(conversation).or_default())
    }

    /// Marks a message as received. Returns `false` if it is a known duplicate.
    fn mark_received(&mut self, cluster: &Bytes, place: Place) -> bool {
        let Some(progress) = self.progress_mut(cluster, place.conversation) else { return true };
        let is_new = progress.received < place.sequence;
        progress.received = progress.received.max(place.sequence);
        is_new
    }

    fn mark_read_in(&mut self, cluster: &Bytes, place: Place) {
        let is_here = self.current.as_ref() == Some(cluster);
        let Some(progress) = self.progress_mut(cluster, place.conversation) else { return };
        if progress.read >= place.sequence {
            return;
        }
        progress.read = place.sequence;
        if is_here {
            self.unacknowledged.insert(place.conversation);
        }
        // Mark the redeliveries of these messages as read, too.
        let key = (cluster.clone(), place.conversation);
        let Some(duplicates) = self.duplicates.get_mut(&key) else { return };
        let read = duplicates.partition_point(|duplicate| duplicate.there <= place.sequence);
        let read: Vec<Duplicate> = duplicates.drain(..read).collect();
        if duplicates.is_empty() {
            self.duplicates.remove(&key);
        }
        for Duplicate { cluster, place, .. } in read {
            self.mark_read_in(&cluster, place);
        }
    }
}

/// Drops one duplicate for which a later duplicate from the same cluster and conversation is tracked. Nothing
/// is lost, because marking the later one as read also marks everything before it.
fn drop_redundant(duplicates: &mut Vec<Duplicate>) {
    let conversation_of = |duplicate: &Duplicate| (duplicate.cluster.clone(), duplicate.place.conversation);
    let mut last = SortedSet::new();
    let found = (0..duplicates.len()).rev().find(|at| !last.insert(conversation_of(&duplicates[*at])));
    if let Some(at) = found {
        duplicates.remove(at);
    }
}

/// The maximum number of clusters whose progress is remembered.
const CLUSTERS_MAX: usize = 64;
/// The maximum number of unread duplicates tracked per conversation.
const DUPLICATES_MAX: usize = 4096;

#[cfg(test)]
mod tests {
    use ovid_agent::rng::Rng;

    use super::*;
    use crate::proto::Origin;

    const EAST: &[u8] = b"east";
    const WEST: &[u8] = b"west";
    const NORTH: &[u8] = b"north";

    fn position(conversation: u64, sequence: u64) -> Position {
        Position { conversation, sequence }
    }

    /// A message that was sent in the cluster that delivers it.
    fn native(conversation: u64, sequence: u64) -> Message {
        Message { position: Some(position(conversation, sequence)), ..Message::default() }
    }

    /// A message that was fetched from another cluster.
    fn fetched(sequence: u64, from: &'static [u8], there: (u64, u64)) -> Message {
        let origin = Origin { cluster: Bytes::from_static(from), position: position(there.0, there.1) };
        Message { origin: Some(origin), ..native(1, sequence) }
    }

    fn go(places: &mut Places, cluster: &'static [u8]) {
        places.leave();
        places.enter(Bytes::from_static(cluster));
        places.acknowledge_again();
    }

    #[test]
    fn a_message_received_in_one_cluster_is_not_new_in_another() {
        let mut places = Places::default();
        go(&mut places, WEST);
        assert!(places.receive(&native(7, 3)).is_some());
        go(&mut places, EAST);
        assert_eq!(places.receive(&fetched(1, WEST, (7, 3))), None);
        let location = places.receive(&fetched(2, WEST, (7, 5))).expect("new");
        assert_eq!(location.origin.as_ref().map(|(_, place)| place.sequence), Some(Sequence(5)));
        assert!(places.receive(&native(7, 1)).is_some(), "a different conversation with the same id");
        go(&mut places, WEST);
        assert_eq!(places.receive(&native(7, 5)), None);
        assert!(places.receive(&native(7, 6)).is_some());
        let have: Vec<Place> = places.received().collect();
        assert_eq!(have, [Place::from(position(7, 6))]);
    }

    #[test]
    fn a_redelivery_is_acknowledged_once_the_first_is_read() {
        let mut places = Places::default();
        go(&mut places, WEST);
        let location = places.receive(&native(7, 3)).expect("new");
        go(&mut places, EAST);
        assert_eq!(places.receive(&fetched(1, WEST, (7, 3))), None);
        assert_eq!(places.take_unacknowledged(), []);
        // The user reads the message only after the move. `location` is its place in `WEST`.
        places.mark_read(&location);
        assert_eq!(places.take_unacknowledged(), [position(1, 1)]);
        let location = places.receive(&fetched(2, WEST, (7, 4))).expect("new");
        places.mark_read(&location);
        assert_eq!(places.take_unacknowledged(), [position(1, 2)]);
        // The user may also read a message only after the client has moved on again.
        let location = places.receive(&native(7, 9)).expect("new in the east");
        go(&mut places, WEST);
        assert_eq!(places.take_unacknowledged(), [position(7, 4)], "what was read in the east");
        places.mark_read(&location);
        assert_eq!(places.take_unacknowledged(), []);
        assert_eq!(places.receive(&native(7, 4)), None);
        go(&mut places, EAST);
        assert_eq!(places.take_unacknowledged(), [position(1, 2), position(7, 9)]);
        assert_eq!(places.receive(&fetched(3, WEST, (7, 4))), None);
        assert_eq!(places.take_unacknowledged(), [position(1, 3)], "acknowledged immediately");
    }

    #[test]
    fn the_last_of_many_redeliveries_is_acknowledged() {
        let mut places = Places::default();
        let count = DUPLICATES_MAX as u64 + 10;
        go(&mut places, WEST);
        let locations: Vec<MessageLocation> =
            (1..=count).map(|sequence| places.receive(&native(7, sequence)).expect("new")).collect();
        for cluster in [EAST, NORTH] {
            go(&mut places, cluster);
            for sequence in 1..=count {
                assert_eq!(places.receive(&fetched(sequence, WEST, (7, sequence))), None);
            }
        }
        assert!(places.duplicates.values().all(|duplicates| duplicates.len() <= DUPLICATES_MAX));
        for location in locations {
            places.mark_read(&location);
        }
        assert_eq!(places.take_unacknowledged(), [position(1, count)]);
        go(&mut places, EAST);
        assert_eq!(places.take_unacknowledged(), [position(1, count)]);
    }

    #[test]
    fn a_message_is_acknowledged_only_in_clusters_that_have_it() {
        let mut places = Places::default();
        go(&mut places, WEST);
        let location = places.receive(&native(7, 3)).expect("new");
        go(&mut places, EAST);
        assert!(places.receive(&native(7, 9)).is_some());
        places.mark_read(&location);
        assert_eq!(places.take_unacknowledged(), []);
        go(&mut places, WEST);
        assert_eq!(places.take_unacknowledged(), [position(7, 3)]);
    }

    #[test]
    fn clusters_known_only_as_origins_take_bounded_memory() {
        let mut places = Places::default();
        go(&mut places, EAST);
        for number in 0..10_000_u32 {
            let cluster = Bytes::copy_from_slice(&number.to_be_bytes());
            let origin = Some(Origin { cluster, position: position(1, 1) });
            let message = Message { origin, ..native(1, u64::from(number) + 1) };
            assert!(places.receive(&message).is_some());
        }
        assert!(places.clusters.len() <= CLUSTERS_MAX);
        // Although the limit is reached, the client still tracks its progress in a cluster that it moves to.
        go(&mut places, WEST);
        assert!(places.receive(&native(1, 1)).is_some());
        assert_eq!(places.receive(&native(1, 1)), None);
    }

    /// A client moves back and forth between two clusters, east and west. Messages are sent in the west, and
    /// the east fetches them.
    #[test]
    fn each_message_is_new_once_and_is_acknowledged_wherever_it_was_delivered() {
        for seed in 0..200 {
            let mut rng = Rng::new(seed);
            let (mut places, mut reported, mut waiting) = (Places::default(), Vec::new(), Vec::new());
            // What each cluster has sent, and what was acknowledged to it. `east` holds the original sequence
            // number of each message that the east has fetched.
            let (mut west_sent, mut west_read) = (0, 0);
            let (mut east, mut east_read): (Vec<u64>, u64) = (Vec::new(), 0);
            let mut here = WEST;
            go(&mut places, here);
            for step in 0..300 {
                let is_calm = step >= 280;
                match rng.below(if is_calm { 1 } else { 10 }) {
                    0 => {
                        here = if here == WEST { EAST } else { WEST };
                        go(&mut places, here);
                        // A server that has forgotten what it sent resumes after the read mark.
                        if rng.below(2) == 0 {
                            west_sent = west_sent.min(west_read.max(rng.below(west_sent + 1)));
                        }
                    }
                    1..4 if here == WEST => {
                        west_sent += 1;
                        waiting.extend(places.receive(&native(7, west_sent)));
                    }
                    1..4 => {
                        // The east fetches the west's next unread message, skipping any that were read in the
                        // west.
                        let there = east.last().copied().unwrap_or_default().max(west_read) + 1;
                        east.push(there);
                        waiting.extend(places.receive(&fetched(east.len() as u64, WEST, (7, there))));
                    }
                    _ => {}
                }
                if is_calm || rng.below(3) == 0 {
                    for location in waiting.drain(..) {
                        places.mark_read(&location);
                        let (_, place) = location.origin.unwrap_or((Bytes::new(), location.place));
                        reported.push(place.sequence.0);
                    }
                }
                for Position { conversation, sequence } in places.take_unacknowledged() {
                    match (here == WEST, conversation) {
                        (true, 7) => west_read = sequence.max(west_read),
                        (false, 1) => east_read = sequence.max(east_read),
                        other => panic!("seed {seed}: {other:?}"),
                    }
                }
            }
            assert!(reported.is_sorted_by(|one, other| one < other), "seed {seed}: {reported:?}");
            assert_eq!(east_read, east.len() as u64, "seed {seed}: nothing is unread in the east");
            let last = reported.last().copied().unwrap_or_default();
            assert_eq!(west_read, last, "seed {seed}");
        }
    }
}
