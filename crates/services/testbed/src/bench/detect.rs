//! The failure detection benchmark: how long the other servers take to drop a killed or frozen server from
//! their response to the `alive` command, and to list a resumed server again.

use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use rustix::process::Signal;
use serde_json::json;

use super::fleet::Fleet;
use super::master::Master;
use super::report::{Progress, Report, milliseconds};
use super::stats::{Shuffle, median, range};
use super::system::{Ports, System};
use super::{Setup, require};

const SEED: u64 = 0x07_1d;
const KILL_POLL_INTERVAL: Duration = Duration::from_millis(1);
const STOP_POLL_INTERVAL: Duration = Duration::from_millis(5);
/// A change that is not detected within this time counts as missed.
const DETECTION_TIMEOUT: Duration = Duration::from_secs(20);
/// The maximum random delay before each fault, which keeps the faults out of phase with the periodic
/// heartbeats.
const JITTER_MS_MAX: u64 = 600;

/// How many faults to inject.
#[derive(Debug, Clone)]
pub(crate) struct Options {
    /// How many times a server is killed.
    pub kills: usize,
    /// How many times a server is frozen and resumed.
    pub stops: usize,
}

/// The signal sent to a server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Kill,
    Stop,
    Continue,
}

impl Event {
    const ALL: [Self; 3] = [Self::Kill, Self::Stop, Self::Continue];

    fn name(self) -> &'static str {
        match self {
            Self::Kill => "SIGKILL until gone everywhere",
            Self::Stop => "SIGSTOP until gone everywhere",
            Self::Continue => "SIGCONT until back everywhere",
        }
    }
}

struct Sample {
    event: Event,
    victim: usize,
    took: Duration,
    /// The time from the start of the previous polling round until the change was seen. It bounds the
    /// measurement error.
    resolution: Duration,
}

/// Measures each system at each grid size, starting a fresh grid every time.
pub(crate) fn run(setup: &Setup, options: &Options) -> (Report, anyhow::Result<()>) {
    let head = ["servers", "system", "event", "samples", "median ms", "worst ms", "resolution ms"];
    let facts = json!({"kills": options.kills, "stops": options.stops, "seed": SEED});
    let mut report = Report::new("detect", setup, facts, &head);
    let outcome = measure_all(setup, options, &mut report);
    (report, outcome)
}

fn measure_all(setup: &Setup, options: &Options, report: &mut Report) -> anyhow::Result<()> {
    let progress = Progress::new(setup.servers.len() * setup.systems.len() * (options.kills + options.stops));
    for &n in &setup.servers {
        require(
            n >= 2,
            format!("a grid of {n} has no server that could detect a failure; --servers must be at least 2"),
        )?;
        for system in &setup.systems {
            progress.say(format!("{n} servers, {}", system.name()));
            let samples = measure(system, n, options, setup.ports, &progress)?;
            for event in Event::ALL {
                tabulate(n, system, event, &samples, report);
            }
        }
    }
    report.note(
        "each time runs from the signal until every server's response to `alive` omits the signalled server \
         (gone) or lists it again (back); the servers are polled in turn, every 1 ms after a kill and \
         otherwise every 5 ms; resolution: the median time since the previous polling round"
            .to_owned(),
    );
    Ok(())
}

fn tabulate(n: usize, system: &System, event: Event, samples: &[Sample], report: &mut Report) {
    let samples: Vec<&Sample> = samples.iter().filter(|sample| sample.event == event).collect();
    if samples.is_empty() {
        return;
    }
    report.samples.extend(samples.iter().map(|sample| {
        json!({
            "servers": n, "system": system.name(), "event": event.name(), "victim": sample.victim,
            "milliseconds": milliseconds(sample.took), "resolution_milliseconds": milliseconds(sample.resolution),
        })
    }));
    let times: Vec<f64> = samples.iter().map(|sample| milliseconds(sample.took)).collect();
    let resolutions: Vec<f64> = samples.iter().map(|sample| milliseconds(sample.resolution)).collect();
    report.table.push(vec![
        n.to_string(),
        system.name().to_owned(),
        event.name().to_owned(),
        samples.len().to_string(),
        format!("{:.1}", median(&times)),
        format!("{:.1}", range(&times).1),
        format!("{:.1}", median(&resolutions)),
    ]);
}

fn measure(
    system: &System,
    n: usize,
    options: &Options,
    ports: Ports,
    progress: &Progress,
) -> anyhow::Result<Vec<Sample>> {
    let (fleet, masters) = Fleet::launch(system, n, ports)?;
    let mut grid = Grid { fleet, masters, random: Shuffle::new(SEED) };
    let mut samples = Vec::new();
    for repeat in 0..options.kills {
        samples.push(grid.kill(n - 1 - repeat % n)?);
        progress.step();
    }
    for repeat in 0..options.stops {
        samples.extend(grid.stop_and_continue(n - 1 - repeat % n)?);
        progress.step();
    }
    Ok(samples)
}

/// A grid in which one server at a time is made to fail.
struct Grid {
    fleet: Fleet,
    masters: Vec<Master>,
    random: Shuffle,
}

impl Grid {
    /// Kills a server, and restarts it once all others have noticed.
    fn kill(&mut self, victim: usize) -> anyhow::Result<Sample> {
        self.desynchronize();
        let others = self.all_but(victim);
        let start = Instant::now();
        self.fleet.group(victim)?.signal(Signal::KILL)?;
        let (took, resolution) = self.await_view(&others, &others, start, KILL_POLL_INTERVAL)?;
        self.fleet.kill(victim);
        self.fleet.start(victim)?;
        let all: Vec<usize> = (0..self.fleet.n()).collect();
        let mut restarted = self.fleet.await_alive(&[victim], &all)?;
        self.masters[victim] = restarted.pop().context("the restarted server has a master")?;
        self.await_view(&all, &all, Instant::now(), STOP_POLL_INTERVAL)?;
        Ok(Sample { event: Event::Kill, victim, took, resolution })
    }

    /// Freezes a server until all others have noticed. Then resumes it and waits until every server,
    /// including the resumed one, reports all servers as alive.
    fn stop_and_continue(&mut self, victim: usize) -> anyhow::Result<[Sample; 2]> {
        self.desynchronize();
        let others = self.all_but(victim);
        let start = Instant::now();
        self.fleet.group(victim)?.signal(Signal::STOP)?;
        let (took, resolution) = self.await_view(&others, &others, start, STOP_POLL_INTERVAL)?;
        let stop = Sample { event: Event::Stop, victim, took, resolution };

        let all: Vec<usize> = (0..self.fleet.n()).collect();
        let start = Instant::now();
        self.fleet.group(victim)?.signal(Signal::CONT)?;
        let (took, resolution) = self.await_view(&all, &all, start, STOP_POLL_INTERVAL)?;
        Ok([stop, Sample { event: Event::Continue, victim, took, resolution }])
    }

    /// Polls the servers `ids` in rounds until each has reported exactly `expected` as alive. An untimed
    /// final round confirms that no answer has reverted. Returns the detection time, measured from `start`,
    /// and its resolution, which is the time spanned by the last two timed rounds.
    fn await_view(
        &mut self,
        ids: &[usize],
        expected: &[usize],
        start: Instant,
        interval: Duration,
    ) -> anyhow::Result<(Duration, Duration)> {
        let mut pending = ids.to_vec();
        let mut last_round = start;
        loop {
            let round = Instant::now();
            pending = self.poll_round(&pending, expected)?;
            let (took, resolution) = (start.elapsed(), last_round.elapsed());
            if pending.is_empty() {
                pending = self.poll_round(ids, expected)?;
            }
            let Some(&id) = pending.first() else { return Ok((took, resolution)) };
            if took > DETECTION_TIMEOUT {
                let error =
                    anyhow::anyhow!("it does not report {expected:?} alive, {took:.0?} after the change");
                return Err(self.fleet.explain(id, error));
            }
            last_round = round;
            thread::sleep(interval);
        }
    }

    /// Polls each of `ids` once, and returns the ids whose answer differs from `expected`.
    fn poll_round(&mut self, ids: &[usize], expected: &[usize]) -> anyhow::Result<Vec<usize>> {
        let mut different = Vec::new();
        for &id in ids {
            let alive = self.masters[id].alive().map_err(|error| self.fleet.explain(id, error))?;
            if alive != expected {
                different.push(id);
            }
        }
        Ok(different)
    }

    fn all_but(&self, victim: usize) -> Vec<usize> {
        (0..self.fleet.n()).filter(|&id| id != victim).collect()
    }

    fn desynchronize(&mut self) {
        thread::sleep(Duration::from_millis(self.random.below(JITTER_MS_MAX)));
    }
}
