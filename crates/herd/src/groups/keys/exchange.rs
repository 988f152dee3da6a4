//! Keys for those who lack them: newcomers, and who had not come in yet when a key was made.

use bytes::Bytes;
use ovid_agent::codec::{Encoded as _, Reader, Rest, encoded};

use super::key::GroupKey;
use super::seal::Secret;
use super::{Envelope, KEYS_MAX, KeyId, Keyring};
use crate::groups::charter::{Charter, Mark, Role};
use crate::groups::message::GroupId;
use crate::groups::person::{BoxKey, Identity, PersonId, Signature};

/// The asker lacks these keys, or all if there are none.
struct Request {
    asker: PersonId,
    wanted: Vec<KeyId>,
    signature: Signature,
}

/// Some keys, sealed for the asker.
struct Answer {
    /// The public part of a key that seals this answer.
    once: BoxKey,
    sealed: Bytes,
}

encoded! { struct Request { asker, wanted, signature } }
encoded! { struct Answer { once, sealed as Rest } }

/// How many keys one can request by their ids.
const WANTED_MAX: usize = 100;
/// How many keys an answer has. For more there are several answers.
const ANSWER_KEYS_MAX: usize = 16;

impl Keyring {
    /// A request to any follower of a private group for these keys, or for all if the list is empty. In other groups nobody lacks a key.
    pub fn request(&self, me: &Identity, wanted: &[KeyId], fresh: [u8; 32]) -> Option<Bytes> {
        let wanted = wanted[..wanted.len().min(WANTED_MAX)].to_vec();
        let signature = me.sign(&signed(self.group.id(), &wanted));
        let request = Request { asker: me.id(), wanted, signature };
        Some(Envelope::of(&self.group)?.seal(&request.encoded(), fresh))
    }

    /// Answers a request. There is no answer for somebody who is not a member, and none without a key for them.
    pub fn answer(
        &self,
        charter: &Charter,
        request: &[u8],
        fresh: &mut dyn FnMut() -> [u8; 32],
    ) -> Vec<Bytes> {
        let request = Envelope::of(&self.group).and_then(|envelope| envelope.open(request));
        let request = request.and_then(|bytes| Reader::copying(&bytes).read_all::<Request>().ok());
        let Some(Request { asker, wanted, signature }) = request else { return Vec::new() };
        let member = charter.members().get(&asker).filter(|_| charter.role(asker) != Role::Outsider);
        let Some(member) = member else { return Vec::new() };
        if wanted.len() > WANTED_MAX || !asker.has_signed(&signed(self.group.id(), &wanted), &signature) {
            return Vec::new();
        }
        // The charter may lack a removal that the key's maker knew of.
        let may_have = |key: &&GroupKey| !key.epoch.removed.contains(&Mark::of(asker));
        let is_wanted = |key: &&GroupKey| wanted.is_empty() || wanted.contains(&key.id);
        let keys: Vec<_> = self.keys.iter().filter(may_have).filter(is_wanted).cloned().collect();
        let once = Identity::of_seed(fresh());
        let Some(secret) = answer_key(&once, member.box_key) else { return Vec::new() };
        keys.chunks(ANSWER_KEYS_MAX)
            .map(|keys| {
                let sealed = secret.seal(b"", &keys.to_vec().encoded(), fresh()).into();
                Answer { once: once.box_key(), sealed }.encoded().into()
            })
            .collect()
    }

    /// Takes the keys of an answer, whoever it is from: each key is signed by its maker. Returns those that are new. If there is no room, they are
    /// left out: nobody can displace the keys of others by answers.
    pub fn take_answer(&mut self, me: &Identity, answer: &[u8]) -> Vec<KeyId> {
        let Ok(Answer { once, sealed }) = Reader::copying(answer).read_all() else { return Vec::new() };
        let keys = answer_key(me, once).and_then(|secret| secret.open(b"", &sealed));
        let keys = keys.and_then(|bytes| Reader::copying(&bytes).read_all::<Vec<GroupKey>>().ok());
        let mut learned = Vec::new();
        for key in keys.unwrap_or_default() {
            if self.keys.len() < KEYS_MAX
                && self.keys.iter().all(|other| other.id != key.id)
                && key.is_genuine(self.group.id())
            {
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
