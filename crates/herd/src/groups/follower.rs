//! One node's part in one group: it takes messages, passes on what others have missed, and knows who is there.
//!
//! The followers of a group form one overlay. What is new goes to all of them at once. Besides, each follower compares what it has with a random
//! neighbour, and both send what the other lacks ([`repair`]). So whoever was away gets everything that one follower has.
//!
//! Most comparisons end after two packets with fingerprints. If these differ, the neighbours exchange inventories: authors number their messages, so
//! the runs of numbers in an inventory are short even if single messages are missing here and there.

mod encryption;
mod repair;
#[cfg(test)]
mod tests;
mod unread;

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::codec::Encoded;
use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use thiserror::Error;

use self::encryption::Encryption;
use self::repair::Repair;
use super::charter::{self, Charter, Ruling, RulingError, Setting};
use super::clock::Moment;
use super::group::{Access, GroupRef, Invitation};
use super::history::{AHEAD_MS_MAX, History, Limits, Refused};
use super::keys::SealError;
use super::message::{AFTER_MAX, Content, GroupId, Message, MessageId, Place, Stream, TEXT_BYTES_MAX};
use super::packet::Packet;
use super::person::{Identity, PersonId};
use super::presence::{Change, People, Presence};
use super::secrets::Secrets;

/// The person of a node, as others see them.
#[derive(Clone, Debug)]
pub struct Me {
    pub identity: Identity,
    /// Tells the starts of this person's nodes apart.
    pub start: u64,
    pub nick: String,
    pub away: Option<String>,
    /// Numbers for the people with whom this one wants to talk alone.
    pub calls: Vec<u64>,
}

#[derive(Debug)]
pub struct Follower {
    group: GroupRef,
    id: GroupId,
    history: History,
    charter: Charter,
    encryption: Encryption,
    people: People,
    repair: Repair,
    /// The messages of this node so far, and the last one.
    written: u64,
    /// How many of them were written before the person has left the group and come back.
    written_before: u64,
    last_own: Option<Place>,
    /// When the person is announced again.
    announce_at: Time,
    expire_at: Time,
    sends: VecDeque<Transmission>,
    events: VecDeque<FollowerEvent>,
    counts: Counts,
}

/// What others have sent in vain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub forged: u64,
    pub from_future: u64,
    pub misunderstood: u64,
    /// Messages of people who may not write.
    pub forbidden: u64,
}

/// Something to send over the overlay.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Transmission {
    ToAll(Bytes),
    To(SocketAddr, Bytes),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum FollowerEvent {
    /// There is a new message. It is to be stored, and shown if it has contents.
    Message(Arc<Message>, Option<Content>),
    People(Change),
    /// The keys of a private group have changed, and are to be stored.
    Keys,
    /// Settings have changed, and are to be stored. Some of the changes concern people.
    Charter(Vec<charter::Change>),
    /// Somebody wants to talk with the people of these numbers.
    Calls(PersonId, Vec<u64>),
    /// What the clock of another node shows.
    Clock(SocketAddr, u64),
}

/// Why somebody cannot write to a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum WriteError {
    #[error("there is nothing to send")]
    Empty,
    #[error("a message has at most {TEXT_BYTES_MAX} bytes, this one {0}")]
    Long(usize),
    #[error("you may not write to this group")]
    Forbidden,
    #[error("{0}")]
    NotSealed(#[from] SealError),
}

impl Follower {
    pub fn new(group: GroupRef, limits: Limits, rng: Rng, secrets: Secrets, now: Time) -> Self {
        let id = group.id();
        Self {
            history: History::new(id, limits),
            charter: Charter::new(group.clone()),
            encryption: Encryption::new(&group, secrets),
            people: People::default(),
            repair: Repair::new(rng, now),
            written: 0,
            written_before: 0,
            last_own: None,
            announce_at: now,
            expire_at: now + EXPIRE_PERIOD,
            sends: VecDeque::new(),
            events: VecDeque::new(),
            counts: Counts::default(),
            group,
            id,
        }
    }

    pub fn group(&self) -> &GroupRef {
        &self.group
    }

    pub fn id(&self) -> GroupId {
        self.id
    }

    pub fn history(&self) -> &History {
        &self.history
    }

    pub fn charter(&self) -> &Charter {
        &self.charter
    }

    pub fn people(&self) -> &People {
        &self.people
    }

    pub fn counts(&self) -> Counts {
        self.counts
    }

    /// Whether there is another follower to whom this one has a link.
    pub fn has_neighbours(&self) -> bool {
        self.repair.has_neighbours()
    }

    /// How many messages this node has written to the group.
    pub fn written(&self) -> u64 {
        self.written
    }

    /// Goes on behind the messages that this node had written before it left the group: two must not have one number.
    pub fn resume_after(&mut self, written: u64) {
        self.written = written;
        self.written_before = written;
    }

    /// Takes what was stored before a restart.
    pub fn restore(
        &mut self,
        at: Moment,
        me: PersonId,
        keys: Option<&Bytes>,
        settings: Vec<Setting>,
        messages: Vec<Message>,
    ) {
        self.encryption.restore(keys);
        // None of them is from the future, whatever this machine's clock shows.
        self.charter.merge(settings, u64::MAX);
        self.history.restore(at.unix_ms, messages);
        self.encryption.find_unread(at, me, &self.history);
    }

    /// Writes a message. In a private group a new key can come before it. The node stores the messages, and then calls
    /// [`Follower::publish`] for each.
    pub fn write(&mut self, at: Moment, me: &Me, content: &Content) -> Result<Vec<Message>, WriteError> {
        if content.text.is_empty() {
            return Err(WriteError::Empty);
        }
        if content.text.len() > TEXT_BYTES_MAX {
            return Err(WriteError::Long(content.text.len()));
        }
        if !self.charter.may_write(me.identity.id(), at.unix_ms) {
            return Err(WriteError::Forbidden);
        }
        let bodies = self.encryption.seal(&me.identity, &self.charter, content)?;
        if bodies.len() > 1 {
            self.events.push_back(FollowerEvent::Keys);
        }
        Ok(bodies.into_iter().map(|body| self.sign(at, me, body)).collect())
    }

    /// Changes a setting of the group, as somebody who may do so.
    pub fn rule(&mut self, at: Moment, me: &Me, ruling: Ruling) -> Result<(), RulingError> {
        let settings = self.charter.set(&me.identity, at.unix_ms, ruling)?;
        self.take_settings(at, settings.clone());
        self.send_to_all(&Packet::Settings { settings, wants_yours: false });
        Ok(())
    }

    /// Says in a private group who this person is: its founder, or somebody with an invitation.
    pub fn introduce(
        &mut self,
        at: Moment,
        me: &Me,
        invitation: Option<&Invitation>,
    ) -> Result<(), RulingError> {
        let setting = self.charter.introduce(&me.identity, at.unix_ms, &me.nick, invitation)?;
        self.take_settings(at, vec![setting.clone()]);
        self.send_to_all(&Packet::Settings { settings: vec![setting], wants_yours: false });
        Ok(())
    }

    /// Writes again what this person has written while the clock was impossible, or, if `is_sure`, ahead. The same goes for settings. The node stores
    /// the messages, and then calls [`Follower::publish`] for each.
    pub fn clock_corrected(&mut self, at: Moment, me: &Me, is_sure: bool) -> Vec<Message> {
        let latest_ms = if is_sure { at.unix_ms + AHEAD_MS_MAX } else { u64::MAX };
        let settings = if is_sure { self.charter.set_again(&me.identity, at.unix_ms) } else { Vec::new() };
        if !settings.is_empty() {
            self.take_settings(at, settings.clone());
            self.send_to_all(&Packet::Settings { settings, wants_yours: false });
        }
        let messages = self.history.take_back(me.identity.id(), latest_ms);
        self.last_own = None;
        // What was refused before may be right now.
        self.repair.hurry(at.now);
        messages.iter().map(|message| self.sign(at, me, message.body.clone())).collect()
    }

    /// Whether this person has just written a message, and so wants to see it.
    fn is_fresh(&self, me: &Me, id: MessageId) -> bool {
        id.stream == me.stream() && id.number > self.written_before
    }

    fn sign(&mut self, at: Moment, me: &Me, body: Bytes) -> Message {
        let (mut after, mut time_ms) = self.history.heads(at.unix_ms);
        // The one before may not be stored yet.
        if let Some(last) = self.last_own.filter(|last| self.history.get(last.id).is_none()) {
            after.truncate(AFTER_MAX - 1);
            after.push(last);
            time_ms = time_ms.max(last.time_ms + 1);
        }
        self.written += 1;
        let id = MessageId { stream: me.stream(), number: self.written };
        let message = Message::new(self.id, &me.identity, id, time_ms.max(at.unix_ms), after, body);
        self.last_own = Some(message.place());
        message
    }

    /// Sends a message of this node to all.
    pub fn publish(&mut self, at: Moment, me: &Me, message: Message) {
        self.send_to_all(&Packet::Message(message.clone()));
        // It counts even if the clock was set back meanwhile.
        let at = Moment { unix_ms: at.unix_ms.max(message.time_ms), ..at };
        self.take(at, message, false);
        self.settle(at, me);
    }

    /// A message of this node could not be stored, so the next one does not wait for it.
    pub fn not_written(&mut self, id: MessageId) {
        self.last_own.take_if(|last| last.id == id);
    }

    /// Announces the person anew, who has another nickname or is away or back.
    pub fn announce(&mut self, at: Moment, me: &Me) {
        // Whoever comes later is told at once.
        let period = if self.repair.has_neighbours() { self.people.period() } else { PERIOD_ALONE };
        self.announce_at = at.now + period;
        let lasts = period * 5 / 2 + period / 4;
        self.say_who_is_there(at, me, u64::try_from(lasts.as_millis()).unwrap_or(u64::MAX));
    }

    /// Tells the others that the person leaves.
    pub fn leave(&mut self, at: Moment, me: &Me) {
        self.say_who_is_there(at, me, 0);
    }

    fn say_who_is_there(&mut self, at: Moment, me: &Me, lasts_ms: u64) {
        let known = self.people.get(me.identity.id()).and_then(|person| person.said_by(me.start));
        // The clock was ahead, or was set back: others have not taken that.
        let known = known.filter(|known| known.time_ms <= at.unix_ms + AHEAD_MS_MAX);
        let what = Presence {
            from: me.stream(),
            nick: me.nick.clone(),
            box_key: me.identity.box_key(),
            away: me.away.clone(),
            calls: me.calls.clone(),
            time_ms: at.unix_ms.max(known.map_or(0, |known| known.time_ms + 1)),
            lasts_ms,
            signature: [0; 64],
        };
        let presence = Presence::new(self.id, &me.identity, what);
        self.send_to_all(&Packet::Presence(presence.clone()));
        self.events.extend(self.people.accept(at.unix_ms, presence).map(FollowerEvent::People));
    }
}

/// Inputs.
impl Follower {
    pub fn link_up(&mut self, at: Moment, me: &Me, neighbour: SocketAddr) {
        if self.repair.link_up(neighbour) {
            // There was nobody to whom the person could be announced.
            self.announce(at, me);
        }
        self.expire_at = self.expire_at.min(at.now + EXPIRE_PERIOD);
        self.encryption.hurry(at.now);
        self.compare(at);
    }

    pub fn link_down(&mut self, neighbour: SocketAddr) {
        self.repair.link_down(neighbour);
    }

    /// Takes what another follower has sent to all. Anyone can name any source there, so none is answered.
    pub fn received_by_all(&mut self, at: Moment, me: &Me, bytes: &Bytes) {
        match self.encryption.read_packet(bytes) {
            Some(Packet::Message(message)) => {
                self.take(at, message, false);
            }
            Some(Packet::Presence(presence)) => self.somebody_is_there(at, presence),
            Some(Packet::Settings { settings, wants_yours: false }) => self.take_settings(at, settings),
            _ => self.counts.misunderstood += 1,
        }
        self.settle(at, me);
    }

    /// Takes what another follower has sent to this one. Only neighbours do that.
    pub fn received(&mut self, at: Moment, me: &Me, from: SocketAddr, bytes: &Bytes) {
        let packet = self.encryption.read_packet(bytes).filter(|_| self.repair.is_neighbour(from));
        match packet {
            Some(Packet::People(people)) => {
                for presence in people {
                    self.somebody_is_there(at, presence);
                }
            }
            Some(Packet::Settings { settings, wants_yours }) => {
                self.take_settings(at, settings);
                if wants_yours {
                    self.send_settings(from, false);
                }
            }
            Some(Packet::KeyRequest(request)) => {
                for keys in self.encryption.answer(&self.charter, &request) {
                    self.send(from, &Packet::Keys(keys));
                }
            }
            Some(Packet::Keys(keys)) => self.take_keys(at.now, me, &keys),
            Some(packet) => self.repair_packet(at, from, packet),
            None => self.counts.misunderstood += 1,
        }
        self.settle(at, me);
    }

    pub fn timeout(&mut self, at: Moment, me: &Me) {
        if self.announce_at <= at.now {
            self.announce(at, me);
        }
        if self.expire_at <= at.now {
            let is_alone = !self.repair.has_neighbours() && self.people.online().count() <= 1;
            self.expire_at = at.now + if is_alone { PERIOD_ALONE } else { EXPIRE_PERIOD };
            let left = self.people.expire(at.unix_ms);
            self.events.extend(left.into_iter().map(FollowerEvent::People));
            self.history.trim(at.unix_ms);
            self.encryption.clean(at.now, &self.charter, &self.history);
        }
        self.history.timeout(at.now, at.unix_ms);
        self.request_keys(at, me);
        self.compare(at);
        self.settle(at, me);
    }

    /// When [`Follower::timeout`] is to be called.
    pub fn deadline(&self) -> Time {
        let due = self.announce_at.min(self.expire_at);
        [self.history.deadline(), self.repair.deadline(), self.encryption.deadline()]
            .into_iter()
            .flatten()
            .fold(due, Time::min)
    }

    pub fn next_transmission(&mut self) -> Option<Transmission> {
        self.sends.pop_front()
    }

    pub fn next_event(&mut self) -> Option<FollowerEvent> {
        self.events.pop_front()
    }

    /// The messages that are no longer kept, to be removed from the disk.
    pub fn take_dropped(&mut self) -> Vec<MessageId> {
        self.history.take_dropped()
    }
}

impl Follower {
    /// Returns whether the message is new.
    fn take(&mut self, at: Moment, message: Message, is_repair: bool) -> bool {
        let author = message.id.stream.author;
        // What is new has to come from somebody who may write now.
        let is_allowed = if is_repair {
            self.charter.could_write(author, message.time_ms)
        } else {
            self.charter.may_write(author, at.unix_ms)
        };
        if !is_allowed {
            self.counts.forbidden += 1;
            return false;
        }
        match self.history.accept(at.now, at.unix_ms, message) {
            Ok(()) => {
                self.repair.hurry(at.now);
                return true;
            }
            Err(Refused::Forged) => self.counts.forged += 1,
            Err(Refused::Ahead) => self.counts.from_future += 1,
            Err(Refused::Known | Refused::Old) => {}
        }
        false
    }

    fn take_settings(&mut self, at: Moment, settings: Vec<Setting>) {
        let changes = self.charter.merge(settings, at.unix_ms);
        for change in &changes.list {
            // Whoever moderates a public group wants to be rid of what was written there. Members of a private one would lose half of a conversation.
            if let charter::Change::Removed { person, yes: true } = change
                && *self.group.access() == Access::Founded
            {
                self.history.drop_author(*person);
            }
        }
        if changes.is_news {
            self.events.push_back(FollowerEvent::Charter(changes.list));
        }
    }

    fn send_settings(&mut self, to: SocketAddr, wants_yours: bool) {
        let settings: Vec<Setting> = self.charter.all_settings().cloned().collect();
        for part in settings.chunks(SETTINGS_MAX) {
            self.send(to, &Packet::Settings { settings: part.to_vec(), wants_yours: false });
        }
        if wants_yours {
            self.send(to, &Packet::Settings { settings: Vec::new(), wants_yours: true });
        }
    }

    fn somebody_is_there(&mut self, at: Moment, presence: Presence) {
        if !self.people.is_new(at.unix_ms, &presence) {
            return;
        }
        if !presence.is_genuine(self.id) {
            return self.counts.forged += 1;
        }
        let (person, calls) = (presence.from.author, presence.calls.clone());
        self.events.extend(self.people.accept(at.unix_ms, presence).map(FollowerEvent::People));
        if !calls.is_empty() {
            self.events.push_back(FollowerEvent::Calls(person, calls));
        }
    }

    fn send_to_all(&mut self, packet: &Packet) {
        let bytes = self.encryption.cover(packet.encoded());
        self.sends.push_back(Transmission::ToAll(bytes));
    }

    fn send(&mut self, to: SocketAddr, packet: &Packet) {
        let bytes = self.encryption.cover(packet.encoded());
        self.sends.push_back(Transmission::To(to, bytes));
    }
}

impl Me {
    pub fn stream(&self) -> Stream {
        Stream { author: self.identity.id(), start: self.start }
    }
}

const EXPIRE_PERIOD: Duration = Duration::from_secs(5);
/// How often a node without neighbours does all of this.
const PERIOD_ALONE: Duration = Duration::from_secs(1_800);
/// How many settings are sent at once.
const SETTINGS_MAX: usize = 500;
