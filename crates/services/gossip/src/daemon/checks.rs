//! Health checks for this host's services.
//!
//! **Problem.** When a service breaks, every member must learn of it immediately. However, a check whose
//! result does not change must cause no gossip traffic.
//!
//! **State.** Each check has a plan ([`plan`]), its latest result, and a timer. The timer fires when the next
//! run is due, the current run times out, or the TTL expires.
//!
//! **Invariants.** A check has at most one run in progress. A status change is announced immediately. A
//! change to the output alone is announced at most once a minute. Results of an abandoned run are ignored.

mod grpc;
mod http;
mod output;
mod plan;
mod run;
mod thresholds;

use std::collections::VecDeque;
use std::ops::Range;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Conn, NetworkRequest, Work};
use thiserror::Error;

use self::output::tail;
use self::plan::Plan;
use self::run::Run;
use self::thresholds::Streak;
use super::model::{Check, CheckDefinition, Command, Status};

/// All health checks of this host.
///
/// After each call, drain the outputs with [`next_output`](Self::next_output). Call
/// [`timeout`](Self::timeout) when the [`deadline`](Self::deadline) has passed.
#[derive(Debug)]
pub(crate) struct Checks {
    rng: Rng,
    tokens: Range<u64>,
    next_token: u64,
    checks: SortedMap<String, Entry>,
    timers: SortedSet<(Time, String)>,
    /// The id of each running check, keyed by the token of its command, HTTP request or connection.
    running: SortedMap<u64, String>,
    /// The open connections with their tokens.
    conns: SortedMap<Conn, u64>,
    outputs: VecDeque<CheckOutput>,
}

/// An action that the daemon performs on behalf of the checks.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum CheckOutput {
    /// Run a command or HTTP request. Pass its result to [`Checks::computed`].
    Work { token: u64, work: Work },
    /// Open or close a connection. Pass its events to [`Checks::network`].
    Network(NetworkRequest),
    /// Announce a new result to all members. `check` is `None` if the check was deregistered.
    Changed { id: String, check: Option<Check> },
    /// Deregister the service of a check that was critical for too long.
    Command(Command),
}

/// Why a check could not be registered or updated. No state has changed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub(crate) enum CheckError {
    #[error("a check needs an id")]
    NoId,
    #[error("this host already has the maximum of {CHECKS_MAX} checks")]
    TooMany,
    #[error("there is no check {0:?}")]
    Unknown(String),
    #[error("check {0:?} is not a TTL check, so its status cannot be set")]
    NotReported(String),
    /// An invalid field, named as in service files and Consul's API.
    #[error("{field}: {why}")]
    Field { field: &'static str, why: String },
}

/// The state of a TTL check that must survive a restart.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LastReport {
    /// The id of the checked service.
    pub(super) service: String,
    pub(super) status: Status,
    pub(super) output: String,
    /// The time since the TTL last started.
    pub(super) age: Duration,
}

#[derive(Debug)]
struct Entry {
    definition: CheckDefinition,
    plan: Plan,
    streak: Streak,
    check: Check,
    /// The last announced result, and the earliest time at which an output-only change may be announced.
    announced: (Check, Time),
    /// The time at which the next run starts or the TTL expires.
    due: Time,
    run: Option<Run>,
    /// The time at which the service will be deregistered unless the check recovers.
    deregister_at: Option<Time>,
    /// This check's entry in `Checks::timers`.
    timer: Option<Time>,
}

/// The maximum number of checks per host.
pub(crate) const CHECKS_MAX: usize = 4096;
/// The minimum interval between announcements when only the output changes.
const OUTPUT_ANNOUNCE_INTERVAL: Duration = Duration::from_secs(60);
/// A critical service stays registered at least this long, so that a restart of the service does not
/// deregister it.
const DEREGISTER_MIN: Duration = Duration::from_secs(60);

/// Validates a definition as [`Checks::register`] does, but without needing a [`Checks`].
pub(crate) fn validate(definition: &CheckDefinition) -> Result<(), CheckError> {
    if definition.id.is_empty() { Err(CheckError::NoId) } else { Plan::of(&definition.probe).map(drop) }
}

impl Checks {
    /// Creates an empty set of checks. The checks identify their commands, requests and connections with
    /// tokens from the range `tokens`, so nothing else may use that range.
    pub(crate) fn new(tokens: Range<u64>, rng: Rng) -> Self {
        assert!(tokens.end.saturating_sub(tokens.start) > CHECKS_MAX as u64, "too few tokens");
        Self {
            rng,
            next_token: tokens.start,
            tokens,
            checks: SortedMap::new(),
            timers: SortedSet::new(),
            running: SortedMap::new(),
            conns: SortedMap::new(),
            outputs: VecDeque::new(),
        }
    }

    /// Adds a check, or replaces the check with the same id. A replacement keeps the previous status until
    /// its first result, so a healthy service stays healthy when it re-registers.
    pub(super) fn register(&mut self, now: Time, definition: CheckDefinition) -> Result<(), CheckError> {
        if definition.id.is_empty() {
            return Err(CheckError::NoId);
        }
        let plan = if definition.alias.is_some() { Plan::Alias } else { Plan::of(&definition.probe)? };
        let id = definition.id.clone();
        let former = self.checks.get(&id);
        if former.is_none() && self.checks.len() >= CHECKS_MAX {
            return Err(CheckError::TooMany);
        }
        let ttl = plan.ttl();
        if let Some(same) = former.filter(|former| former.definition == definition) {
            // Repeated registration must not postpone the next run.
            let due = ttl.map_or(same.due, |ttl| now + ttl);
            self.change(&id, |entry| entry.due = due);
            return Ok(());
        }
        let former = former.filter(|former| former.definition.service == definition.service);
        let streak = former.map_or(Streak::NEW, |former| former.streak);
        let former = former.map(|former| former.check.clone());
        let (status, output) = former.map_or((definition.status, String::new()), |it| (it.status, it.output));
        let check = Check {
            id: id.clone(),
            name: definition.name.clone(),
            status,
            notes: definition.notes.clone(),
            output,
            service: definition.service.clone(),
            kind: definition.kind().to_owned(),
        };
        let due = now + ttl.unwrap_or_else(|| self.rng.duration(Duration::ZERO, plan.interval()));
        self.remove(&id);
        let announced = (check.clone(), now);
        let mut entry = Entry {
            definition,
            plan,
            streak,
            check: check.clone(),
            announced,
            due,
            run: None,
            deregister_at: None,
            timer: None,
        };
        entry.watch_critical(now);
        self.checks.insert(id.clone(), entry);
        self.change(&id, |_| ());
        self.outputs.push_back(CheckOutput::Changed { id, check: Some(check) });
        Ok(())
    }

    /// Removes a check. Returns `false` if no check has this id.
    pub(crate) fn deregister(&mut self, id: &str) -> bool {
        let existed = self.remove(id);
        if existed {
            self.outputs.push_back(CheckOutput::Changed { id: id.to_owned(), check: None });
        }
        existed
    }

    /// Removes a service's checks, except the ids in `kept`.
    pub(crate) fn deregister_service(&mut self, service: &str, kept: &[&str]) {
        let is_left_out = |(id, entry): &(&String, &Entry)| {
            entry.definition.service == service && !kept.contains(&id.as_str())
        };
        let ids: Vec<String> = self.checks.iter().filter(is_left_out).map(|(id, _)| id.clone()).collect();
        for id in ids {
            self.deregister(&id);
        }
    }

    /// Sets the status of a TTL check and restarts its TTL.
    pub(crate) fn report(
        &mut self,
        now: Time,
        id: &str,
        status: Status,
        output: &str,
    ) -> Result<(), CheckError> {
        let entry = self.checks.get_mut(id).ok_or_else(|| CheckError::Unknown(id.to_owned()))?;
        let ttl = entry.plan.ttl().ok_or_else(|| CheckError::NotReported(id.to_owned()))?;
        entry.due = now + ttl;
        self.set_result(now, id, status, tail(output.as_bytes(), output.len() as u64));
        Ok(())
    }

    /// Sets the status of an alias check.
    pub(super) fn set_alias_result(&mut self, now: Time, id: &str, (status, output): (Status, String)) {
        self.set_result(now, id, status, output::truncated(output));
    }

    pub(super) fn definition(&self, id: &str) -> Option<&CheckDefinition> {
        self.checks.get(id).map(|entry| &entry.definition)
    }

    /// A check's latest result, which may not have been announced yet.
    pub(super) fn result(&self, id: &str) -> Option<&Check> {
        self.checks.get(id).map(|entry| &entry.check)
    }

    pub(super) fn definitions(&self) -> impl Iterator<Item = &CheckDefinition> {
        self.checks.values().map(|entry| &entry.definition)
    }

    /// The state of a TTL check, or `None` if there is no TTL check with this id.
    pub(super) fn last_report(&self, now: Time, id: &str) -> Option<LastReport> {
        let Entry { plan, check, due, .. } = self.checks.get(id)?;
        let age = plan.ttl()?.saturating_sub(due.since(now));
        Some(LastReport {
            service: check.service.clone(),
            status: check.status,
            output: check.output.clone(),
            age,
        })
    }

    /// Restores the state that newly registered TTL checks had before a restart. Call this before
    /// `next_output`, so that the restored status is announced instead of the initial status.
    pub(super) fn restore(&mut self, now: Time, reports: impl IntoIterator<Item = (String, LastReport)>) {
        for (id, LastReport { service, status, output, age }) in reports {
            let Some(entry) = self.checks.get_mut(&id).filter(|entry| entry.check.service == service) else {
                continue;
            };
            let Some(ttl) = entry.plan.ttl() else { continue };
            (entry.check.status, entry.check.output) = (status, output);
            entry.due = now + ttl.saturating_sub(age);
            if age >= ttl && status != Status::Critical {
                (entry.check.status, entry.check.output) = (Status::Critical, entry.expiry_output(ttl));
            }
            entry.announced = (entry.check.clone(), now);
            entry.watch_critical(now);
            self.change(&id, |_| ());
        }
        for output in &mut self.outputs {
            if let CheckOutput::Changed { id, check: Some(check) } = output
                && let Some(entry) = self.checks.get(id)
            {
                check.clone_from(&entry.announced.0);
            }
        }
    }

    /// Takes the next action for the daemon to perform.
    pub(crate) fn next_output(&mut self) -> Option<CheckOutput> {
        self.outputs.pop_front()
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.timers.first().map(|(at, _)| *at)
    }

    /// Fires all expired timers.
    pub(crate) fn timeout(&mut self, now: Time) {
        while let Some((_, id)) = self.timers.first().filter(|(at, _)| *at <= now).cloned() {
            self.on_timer(now, &id);
            self.change(&id, |_| ());
        }
    }

    fn on_timer(&mut self, now: Time, id: &str) {
        let Some(entry) = self.checks.get_mut(id) else { return };
        if entry.deregister_at.take_if(|at| *at <= now).is_some() {
            let command = Command::Deregister { service: entry.definition.service.clone() };
            self.outputs.push_back(CheckOutput::Command(command));
        }
        if entry.run.as_ref().is_some_and(|run| run.limit <= now) {
            self.run_timed_out(now, id);
        } else if entry.run.is_none() && entry.due <= now {
            match entry.plan.ttl() {
                Some(ttl) => {
                    entry.due = now + ttl;
                    if entry.check.status != Status::Critical {
                        let output = entry.expiry_output(ttl);
                        self.set_result(now, id, Status::Critical, output);
                    }
                }
                None if entry.definition.alias.is_some() => entry.due = now + entry.plan.interval(),
                None => self.start(now, id),
            }
        }
        self.announce(now, id);
    }

    /// Stores a result and announces it if necessary.
    fn set_result(&mut self, now: Time, id: &str, status: Status, output: String) {
        let Some(entry) = self.checks.get_mut(id) else { return };
        entry.check.output = output;
        if entry.check.status != status {
            entry.check.status = status;
            entry.watch_critical(now);
        }
        self.announce(now, id);
        self.change(id, |_| ());
    }

    fn announce(&mut self, now: Time, id: &str) {
        let Some(entry) = self.checks.get_mut(id) else { return };
        let (known, _) = &entry.announced;
        if entry.check.status != known.status || entry.announce_at().is_some_and(|at| at <= now) {
            entry.announced = (entry.check.clone(), now + OUTPUT_ANNOUNCE_INTERVAL);
            let check = Some(entry.check.clone());
            self.outputs.push_back(CheckOutput::Changed { id: id.to_owned(), check });
        }
    }

    fn remove(&mut self, id: &str) -> bool {
        self.end_run(id);
        let Some(entry) = self.checks.remove(id) else { return false };
        if let Some(at) = entry.timer {
            self.timers.remove(&(at, id.to_owned()));
        }
        true
    }

    /// Modifies a check and reschedules its timer.
    fn change(&mut self, id: &str, change: impl FnOnce(&mut Entry)) {
        let Some(entry) = self.checks.get_mut(id) else { return };
        change(entry);
        let next = Some(entry.next_timer());
        let former = std::mem::replace(&mut entry.timer, next);
        if former != next {
            if let Some(at) = former {
                self.timers.remove(&(at, id.to_owned()));
            }
            self.timers.extend(next.map(|at| (at, id.to_owned())));
        }
    }
}

impl Entry {
    fn expiry_output(&self, ttl: Duration) -> String {
        let last = &self.check.output;
        let last = if last.is_empty() { String::new() } else { format!("; last output: {last}") };
        format!("no report within {ttl:?}{last}")
    }

    /// The time at which a pending output-only change will be announced.
    fn announce_at(&self) -> Option<Time> {
        let (known, quiet_until) = &self.announced;
        (known.output != self.check.output).then_some(*quiet_until)
    }

    /// Starts or cancels the timer that deregisters a critical service.
    fn watch_critical(&mut self, now: Time) {
        let after = self.definition.deregister_after.filter(|after| !after.is_zero());
        let is_watched = self.check.status == Status::Critical && !self.definition.service.is_empty();
        self.deregister_at = after.filter(|_| is_watched).map(|after| now + after.max(DEREGISTER_MIN));
    }

    fn next_timer(&self) -> Time {
        let next = self.run.as_ref().map_or(self.due, |run| run.limit);
        self.announce_at().into_iter().chain(self.deregister_at).fold(next, Time::min)
    }
}

#[cfg(test)]
mod simulation;
#[cfg(test)]
mod tests;
