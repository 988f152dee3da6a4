//! The command-line options of an overlay: a network in which each server connects to only a few others,
//! chosen by the membership protocol.

use std::time::Duration;

use clap::{Args, ValueEnum};
use ovid_overlay::{Dialect, Options, OptionsError};

/// The protocol between the servers of an overlay.
#[derive(Clone, Copy, Debug, ValueEnum)]
#[value(rename_all = "snake_case")]
pub(crate) enum Wire {
    /// The native ovid protocol
    Own,
    /// The protocol of the Erlang library `gen_hypar`; it supports membership and messages to neighbours, but
    /// no broadcasts and only IPv4
    GenHypar,
}

impl From<Wire> for Dialect {
    fn from(wire: Wire) -> Self {
        match wire {
            Wire::Own => Self::Own,
            Wire::GenHypar => Self::GenHypar,
        }
    }
}

// The option names follow the `HyParView` paper. (This is not a doc comment, because clap would use one as
// the description of any command that includes these options.)
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Overlay options, which must be the same on all servers")]
pub struct OverlayOptions {
    /// The size of the active view: how many servers each one is connected to
    #[arg(long, default_value_t = 5, value_name = "COUNT")]
    active_size: usize,
    /// The size of the passive view: how many other servers each one keeps as replacement neighbours
    #[arg(long, default_value_t = 30, value_name = "COUNT")]
    passive_size: usize,
    /// The active random walk length: how many hops a join announcement travels
    #[arg(long, default_value_t = 6, value_name = "STEPS")]
    arwl: u8,
    /// The passive random walk length: the number of hops left at which a joining server is added to a
    /// passive view
    #[arg(long, default_value_t = 3, value_name = "STEPS")]
    prwl: u8,
    /// How many servers of the active view a shuffle contains
    #[arg(long, default_value_t = 3, value_name = "COUNT")]
    k_active: usize,
    /// How many servers of the passive view a shuffle contains
    #[arg(long, default_value_t = 4, value_name = "COUNT")]
    k_passive: usize,
    /// The interval between the shuffles of a server, in milliseconds
    #[arg(long, default_value_t = 10_000, value_name = "MS")]
    shuffle_period_ms: u64,
    /// The number of early shuffles after a server starts; the interval doubles from one to the next
    /// [default: 6]
    #[arg(long, value_name = "COUNT")]
    early_shuffles: Option<u8>,
    /// The interval between keep-alives, in milliseconds; a neighbour that is silent for three intervals is
    /// considered failed; 0 turns them off [default: 1000]
    #[arg(long, value_name = "MS")]
    keep_alive_ms: Option<u64>,
    /// The request timeout after which another server is tried, in milliseconds
    #[arg(long, default_value_t = 10_000, value_name = "MS")]
    timeout_ms: u64,
    /// How many additional addresses a server remembers, so that it can rejoin after losing both views
    #[arg(long, default_value_t = 256, value_name = "COUNT")]
    memory_size: usize,
    /// The interval between probes for servers that a partition has cut off, in milliseconds; 0 turns them
    /// off
    #[arg(long, default_value_t = 10_000, value_name = "MS")]
    probe_period_ms: u64,
    /// The interval between attempts to replace a slow link by a faster one, in milliseconds; 0 turns them
    /// off
    #[arg(long, default_value_t = 0, value_name = "MS")]
    optimise_period_ms: u64,
}

impl OverlayOptions {
    /// Validates and returns the options.
    pub fn options(&self) -> Result<Options, OptionsError> {
        let options = Options {
            active_size: self.active_size,
            passive_size: self.passive_size,
            arwl: self.arwl,
            prwl: self.prwl,
            k_active: self.k_active,
            k_passive: self.k_passive,
            shuffle_period: Duration::from_millis(self.shuffle_period_ms),
            early_shuffles: self.early_shuffles.unwrap_or(Options::default().early_shuffles),
            keep_alive: self.keep_alive_ms.map_or(Options::default().keep_alive, Duration::from_millis),
            timeout: Duration::from_millis(self.timeout_ms),
            memory_size: self.memory_size,
            probe_period: Duration::from_millis(self.probe_period_ms),
            optimise_period: Duration::from_millis(self.optimise_period_ms),
            dialect: Dialect::Own,
        };
        options.check().map(|()| options)
    }

    /// Whether `--keep-alive-ms` was given.
    pub fn has_keep_alive(&self) -> bool {
        self.keep_alive_ms.is_some()
    }

    /// Whether `--early-shuffles` was given.
    pub fn has_early_shuffles(&self) -> bool {
        self.early_shuffles.is_some()
    }

    /// The value of `--optimise-period-ms`, if all other options have their defaults.
    pub fn only_optimise_period(&self) -> Option<Duration> {
        let options = self.options().ok()?;
        let optimise_period = options.optimise_period;
        (options == Options { optimise_period, ..Options::default() }).then_some(optimise_period)
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Program {
        #[command(flatten)]
        overlay: OverlayOptions,
    }

    #[test]
    fn the_options_have_the_defaults_of_the_agent() {
        let options = Program::parse_from(["ovid"]).overlay.options();
        assert_eq!(options, Ok(Options::default()));
        let invalid = Program::parse_from(["ovid", "--k-active", "9"]).overlay.options();
        assert!(invalid.is_err());
    }
}
