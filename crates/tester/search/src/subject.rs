//! What a session tests, and the cases in which it does so.

use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_engine::Engine;

use super::case::Case;
use super::recording::Recording;
use super::visit::{Agent, Visit};
use crate::case::Choices;
use crate::excerpt::Excerpt;
use crate::progress::Pace;
use crate::report::Report;

/// Runs cases in the engine: the nodes of a Maelstrom test, or the system or suite of `ovid test`.
pub trait Subject: Sync {
    /// What it knows about a run beyond the [`Recording`].
    type Evidence: Send + Sync;
    /// How a case's faults differ from those that its seed plans. The default is that they do not.
    type Schedule: Clone + Default + Send + Sync;

    fn choices(&self) -> Choices;

    /// Judges a recorded run again, for people.
    fn report(&self, recording: &Recording<Self::Evidence, Self::Schedule>) -> Report;

    /// Executes the trial. `goes_on` gets the time, and the time since the start of the load, and can
    /// abandon the run.
    fn record(
        &self,
        trial: Trial<'_, Self::Schedule>,
        goes_on: &mut dyn FnMut(Time, Duration) -> bool,
    ) -> anyhow::Result<Recording<Self::Evidence, Self::Schedule>>;

    /// Drops what the calling thread has kept from its runs.
    fn forget(&self) {}
}

/// One execution of a case.
pub struct Trial<'a, F = ()> {
    pub case: Case<F>,
    /// A folder for its files, which does not exist yet.
    pub folder: &'a Path,
    /// Set when the user has interrupted the command.
    pub stop: &'a Arc<AtomicBool>,
    /// Whether it is one of many, which may share a snapshot. Otherwise it must run from the start.
    pub has_successors: bool,
    /// Set if only a part of the run is needed. Such a trial has successors.
    pub excerpt: Option<&'a Excerpt>,
    /// Whether it writes a log of system calls into its folder. Such a trial has no successors.
    pub logs_calls: bool,
    pub agent: Option<Agent>,
    /// Such a trial has no successors.
    pub visit: Option<&'a Arc<Visit>>,
    pub pace: Option<Pace>,
}

impl<F> Trial<'_, F> {
    /// Call this on a new engine, before any program starts.
    pub fn prepare(&self, engine: &mut Engine) -> anyhow::Result<()> {
        if let Some((host, debugger)) = self.agent {
            engine.load_agent(host, debugger);
        }
        self.visit.map_or(Ok(()), |visit| visit.begin(engine))
    }
}
