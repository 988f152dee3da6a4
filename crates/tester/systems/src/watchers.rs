//! Everything that follows the cluster's one stream of [`Step`]s, to find the moments of faults.
//!
//! A planned fault waits for the [`aim`], or for one of the [`countdowns`]. The survey of [`gaps`] lists
//! moments for further runs. The [`trail`] gives each step a [`label`], by which the [`trigger`] of a saved
//! fault is described and recognised. An experiment lists all [`calls`].

pub(crate) mod aim;
pub(crate) mod calls;
pub(crate) mod countdowns;
pub(crate) mod gaps;
pub(crate) mod label;
pub(crate) mod trail;
pub(crate) mod trigger;

use ovid_cluster::{Action, Step, Watcher};
use ovid_engine::Position;

use self::aim::Aim;
use self::calls::Calls;
use self::countdowns::Countdowns;
use self::gaps::Survey;
use self::trail::Trail;

#[derive(Default)]
pub(crate) struct Watchers {
    /// Set during the time for faults, if the run has any.
    pub(crate) aim: Option<Aim>,
    pub(crate) countdowns: Countdowns,
    /// Set from the start of the load, if the run's gaps matter.
    pub(crate) survey: Option<Survey>,
    /// Set from the start of the load, if the run may be saved or is steered by a saved failure.
    pub(crate) trail: Option<Trail>,
    /// Set from the start of the load, if the run is an experiment or may be explained.
    pub(crate) calls: Option<Calls>,
    /// After the latest activity.
    pub(crate) position: Position,
    /// Whether a fault waits for a further step at the present time.
    pub(crate) awaits_step: bool,
    is_past_faults: bool,
}

impl Watchers {
    pub(crate) fn end_time_for_faults(&mut self) {
        self.aim = None;
        self.is_past_faults = true;
    }
}

impl Watcher for Watchers {
    fn needs_activity(&self) -> bool {
        self.aim.is_some() || self.calls.as_ref().is_some_and(|it| it.is_whole) || !self.countdowns.is_empty()
    }

    fn observe(&mut self, step: &Step<'_>) -> bool {
        if let Action::Activity(activity) = step.action {
            self.position = activity.began.after_step(step.at);
        }
        if let Some(calls) = &mut self.calls {
            calls.observe(step, self.position, self.is_past_faults);
        }
        let survey = self.survey.as_mut().filter(|_| !self.is_past_faults);
        let moments = [
            survey.is_some_and(|survey| survey.observe(step)),
            self.trail.as_mut().is_some_and(|trail| trail.observe(step)),
            self.aim.as_mut().is_some_and(|aim| aim.observe(step)),
            self.countdowns.observe(step),
            self.awaits_step,
        ];
        moments.contains(&true)
    }
}
