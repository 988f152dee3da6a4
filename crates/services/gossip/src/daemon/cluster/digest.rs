//! Digests of the membership table. Two members with the same digest have the same view.
//!
//! Each member belongs to a bucket. A bucket's digest is the XOR of its members' hashes, so an update takes
//! constant time.

use ovid_agent::hash::{GOLDEN_RATIO, scramble};

use super::MemberId;
use super::packet::{BUCKETS, SummaryEntry};

#[derive(Clone, Debug)]
pub(super) struct Digests(Box<[u32; BUCKETS]>);

impl Default for Digests {
    fn default() -> Self {
        Self(Box::new([0; BUCKETS]))
    }
}

impl Digests {
    /// Adds a member's hash to its bucket, or removes the hash if it is already included.
    pub(super) fn toggle(&mut self, SummaryEntry { member, incarnation, state, version }: SummaryEntry) {
        let mut hash = member.0;
        for value in [incarnation, u64::from(state), version] {
            hash = scramble((hash ^ value).wrapping_add(GOLDEN_RATIO));
        }
        self.0[bucket_of(member)] ^= u32::try_from(hash >> 32).expect("the upper half of a u64 fits in u32");
    }

    /// The digest of the whole table. Each bucket is weighted by its position, so that two equal bucket
    /// digests do not cancel out as they would with XOR.
    pub(super) fn whole(&self) -> u32 {
        self.0.iter().fold(0, |sum: u32, digest| sum.wrapping_mul(31).wrapping_add(*digest))
    }

    pub(super) fn buckets(&self) -> &[u32; BUCKETS] {
        &self.0
    }

    /// A bitmask of the buckets that differ.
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

/// The bucket of a member. It is chosen by the lower bits of the id, because the upper bits identify the
/// rack.
pub(super) fn bucket_of(member: MemberId) -> usize {
    // Ids are always odd, so skip the lowest bit.
    usize::try_from((member.0 >> 1) % BUCKETS as u64).expect("small")
}
