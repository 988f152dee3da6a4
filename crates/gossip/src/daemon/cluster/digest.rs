//! Digests of the table of members. Two members with the same digest know the same.
//!
//! Each member belongs to a bucket. The digest of a bucket is the sum (exclusive or) of those of its members, so that a change costs the same
//! however many there are.

use ovid_agent::hash::{GOLDEN_RATIO, scramble};

use super::MemberId;
use super::packet::{BUCKETS, Line};

#[derive(Clone, Debug)]
pub(super) struct Digests(Box<[u32; BUCKETS]>);

impl Default for Digests {
    fn default() -> Self {
        Self(Box::new([0; BUCKETS]))
    }
}

impl Digests {
    /// Adds a member that is not in yet, or removes one that is.
    pub(super) fn toggle(&mut self, Line { member, incarnation, state, version }: Line) {
        let mut hash = member.0;
        for value in [incarnation, u64::from(state), version] {
            hash = scramble((hash ^ value).wrapping_add(GOLDEN_RATIO));
        }
        self.0[bucket_of(member)] ^= u32::try_from(hash >> 32).expect("half of it");
    }

    /// The digest of everything. Each bucket counts at its place, so that equal buckets do not cancel each other out.
    pub(super) fn whole(&self) -> u32 {
        self.0.iter().fold(0, |sum: u32, digest| sum.wrapping_mul(31).wrapping_add(*digest))
    }

    pub(super) fn buckets(&self) -> &[u32; BUCKETS] {
        &self.0
    }

    /// The buckets that differ, one bit each.
    pub(super) fn differing(&self, theirs: &[u32; BUCKETS]) -> u64 {
        self.0
            .iter()
            .zip(theirs)
            .enumerate()
            .filter(|(_, (own, their))| own != their)
            .map(|(at, _)| 1 << at)
            .sum()
    }
}

/// The upper bits of an id stand for its rack, so the lower ones decide.
pub(super) fn bucket_of(member: MemberId) -> usize {
    // Ids are odd.
    usize::try_from((member.0 >> 1) % BUCKETS as u64).expect("small")
}
