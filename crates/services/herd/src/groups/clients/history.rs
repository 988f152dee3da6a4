//! Serves IRC `CHATHISTORY` requests, and records which messages the user has seen.

use std::ops::Bound::{self, Excluded, Included, Unbounded};
use std::sync::Arc;

use ovid_agent::Conn;
use ovid_irc::{self as irc, Event, Events, HistoryRequest, Part};

use super::{Chat, message_ids};
use crate::groups::message::{GroupId, MessageId, Place, Stream};
use crate::groups::person::PersonId;

/// A range of the history. If the range holds more messages than the limit, the oldest are returned, or the
/// newest if `is_backwards` is set.
struct Range {
    from: Bound<Place>,
    to: Bound<Place>,
    is_backwards: bool,
}

impl Chat<'_> {
    /// Resolves a channel name to its group, or a nickname to the direct conversation.
    pub(super) fn find_target(&self, target: &str) -> Option<GroupId> {
        if target.starts_with('#') {
            return self.find_channel(target);
        }
        self.node.find_direct(self.find_person(target)?)
    }

    pub(super) fn history(&self, wanted: HistoryRequest, events: &mut Events) {
        let HistoryRequest { target, part, limit, .. } = wanted;
        let fail = |code, text: &str| {
            let (about, text) = (vec![target.clone()], text.to_owned());
            Event::Fail { command: "CHATHISTORY", code, about, text }
        };
        let Some(id) = self.find_target(&target) else {
            return events.reply(fail("INVALID_TARGET", "There is no such conversation"));
        };
        let Some(ranges) = self.ranges(id, &part) else {
            return events.reply(fail("MESSAGE_ERROR", "There is no such message"));
        };
        let share = limit.div_ceil(ranges.len());
        let mut items = Vec::new();
        for range in ranges {
            items.extend(self.read(id, &range, share.min(limit - items.len())));
        }
        events.reply(Event::History { target, items });
    }

    fn read(&self, id: GroupId, range: &Range, limit: usize) -> Vec<Event> {
        let Some(group) = self.node.group(id) else { return Vec::new() };
        let messages = group
            .messages(range.from, range.to)
            .filter(|(message, _)| !self.node.is_ignored(message.id.stream.author));
        let said = |(message, content): (&Arc<_>, _)| self.said(id, message, &content).map(Event::Said);
        if !range.is_backwards {
            return messages.take(limit).filter_map(said).collect();
        }
        let mut items: Vec<Event> = messages.rev().take(limit).filter_map(said).collect();
        items.reverse();
        items
    }

    /// The ranges of the history that `part` selects. Returns `None` if it refers to an unknown message.
    fn ranges(&self, id: GroupId, part: &Part) -> Option<Vec<Range>> {
        let behind = |place: &irc::Place| self.bound(id, place, true);
        let before = |place: &irc::Place| self.bound(id, place, false);
        let range = |from, to, is_backwards| Range { from, to, is_backwards };
        Some(match part {
            Part::Latest(None) => vec![range(Unbounded, Unbounded, true)],
            Part::Latest(Some(place)) => vec![range(behind(place)?, Unbounded, true)],
            Part::Before(place) => vec![range(Unbounded, before(place)?, true)],
            Part::After(place) => vec![range(behind(place)?, Unbounded, false)],
            Part::Around(place) => {
                let to = before(place)?;
                let from = match to {
                    Excluded(place) | Included(place) => Included(place),
                    Unbounded => Unbounded,
                };
                vec![range(Unbounded, to, true), range(from, Unbounded, false)]
            }
            Part::Between(one, other) => {
                let (Excluded(first) | Included(first), Excluded(last) | Included(last)) =
                    (before(one)?, before(other)?)
                else {
                    return None;
                };
                if first <= last {
                    vec![range(behind(one)?, before(other)?, false)]
                } else {
                    vec![range(behind(other)?, before(one)?, true)]
                }
            }
        })
    }

    /// The bound that selects the messages after `place` if `is_after` is set, and otherwise those before it.
    fn bound(&self, id: GroupId, place: &irc::Place, is_after: bool) -> Option<Bound<Place>> {
        match place {
            irc::Place::Id(id_of_message) => {
                let name = message_ids::parse(id, id_of_message)?;
                Some(Excluded(self.node.group(id)?.follower().history().find(&name)?.place()))
            }
            irc::Place::Time(time_ms) if is_after => Some(Included(first_at(time_ms.saturating_add(1)))),
            irc::Place::Time(time_ms) => Some(Excluded(first_at(*time_ms))),
        }
    }

    /// The conversations whose latest message was written between the two times.
    pub(super) fn targets(&self, (after, before): (u64, u64), limit: usize) -> Vec<(Arc<str>, u64)> {
        let all = self.node.groups().filter_map(|(id, group)| {
            let last = group.follower().history().range(Unbounded, Unbounded).next_back()?.time_ms;
            let name = match group.other(self.me()) {
                Some(other) => Arc::clone(&self.person(other).nick),
                None => self.channel_name(id)?,
            };
            (after < last && last < before).then_some((last, name))
        });
        let mut all: Vec<(u64, Arc<str>)> = all.collect();
        all.sort();
        all.into_iter().take(limit).map(|(last, name)| (name, last)).collect()
    }

    /// Marks a conversation as read up to `upto_ms`.
    pub(super) fn read_until(&mut self, target: &str, upto_ms: u64) {
        let Some(id) = self.find_target(target) else { return };
        let Some(read_state) = self.state.read_states.get_mut(&id) else { return };
        let read: Vec<Place> = read_state.unseen().take_while(|place| place.time_ms <= upto_ms).collect();
        for place in read {
            read_state.mark_seen(place);
        }
        self.state.touched.insert(id);
    }

    /// Notes that a client has received these messages and all that were sent before them.
    pub(super) fn confirmed(&mut self, client: Conn, ids: &[Arc<str>]) {
        let Some(session) = self.state.sessions.get_mut(&client) else { return };
        for id in ids {
            let Some((id, name)) = message_ids::find(session.sent.keys().copied(), id) else { continue };
            let matches = |place: &Place| {
                let MessageId { stream: Stream { author, start }, number } = place.id;
                (number, start) == (name.number, name.start) && author.mark() == name.mark
            };
            let Some(position) = session.sent.get(&id).and_then(|sent| sent.iter().position(matches)) else {
                continue;
            };
            let Some(read_state) = self.state.read_states.get_mut(&id) else { continue };
            if let Some(sent) = session.sent.get_mut(&id) {
                sent.drain(..=position).for_each(|place| read_state.mark_seen(place));
            }
            self.state.touched.insert(id);
        }
    }
}

/// The smallest possible position of a message with this timestamp.
fn first_at(time_ms: u64) -> Place {
    let stream = Stream { author: PersonId([0; 32]), start: 0 };
    Place { time_ms, id: MessageId { stream, number: 0 } }
}
