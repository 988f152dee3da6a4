//! Chooses how slowly the services of a Compose project start, and which seeds start them in the same way.
//!
//! Each start costs as much as several seeds, so the first ten seeds have three: one at full speed, one in
//! which every service is slow to open its ports, and a mixed one. Each further ten have a mixed one.

use std::ops::Range;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_cluster::{Pace, log_uniform, micros};
use ovid_images::compose::{Condition, Project, Service};

use crate::file::System;

/// The seeds that start their servers as this one does.
pub(crate) fn seeds_of_start(system: &System, seed: u64) -> Range<u64> {
    let first = seed.wrapping_sub(1) / SEEDS_PER_START * SEEDS_PER_START + 1;
    let own = FIRST_STARTS.into_iter().find(|seeds| seeds.contains(&seed) && limits(system).len() > 1);
    own.unwrap_or(first..first.wrapping_add(SEEDS_PER_START))
}

/// For the first start of each service.
pub(crate) fn of_first_start(system: &System, seed: u64) -> impl Fn(u32, u32) -> Pace + 'static {
    let (limits, seed, usual) = (limits(system), seeds_of_start(system, seed).start, system.longest_start);
    move |id, _| {
        let Some(&(longest, pauses)) = limits.get(&id).filter(|_| limits.len() > 1) else {
            return Pace::default();
        };
        let rng = &mut Rng::new(ovid_engine::hash(&(seed, id)));
        if seed == FIRST_STARTS[0].start {
            Pace::default()
        } else if seed == FIRST_STARTS[1].start {
            Pace { delay: Duration::ZERO, pause: longest.saturating_sub(draw(usual / 4, rng)), pauses }
        } else {
            let delay = if rng.below(2) == 0 { draw(usual, rng) } else { Duration::ZERO };
            Pace { delay, pause: draw(longest, rng), pauses: if rng.below(3) == 0 { 0 } else { pauses } }
        }
    }
}

/// For the starts after faults.
pub(crate) fn of_restarts(system: &System, seed: u64) -> impl Fn(u32, u32) -> Pace + 'static {
    let (limits, longest) = (limits(system), system.longest_start);
    move |id, starts| {
        let rng = &mut Rng::new(ovid_engine::hash(&(seed, id, starts)));
        let is_slow = limits.len() > 1 && limits.contains_key(&id) && rng.below(2) == 0;
        Pace { delay: Duration::ZERO, pause: draw(longest, rng), pauses: is_slow.into() }
    }
}

/// The longest pause of each service, and the number of its pauses.
fn limits(system: &System) -> SortedMap<u32, (Duration, u32)> {
    let Some(project) = system.compose.as_ref().filter(|_| !system.longest_start.is_zero()) else {
        return SortedMap::new();
    };
    let limit = |service: &Service| match awaited_interval(project, service) {
        // Only a check that runs during a pause can pass too early.
        Some(interval) if interval <= INTERVAL_MAX => (system.longest_start + interval, CHECKED_PAUSES),
        _ => (system.longest_start, 1),
    };
    system.servers.iter().filter_map(|it| Some((it.id, limit(it.service.as_ref()?)))).collect()
}

/// The time between the health checks of a service, if all that depend on it wait for those.
fn awaited_interval(project: &Project, service: &Service) -> Option<Duration> {
    let conditions: Vec<_> = project.dependencies_on(&service.name).map(|it| it.condition).collect();
    let is_awaited = !conditions.is_empty() && conditions.iter().all(|&it| it == Condition::Healthy);
    service.container.health.as_ref().filter(|_| is_awaited).map(|it| it.interval)
}

/// In whole milliseconds, and at least an eighth of the longest.
fn draw(longest: Duration, rng: &mut Rng) -> Duration {
    let most = (micros(longest) / 1000).max(1);
    Duration::from_millis(log_uniform(most.div_ceil(8), most, rng))
}

const SEEDS_PER_START: u64 = 10;
const FIRST_STARTS: [Range<u64>; 3] = [1..3, 3..7, 7..11];
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A server may open the port that matters after several others.
const CHECKED_PAUSES: u32 = 3;
