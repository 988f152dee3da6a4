//! The parameters of the broadcast protocol.

use std::time::Duration;

use super::super::PlumtreeOptions;

/// The parameters of the broadcast protocol. They should be the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BroadcastOptions {
    /// The Plumtree parameters, including the maximum message size and the cache limits.
    pub tree: PlumtreeOptions,
    /// How long Plumtree gets to fill a gap in a source's sequence of messages. After that, the missing
    /// messages are requested from neighbours.
    pub repair_delay: Duration,
    /// How long to wait for a neighbour's reply to a repair request before trying the next neighbour.
    pub ask_timeout: Duration,
    /// How long to wait before skipping a gap.
    pub gap_timeout: Duration,
    /// The maximum number of out-of-order messages buffered per source.
    pub early_count_max: usize,
    /// The maximum total size of buffered out-of-order messages, across all sources.
    pub early_bytes_max: usize,
    /// The maximum number of sources tracked. Messages from additional sources are ignored unless a source
    /// that has long been idle can be evicted.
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
