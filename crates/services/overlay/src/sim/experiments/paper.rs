//! Published results to compare with, all for 10,000 nodes. Sources: `HyParView` (Leitão, Pereira and
//! Rodrigues, DSN 2007) and Plumtree (the same authors, "Epidemic Broadcast Trees", SRDS 2007).

/// `HyParView`, Section 5.2: (percentage of failed nodes, mean reliability in percent).
pub(super) const RELIABILITY: [(u64, f64); 10] = [
    (10, 100.0),
    (20, 100.0),
    (30, 100.0),
    (40, 100.0),
    (50, 100.0),
    (60, 99.94),
    (70, 99.91),
    (80, 99.88),
    (90, 99.65),
    (95, 90.86),
];

/// The same measurement for `CyclonAcked`, the best of the paper's baseline protocols.
pub(super) const CYCLON_ACKED: [(u64, f64); 7] =
    [(10, 98.4), (50, 98.1), (60, 98.1), (70, 96.9), (80, 46.4), (90, 0.2), (95, 0.3)];

/// `HyParView`, Section 5.3: (percentage of failed nodes, cycles until reliability recovers).
pub(super) const HEALING: [(u64, f64); 9] =
    [(10, 1.0), (20, 1.0), (30, 1.0), (40, 1.0), (50, 1.0), (60, 1.0), (70, 2.0), (80, 2.0), (90, 4.0)];

/// `HyParView`, Section 5.4: how many of the 10,000 nodes have in-degree 5.
pub(super) const FULL_OF_10_000: f64 = 9_980.0;
/// `HyParView`, Table 1.
pub(super) const CLUSTERING: f64 = 0.000_92;
/// `HyParView`, Table 1.
pub(super) const SHORTEST_PATH: f64 = 6.385;
/// `HyParView`, Table 1: the hop count of a broadcast's last delivery.
pub(super) const LAST_HOP: f64 = 9.0;

/// Plumtree, Table 1 and Section 5: the hop count of the last delivery, and the number of messages per
/// broadcast.
pub(super) mod plumtree {
    pub(in crate::sim::experiments) const EAGER_HOPS: f64 = 9.0;
    pub(in crate::sim::experiments) const ONE_SENDER_HOPS: f64 = 10.0;
    pub(in crate::sim::experiments) const ONE_SENDER_OPTIMISED_HOPS: f64 = 8.3;
    pub(in crate::sim::experiments) const MANY_SENDERS_HOPS: f64 = 59.0;
    pub(in crate::sim::experiments) const MANY_SENDERS_OPTIMISED_HOPS: f64 = 17.2;
    pub(in crate::sim::experiments) const EAGER_PAYLOADS: f64 = 39_984.0;
    pub(in crate::sim::experiments) const TREE_PAYLOADS: f64 = 9_999.0;
    pub(in crate::sim::experiments) const TREE_CONTROLS: f64 = 29_987.0;
}

/// Looks up the value for `level`, a percentage of failed nodes, in one of these tables.
pub(super) fn at(table: &[(u64, f64)], level: u64) -> Option<f64> {
    table.iter().find(|entry| entry.0 == level).map(|entry| entry.1)
}

/// Converts a table to points for a plot.
pub(super) fn points(table: &[(u64, f64)]) -> Vec<(f64, f64)> {
    table.iter().map(|&(level, value)| (super::samples::float(level), value)).collect()
}
