//! Online key rotation.
//!
//! Each member gossips its keyring with a generation number, and all members adopt the highest generation. A
//! rotation has two steps: first every member installs the new key, and then every member makes it the
//! primary key. The second step starts once all live members have completed the first. A member that was down
//! or unreachable during the rotation still has only the old key, so the others accept that key until an
//! operator removes it.

use bytes::Bytes;
use log::info;
use ovid_agent::time::Time;
use serde::{Deserialize, Serialize};

use super::{KEYS, Overlay};
use crate::daemon::cluster::keys::{Key, Keyring};

/// One generation of the keyring that all members should have.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::daemon) struct KeyGeneration {
    generation: u64,
    /// The keys in base64, primary key first.
    keys: Vec<String>,
    /// The key that becomes primary in the next generation.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    next: Option<String>,
}

/// A key's status, as shown to operators.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(in crate::daemon) struct KeyStatus {
    pub(in crate::daemon) fingerprint: String,
    /// Whether this is the local member's primary key.
    pub(in crate::daemon) used: bool,
    /// How many live members have the key.
    pub(in crate::daemon) members: usize,
}

impl KeyGeneration {
    pub(super) fn first(key: Key) -> Self {
        Self { generation: 0, keys: vec![key.to_text()], next: None }
    }

    pub(super) fn read(bytes: &[u8]) -> Option<Self> {
        serde_json::from_slice(bytes).ok().filter(|change: &Self| !change.list().is_empty())
    }

    fn list(&self) -> Vec<Key> {
        self.keys.iter().filter_map(|key| Key::read(key).ok()).collect()
    }

    /// Builds the keyring. `configured` is the fallback if this generation has no valid key.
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
    /// Publishes this member's keyring, unless it is still the initial keyring (generation 0).
    pub(super) fn publish_keys(&mut self, now: Time) {
        if self.keys.generation > 0 {
            let keys = self.keys.to_bytes();
            super::report(self.publish_item(now, KEYS, Some(keys)));
        }
    }

    /// Handles a keyring that a member has published. That member may be the local one.
    pub(super) fn on_keys(&mut self, now: Time, value: Option<Bytes>) {
        if let Some(change) = value.and_then(|value| KeyGeneration::read(&value))
            && change.is_newer_than(&self.keys)
            && change.generation < self.keys.generation + GENERATIONS_MAX
        {
            self.use_keys(now, change);
        }
        self.continue_rotation(now);
    }

    fn use_keys(&mut self, now: Time, change: KeyGeneration) {
        let keyring = change.keyring(self.cluster.keys().first());
        info!("gossip: keys changed overlay={} used={}", self.settings.name, keyring.first().fingerprint());
        self.cluster.use_keys(keyring);
        self.keys = change;
        self.to_persist.push((self.settings.keys_key(), Some(self.keys.to_bytes().into())));
        self.publish_keys(now);
    }

    /// Starts replacing the primary key with `new`.
    pub(in crate::daemon) fn rotate_keys(&mut self, now: Time, new: Key) -> Result<(), String> {
        if self.keys.next.is_some() {
            return Err("a key rotation is already in progress; `keys list` shows its state".to_owned());
        }
        let mut keys = self.keys.keys.clone();
        if keys.len() >= KEYS_MAX {
            return Err(format!(
                "a cluster is limited to {KEYS_MAX} keys: remove an old key with `keys remove`"
            ));
        }
        keys.push(new.to_text());
        let generation = self.keys.generation + 1;
        self.use_keys(now, KeyGeneration { generation, keys, next: Some(new.to_text()) });
        self.continue_rotation(now);
        Ok(())
    }

    /// Makes the new key primary once all live members have it. Any member may be the first to take this
    /// step.
    pub(super) fn continue_rotation(&mut self, now: Time) {
        let Some(next) = self.keys.next.clone() else { return };
        let has_it = |view: &super::super::cluster::MemberView<'_>| {
            let known = view.item(KEYS).and_then(|keys| KeyGeneration::read(keys));
            known.is_some_and(|known| known.generation > self.keys.generation || known == self.keys)
        };
        if !self.cluster.members().filter(|view| view.state.is_alive()).all(|view| has_it(&view)) {
            return;
        }
        let mut keys = vec![next.clone()];
        keys.extend(self.keys.keys.iter().filter(|key| **key != next).cloned());
        let generation = self.keys.generation + 1;
        self.use_keys(now, KeyGeneration { generation, keys, next: None });
    }

    /// Removes a key that is no longer primary. Members that have no other key are cut off.
    pub(in crate::daemon) fn remove_key(&mut self, now: Time, fingerprint: &str) -> Result<(), String> {
        let is_meant = |key: &Key| key.fingerprint() == fingerprint;
        match self.keys.list().iter().position(is_meant) {
            None => Err(format!("there is no key {fingerprint}")),
            Some(0) => Err("this key is in use: rotate the keys first".to_owned()),
            Some(_) if self.keys.next.is_some() => {
                Err("a key rotation is in progress: wait for it to finish".to_owned())
            }
            Some(_) => {
                let keys =
                    self.keys.list().into_iter().filter(|key| !is_meant(key)).map(Key::to_text).collect();
                let generation = self.keys.generation + 1;
                self.use_keys(now, KeyGeneration { generation, keys, next: None });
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
                let published = view.item(KEYS).and_then(|keys| KeyGeneration::read(keys));
                published.map_or_else(|| self.first_keys(), |published| published.list())
            })
            .collect();
        let status = |(index, key): (usize, Key)| KeyStatus {
            fingerprint: key.fingerprint(),
            used: index == 0,
            members: lists.iter().filter(|list| list.contains(&key)).count(),
        };
        self.keys.list().into_iter().enumerate().map(status).collect()
    }

    /// The keys of a member that has not published a keyring: only the configured key.
    fn first_keys(&self) -> Vec<Key> {
        Key::read(self.settings.key.expose()).into_iter().collect()
    }
}

const KEYS_MAX: usize = 4;
/// A keyring that is at least this many generations ahead of ours is ignored. A correct member is never that
/// far ahead.
const GENERATIONS_MAX: u64 = 1 << 32;

/// Derives a new key from the unpredictable `secret`. No two calls may pass the same pair of `number` and
/// `now`.
pub(in crate::daemon) fn key_of(secret: [u8; 32], number: u64, now: Time) -> Key {
    let mut purpose = b"new key ".to_vec();
    purpose.extend(number.to_be_bytes().into_iter().chain(now.as_nanos().to_be_bytes()));
    Key::new(secret).derived(&purpose)
}
