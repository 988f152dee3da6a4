//! Key requests, with which a member of a private group obtains keys that were created before the member
//! joined, and *grants*, which pass on such a key without a request.

use bytes::Bytes;
use ovid_agent::codec::{Encoded as _, Reader, Rest, encoded};

use super::key::{GroupKey, NewKey};
use super::seal::Secret;
use super::{Envelope, KEYS_MAX, KeyId, Keyring};
use crate::groups::message::GroupId;
use crate::groups::person::{BoxKey, Identity, PersonId, Signature};
use crate::groups::policy::{GroupPolicy, Mark, Role};

/// Requests the keys in `wanted`, or all keys if the list is empty.
struct Request {
    requester: PersonId,
    wanted: Vec<KeyId>,
    signature: Signature,
}

/// A batch of keys, encrypted for the requester.
struct Response {
    /// The ephemeral public key for this response.
    ephemeral: BoxKey,
    sealed: Bytes,
}

encoded! { struct Request { requester, wanted, signature } }
encoded! { struct Response { ephemeral, sealed as Rest } }

/// The maximum number of key ids in a request.
const WANTED_MAX: usize = 100;
/// The maximum number of keys in one response. More keys take several responses.
const ANSWER_KEYS_MAX: usize = 16;
/// More parts of a grant would not fit into an item at a relay.
const GRANT_PARTS_MAX: usize = 5;

impl Keyring {
    /// Builds a request for the keys in `wanted`, or for all keys if the list is empty. Any node in the group
    /// can answer it. Returns `None` in a public group, which has no keys.
    pub(crate) fn request(&self, me: &Identity, wanted: &[KeyId], fresh: [u8; 32]) -> Option<Bytes> {
        let wanted = wanted[..wanted.len().min(WANTED_MAX)].to_vec();
        let signature = me.sign(&signed(self.group.id(), &wanted));
        let request = Request { requester: me.id(), wanted, signature };
        Some(Envelope::of(&self.group)?.seal(&request.encoded(), fresh))
    }

    /// The author of a genuine request, and the keys that they want.
    pub(in crate::groups) fn open_request(&self, request: &[u8]) -> Option<(PersonId, Vec<KeyId>)> {
        let bytes = Envelope::of(&self.group)?.open(request)?;
        let Request { requester, wanted, signature } = Reader::copying(&bytes).read_all().ok()?;
        let is_genuine =
            wanted.len() <= WANTED_MAX && requester.has_signed(&signed(self.group.id(), &wanted), &signature);
        is_genuine.then_some((requester, wanted))
    }

    /// Builds the responses to a request. There are none if the requester is not a member, or is not entitled
    /// to any of the requested keys.
    pub(crate) fn answer(
        &self,
        policy: &GroupPolicy,
        request: &[u8],
        fresh: &mut dyn FnMut() -> [u8; 32],
    ) -> Vec<Bytes> {
        let Some((requester, wanted)) = self.open_request(request) else { return Vec::new() };
        let member = policy.members().get(&requester).filter(|_| policy.role(requester) != Role::Outsider);
        let Some(member) = member else { return Vec::new() };
        // Each key lists the users who had been removed when it was created. Check that list too, because the
        // local policy may lack a removal that the key's creator knew about.
        let may_have = |key: &&GroupKey| !key.epoch.removed.contains(&Mark::of(requester));
        let is_wanted = |key: &&GroupKey| wanted.is_empty() || wanted.contains(&key.id);
        let keys: Vec<_> = self.keys.iter().filter(may_have).filter(is_wanted).cloned().collect();
        let ephemeral = Identity::of_seed(fresh());
        let Some(secret) = answer_key(&ephemeral, member.box_key) else { return Vec::new() };
        keys.chunks(ANSWER_KEYS_MAX)
            .map(|keys| {
                let sealed = secret.seal(b"", &keys.to_vec().encoded(), fresh()).into();
                Response { ephemeral: ephemeral.box_key(), sealed }.encoded().into()
            })
            .collect()
    }

    /// Adds the keys from a response and returns the new ones. The sender does not matter, because each key
    /// is signed by its creator. If the keyring is full, the received keys are ignored, so that responses
    /// cannot evict existing keys.
    pub(crate) fn take_answer(&mut self, me: &Identity, answer: &[u8]) -> Vec<KeyId> {
        let Ok(Response { ephemeral, sealed }) = Reader::copying(answer).read_all() else {
            return Vec::new();
        };
        let keys = answer_key(me, ephemeral).and_then(|secret| secret.open(b"", &sealed));
        let keys = keys.and_then(|bytes| Reader::copying(&bytes).read_all::<Vec<GroupKey>>().ok());
        self.take_keys(keys.unwrap_or_default())
    }

    /// Encrypts a key for each member who could request it.
    pub(in crate::groups) fn grant(&self, policy: &GroupPolicy, id: KeyId, fresh: [u8; 32]) -> Bytes {
        let Some(key) = self.keys.iter().find(|key| key.id == id) else { return Bytes::new() };
        let entitled = policy.members().iter().filter(|(id, _)| !key.epoch.removed.contains(&Mark::of(**id)));
        (key.creator, key.sealed_for(entitled, fresh)).encoded().into()
    }

    /// Adds the key from a grant, and returns it if it is new.
    pub(in crate::groups) fn take_grant(&mut self, me: &Identity, grant: &[u8]) -> Vec<KeyId> {
        let Ok((creator, parts)) = Reader::copying(grant).read_all::<(PersonId, Vec<NewKey>)>() else {
            return Vec::new();
        };
        let mut new = parts.into_iter().take(GRANT_PARTS_MAX).filter(|part| !self.contains(part.id));
        let key = new.find_map(|part| part.open(self.group.id(), me, creator));
        self.take_keys(key.into_iter().collect())
    }

    fn take_keys(&mut self, keys: Vec<GroupKey>) -> Vec<KeyId> {
        let mut learned = Vec::new();
        for key in keys {
            if self.keys.len() < KEYS_MAX && !self.contains(key.id) && key.is_genuine(self.group.id()) {
                learned.push(key.id);
                self.keep(key);
            }
        }
        learned
    }
}

fn answer_key(me: &Identity, other: BoxKey) -> Option<Secret> {
    Some(Secret(me.common_secret(other)?).derive(b"answer", &[]))
}

fn signed(group: GroupId, wanted: &[KeyId]) -> Vec<u8> {
    let mut bytes = b"ovid herd request".to_vec();
    group.put(&mut bytes);
    for key in wanted {
        key.put(&mut bytes);
    }
    bytes
}
