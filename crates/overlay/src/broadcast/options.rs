//! The parameters of the broadcast protocol.

use std::time::Duration;

use super::super::PlumtreeOptions;

/// The parameters of the broadcast protocol. They should be the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BroadcastOptions {
    /// The parameters of the tree, among them the longest message and the limits of the cache.
    pub tree: PlumtreeOptions,
    /// The time for which a gap is left to the tree before neighbours are asked for the missing messages.
    pub repair_delay: Duration,
    /// The time to wait for an answer before the next neighbour is asked.
    pub ask_timeout: Duration,
    /// The time after which a gap is skipped.
    pub gap_timeout: Duration,
    /// The most messages of one source that may wait for earlier ones.
    pub early_count_max: usize,
    /// The most bytes that may wait, of all sources together.
    pub early_bytes_max: usize,
    /// The most sources. Messages of further ones are ignored, unless others have been silent for a long time.
    pub sources_max: usize,
}

impl Default for BroadcastOptions {
    fn default() -> Self {
        Self {
            tree: PlumtreeOptions {
                first_timeout_spread: Duration::from_millis(150),
                shaper_hold: Duration::from_secs(12),
                ..PlumtreeOptions::default()
            },
            repair_delay: Duration::from_millis(200),
            ask_timeout: Duration::from_secs(1),
            gap_timeout: Duration::from_secs(5),
            early_count_max: 4_096,
            early_bytes_max: 16 << 20,
            sources_max: 65_536,
        }
    }
}
