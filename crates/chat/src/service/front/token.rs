//! Log-in tokens. A client gets one when it logs in with a password, and can log in with it on any server of
//! the cluster.

use bytes::Bytes;
use hmac::{Hmac, Mac};
use sha2::Sha256;

use super::super::{ClusterKey, UserId};
use super::Turn;
use super::guests::TOKEN_GUEST_MS;

/// Issues a token that is valid until it expires, the user's password changes or the user is banned.
pub(super) fn new(turn: &Turn<'_>, user: UserId) -> Option<Bytes> {
    let hash = &turn.state.token_binding(user)?;
    let lasts_ms = if turn.state.home(user).is_some() { TOKEN_GUEST_MS } else { TOKEN_MS };
    Some(issue(turn.state.key()?, user, hash, turn.unix_ms + lasts_ms))
}

/// Whether `user` can log in with `token` now.
pub(super) fn is_current(turn: &Turn<'_>, token: &[u8], user: UserId) -> bool {
    let known = turn.state.key().zip(turn.state.token_binding(user));
    known.is_some_and(|(key, hash)| is_valid(key, token, user, &hash, turn.unix_ms))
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
    let Some((owner, until)) = claims.split_first_chunk() else { return false };
    let until_ms = until.try_into().map(u64::from_be_bytes);
    // `verify_slice` compares the signature in constant time.
    signature(key, claims, password_hash).verify_slice(signed).is_ok()
        && u64::from_be_bytes(*owner) == user.0
        && until_ms.is_ok_and(|until_ms| now_ms < until_ms)
}

fn signature(key: &ClusterKey, claims: &[u8], password_hash: &str) -> Hmac<Sha256> {
    let mut mac = key.signing(b"ovid chat token 1");
    mac.update(claims);
    mac.update(password_hash.as_bytes());
    mac
}
/// How long a token is valid: thirty days.
const TOKEN_MS: u64 = 30 * 24 * 3600 * 1000;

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
