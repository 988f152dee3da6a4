//! Chooses which seeds start their servers in the same way, and how slowly the services of a Compose project
//! start.
//!
//! A start has random choices and races of its own, and ten starts find a bug of one start in five with a
//! chance of 89 %. So a seed normally has its own. The first start of an image often initialises a database,
//! so containers have one start for two seeds. Without servers there is little to vary, and ten seeds share
//! one. The first start of a Compose project is at full speed, in the second every service is slow to open
//! its ports, and the others are mixed.

use std::ops::Range;
use std::time::Duration;

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_cluster::{Pace, log_uniform, micros};
use ovid_images::compose::{Condition, Project, Service};

use crate::file::System;

/// The seeds that start their servers as this one does. A quick test with two seeds pays for one start.
pub(crate) fn seeds_of_start(system: &System, seed: u64) -> Range<u64> {
    let count = if !has_start(system) {
        SEEDS_WITHOUT_START
    } else if matches!(seed, 1 | 2) || system.servers.iter().any(|it| it.container.is_some()) {
        2
    } else {
        1
    };
    let first = (seed.wrapping_sub(1) / count * count).wrapping_add(1);
    first..first.wrapping_add(count)
}

/// The first of those seeds, if any server starts before the test.
pub(crate) fn start_of(system: &System, seed: u64) -> Option<u64> {
    has_start(system).then(|| seeds_of_start(system, seed).start)
}

fn has_start(system: &System) -> bool {
    !system.layout.start_order.is_empty()
}

/// For the first start of each service.
pub(crate) fn of_first_start(system: &System, seed: u64) -> impl Fn(u32, u32) -> Pace + 'static {
    let (limits, seed, usual) = (limits(system), seeds_of_start(system, seed).start, system.longest_start);
    move |id, _| {
        let Some(&(longest, pauses)) = limits.get(&id).filter(|_| limits.len() > 1) else {
            return Pace::default();
        };
        let rng = &mut Rng::new(ovid_engine::hash(&(seed, id)));
        if seed == FAST_START {
            Pace::default()
        } else if seed == SLOW_START {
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

const SEEDS_WITHOUT_START: u64 = 10;
const FAST_START: u64 = 1;
const SLOW_START: u64 = 3;
const INTERVAL_MAX: Duration = Duration::from_secs(10);
/// A server may open the port that matters after several others.
const CHECKED_PAUSES: u32 = 3;
