//! Log-in tokens. A client gets one when it logs in with a password, and can log in with it on any server of
//! the cluster.
//!
//! A log-in with a token renews it, except for the *web tokens* that browsers keep in a cookie. Those are
//! valid only for internal clients and are never renewed, so that a copy of a cookie cannot be traded for a
//! token that outlasts the logout.

use bytes::Bytes;
use hmac::{Hmac, Mac};
use ovid_agent::Conn;
use sha2::Sha256;

use super::super::change::WEB_LEVEL;
use super::super::{ClusterKey, UserId};
use super::guests::TOKEN_GUEST_MS;
use super::{Front, Turn};

impl Front {
    /// Issues a token that is valid until it expires, the user's password changes, the user is banned or the
    /// client logs out.
    pub(super) fn new_token(&self, turn: &Turn<'_>, conn: Conn, user: UserId) -> Option<Bytes> {
        let mut binding = turn.state.token_binding(user)?;
        // Servers below this level do not know web tokens.
        if self.is_internal(conn) && self.feature_level >= WEB_LEVEL {
            binding.push_str(WEB_BINDING);
        }
        let lasts_ms = if turn.state.home(user).is_some() { TOKEN_GUEST_MS } else { TOKEN_MS };
        // The expiry identifies a login, so it must differ from those of the user's other logins.
        let mut until_ms = turn.state.token_expiry(user, turn.unix_ms + lasts_ms);
        while self.logins(user).any(|(_, other)| other == until_ms) {
            until_ms = turn.state.token_expiry(user, until_ms + 1);
        }
        Some(issue(turn.state.key()?, user, &binding, until_ms))
    }

    /// Whether `user` can log in on this connection with `token` now.
    pub(super) fn accepts_token(&self, turn: &Turn<'_>, conn: Conn, token: &[u8], user: UserId) -> bool {
        let Some((key, binding)) = turn.state.key().zip(turn.state.token_binding(user)) else { return false };
        let is_signed = |binding: &str| is_valid(key, token, user, binding, turn.unix_ms);
        (is_signed(&binding) || (self.is_internal(conn) && is_signed(&format!("{binding}{WEB_BINDING}"))))
            && expiry(token).is_some_and(|until_ms| !turn.state.has_logged_out(user, until_ms))
    }

    /// Ends the user's sessions whose token was revoked by a logout.
    pub(in crate::service) fn logged_out(&mut self, turn: &mut Turn<'_>, user: UserId) {
        let revoked = self.logins(user).filter(|(_, until_ms)| turn.state.has_logged_out(user, *until_ms));
        for (conn, _) in revoked.collect::<Vec<_>>() {
            self.hang_up(turn, conn);
        }
    }

    /// The user's internal clients, each with the expiry of its token.
    fn logins(&self, user: UserId) -> impl Iterator<Item = (Conn, u64)> {
        self.sessions
            .get(&user)
            .into_iter()
            .flatten()
            .filter_map(|conn| Some((*conn, self.session(*conn)?.login?)))
    }
}

/// The time at which a token expires, in milliseconds since 1970 (UTC).
pub(super) fn expiry(token: &[u8]) -> Option<u64> {
    token.get(..CLAIMS_BYTES)?.last_chunk().copied().map(u64::from_be_bytes)
}

/// Issues a token for `user`, signed with the cluster's key. Clients rely on the ID at its start.
pub(super) fn issue(key: &ClusterKey, user: UserId, password_hash: &str, until_ms: u64) -> Bytes {
    let mut token = Vec::with_capacity(TOKEN_BYTES);
    token.extend_from_slice(&user.0.to_be_bytes());
    token.extend_from_slice(&until_ms.to_be_bytes());
    token.extend_from_slice(&signature(key, &token, password_hash).finalize().into_bytes());
    token.into()
}

/// Whether `token` was issued to `user` for the password with this hash, and is still valid at `now_ms`.
pub(super) fn is_valid(
    key: &ClusterKey,
    token: &[u8],
    user: UserId,
    password_hash: &str,
    now_ms: u64,
) -> bool {
    let Some((claims, signed)) = token.split_at_checked(CLAIMS_BYTES) else { return false };
    // `verify_slice` compares the signature in constant time.
    signature(key, claims, password_hash).verify_slice(signed).is_ok()
        && claims.starts_with(&user.0.to_be_bytes())
        && expiry(token).is_some_and(|until_ms| now_ms < until_ms)
}

fn signature(key: &ClusterKey, claims: &[u8], password_hash: &str) -> Hmac<Sha256> {
    let mut mac = key.signing(b"ovid chat token 1");
    mac.update(claims);
    mac.update(password_hash.as_bytes());
    mac
}
/// How long a token is valid: thirty days.
const TOKEN_MS: u64 = 30 * 24 * 3600 * 1000;
/// The signature of a web token covers this text too.
const WEB_BINDING: &str = " web";

const CLAIMS_BYTES: usize = 16;
const TOKEN_BYTES: usize = CLAIMS_BYTES + 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_is_bound_to_its_user_password_cluster_and_expiry() {
        let (key, ann) = (ClusterKey::new([7; 32]), UserId(3));
        let token = issue(&key, ann, "hash", 1_000);
        assert!(is_valid(&key, &token, ann, "hash", 999));
        assert!(!is_valid(&key, &token, ann, "hash", 1_000));
        assert!(!is_valid(&key, &token, UserId(4), "hash", 999));
        assert!(!is_valid(&key, &token, ann, "other", 999));
        assert!(!is_valid(&ClusterKey::new([8; 32]), &token, ann, "hash", 999));
        for at in 0..token.len() {
            let mut changed = token.to_vec();
            changed[at] ^= 1;
            assert!(!is_valid(&key, &changed, ann, "hash", 999));
            assert!(!is_valid(&key, &token[..at], ann, "hash", 999));
        }
    }
}
