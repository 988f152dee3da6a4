//! The packets that the nodes of a group exchange over the group's overlay.

use bytes::Bytes;
use ovid_agent::WireError;
use ovid_agent::codec::{Encoded, Fixed, Reader, encoded};

use super::history::{Inventory, Run};
use super::message::{GroupId, Message};
use super::person::{Identity, PersonId, Signature};
use super::policy::Setting;
use super::presence::Presence;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Packet {
    /// Broadcast: a new message.
    Message(Message),
    /// Broadcast: a user's presence.
    Presence(Presence),
    /// Starts an anti-entropy round with a neighbour.
    Compare {
        /// The fingerprints (hashes) of the sender's messages and of its settings.
        messages: u64,
        settings: u64,
        /// The sender's uncorrected Unix time.
        unix_ms: u64,
        /// Whether the link is new, in which case the sender wants the list of online users.
        is_new: bool,
    },
    /// The reply to `Compare` if the message fingerprints match. `is_settled` means that none of the sender's
    /// messages is waiting for a missing predecessor.
    Same {
        is_settled: bool,
    },
    /// Lists the messages that the sender has, and requests all others.
    Want(Inventory),
    /// The reply to `Want`: messages that the receiver lacks, oldest first.
    Missed {
        messages: Vec<Message>,
        /// Whether the list is complete.
        is_all: bool,
        is_settled: bool,
    },
    /// The online users.
    People(Vec<Presence>),
    /// Settings of the group's policy.
    Settings {
        settings: Vec<Setting>,
        /// Whether the sender wants the receiver's settings in return.
        wants_yours: bool,
    },
    /// Requests missing keys of a private group ([`Keyring::request`](super::keys::Keyring::request)). The
    /// reply is `Keys`.
    KeyRequest(Bytes),
    Keys(Bytes),
    /// Broadcast: the messages that the signer has stored and can decrypt.
    Receipt(Signed<Vec<Run>>),
    /// Sent before a `Missed` packet, to vouch for the messages whose authors have since lost write
    /// permission. Contains the hashes of those messages.
    Vouch(Signed<Vec<[u8; 32]>>),
    /// Mail: the settings that allow the sender to write, and the key of the sender's messages.
    Grant(Vec<Setting>, Bytes),
}

encoded! {
    enum Packet {
        1 => Message(message),
        2 => Presence(presence),
        3 => Compare { messages as Fixed, settings as Fixed, unix_ms, is_new },
        4 => Same { is_settled },
        5 => Want(inventory),
        6 => Missed { messages, is_all, is_settled },
        7 => People(people),
        8 => Settings { settings, wants_yours },
        9 => KeyRequest(request),
        10 => Keys(keys),
        // Nodes of version 0.1 ignore the packets from here on.
        11 => Receipt(receipt),
        12 => Vouch(hashes),
        13 => Grant(settings, key),
    }
}

/// A value that a user has signed for one purpose in one group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Signed<T> {
    pub author: PersonId,
    pub content: T,
    signature: Signature,
}

impl<T: Encoded> Signed<T> {
    pub(super) fn new(purpose: &[u8], group: GroupId, author: &Identity, content: T) -> Self {
        let signature = author.sign(&[purpose, &group.0, &content.encoded()].concat());
        Self { author: author.id(), content, signature }
    }

    pub(super) fn is_genuine(&self, purpose: &[u8], group: GroupId) -> bool {
        self.author.has_signed(&[purpose, &group.0, &self.content.encoded()].concat(), &self.signature)
    }
}

impl<T: Encoded> Encoded for Signed<T> {
    fn put(&self, bytes: &mut Vec<u8>) {
        self.author.put(bytes);
        self.content.put(bytes);
        self.signature.put(bytes);
    }

    fn read(reader: &mut Reader<'_>) -> Result<Self, WireError> {
        Ok(Self { author: reader.read()?, content: reader.read()?, signature: reader.read()? })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bytes_of_receipts_vouches_and_grants_stay_the_same() {
        let (author, group) = (Identity::of_seed([1; 32]), GroupId(Default::default()));
        let receipt = Signed::new(b"", group, &author, Vec::new());
        let vouch = Signed::new(b"", group, &author, Vec::new());
        let signed = [author.id().encoded(), vec![0], receipt.signature.encoded()].concat();
        for (packet, bytes) in [
            (Packet::Receipt(receipt), [&[11], &signed[..]].concat()),
            (Packet::Vouch(vouch), [&[12], &signed[..]].concat()),
            (Packet::Grant(Vec::new(), Bytes::from_static(b"k")), vec![13, 0, 1, b'k']),
        ] {
            assert_eq!(packet.encoded(), bytes);
            assert_eq!(Reader::copying(&bytes).read_all(), Ok(packet));
        }
    }
}
