//! Keeps the data that reaches a host, for a caller that wants to know what its program was told.

use ovid_agent::sorted::SortedMap;

use super::Network;

/// The first bytes from each sender.
pub(super) type Tap = SortedMap<u32, Vec<u8>>;

impl Network {
    /// Begins to keep what the network delivers to a host.
    pub fn begin_tap(&mut self, host: u32) {
        self.host(host).tap = Some(Tap::new());
    }

    /// The senders since [`Network::begin_tap`], each with its first 16 KiB.
    pub fn end_tap(&mut self, host: u32) -> Vec<(u32, Vec<u8>)> {
        self.host(host).tap.take().into_iter().flatten().collect()
    }

    pub(super) fn tap(&mut self, (sender, host): (u32, u32), bytes: &[u8]) {
        if let Some(tap) = self.hosts.get_mut(&host).and_then(|it| it.tap.as_mut()) {
            let kept = tap.entry(sender).or_default();
            kept.extend(&bytes[..bytes.len().min(TAPPED_BYTES_MAX - kept.len())]);
        }
    }
}

const TAPPED_BYTES_MAX: usize = 16 << 10;
