//! Keeps web clients logged in when a password-protected node restarts.
//!
//! Each client holds a credential, which consists of an expiry time and an authentication tag. The tag is
//! derived from the user's secret key and the password, so the node stores nothing, and changing the password
//! invalidates all credentials.

use ovid_agent::{Conn, Secret, is_same_secret};
use ovid_irc::{Entry, Event, Events};
use sha2::{Digest as _, Sha256};

use super::Chat;
use crate::groups::person::to_base32;

/// How long a login lasts: thirty days.
const LOGIN_MS: u64 = 30 * 24 * 3600 * 1000;

impl Chat<'_> {
    pub(super) fn new_credential(&self) -> Option<Secret> {
        Some(Secret(self.credential_until(self.unix_ms() + LOGIN_MS)?.into()))
    }

    pub(super) fn resume(&mut self, client: Conn, credential: &Secret, events: &mut Events) {
        let given = String::from_utf8_lossy(&credential.0);
        let until_ms = given.split(':').next().and_then(|ms| ms.parse().ok()).unwrap_or(0);
        let is_valid = |wanted: String| self.unix_ms() < until_ms && is_same_secret(&wanted, &given);
        if !self.credential_until(until_ms).is_none_or(is_valid) {
            let why = "Your login has expired, or the password has changed. Log in again";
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
