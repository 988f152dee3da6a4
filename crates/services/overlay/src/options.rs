//! The parameters of the membership protocol.

use std::time::Duration;

use thiserror::Error;

/// The parameters of an overlay. They should be the same on every node. Names and defaults follow the
/// `HyParView` paper where possible (Section 5.1, Table 1).
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the active view: the maximum number of neighbours.
    pub active_size: usize,
    /// The size of the passive view: the maximum number of nodes kept as candidates to replace lost
    /// neighbours.
    pub passive_size: usize,
    /// Active random walk length: the initial TTL of a `FORWARDJOIN`.
    pub arwl: u8,
    /// Passive random walk length: the TTL at which a `FORWARDJOIN` adds the joiner to the passive view.
    pub prwl: u8,
    /// The number of ids from the active view in a shuffle (the periodic exchange of ids between two nodes).
    pub k_active: usize,
    /// The number of ids from the passive view in a shuffle.
    pub k_passive: usize,
    /// The interval between a node's shuffles. The first shuffle happens at a random offset.
    pub shuffle_period: Duration,
    /// The number of extra shuffles soon after a node starts. The interval between them doubles until it
    /// reaches `shuffle_period`. Without them, a new node would know few peers, and would be isolated
    /// permanently if its neighbours and its contact all failed together. Not in the paper.
    pub early_shuffles: u8,
    /// The keep-alive period: a link that has been idle for this long carries a `KEEPALIVE`. A peer that is
    /// silent for three periods is considered dead. Zero disables keep-alives, so that only a broken link
    /// reveals a failure.
    pub keep_alive: Duration,
    /// The timeout for a neighbour request, from opening the link to receiving the reply. After a timeout,
    /// the node tries another peer.
    pub timeout: Duration,
    /// The number of addresses kept in addition to the passive view, as a fallback for an isolated node. Not
    /// in the paper.
    pub memory_size: usize,
    /// The interval between probes, which check whether a known node is in another connected component (see
    /// [`Island`](super::Island)). Requires `keep_alive`. Zero disables probes. Not in the paper.
    pub probe_period: Duration,
    /// The interval between attempts to replace a slow link with a faster one, keeping the number of
    /// neighbours constant. Zero disables this. Based on X-BOT (Leitão, Marques, Pereira and Rodrigues, SRDS
    /// 2009).
    pub optimise_period: Duration,
    /// The wire protocol.
    pub dialect: Dialect,
}

/// The wire protocol between nodes. Both dialects follow the same rules, but a feature is disabled if the
/// dialect cannot encode it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// The full protocol: all requests are acknowledged, shuffles are numbered, and islands are detected.
    #[default]
    Own,
    /// The protocol of `gen_hypar` (Erlang, 2012): `JOIN` and `JOINREPLY` are not acknowledged, shuffles are
    /// not numbered, and islands are not detected.
    GenHypar,
}

/// An option with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{name} = {value}: {rule}")]
pub struct OptionsError {
    /// The name of the option.
    pub name: &'static str,
    /// The rejected value.
    pub value: u64,
    /// A description of the allowed values.
    pub rule: &'static str,
}

impl Default for Options {
    fn default() -> Self {
        Self {
            active_size: 5,
            passive_size: 30,
            arwl: 6,
            prwl: 3,
            k_active: 3,
            k_passive: 4,
            shuffle_period: Duration::from_secs(10),
            early_shuffles: 6,
            keep_alive: Duration::from_secs(1),
            timeout: Duration::from_secs(10),
            memory_size: 256,
            probe_period: Duration::from_secs(10),
            optimise_period: Duration::ZERO,
            dialect: Dialect::Own,
        }
    }
}

impl Options {
    /// Checks that all values are within their limits.
    pub fn check(&self) -> Result<(), OptionsError> {
        let limits = [
            ("active_size", self.active_size, 1..=100, "must be between 1 and 100"),
            ("passive_size", self.passive_size, 1..=10_000, "must be between 1 and 10,000"),
            ("k_active", self.k_active, 0..=self.active_size, "at most active_size"),
            (
                "k_passive",
                self.k_passive,
                0..=self.passive_size.min(120),
                "at most passive_size and at most 120",
            ),
            ("prwl", usize::from(self.prwl), 0..=usize::from(self.arwl), "at most arwl"),
            ("early_shuffles", usize::from(self.early_shuffles), 0..=16, "at most 16"),
            ("memory_size", self.memory_size, 0..=100_000, "at most 100,000"),
        ];
        for (name, value, range, rule) in limits {
            if !range.contains(&value) {
                return Err(OptionsError { name, value: value as u64, rule });
            }
        }
        for (name, value) in [("shuffle_period", self.shuffle_period), ("timeout", self.timeout)] {
            if value.is_zero() {
                return Err(OptionsError { name, value: 0, rule: "must be greater than zero" });
            }
        }
        Ok(())
    }

    /// The maximum number of ids in a shuffle, excluding its origin.
    pub fn shuffle_size(&self) -> usize {
        self.k_active + self.k_passive
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_papers_values_are_valid_and_an_error_names_the_option() {
        assert_eq!(Options::default().check(), Ok(()));
        let error =
            Options { k_active: 6, ..Options::default() }.check().expect_err("k_active exceeds active_size");
        assert_eq!(error.to_string(), "k_active = 6: at most active_size");
        assert!(Options { timeout: Duration::ZERO, ..Options::default() }.check().is_err());
        assert!(Options { active_size: 0, ..Options::default() }.check().is_err());
    }
}
