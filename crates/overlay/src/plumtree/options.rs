//! The parameters of Plumtree.

use std::time::Duration;

/// The parameters of a tree. They should be the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PlumtreeOptions {
    /// Never prune a link, so that each message travels over every link. This is for comparisons, or for few messages
    /// on links that often break.
    pub flood: bool,
    /// The time for which announcements are collected. With zero, each is sent at once.
    pub announce_period: Duration,
    /// The time to wait for an announced message before it is requested. It has to be longer than the way through the
    /// tree.
    pub first_timeout: Duration,
    /// The most additional time that some nodes wait; the fraction depends on the id of the node. If a whole branch
    /// is lost, one of its nodes then asks before the others, and passes the messages on. Not in the paper.
    pub first_timeout_spread: Duration,
    /// The time to wait for the answer before the next neighbour is asked: a little more than a round trip.
    pub second_timeout: Duration,
    /// The number of hops by which another path has to be shorter to replace the current one. The paper uses 3 with
    /// one sender and 7 with many. `None` turns the optimisation off.
    pub optimisation_threshold: Option<u16>,
    /// The number of consecutive messages with too long a path over a link before it is replaced, from 1 to 255. In
    /// the paper it is 1. With many senders, each of them then optimises the tree for itself, and makes the paths of
    /// the others longer.
    pub optimisation_patience: u8,
    /// If many nodes send at the same time, only the messages of one source prune links and replace them by shorter
    /// paths. This is the source with the smallest id among those that have sent a message within this time.
    /// Otherwise two messages that travel around a cycle in opposite directions would each cut it at another place,
    /// and a branch would be lost. With zero, every source shapes the tree, as in the paper. Not in the paper.
    pub shaper_hold: Duration,
    /// The time for which a link is not changed again after a `GRAFT` or a `PRUNE`. It has to be longer than a round
    /// trip.
    pub backoff: Duration,
    /// The most messages in the cache.
    pub cache_count: usize,
    /// The most bytes of payloads in the cache.
    pub cache_bytes: usize,
    /// The greatest age of a message in the cache.
    pub cache_age: Duration,
    /// The most missing messages. Announcements of further ones are ignored.
    pub missing_max: usize,
    /// The most sources whose message ids are remembered.
    pub sources_max: usize,
    /// The longest payload, in bytes.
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
