//! Divides the seeds of ovid's own slow tests between two tiers: `cargo test` runs a sample, and
//! `.ci/release` repeats these tests with all of them.

/// Returns only the first of these seeds or cases in the first tier, and all of them in the second.
///
/// Use it for slow loops in which every run must pass. A search for a seed that shows a bug needs all seeds,
/// and stops early anyway.
pub fn sample<T>(all: impl IntoIterator<Item = T>) -> impl Iterator<Item = T> {
    all.into_iter().take(size(1, usize::MAX))
}

/// Returns `small` in the first tier, and `full` in the second.
pub fn size<T>(small: T, full: T) -> T {
    if has_all_seeds() { full } else { small }
}

/// Whether this is the second tier. Assertions about the totals of many runs hold only there.
pub fn has_all_seeds() -> bool {
    std::env::var_os("OVID_ALL_SEEDS").is_some()
}
