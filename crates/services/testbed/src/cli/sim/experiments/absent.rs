//! Replaces `experiments.rs` in a build without the feature `full`. Only built-in scenarios have experiments.

#![expect(clippy::unnecessary_wraps, reason = "called in the same way in all builds")]

use anyhow::anyhow;
use clap::Args;
use ovid_agent::text::needs_feature;
use ovid_sim::Scenario;

use super::SimArgs;

#[derive(Debug, Args)]
pub struct ExperimentArgs {
    /// Other options declare a conflict with this one, so it must exist.
    #[arg(long, hide = true)]
    experiment: Option<String>,
}

#[derive(Debug)]
pub enum Suite {}

pub(super) fn known(_: &SimArgs, known: Vec<Box<dyn Scenario>>) -> anyhow::Result<Vec<Box<dyn Scenario>>> {
    Ok(known)
}

pub(super) fn run_if_asked(_: &[Suite], args: &SimArgs) -> Option<anyhow::Result<()>> {
    args.experiments.experiment.as_ref().map(|_| Err(anyhow!(needs_feature("experiments", "full"))))
}
