//! The parameters of the membership.

use std::time::Duration;

use thiserror::Error;

/// The parameters of an overlay. They have the names of the paper where it has one, and its values as defaults
/// (Section 5.1, Table 1). They should be the same on every node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of the active view: the most links that a node keeps.
    pub active_size: usize,
    /// The size of the passive view: the most other nodes that can replace a neighbour.
    pub passive_size: usize,
    /// Active random walk length: the number of hops of a forward join.
    pub arwl: u8,
    /// Passive random walk length: a node adds the joiner to its passive view if the forward join has this many hops
    /// left.
    pub prwl: u8,
    /// The number of ids from the active view in a shuffle.
    pub k_active: usize,
    /// The number of ids from the passive view in a shuffle.
    pub k_passive: usize,
    /// The time between two shuffles of a node. The first one comes after a random part of it.
    pub shuffle_period: Duration,
    /// The number of early shuffles, each of which comes after half the time of the next. Without them, a new node
    /// would know few others, and would be isolated for good if its neighbours and its contact died together. Not in
    /// the paper.
    pub early_shuffles: u8,
    /// The longest time without a message on a link; a `KEEPALIVE` is sent if there is nothing else. A peer that is
    /// silent for three times as long counts as dead. Zero turns this off: then only a broken link tells of a death.
    pub keep_alive: Duration,
    /// The time-out of a request, from opening the link to the answer. Then the node asks another one.
    pub timeout: Duration,
    /// The number of addresses kept beyond the passive view, for a node that becomes isolated. Not in the paper.
    pub memory_size: usize,
    /// The time between two probes, by which a node checks whether one that it remembers is in another island (see
    /// [`Island`](super::Island)). It needs `keep_alive`. Zero turns probes off. Not in the paper.
    pub probe_period: Duration,
    /// The time between two attempts to replace a slow link by a faster one; the number of neighbours stays the same.
    /// Zero turns this off. After X-BOT (Leitão, Marques, Pereira and Rodrigues, SRDS 2009).
    pub optimise_period: Duration,
    /// The wire protocol.
    pub dialect: Dialect,
}

/// The wire protocol between nodes. The rules are the same for both; features that the messages have no field for are
/// left out.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Dialect {
    /// The full protocol: all requests are answered, shuffles are numbered, and islands have names.
    #[default]
    Own,
    /// The protocol of `gen_hypar` (Erlang, 2012): `JOIN` and `JOINREPLY` are not answered, shuffles have no number,
    /// and islands have no name.
    GenHypar,
}

/// An option with an invalid value.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("{name} = {value}: {rule}")]
pub struct OptionsError {
    /// The name of the option.
    pub name: &'static str,
    /// Its value.
    pub value: u64,
    /// The values that are allowed.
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
            ("active_size", self.active_size, 1..=100, "a node has 1 to 100 links"),
            ("passive_size", self.passive_size, 1..=10_000, "a node knows 1 to 10,000 others"),
            ("k_active", self.k_active, 0..=self.active_size, "at most active_size"),
            ("k_passive", self.k_passive, 0..=self.passive_size.min(120), "at most passive_size, and 120"),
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
                return Err(OptionsError { name, value: 0, rule: "more than zero" });
            }
        }
        Ok(())
    }

    /// The most ids in a shuffle, without its origin.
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
        let error = Options { k_active: 6, ..Options::default() }.check().expect_err("more than there are");
        assert_eq!(error.to_string(), "k_active = 6: at most active_size");
        assert!(Options { timeout: Duration::ZERO, ..Options::default() }.check().is_err());
        assert!(Options { active_size: 0, ..Options::default() }.check().is_err());
    }
}
