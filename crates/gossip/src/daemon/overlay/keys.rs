//! Changing the keys of an overlay while it runs.
//!
//! Each member tells which keys it has, as an item with a generation. All take those of the greatest generation. A change has two steps: first
//! all members learn the new key, then they seal with it. The second step comes when all living members have taken the first. A member that was
//! away meanwhile still has the old key, which the others accept until an operator removes it.

use bytes::Bytes;
use log::info;
use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::{KEYS, Overlay};
use crate::daemon::cluster::keys::{Key, Keyring};

/// The keys that all members should have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::daemon) struct KeyChange {
    generation: u64,
    /// In base64, the one that seals first.
    keys: Vec<String>,
    /// A key that takes the first place in the next generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// A key as operators see it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(in crate::daemon) struct KeyStatus {
    pub(in crate::daemon) fingerprint: String,
    /// Whether this member seals with it.
    pub(in crate::daemon) used: bool,
    /// How many living members have it.
    pub(in crate::daemon) members: usize,
}

impl KeyChange {
    pub(super) fn first(key: Key) -> Self {
        Self { generation: 0, keys: vec![key.to_text()], next: None }
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().filter(|change: &Self| !change.list().is_empty())
    }

    fn list(&self) -> Vec<Key> {
        self.keys.iter().filter_map(|key| Key::read(key).ok()).collect()
    }

    /// The keys as the members use them. With an old configuration a member may know another one, too.
    pub(super) fn keyring(&self, configured: Key) -> Keyring {
        let keys = self.list();
        Keyring::new(keys.first().copied().unwrap_or(configured), keys.into_iter().skip(1))
    }

    fn is_newer_than(&self, other: &Self) -> bool {
        (self.generation, &self.keys) > (other.generation, &other.keys)
    }

    fn to_bytes(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("texts and numbers")
    }
}

impl Overlay {
    /// Tells the others which keys this member has.
    pub(super) fn tell_keys(&mut self, now: Time) {
        if self.keys.generation > 0 {
            let keys = self.keys.to_bytes();
            super::report(self.tell(now, KEYS, Some(keys)));
        }
    }

    /// Another member, or this one, tells which keys it has.
    pub(super) fn learn_keys(&mut self, now: Time, value: Option<Bytes>) {
        if let Some(change) = value.and_then(|value| KeyChange::read(&value))
            && change.is_newer_than(&self.keys)
            && change.generation < self.keys.generation + GENERATIONS_MAX
        {
            self.use_keys(now, change);
        }
        self.continue_rotation(now);
    }

    fn use_keys(&mut self, now: Time, change: KeyChange) {
        let keyring = change.keyring(self.cluster.keys().first());
        info!("gossip: keys changed overlay={} used={}", self.settings.name, keyring.first().fingerprint());
        self.cluster.use_keys(keyring);
        self.keys = change;
        self.to_keep.push((self.settings.keys_key(), Some(self.keys.to_bytes().into())));
        self.tell_keys(now);
    }

    /// Begins to replace the key that seals by `new`.
    pub(in crate::daemon) fn rotate_keys(&mut self, now: Time, new: Key) -> Result<(), String> {
        if self.keys.next.is_some() {
            return Err("the keys are being changed already; `keys list` shows how far that is".to_owned());
        }
        let mut keys = self.keys.keys.clone();
        if keys.len() >= KEYS_MAX {
            return Err(format!("members have at most {KEYS_MAX} keys: remove an old one by `keys remove`"));
        }
        keys.push(new.to_text());
        let generation = self.keys.generation + 1;
        self.use_keys(now, KeyChange { generation, keys, next: Some(new.to_text()) });
        self.continue_rotation(now);
        Ok(())
    }

    /// Seals with the new key once all living members have it. Any member may find that out first.
    pub(super) fn continue_rotation(&mut self, now: Time) {
        let Some(next) = self.keys.next.clone() else { return };
        let has_it = |view: &super::super::cluster::MemberView<'_>| {
            let known = view.item(KEYS).and_then(|keys| KeyChange::read(keys));
            known.is_some_and(|known| known.generation > self.keys.generation || known == self.keys)
        };
        if !self.cluster.members().filter(|view| view.state.is_alive()).all(|view| has_it(&view)) {
            return;
        }
        let mut keys = vec![next.clone()];
        keys.extend(self.keys.keys.iter().filter(|key| **key != next).cloned());
        let generation = self.keys.generation + 1;
        self.use_keys(now, KeyChange { generation, keys, next: None });
    }

    /// Removes a key that is no longer used. Members that have no other one are cut off.
    pub(in crate::daemon) fn remove_key(&mut self, now: Time, fingerprint: &str) -> Result<(), String> {
        let is_meant = |key: &Key| key.fingerprint() == fingerprint;
        match self.keys.list().iter().position(is_meant) {
            None => Err(format!("there is no key {fingerprint}")),
            Some(0) => Err("this key is in use: rotate the keys first".to_owned()),
            Some(_) if self.keys.next.is_some() => {
                Err("the keys are being changed: wait for the end".to_owned())
            }
            Some(_) => {
                let keys =
                    self.keys.list().into_iter().filter(|key| !is_meant(key)).map(Key::to_text).collect();
                let generation = self.keys.generation + 1;
                self.use_keys(now, KeyChange { generation, keys, next: None });
                Ok(())
            }
        }
    }

    pub(in crate::daemon) fn key_status(&self) -> Vec<KeyStatus> {
        let lists: Vec<Vec<Key>> = self
            .cluster
            .members()
            .filter(|view| view.state.is_alive())
            .map(|view| {
                let told = view.item(KEYS).and_then(|keys| KeyChange::read(keys));
                told.map_or_else(|| self.first_keys(), |told| told.list())
            })
            .collect();
        let status = |(place, key): (usize, Key)| KeyStatus {
            fingerprint: key.fingerprint(),
            used: place == 0,
            members: lists.iter().filter(|list| list.contains(&key)).count(),
        };
        self.keys.list().into_iter().enumerate().map(status).collect()
    }

    /// The keys of a member that has told none: it has only the one of its configuration.
    fn first_keys(&self) -> Vec<Key> {
        Key::read(&self.settings.key).into_iter().collect()
    }
}

const KEYS_MAX: usize = 4;
/// No honest member is further ahead.
const GENERATIONS_MAX: u64 = 1 << 32;

/// A new key. `secret` cannot be guessed, and no other key has the same number and time.
pub(in crate::daemon) fn key_of(secret: [u8; 32], number: u64, now: Time) -> Key {
    let mut purpose = b"new key ".to_vec();
    purpose.extend(number.to_be_bytes().into_iter().chain(now.as_nanos().to_be_bytes()));
    Key::new(secret).derived(&purpose)
}
