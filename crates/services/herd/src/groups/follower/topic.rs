//! The topic of a private group. Removed members can still read settings, so the topic travels as an
//! encrypted message instead. Nodes of version 0.1 show that message as a notice.

use super::{Follower, FollowerEvent, Me, WriteError};
use crate::groups::clock::Moment;
use crate::groups::message::{Content, Kind, Message};
use crate::groups::policy::SealedTopic;

/// The prefix that marks a message as a topic change.
const PREFIX: &str = "[herd topic] ";
/// The minimum age at which a topic message that is absent from the history counts as evicted. A newer
/// message may be absent only because it is still being written to disk.
const EXPIRED_MS: u64 = 60_000;

impl Follower {
    /// Creates the messages that set the topic, as [`Follower::write`] does.
    pub(in crate::groups) fn write_topic(
        &mut self,
        at: Moment,
        me: &Me,
        topic: &str,
    ) -> Result<Vec<Message>, WriteError> {
        let content = Content { kind: Kind::Notice, nick: me.nick.clone(), text: format!("{PREFIX}{topic}") };
        let messages = self.write(at, me, &content)?;
        if let Some(message) = messages.last() {
            self.take_topic(message, &content);
        }
        Ok(messages)
    }

    /// The topic that this content sets, if any.
    pub(super) fn topic_in<'c>(&self, content: &'c Content) -> Option<&'c str> {
        content.text.strip_prefix(PREFIX).filter(|_| content.kind == Kind::Notice && self.group.is_private())
    }

    /// Applies a topic message. Returns `false` for any other message.
    pub(in crate::groups) fn take_topic(&mut self, message: &Message, content: &Content) -> bool {
        let Some(text) = self.topic_in(content) else { return false };
        let topic = SealedTopic { place: message.place(), text: text.to_owned() };
        if let Some(changes) = self.policy.offer_topic(topic) {
            self.events.push_back(FollowerEvent::Charter(changes));
        }
        true
    }

    /// Restores the stored topics, and adds those in the history.
    pub(in crate::groups) fn restore_topics(&mut self, mut topics: Vec<SealedTopic>) {
        if !self.group.is_private() {
            return;
        }
        for message in
            self.history.messages().filter(|message| self.policy.can_moderate(message.id.stream.author))
        {
            let content = self.encryption.read(message);
            let text = content.as_ref().and_then(|content| self.topic_in(content));
            topics.extend(text.map(|text| SealedTopic { place: message.place(), text: text.to_owned() }));
        }
        for topic in topics {
            self.policy.offer_topic(topic);
        }
    }

    /// The current topic, if the local user set it and its message has been evicted from the history. The
    /// node then sets the topic again, so that newcomers receive it.
    pub(in crate::groups) fn expired_topic(&self, at: Moment, me: &Me) -> Option<String> {
        let SealedTopic { place, text } = self.policy.sealed_topic()?;
        let is_due = place.id.stream.author == me.identity.id()
            && self.history.get(place.id).is_none()
            && place.time_ms + EXPIRED_MS < at.unix_ms;
        (is_due && self.has_neighbours()).then(|| text.clone())
    }
}
