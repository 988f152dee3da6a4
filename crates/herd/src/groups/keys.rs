//! The encryption of private and direct groups.
//!
//! **Direct** groups have one key for ever, which follows from the secret that both people compute.
//!
//! **Private** groups change their key whenever somebody may have lost access. Who writes does that: the charter has an epoch, which changes with every
//! removal, with every invitation that is closed and with every change of the moderators. A writer takes a key of the present epoch by somebody who
//! is a member now. If there is none, the writer makes one. It goes into the history before the text, with a copy for each member. Of several keys
//! all take the one with the greatest id.
//!
//! **What this gives.**
//! - Somebody who was removed cannot read what is written by those who know of the removal.
//! - A key that a removed person has made is not used, even if it arrives later.
//! - Newcomers get the keys of the history from any follower, and can read it. A key is given to members only, and not to somebody who was removed when it
//!   was made: who comes back cannot read what was written in their absence.
//! - Keys are kept as long as the history. Who steals a member's disk can read what that disk has.
//! - Settings, requests and who is there are sealed with a key that follows from the group's salt ([`Envelope`]). Whoever was once invited can read
//!   those as long as somebody sends them.
//!
//! **Copies** are sealed with a one-time key (X25519), not with the writer's own. So the writer's secret key alone opens no copies for others, and no two
//! keys are sealed with the same secret. The message's signature says whose key it is.

mod exchange;
mod key;
mod seal;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use bytes::Bytes;
use ovid_agent::codec::{Encoded, Reader, Rest, encoded};
use thiserror::Error;

pub use self::key::KeyId;
use self::key::{GroupKey, NewKey};
pub use self::seal::Envelope;
use self::seal::{OVERHEAD, Secret};
use super::charter::{Charter, Role};
use super::group::{Access, GroupRef};
use super::message::{BODY_BYTES_MAX, Content};
use super::person::{Identity, PersonId};

/// The keys of one group that a person has. Its encoding contains them: a file with it is for its owner alone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Keyring {
    group: GroupRef,
    /// In the order in which they were learned.
    keys: Vec<GroupKey>,
}

/// What goes into the history for one text.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Sealed {
    /// Bodies of messages that have to come before it: a new key.
    pub keys: Vec<Bytes>,
    pub body: Bytes,
}

/// What the body of a message is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Opened {
    Content(Content),
    /// A key that the ring has now. With it other messages may be read.
    Learned(KeyId),
    /// It needs a key that a follower may have: see [`Keyring::request`].
    Missing(KeyId),
    /// Nobody can read it.
    Damaged,
}

impl Opened {
    pub fn content(self) -> Option<Content> {
        match self {
            Self::Content(content) => Some(content),
            _ => None,
        }
    }
}

/// Why a text cannot be written.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SealError {
    #[error("you are not a member of this group")]
    Outsider,
    #[error("the text is too long")]
    Long,
}

/// The body of a message in a private or direct group.
enum Body {
    Text {
        key: KeyId,
        sealed: Bytes,
    },
    /// A [`NewKey`] in an [`Envelope`], since it shows who is a member.
    NewKey(Bytes),
    /// In a direct group.
    Direct(Bytes),
}

encoded! { struct Keyring { group, keys } }
encoded! {
    enum Body {
        0 => Text { key, sealed as Rest },
        1 => NewKey(sealed as Rest),
        2 => Direct(sealed as Rest),
    }
}

/// How many keys are kept. The one that was learned first is dropped; if a message needs it, it is requested again.
const KEYS_MAX: usize = 1_000;
/// How much longer the body of a text is than the text.
const TEXT_OVERHEAD: usize = 1 + size_of::<KeyId>() + OVERHEAD;

impl Keyring {
    pub fn new(group: GroupRef) -> Self {
        Self { group, keys: Vec::new() }
    }

    /// The body for a text by `me`. In groups that everybody can read it is the content itself.
    pub fn seal(
        &mut self,
        me: &Identity,
        charter: &Charter,
        content: &Content,
        fresh: &mut dyn FnMut() -> [u8; 32],
    ) -> Result<Sealed, SealError> {
        let text = content.to_bytes();
        if text.len() + TEXT_OVERHEAD > BODY_BYTES_MAX {
            return Err(SealError::Long);
        }
        if charter.role(me.id()) == Role::Outsider {
            return Err(SealError::Outsider);
        }
        let (mut keys, author) = (Vec::new(), &me.id().0);
        let body = match self.group.access() {
            Access::Open | Access::Founded => return Ok(Sealed { keys, body: text }),
            Access::Direct { secret, .. } => {
                Body::Direct(direct(secret.0).seal(author, &text, fresh()).into())
            }
            Access::Private { .. } => {
                let key = if let Some(key) = self.current(charter) {
                    key.clone()
                } else {
                    let key = GroupKey::new(self.group.id(), me, charter.epoch().clone(), fresh());
                    keys = self.bodies_of(&key, charter, fresh);
                    self.keep(key.clone());
                    key
                };
                let sealed = Secret(key.secret).seal(author, &text, fresh()).into();
                Body::Text { key: key.id, sealed }
            }
        };
        Ok(Sealed { keys, body: body.encoded().into() })
    }

    /// Reads the body of a message that `author` has signed. If it has a key, the ring learns it.
    pub fn open(&mut self, me: &Identity, author: PersonId, body: &Bytes) -> Opened {
        match (Reader::new(body).read_all(), self.group.access()) {
            (Ok(Body::NewKey(sealed)), Access::Private { .. }) => self.learn(me, author, &sealed),
            _ => self.read(author, body),
        }
    }

    /// As [`open`](Self::open), for texts. A new key is not learned.
    pub fn read(&self, author: PersonId, body: &Bytes) -> Opened {
        let content = |text: Option<Vec<u8>>| {
            text.and_then(|text| Content::read(&text).ok()).map_or(Opened::Damaged, Opened::Content)
        };
        if !self.group.is_sealed() {
            return content(Some(body.to_vec()));
        }
        match (Reader::new(body).read_all(), self.group.access()) {
            (Ok(Body::Direct(sealed)), Access::Direct { secret, .. }) => {
                content(direct(secret.0).open(&author.0, &sealed))
            }
            (Ok(Body::Text { key: id, sealed }), Access::Private { .. }) => {
                let key = self.keys.iter().find(|key| key.id == id);
                key.map_or(Opened::Missing(id), |key| content(Secret(key.secret).open(&author.0, &sealed)))
            }
            _ => Opened::Damaged,
        }
    }

    /// Drops the keys that none of these bodies needs, which are all of the history. The present key stays.
    pub fn keep_used<'b>(&mut self, charter: &Charter, bodies: impl IntoIterator<Item = &'b Bytes>) {
        let mut used: BTreeSet<_> = self.current(charter).map(|key| key.id).into_iter().collect();
        used.extend(bodies.into_iter().filter_map(|body| match Reader::new(body).read_all() {
            Ok(Body::Text { key, .. }) => Some(key),
            _ => None,
        }));
        self.keys.retain(|key| used.contains(&key.id));
    }

    /// The key for what is written now. All who have the same keys and the same charter take the same one.
    fn current(&self, charter: &Charter) -> Option<&GroupKey> {
        let is_current = |key: &&GroupKey| {
            key.epoch.tag == charter.epoch().tag && charter.role(key.maker) != Role::Outsider
        };
        self.keys.iter().filter(is_current).max_by_key(|key| key.id)
    }

    fn bodies_of(
        &self,
        key: &GroupKey,
        charter: &Charter,
        fresh: &mut dyn FnMut() -> [u8; 32],
    ) -> Vec<Bytes> {
        let envelope = Envelope::of(&self.group).expect("private groups have a secret");
        let parts = key.sealed_for(charter.members().iter(), fresh());
        parts
            .iter()
            .map(|part| Body::NewKey(envelope.seal(&part.encoded(), fresh())).encoded().into())
            .collect()
    }

    fn learn(&mut self, me: &Identity, maker: PersonId, sealed: &[u8]) -> Opened {
        let new = Envelope::of(&self.group).and_then(|envelope| envelope.open(sealed));
        let Some(new) = new.and_then(|bytes| Reader::copying(&bytes).read_all::<NewKey>().ok()) else {
            return Opened::Damaged;
        };
        let id = new.id;
        if self.keys.iter().any(|key| key.id == id) {
            return Opened::Learned(id);
        }
        let Some(key) = new.open(self.group.id(), me, maker) else { return Opened::Missing(id) };
        self.keep(key);
        Opened::Learned(id)
    }

    fn keep(&mut self, key: GroupKey) {
        if self.keys.len() == KEYS_MAX {
            self.keys.remove(0);
        }
        self.keys.push(key);
    }
}

fn direct(secret: [u8; 32]) -> Secret {
    Secret(secret).derive(b"direct", &[])
}
