//! Keeps web clients logged in when a password-protected node restarts.
//!
//! Each client holds a credential, which consists of an expiry time and an authentication tag. The tag is
//! derived from the user's secret key and the password, so changing the password invalidates all credentials.
//! So does logging out: a client gets a new credential whenever it resumes, so the node cannot tell which of
//! the earlier ones were that client's.

use std::collections::BTreeMap;

use bytes::Bytes;
use ovid_agent::codec::Encoded as _;
use ovid_agent::{Conn, Secret, is_same_secret};
use ovid_irc::{Entry, Event, Events};
use sha2::{Digest as _, Sha256};

use super::Chat;
use crate::groups::person::to_base32;
use crate::groups::stored;

/// How long a login lasts: thirty days.
const LOGIN_MS: u64 = 30 * 24 * 3600 * 1000;
const STORED: &str = "logged-out";

impl Chat<'_> {
    pub(super) fn new_credential(&self) -> Option<Secret> {
        Some(Secret(self.credential_until(self.next_expiry_ms())?.into()))
    }

    /// Revokes `credential`, and all others that have been issued.
    pub(super) fn log_out(&mut self, credential: &Secret) {
        if self.state.password.is_some() {
            // The credential is later than a new one if the clock has been set back.
            self.state.revoked_until_ms = self.next_expiry_ms().max(expiry_ms(credential));
            self.node.stored.set(STORED.to_owned(), Some(self.state.revoked_until_ms.encoded().into()));
        }
    }

    pub(super) fn restore_logins(&mut self, former: &BTreeMap<String, Bytes>) {
        self.state.revoked_until_ms = stored::read(former.get(STORED)).unwrap_or(0);
    }

    fn next_expiry_ms(&self) -> u64 {
        (self.unix_ms() + LOGIN_MS).max(self.state.revoked_until_ms.saturating_add(1))
    }

    pub(super) fn resume(&mut self, client: Conn, credential: &Secret, events: &mut Events) {
        let given = String::from_utf8_lossy(&credential.0);
        let until_ms = expiry_ms(credential);
        let is_current = self.unix_ms().max(self.state.revoked_until_ms) < until_ms;
        let is_valid = |wanted: String| is_current && is_same_secret(&wanted, &given);
        if !self.credential_until(until_ms).is_none_or(is_valid) {
            let why = "Your login has ended, or the password has changed. Log in again";
            return events.reply(Event::Rejected(why.to_owned()));
        }
        let (nick, password) = (self.state.own.0.to_string(), self.state.password.clone());
        let (username, realname, host) = Default::default();
        self.enter(client, &Entry { nick, username, realname, host, password }, events);
    }

    /// The credential with this expiry time, or `None` if the node has no password.
    fn credential_until(&self, until_ms: u64) -> Option<String> {
        let claims =
            [b"ovid herd page login".as_slice(), &until_ms.to_be_bytes(), &self.state.password.as_ref()?.0]
                .concat();
        // Signatures are deterministic, so the tag can be recomputed. The signature is hashed, because an
        // attacker could otherwise use it and the public key to test password guesses offline.
        let tag = Sha256::digest(self.node.me().identity.sign(&claims));
        Some(format!("{until_ms}:{}", to_base32(&tag)))
    }
}

/// The expiry time that a credential claims.
fn expiry_ms(credential: &Secret) -> u64 {
    String::from_utf8_lossy(&credential.0).split(':').next().and_then(|ms| ms.parse().ok()).unwrap_or(0)
}
