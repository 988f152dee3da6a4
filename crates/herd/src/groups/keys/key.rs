//! The keys of a private group, and how they travel.

use std::fmt;

use ovid_agent::codec::{Encoded as _, encoded};

use super::seal::Secret;
use crate::groups::charter::{Epoch, Mark, Member};
use crate::groups::message::GroupId;
use crate::groups::person::{BoxKey, Identity, PersonId, Signature, letters_of};

/// Names a key. It is a hash of the key with its maker and epoch, so nobody can give out another key under this name.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct KeyId(pub [u8; 16]);

/// A key, as those who have it keep it and give it to others.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct GroupKey {
    pub id: KeyId,
    pub secret: [u8; 32],
    pub maker: PersonId,
    pub epoch: Epoch,
    /// The maker's, so that a key from anybody can be trusted as far as its maker.
    pub signature: Signature,
}

/// A new key in the group's history. Its maker is the author of the message.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NewKey {
    pub id: KeyId,
    pub epoch: Epoch,
    pub signature: Signature,
    /// The public part of a key that seals these copies and nothing else.
    pub once: BoxKey,
    pub copies: Vec<(Mark, [u8; COPY_BYTES])>,
}

encoded! { struct KeyId(id) }
encoded! { struct GroupKey { id, secret, maker, epoch, signature } }
encoded! { struct NewKey { id, epoch, signature, once, copies } }

/// The key of a group, sealed.
pub(super) const COPY_BYTES: usize = 32 + 16;
/// How many copies have room in the body of a message. For more members a key takes several messages.
pub(super) const COPIES_MAX: usize = 250;

impl GroupKey {
    pub(super) fn new(group: GroupId, maker: &Identity, epoch: Epoch, secret: [u8; 32]) -> Self {
        let id = KeyId::of(&secret, maker.id(), &epoch);
        Self { id, secret, maker: maker.id(), epoch, signature: maker.sign(&signed(group, id)) }
    }

    /// Whether it has its own name, and its maker has signed that for this group.
    pub(super) fn is_genuine(&self, group: GroupId) -> bool {
        self.id == KeyId::of(&self.secret, self.maker, &self.epoch)
            && self.maker.has_signed(&signed(group, self.id), &self.signature)
    }

    /// The key with a copy for each of these people, in as many parts as it takes. From `fresh` follows the key that seals the copies.
    pub(super) fn sealed_for<'m>(
        &self,
        members: impl Iterator<Item = (&'m PersonId, &'m Member)>,
        fresh: [u8; 32],
    ) -> Vec<NewKey> {
        let once = Identity::of_seed(Secret(fresh).derive(b"once", &[&self.secret]).0);
        let copies: Vec<_> = members
            .filter_map(|(person, member)| {
                let sealed = copy_key(&once, member.box_key, once.box_key(), member.box_key)?;
                let copy = sealed.seal_once(b"", &self.secret).try_into().expect("the length of a copy");
                Some((Mark::of(*person), copy))
            })
            .collect();
        let part = |copies: &[_]| NewKey {
            id: self.id,
            epoch: self.epoch.clone(),
            signature: self.signature,
            once: once.box_key(),
            copies: copies.to_vec(),
        };
        copies.chunks(COPIES_MAX).map(part).collect()
    }
}

impl NewKey {
    /// The key, if there is a copy for `me`.
    pub(super) fn open(self, group: GroupId, me: &Identity, maker: PersonId) -> Option<GroupKey> {
        let mut mine = self.copies.iter().filter(|(mark, _)| *mark == Mark::of(me.id()));
        let sealed = copy_key(me, self.once, self.once, me.box_key())?;
        let secret = mine.find_map(|(_, copy)| sealed.open_once(b"", copy))?.try_into().ok()?;
        let key = GroupKey { id: self.id, secret, maker, epoch: self.epoch, signature: self.signature };
        key.is_genuine(group).then_some(key)
    }
}

impl KeyId {
    fn of(secret: &[u8; 32], maker: PersonId, epoch: &Epoch) -> Self {
        let hash = Secret(*secret).derive(b"id", &[&maker.0, &epoch.encoded()]);
        Self(*hash.0.first_chunk().expect("a hash is longer"))
    }
}

fn signed(group: GroupId, key: KeyId) -> Vec<u8> {
    [b"ovid herd key".as_slice(), &group.0, &key.0].concat()
}

/// What seals one copy: the common secret of `me` and `other`, bound to both public keys.
fn copy_key(me: &Identity, other: BoxKey, once: BoxKey, member: BoxKey) -> Option<Secret> {
    let common = Secret(me.common_secret(other)?);
    Some(common.derive(b"copy", &[&once.0, &member.0]))
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&letters_of(&self.0[..5]))
    }
}

impl fmt::Debug for GroupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} by {:?}", self.id, self.maker)
    }
}
