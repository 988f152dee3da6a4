//! The tokens that a user has revoked by logging out. A token is identified by its time of expiry.

use ovid_agent::codec::encoded;

#[derive(Clone, Debug, Default)]
pub(super) struct Logouts {
    /// All tokens that expire up to this time are revoked. It rises when a single token is forgotten, so that
    /// neither the limit nor a wrong clock makes a token valid again.
    upto_ms: u64,
    /// The later revoked tokens, in ascending order.
    tokens: Vec<u64>,
}

encoded! { struct Logouts { upto_ms, tokens } }

impl Logouts {
    pub(super) fn contains(&self, until_ms: u64) -> bool {
        until_ms <= self.upto_ms || self.tokens.binary_search(&until_ms).is_ok()
    }

    /// Revokes a token, and forgets those that have expired at `at_ms` or exceed the limit.
    pub(super) fn insert(&mut self, at_ms: u64, until_ms: u64) {
        if self.contains(until_ms) {
            return;
        }
        self.tokens.insert(self.tokens.partition_point(|other| *other < until_ms), until_ms);
        let expired = self.tokens.partition_point(|other| *other <= at_ms);
        let forgotten = expired.max(self.tokens.len().saturating_sub(LOGOUTS_MAX));
        self.upto_ms = self.tokens.drain(..forgotten).next_back().unwrap_or(self.upto_ms);
    }

    /// The first time of expiry from `until_ms` on that is not revoked.
    pub(super) fn first_valid(&self, until_ms: u64) -> u64 {
        let mut until_ms = until_ms.max(self.upto_ms + 1);
        while self.contains(until_ms) {
            until_ms += 1;
        }
        until_ms
    }
}

/// It must never change, because all versions must reach the same outcome when they apply a record.
const LOGOUTS_MAX: usize = 10_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_revoked_token_stays_revoked_beyond_the_limit_and_after_a_wrong_clock() {
        let mut logouts = Logouts::default();
        let revoked = || (1..=LOGOUTS_MAX as u64 + 2).map(|number| number * 10);
        revoked().for_each(|until_ms| logouts.insert(0, until_ms));
        assert!(logouts.tokens.len() == LOGOUTS_MAX && !logouts.contains(25));
        assert_eq!([5, 25, 30].map(|until_ms| logouts.first_valid(until_ms)), [21, 25, 31]);
        logouts.insert(u64::MAX, 25);
        assert!(logouts.tokens.is_empty() && revoked().all(|until_ms| logouts.contains(until_ms)));
    }
}
