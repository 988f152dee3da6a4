//! Stops a run at a [`Moment`].
//!
//! **Invariant.** A stop moves no clock and reorders nothing, so the run before and after it is the one
//! without it.

use ovid_agent::time::Time;

use super::Engine;
use crate::moment::{Moment, Rule};

#[derive(Clone, Copy)]
pub(super) struct Stop {
    rule: Rule,
    pub(super) host: Option<u32>,
    is_reached: bool,
}

impl Engine {
    /// From this moment on, [`Engine::advance`] does nothing until [`Engine::resume`]. `host` is the number
    /// of [`Moment::host`]. A snapshot leaves the stop out.
    pub fn stop_at(&mut self, moment: &Moment, host: Option<u32>) {
        self.stop = Some(Stop { rule: moment.rule, host, is_reached: false });
    }

    pub fn is_stopped(&self) -> bool {
        self.stop.is_some_and(|stop| stop.is_reached)
    }

    pub fn resume(&mut self) {
        self.stop = None;
    }

    /// Call this at the end of a run that has not stopped. It stops now, unless its moment is later.
    pub fn stop_at_end(&mut self) -> Result<(), String> {
        if self.time_of_stop() > self.now {
            return Err(format!(
                "the run ends at {} s, before the moment of --stop-at. To stop there, use `--stop-at end`",
                seconds(self.now)
            ));
        }
        self.stop_if(|_| true);
        Ok(())
    }

    /// The clock itself stays at the last event before that.
    pub(super) fn time_of_stop(&self) -> Time {
        self.stop.and_then(|stop| stop.rule.time()).map_or(self.now, |time| time.max(self.now))
    }

    /// Whether the run stops before the clock moves to `next`.
    pub(super) fn stops_before(&mut self, next: Time) -> bool {
        self.stop_if(|stop| match stop.rule {
            Rule::Through(time) | Rule::Before(time) => next > time,
            Rule::After(time) => next >= time,
            Rule::End => false,
        })
    }

    /// Gives a host its step, unless the run stops first. Returns whether it did.
    pub(super) fn step_or_stop(&mut self, host: u32) -> bool {
        let now = self.now;
        if self.stop_if(|stop| matches!(stop.rule, Rule::Before(time) if now >= time)) {
            return false;
        }
        self.step(host);
        if let Some(Stop { rule: Rule::After(time), host: named, .. }) = self.stop {
            let ahead = self.running.get(&host).filter(|_| !self.settings.shares_cpu && named == Some(host));
            let end = ahead.map_or(self.now, |process| process.free_at);
            self.stop_if(|_| end >= time);
        }
        true
    }

    fn stop_if(&mut self, is_due: impl FnOnce(Stop) -> bool) -> bool {
        let Some(stop) = &mut self.stop else { return false };
        stop.is_reached |= is_due(*stop);
        stop.is_reached
    }
}

pub(super) fn seconds(time: Time) -> String {
    format!("{:.6}", time.since(Time::ZERO).as_secs_f64())
}
