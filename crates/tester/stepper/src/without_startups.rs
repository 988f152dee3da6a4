//! The cache of starts, on the platforms that take no snapshots of them.

/// Snapshots of the starts of Python programs. It stays empty on this platform.
#[derive(Clone, Debug)]
pub struct StartupCache(());

impl StartupCache {
    /// An empty cache.
    pub fn new(_bytes_max: u64) -> Self {
        Self(())
    }

    /// Always 0.
    pub fn bytes(&self) -> u64 {
        0
    }
}
