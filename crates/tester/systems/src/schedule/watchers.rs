//! Everything that follows the cluster's one stream of [`Step`]s, to find the moments of faults.
//!
//! A step's activity consists of [`calls`], and each has a [`label`]. A planned fault waits for the [`aim`],
//! or for one of the [`countdowns`]. The survey of [`gaps`] lists moments for further runs. The [`trail`]
//! keeps the latest labels, by which the [`trigger`] of a saved fault is described and recognised. Both treat
//! the hosts with the same [`roles`] alike.

pub(crate) mod aim;
pub(crate) mod calls;
pub(crate) mod countdowns;
pub(crate) mod gaps;
pub(crate) mod label;
pub(crate) mod roles;
pub(crate) mod trail;
pub(crate) mod trigger;

use ovid_cluster::{Action, Kind, Step, Watcher};
use ovid_engine::Position;

use self::aim::Aim;
use self::calls::{Call, Calls};
use self::countdowns::Countdowns;
use self::gaps::Survey;
use self::trail::Trail;
use super::exact::ExactFault;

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
    /// The faults that have begun since the start, with the durations that they have got.
    pub(crate) begun: Vec<ExactFault>,
    /// The server whose client has seen the latest write succeed.
    pub(crate) last_to_acknowledge: Option<u32>,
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
        let mut calls = Vec::new();
        match step.action {
            Action::Activity(activity) => {
                self.position = activity.began.after_step(step.at);
                if self.calls.is_some() || self.survey.is_some() || self.trail.is_some() {
                    calls = Call::all_of(step.host, activity, self.position, self.is_past_faults);
                }
            }
            Action::Fault(fault) if fault.kind != Kind::ClockSkew => {
                self.begun.push(ExactFault { start: self.position.at(step.at), fault: fault.clone() });
            }
            Action::Acknowledgement => self.last_to_acknowledge = Some(step.host),
            _ => {}
        }
        let survey = self.survey.as_mut().filter(|_| !self.is_past_faults);
        let moments = [
            survey.is_some_and(|survey| survey.observe(step, &calls)),
            self.trail.as_mut().is_some_and(|trail| trail.observe(step, &calls)),
            self.aim.as_mut().is_some_and(|aim| aim.observe(step)),
            self.countdowns.observe(step),
            self.awaits_step,
        ];
        if let Some(list) = &mut self.calls {
            list.add(calls);
        }
        moments.contains(&true)
    }
}
