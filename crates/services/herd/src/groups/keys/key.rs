//! The keys of a private group and their wire format.

use std::fmt;

use ovid_agent::codec::{Encoded as _, encoded};

use super::seal::Secret;
use crate::groups::message::GroupId;
use crate::groups::person::{BoxKey, Identity, PersonId, Signature, to_base32};
use crate::groups::policy::{Epoch, Mark, Member};

/// Identifies a key. It is a hash of the key, its creator and its epoch (the period between two revocations
/// of access), so no other key can be passed off under this id.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyId(pub [u8; 16]);

/// A group key, as it is stored and passed to other members.
#[derive(Clone, PartialEq, Eq)]
pub(super) struct GroupKey {
    pub id: KeyId,
    pub secret: [u8; 32],
    pub creator: PersonId,
    pub epoch: Epoch,
    /// The creator's signature, which makes the key verifiable no matter who relays it.
    pub signature: Signature,
}

/// A new key as published in the group's history. The author of the message is its creator.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct NewKey {
    pub id: KeyId,
    pub epoch: Epoch,
    pub signature: Signature,
    /// The ephemeral public key that was used to encrypt `copies`, which holds the group key once per member.
    pub ephemeral: BoxKey,
    pub copies: Vec<(Mark, [u8; COPY_BYTES])>,
}

encoded! { struct KeyId(id) }
encoded! { struct GroupKey { id, secret, creator, epoch, signature } }
encoded! { struct NewKey { id, epoch, signature, ephemeral, copies } }

/// The size of an encrypted group key.
pub(super) const COPY_BYTES: usize = 32 + 16;
/// The number of encrypted copies of a key (one per member) that fit into one message body. Larger groups
/// need several messages per key.
pub(super) const COPIES_MAX: usize = 250;

impl GroupKey {
    pub(super) fn new(group: GroupId, creator: &Identity, epoch: Epoch, secret: [u8; 32]) -> Self {
        let id = KeyId::of(&secret, creator.id(), &epoch);
        Self { id, secret, creator: creator.id(), epoch, signature: creator.sign(&signed(group, id)) }
    }

    /// Checks that the id matches the key, and that the creator signed the id for this group.
    pub(super) fn is_genuine(&self, group: GroupId) -> bool {
        self.id == KeyId::of(&self.secret, self.creator, &self.epoch)
            && self.creator.has_signed(&signed(group, self.id), &self.signature)
    }

    /// Encrypts one copy of the key for each member, and splits the copies into as many messages as
    /// necessary. The ephemeral key is derived from `fresh`.
    pub(super) fn sealed_for<'m>(
        &self,
        members: impl Iterator<Item = (&'m PersonId, &'m Member)>,
        fresh: [u8; 32],
    ) -> Vec<NewKey> {
        let ephemeral = Identity::of_seed(Secret(fresh).derive(b"once", &[&self.secret]).0);
        let copies: Vec<_> = members
            .filter_map(|(person, member)| {
                let sealed = copy_key(&ephemeral, member.box_key, ephemeral.box_key(), member.box_key)?;
                let copy = sealed.seal_once(b"", &self.secret).try_into().expect("the length of a copy");
                Some((Mark::of(*person), copy))
            })
            .collect();
        let part = |copies: &[_]| NewKey {
            id: self.id,
            epoch: self.epoch.clone(),
            signature: self.signature,
            ephemeral: ephemeral.box_key(),
            copies: copies.to_vec(),
        };
        copies.chunks(COPIES_MAX).map(part).collect()
    }
}

impl NewKey {
    /// Decrypts the key, if there is a copy for `me`.
    pub(super) fn open(self, group: GroupId, me: &Identity, creator: PersonId) -> Option<GroupKey> {
        let mut mine = self.copies.iter().filter(|(mark, _)| *mark == Mark::of(me.id()));
        let sealed = copy_key(me, self.ephemeral, self.ephemeral, me.box_key())?;
        let secret = mine.find_map(|(_, copy)| sealed.open_once(b"", copy))?.try_into().ok()?;
        let key = GroupKey { id: self.id, secret, creator, epoch: self.epoch, signature: self.signature };
        key.is_genuine(group).then_some(key)
    }
}

impl KeyId {
    fn of(secret: &[u8; 32], creator: PersonId, epoch: &Epoch) -> Self {
        let hash = Secret(*secret).derive(b"id", &[&creator.0, &epoch.encoded()]);
        Self(*hash.0.first_chunk().expect("a hash has 32 bytes"))
    }
}

fn signed(group: GroupId, key: KeyId) -> Vec<u8> {
    [b"ovid herd key".as_slice(), &group.0, &key.0].concat()
}

/// The key that encrypts one copy: the shared secret of `me` and `other`, bound to both public keys.
fn copy_key(me: &Identity, other: BoxKey, ephemeral: BoxKey, member: BoxKey) -> Option<Secret> {
    let common = Secret(me.common_secret(other)?);
    Some(common.derive(b"copy", &[&ephemeral.0, &member.0]))
}

impl fmt::Debug for KeyId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&to_base32(&self.0[..5]))
    }
}

impl fmt::Debug for GroupKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} by {:?}", self.id, self.creator)
    }
}
