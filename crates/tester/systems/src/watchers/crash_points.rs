//! Chooses the crash points that a search tries one by one.
//!
//! A planned crash rarely falls between two particular writes of a compaction. So a run lists its servers'
//! steps, and sorts them into classes by the work on the disk that they interrupt. The classes take turns,
//! so that rare work gets as many crashes as common work. The search then repeats the run once for each
//! chosen point, from a snapshot, and crashes the servers there.
//!
//! **Invariant.** Up to its point, such a run makes the same calls of the journal as the seed's own run.

use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_cluster::{Action, Step, hosts};

/// The crash points of one run. A point is named by its nanoseconds since the start of the load.
#[derive(Default)]
pub(crate) struct Survey {
    began: Time,
    servers: SortedMap<u32, Server>,
    points: SortedMap<Class, Vec<u64>>,
    steps: usize,
    /// The run crashes at the first point from this one on, since shrinking moves the points.
    target: Option<u64>,
    /// The server that has reached the target.
    pub(crate) reached: Option<u32>,
    pub(crate) last_to_acknowledge: Option<u32>,
}

#[derive(Default)]
struct Server {
    last_step: Time,
    last_replacement: Option<Time>,
    /// Its uses of the disk since its last message.
    depth: u32,
    /// The points of the class `Stage` since its last message.
    stages: Vec<u64>,
}

/// The contents of messages play no part, because compressed or encrypted ones never repeat.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    /// A write was acknowledged while so many servers were replacing a file.
    Acknowledgement { servers: usize },
    /// A server is about to rename or delete a file.
    Rename,
    /// So many servers have just renamed or deleted a file, and may not have finished the work around that.
    Replacement { servers: usize },
    /// A pause in long work without a message separates two stages of a task in the background.
    Stage,
    /// One of the last stages of such a task, when most is changed but may not be marked as complete.
    LastStage { depth_log: u32 },
    /// Any other use of the disk.
    Disk { depth_log: u32 },
    /// The first message after a use of the disk.
    Message,
    /// Any of these while the system does not serve.
    Recovery,
}

impl Survey {
    pub(crate) fn new(began: Time, target: Option<u64>) -> Self {
        Self { began, target, ..Self::default() }
    }

    /// Returns whether the run must crash now.
    pub(super) fn observe(&mut self, step: &Step<'_>) -> bool {
        match step.action {
            _ if !hosts::is_server(step.host) => false,
            Action::Activity(activity) => {
                self.note_activity(step, activity.disk_use.is_some(), !activity.messages.is_empty())
            }
            Action::Acknowledgement => {
                self.last_to_acknowledge = Some(step.host);
                self.add(step, Class::Acknowledgement { servers: self.replacing(step.at) })
            }
            Action::Replacement => {
                self.servers.entry(step.host).or_default().last_replacement = Some(step.at);
                false
            }
            Action::Assertion(_) | Action::Fault(_) => false,
        }
    }

    fn note_activity(&mut self, step: &Step<'_>, is_using_disk: bool, has_sent: bool) -> bool {
        let servers = self.replacing(step.at);
        let server = self.servers.entry(step.host).or_default();
        let class = if server.last_replacement == Some(step.at) {
            Some(Class::Rename)
        } else if servers > 0 {
            Some(Class::Replacement { servers })
        } else if !is_using_disk {
            (server.depth > 0).then_some(Class::Message)
        } else if server.depth >= STAGE_DEPTH_MIN && step.at.since(server.last_step) >= PAUSE {
            Some(Class::Stage)
        } else {
            Some(Class::Disk { depth_log: server.depth.checked_ilog(4).map_or(0, |log| log + 1) })
        };
        if has_sent {
            for (place, point) in server.stages.drain(..).rev().enumerate() {
                let last = Class::LastStage { depth_log: server.depth.max(STAGE_DEPTH_MIN).ilog2() };
                self.points
                    .entry(if place < LAST_STAGES { last } else { Class::Stage })
                    .or_default()
                    .push(point);
            }
        }
        server.depth = DEPTH_MAX.min(if has_sent { 0 } else { server.depth } + u32::from(is_using_disk));
        server.last_step = step.at;
        self.steps += 1;
        class.is_some_and(|class| self.add(step, class))
    }

    /// The points in the order in which they deserve a crash. Within a class, it favours the late ones or the
    /// early ones, whichever are cheaper to try.
    pub(crate) fn ranking(mut self, favours_late: bool, rng: &mut Rng) -> Vec<u64> {
        let unfinished = self.servers.into_values().flat_map(|server| server.stages);
        self.points.entry(Class::Stage).or_default().extend(unfinished);
        self.points.values_mut().for_each(|points| points.sort_unstable());
        let mut classes: Vec<_> = self.points.into_iter().collect();
        classes.sort_by_key(|(_, points)| points.len());
        let (mut ranking, mut round) = (Vec::new(), 0);
        while classes.iter().any(|(_, points)| !points.is_empty()) {
            for (class, points) in classes.iter_mut().filter(|(_, points)| !points.is_empty()) {
                // No planned crash aims at these, so they get more turns.
                let is_favoured =
                    matches!(class, Class::LastStage { .. } | Class::Acknowledgement { servers: 1.. });
                if is_favoured || round % FAVOURED_TURNS == 0 {
                    let (one, other) = (rng.index(points.len()), rng.index(points.len()));
                    ranking.push(points.remove(if favours_late { one.max(other) } else { one.min(other) }));
                }
            }
            round += 1;
        }
        ranking
    }

    /// Whether none, one or several servers are replacing a file.
    fn replacing(&self, now: Time) -> usize {
        let times = self.servers.values().filter_map(|server| server.last_replacement);
        times.filter(|&last| now.since(last) < REPLACEMENT).take(2).count()
    }

    fn add(&mut self, step: &Step<'_>, class: Class) -> bool {
        let &Step { at, host: server, may_crash, is_recovering, .. } = step;
        let class = if is_recovering { Class::Recovery } else { class };
        let point = at.as_nanos().saturating_sub(self.began.as_nanos());
        if may_crash && self.steps <= STEPS_MAX {
            match class {
                Class::Stage => self.servers.entry(server).or_default().stages.push(point),
                _ => self.points.entry(class).or_default().push(point),
            }
        }
        let is_reached = self.target.take_if(|target| may_crash && *target <= point).is_some();
        if is_reached {
            log::debug!("systems: reached a crash point server={server} point={point} class={class:?}");
            self.reached = Some(server);
        }
        is_reached
    }
}

/// Whether a search tries the crash points of this seed. Reaching them costs a second run, so a few seeds get
/// many points.
pub(crate) fn are_tried(seed: u64) -> bool {
    seed.is_multiple_of(3)
}

/// How long the work around a replaced file is taken to last.
const REPLACEMENT: Duration = Duration::from_millis(50);
const PAUSE: Duration = Duration::from_millis(8);
const LAST_STAGES: usize = 2;
const FAVOURED_TURNS: usize = 8;
const STAGE_DEPTH_MIN: u32 = 8;
const DEPTH_MAX: u32 = 32;
/// The journal records only so much of a run, so later points would have no snapshot near them.
const STEPS_MAX: usize = 50_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_points_of_a_rare_step_come_before_most_others() {
        let mut survey = Survey::new(Time::ZERO, None);
        let action = Action::Acknowledgement;
        let step = |at| Step { at, now: at, host: 1, action, may_crash: true, is_recovering: false };
        for second in 0..1000 {
            for write in 0..if second == 500 { 4 } else { 1 } {
                let at = Time::ZERO + Duration::from_millis(1000 * second + write);
                survey.note_activity(&step(at), true, false);
            }
            let at = Time::ZERO + Duration::from_millis(1000 * second + 5);
            survey.note_activity(&step(at), false, true);
        }
        let ranking = survey.ranking(false, &mut Rng::new(1));
        assert_eq!(ranking.len(), 2003);
        assert!((500_001..=500_003).all(|ms| ranking[..10].contains(&(ms * 1_000_000))));
    }
}
