//! The counterpart of `ovid_sim::tiers` for the packages below the simulator, which include this file by its
//! path.

/// Returns `small` for a commit, and `full` for a release.
pub(crate) fn size<T>(small: T, full: T) -> T {
    if std::env::var_os("OVID_ALL_SEEDS").is_some() { full } else { small }
}
