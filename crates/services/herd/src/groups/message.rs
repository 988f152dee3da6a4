//! A group's messages, which are signed by their authors and ordered identically on all nodes that follow the
//! group.
//!
//! **Numbering.** A node numbers the messages that it writes to a group, and starts a new [`Stream`] of
//! numbers on each restart. A user can therefore use the same identity on several machines, and a crash never
//! causes a number to be reused. A few ranges of numbers are enough to describe which messages a node has.
//!
//! **Order.** A message lists the latest messages that its author had seen, and its timestamp is later than
//! theirs. Ordering by timestamp therefore never puts a reply before its parent, even if a clock is wrong.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Reader, encoded};

use super::person::{Identity, PersonId, Signature, to_base32};

/// Identifies a group.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GroupId(pub [u8; 32]);

/// The messages that one node has written to a group since it started.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Stream {
    pub author: PersonId,
    /// The incarnation: a number that is different each time any of the author's nodes starts.
    pub start: u64,
}

/// Identifies a message within a group by its stream and sequence number. Numbers start at 1.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct MessageId {
    pub stream: Stream,
    pub number: u64,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Message {
    pub id: MessageId,
    /// Unix time in milliseconds. It is later than the times of all messages in `after`.
    pub time_ms: u64,
    /// The direct predecessors: the latest messages that the author had seen.
    pub after: Vec<Place>,
    /// A [`Content`], encrypted in private groups.
    pub body: Bytes,
    pub signature: Signature,
}

/// The plaintext of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Content {
    pub kind: Kind,
    /// The author's nickname at the time of writing.
    pub nick: String,
    pub text: String,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    #[default]
    Text,
    /// A message that bots must not reply to.
    Notice,
    /// An action by the author, such as "ann waves".
    Action,
}

encoded! { struct GroupId(id) }
encoded! { struct Stream { author, start } }
encoded! { struct MessageId { stream, number } }
encoded! { struct Place { time_ms, id } }
encoded! { struct Message { id, time_ms, after, body, signature } }
encoded! { struct Content { kind, nick, text } }
encoded! { enum Kind { 0 => Text, 1 => Notice, 2 => Action } }

/// The maximum number of direct predecessors that a message lists. If there are more, it lists the latest.
pub(crate) const AFTER_MAX: usize = 8;
/// The maximum length of a text, in bytes.
pub(crate) const TEXT_BYTES_MAX: usize = 16 * 1024;
/// The maximum size of a body, which holds a text and a nickname in encrypted form.
pub(crate) const BODY_BYTES_MAX: usize = TEXT_BYTES_MAX + 512;

impl Message {
    /// Creates a message signed by `author`.
    pub(crate) fn new(
        group: GroupId,
        author: &Identity,
        id: MessageId,
        time_ms: u64,
        after: Vec<Place>,
        body: Bytes,
    ) -> Self {
        let mut message = Self { id, time_ms, after, body, signature: [0; 64] };
        message.signature = author.sign(&message.signed(group));
        message
    }

    /// Whether the message is well-formed and its author signed it for this group.
    pub(crate) fn is_genuine(&self, group: GroupId) -> bool {
        self.id.number > 0
            && self.after.len() <= AFTER_MAX
            && self.after.iter().all(|before| before.time_ms < self.time_ms)
            && self.body.len() <= BODY_BYTES_MAX
            && self.id.stream.author.has_signed(&self.signed(group), &self.signature)
    }

    /// The message's position in the group's order.
    pub(crate) fn place(&self) -> Place {
        Place { time_ms: self.time_ms, id: self.id }
    }

    /// The approximate memory use in bytes.
    pub(crate) fn size(&self) -> usize {
        256 + self.body.len() + self.after.len() * size_of::<Place>()
    }

    fn signed(&self, group: GroupId) -> Vec<u8> {
        let mut bytes = b"ovid herd message".to_vec();
        group.put(&mut bytes);
        self.id.put(&mut bytes);
        self.time_ms.put(&mut bytes);
        self.after.put(&mut bytes);
        bytes.extend_from_slice(&self.body);
        bytes
    }
}

/// A message's position in its group's order: by time, then by author and number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    pub time_ms: u64,
    pub id: MessageId,
}

impl Content {
    pub(crate) fn to_bytes(&self) -> Bytes {
        self.encoded().into()
    }

    pub(crate) fn read(bytes: &[u8]) -> Result<Self, WireError> {
        Reader::copying(bytes).read_all()
    }
}

impl fmt::Display for MessageId {
    /// The id that users and programs see: a prefix of the author's key, the incarnation and the number.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Stream { author, start } = self.stream;
        write!(f, "{}-{start:x}-{}", author.mark(), self.number)
    }
}

impl fmt::Debug for MessageId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

/// A message id that was parsed from its printed form, which contains only a prefix of the author's key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct MessageName {
    pub mark: String,
    pub start: u64,
    pub number: u64,
}

impl FromStr for MessageName {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let mut parts = text.split('-');
        let mut part = || parts.next().ok_or(());
        let (mark, start, number) = (part()?.to_owned(), part()?, part()?);
        let start = u64::from_str_radix(start, 16).map_err(drop)?;
        let name = Self { mark, start, number: number.parse().map_err(drop)? };
        if parts.next().is_none() { Ok(name) } else { Err(()) }
    }
}

impl fmt::Debug for GroupId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_base32(&self.0[..5]))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn message(text: &str) -> (GroupId, Message) {
        let (ann, group) = (Identity::of_seed([1; 32]), GroupId([9; 32]));
        let id = MessageId { stream: Stream { author: ann.id(), start: 77 }, number: 3 };
        let content = Content { kind: Kind::Text, nick: "ann".to_owned(), text: text.to_owned() };
        let before = Place { time_ms: 999, id: MessageId { number: 2, ..id } };
        (group, Message::new(group, &ann, id, 1_000, vec![before], content.to_bytes()))
    }

    #[test]
    fn nobody_can_change_a_message_or_move_it_to_another_group() {
        let (group, message) = message("hello");
        assert!(message.is_genuine(group));
        assert!(!message.is_genuine(GroupId([8; 32])));
        let changes: [fn(&mut Message); 4] = [
            |message| message.body = b"hallo".as_slice().into(),
            |message| message.time_ms += 1,
            |message| message.after.clear(),
            |message| message.id.number += 1,
        ];
        for change in changes {
            let mut forged = message.clone();
            change(&mut forged);
            assert!(!forged.is_genuine(group));
        }
    }

    #[test]
    fn a_printed_message_id_can_be_parsed() {
        let (_, message) = message("hello");
        let name: MessageName = message.id.to_string().parse().expect("a name");
        assert_eq!((name.start, name.number, name.mark), (77, 3, message.id.stream.author.mark()));
        assert_eq!("ann-7".parse::<MessageName>(), Err(()));
    }

    proptest! {
        #[test]
        fn messages_survive_a_round_trip(text: String) {
            let (_, message) = message(&text);
            let bytes = message.encoded();
            let back: Message = Reader::copying(&bytes).read_all().expect("valid");
            prop_assert_eq!(Content::read(&back.body).expect("valid").text, text);
            prop_assert_eq!(back, message);
        }

        #[test]
        fn any_bytes_are_read_without_a_panic(bytes: Vec<u8>) {
            let _ = Reader::copying(&bytes).read_all::<Message>();
        }
    }
}
