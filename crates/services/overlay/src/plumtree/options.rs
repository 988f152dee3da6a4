//! The parameters of Plumtree. "The paper" is "Epidemic Broadcast Trees" (SRDS 2007).

use std::time::Duration;

/// The parameters of Plumtree. They should be the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlumtreeOptions {
    /// Never prune, so that every message crosses every link. Useful as a baseline, or for light traffic over
    /// unreliable links.
    pub flood: bool,
    /// How long announcements are batched. Zero sends each one immediately.
    pub announce_period: Duration,
    /// How long to wait for an announced message before requesting it. Must exceed the delivery latency
    /// through the tree.
    pub first_timeout: Duration,
    /// The maximum jitter added to `first_timeout`. Each node derives its jitter from its id. When a whole
    /// subtree is cut off, the jitter lets one of its nodes reconnect to the tree first and forward the
    /// messages to the rest. Not in the paper.
    pub first_timeout_spread: Duration,
    /// How long to wait for a requested message before trying the next announcer. Should be slightly more
    /// than a round trip.
    pub second_timeout: Duration,
    /// How many hops shorter another path must be in order to replace the current one. The paper uses 3 for a
    /// single sender and 7 for multiple senders. `None` disables this path optimisation.
    pub optimisation_threshold: Option<u16>,
    /// A link is replaced only after this many consecutive messages on it have taken too long a path. The
    /// range is 1 to 255. The paper uses 1, but if there are many senders, each then optimises the tree for
    /// itself and lengthens the paths of the others.
    pub optimisation_patience: u8,
    /// How long a source remains the *shaper* after its last message. Not in the paper.
    ///
    /// The shaper is the source with the smallest id among those that have sent a message within this time.
    /// Only its messages prune links or trigger the path optimisation. Without this rule, two messages
    /// travelling around a cycle in opposite directions would cut the cycle at two different links and so
    /// disconnect a subtree. Zero lets every source change the tree, as in the paper.
    pub shaper_hold: Duration,
    /// How long a link is left unchanged after a `GRAFT` or `PRUNE`. Must exceed a round trip.
    pub backoff: Duration,
    /// The maximum number of cached messages.
    pub cache_count: usize,
    /// The maximum total size of cached payloads, in bytes.
    pub cache_bytes: usize,
    /// The maximum age of a cached message.
    pub cache_age: Duration,
    /// The maximum number of messages that are tracked as announced but not received. Further announcements
    /// are ignored.
    pub missing_max: usize,
    /// The maximum number of sources tracked for duplicate detection.
    pub sources_max: usize,
    /// The maximum payload size, in bytes.
    pub payload_bytes_max: usize,
}

impl Default for PlumtreeOptions {
    fn default() -> Self {
        Self {
            flood: false,
            announce_period: Duration::from_millis(50),
            first_timeout: Duration::from_millis(250),
            first_timeout_spread: Duration::ZERO,
            second_timeout: Duration::from_millis(100),
            optimisation_threshold: Some(7),
            optimisation_patience: 2,
            shaper_hold: Duration::ZERO,
            backoff: Duration::from_millis(250),
            cache_count: 16_384,
            cache_bytes: 16 << 20,
            cache_age: Duration::from_secs(60),
            missing_max: 4_096,
            sources_max: 65_536,
            payload_bytes_max: 1 << 20,
        }
    }
}
