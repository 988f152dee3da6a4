//! What the followers of a group send to each other over its overlay.

use bytes::Bytes;
use ovid_agent::codec::{Fixed, encoded};

use super::charter::Setting;
use super::history::Inventory;
use super::message::Message;
use super::presence::Presence;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Packet {
    /// To all: something new.
    Message(Message),
    /// To all: who is there.
    Presence(Presence),
    /// To a neighbour: do we have the same?
    Compare {
        /// The fingerprints of the messages and of the settings.
        messages: u64,
        settings: u64,
        /// What the sender's clock shows.
        unix_ms: u64,
        /// Whether the sender has just come, and wants to know who is there.
        is_new: bool,
    },
    /// We have the same messages. `is_settled`: the sender waits for none.
    Same {
        is_settled: bool,
    },
    /// Please send what is not in this inventory.
    Want(Inventory),
    /// Messages that the receiver lacks, the oldest first.
    Missed {
        messages: Vec<Message>,
        /// Whether these are all.
        is_all: bool,
        is_settled: bool,
    },
    /// Who is there.
    People(Vec<Presence>),
    /// Who may do what.
    Settings {
        settings: Vec<Setting>,
        /// Whether the sender wants the receiver's, too.
        wants_yours: bool,
    },
    /// Who sends this lacks keys of a private group ([`Keyring::request`](super::keys::Keyring::request)), and gets some.
    KeyRequest(Bytes),
    Keys(Bytes),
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
    }
}
