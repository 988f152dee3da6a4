//! The phases of the overlay benchmark, in the order in which they run, and their results.

use std::net::TcpStream;
use std::sync::atomic::Ordering;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Context;
use ovid_agent::sorted::{SortedMap, SortedSet};
use rustix::process::Signal;
use serde::Serialize;

use super::Options;
use super::graph::Graph;
use super::listener::{Arrivals, Broadcast, Listener, Signals};
use crate::bench::broadcast::await_messages;
use crate::bench::feed::feed;
use crate::bench::fleet::Fleet;
use crate::bench::latency::{disable_timer_slack, sleep_until};
use crate::bench::master::Master;
use crate::bench::report::milliseconds;
use crate::bench::stats::{Shuffle, as_f64, median, percentile, sorted};
use crate::bench::system::{Ports, System};
use crate::bench::usage::Usage;
use crate::bench::verify::{Expected, push_message};

const MESSAGE_BYTES: usize = 32;
/// How long to let a new grid settle before measuring. In this time, broadcast trees form, late page faults
/// occur and memory is freed.
const SETTLE: Duration = Duration::from_secs(1);
/// A broadcast that has not arrived within this time counts as lost.
const ARRIVAL_TIMEOUT: Duration = Duration::from_secs(20);
/// How long the broadcasts that are sent right after the mass failure may take to reach every survivor.
const HEALING_TIMEOUT: Duration = Duration::from_secs(5);
/// How long the servers' responses to `alive` may take to converge after the mass failure.
const ALIVE_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// The interval for polling a survivor that still reports dead servers as alive.
const ALIVE_POLL_INTERVAL: Duration = Duration::from_millis(10);
const KIB_PER_MIB: f64 = 1024.0;
const SEED: u64 = 0x07_1d;

/// The results of all phases on one grid.
#[derive(Debug)]
pub(super) struct Run {
    pub(super) start: Start,
    pub(super) idle: Idle,
    pub(super) single: Single,
    pub(super) burst: Burst,
    pub(super) failure: Failure,
}

/// The results of the startup phase.
#[derive(Debug, Serialize)]
pub(super) struct Start {
    /// The time from just before the last server is started until every server lists all ids in its response
    /// to the `alive` command.
    pub(super) all_seen_ms: f64,
    /// The average number of links per server after startup.
    pub(super) neighbours_mean: f64,
}

/// The results of the idle phase.
#[derive(Debug, Serialize)]
pub(super) struct Idle {
    /// The CPU use per server, in percent of one core.
    pub(super) cpu_percent: f64,
    /// The wake-up rate per server.
    pub(super) wakeups_per_second: f64,
    /// The memory of the median server, with shared pages counted in full.
    pub(super) resident_mib: f64,
    /// The memory of the median server, with shared pages divided among their processes.
    pub(super) proportional_mib: f64,
    /// The sum of all servers' proportional memory, which is their real footprint.
    pub(super) grid_mib: f64,
}

/// The results of the phase in which the servers take turns to send single broadcasts at a steady rate.
#[derive(Debug)]
pub(super) struct Single {
    /// The latency from each broadcast's due time to its arrival at the last server, sorted.
    pub(super) to_last_ms: Vec<f64>,
    /// The latency from each broadcast's due time to its arrival at each server, sorted.
    pub(super) to_each_ms: Vec<f64>,
    /// The 99th percentile of the delay between a broadcast's due time and when the load generator sent it.
    pub(super) late_ms: f64,
    /// The CPU time of all servers per delivery. This includes the cost of reporting each delivery to the
    /// benchmark.
    pub(super) cpu_ns_per_delivery: f64,
}

/// The results of broadcasting as fast as the servers accept commands.
#[derive(Debug, Serialize)]
pub(super) struct Burst {
    pub(super) millions_per_second: f64,
    pub(super) cpu_ns_per_delivery: f64,
}

/// The results of the simultaneous loss of many servers.
#[derive(Debug, Serialize)]
pub(super) struct Failure {
    pub(super) survivors: f64,
    /// The number of connected components among the survivors right after the kill.
    pub(super) islands: f64,
    /// The time from the first kill until each survivor's broadcast had reached that survivor's connected
    /// component. These broadcasts are sent right after the kills.
    pub(super) connected_ms: f64,
    /// The time from the first kill until those broadcasts had reached all survivors.
    pub(super) all_ms: f64,
    /// The time from the first kill until every survivor reports exactly the survivors as alive.
    pub(super) alive_ms: f64,
    /// The average number of links per survivor at the end.
    pub(super) neighbours_mean: f64,
}

/// A grid that is going through the phases.
struct GridRun<'a> {
    n: usize,
    options: &'a Options,
    ports: Ports,
    fleet: Fleet,
    masters: SortedMap<usize, Master>,
    /// How many messages each server has broadcast.
    sent: Vec<u64>,
}

/// Runs all phases on one grid, and calls `say` with the name of each.
pub(super) fn measure(
    n: usize,
    repeat: usize,
    options: &Options,
    ports: Ports,
    say: &dyn Fn(&str),
) -> anyhow::Result<Run> {
    say("starting");
    let (mut grid, start) = GridRun::begin(n, options, ports)?;
    say("idle");
    let idle = grid.idle()?;
    say("one by one");
    let single = grid.single()?;
    say("pipelined");
    let burst = grid.burst()?;
    say("killing");
    let failure = grid.failure(repeat)?;
    Ok(Run { start, idle, single, burst, failure })
}

impl<'a> GridRun<'a> {
    fn begin(n: usize, options: &'a Options, ports: Ports) -> anyhow::Result<(Self, Start)> {
        let mut fleet = Fleet::new(&System::Overlay, n, ports)?;
        let mut last_exec = Instant::now();
        for id in 0..n {
            last_exec = Instant::now();
            fleet.start(id)?;
        }
        let all: Vec<usize> = (0..n).collect();
        let masters = fleet.await_alive(&all, &all)?;
        let all_seen_ms = milliseconds(last_exec.elapsed());
        let masters = masters.into_iter().enumerate().collect();
        let mut grid = Self { n, options, ports, fleet, masters, sent: vec![0; n] };
        let neighbours_mean = grid.graph()?.degree_mean();
        Ok((grid, Start { all_seen_ms, neighbours_mean }))
    }

    fn idle(&self) -> anyhow::Result<Idle> {
        thread::sleep(SETTLE);
        let before = self.fleet.usage()?;
        let start = Instant::now();
        thread::sleep(Duration::from_secs_f64(self.options.seconds));
        let elapsed = start.elapsed().as_secs_f64();
        let after = self.fleet.usage()?;
        let memory = self.fleet.memory()?;
        let mib = |kib: u64| as_f64(kib) / KIB_PER_MIB;
        let proportional: Vec<f64> = memory.iter().map(|memory| mib(memory.proportional_kib)).collect();
        let resident: Vec<f64> = memory.iter().map(|memory| mib(memory.resident_kib)).collect();
        let server_seconds = elapsed * as_f64(self.n as u64);
        let wakeups = after.voluntary_switches.saturating_sub(before.voluntary_switches);
        Ok(Idle {
            cpu_percent: as_f64(after.cpu_ns.saturating_sub(before.cpu_ns)) / 1e9 / server_seconds * 100.0,
            wakeups_per_second: as_f64(wakeups) / server_seconds,
            resident_mib: median(&resident),
            proportional_mib: median(&proportional),
            grid_mib: proportional.iter().sum(),
        })
    }

    /// Measures single broadcasts. Each server first sends one unmeasured broadcast, which builds its
    /// broadcast tree.
    fn single(&mut self) -> anyhow::Result<Single> {
        let listener = Listener::connect(0..self.n, self.ports)?;
        let usage_before = self.fleet.usage().ok();
        let total = self.n as u64 + self.options.broadcasts;
        let expected = total * (self.n as u64 - 1);
        let (sends, arrivals) =
            self.collect_arrivals(listener, expected, ARRIVAL_TIMEOUT, |grid| grid.send_paced(total))?;
        let cpu = Usage::cpu_between(usage_before, self.fleet.usage().ok());
        self.check_logs()?;
        let mut to_last = Vec::new();
        let mut to_each = Vec::new();
        let mut late = Vec::new();
        for send in &sends[self.n..] {
            let since_due = |(_, at): (usize, Instant)| milliseconds(at.saturating_duration_since(send.due));
            let times: Vec<f64> = arrivals.of(send.broadcast).map(since_due).collect();
            to_last.push(times.iter().copied().fold(0.0, f64::max));
            to_each.extend(times);
            late.push(milliseconds(send.written.saturating_duration_since(send.due)));
        }
        Ok(Single {
            to_last_ms: sorted(&to_last),
            to_each_ms: sorted(&to_each),
            late_ms: percentile(&sorted(&late), 99.0),
            cpu_ns_per_delivery: cpu.map_or(f64::NAN, |cpu| as_f64(cpu) / as_f64(expected)),
        })
    }

    fn send_paced(&mut self, total: u64) -> anyhow::Result<Vec<Sent>> {
        let period = Duration::from_secs_f64(1.0 / self.options.rate);
        disable_timer_slack();
        let mut due = Instant::now() + period;
        let mut sends = Vec::new();
        for (_, sender) in (0..total).zip((0..self.n).cycle()) {
            sleep_until(due);
            let written = Instant::now();
            sends.push(Sent { broadcast: self.broadcast(sender)?, due, written });
            due += period;
        }
        Ok(sends)
    }

    /// Tells all servers at once to broadcast, as fast as they accept the commands.
    fn burst(&mut self) -> anyhow::Result<Burst> {
        let each = self.options.pipelined;
        if each == 0 {
            return Ok(Burst { millions_per_second: f64::NAN, cpu_ns_per_delivery: f64::NAN });
        }
        let load = |sender: usize| {
            let mut load = Vec::new();
            for number in self.sent[sender]..self.sent[sender] + each {
                push_command(&mut load, sender, number);
            }
            load
        };
        let loads: Vec<Vec<u8>> = (0..self.n).map(load).collect();
        for sent in &mut self.sent {
            *sent += each;
        }
        let usage_before = self.fleet.usage().ok();
        let start = Instant::now();
        let streams: Vec<&TcpStream> = self.masters.values().map(Master::stream).collect();
        feed(&streams, &loads).map_err(|error| self.fleet.explain(error.connection, error.into()))?;
        let expected = self.expected();
        for (id, master) in &mut self.masters {
            master.stream().set_nonblocking(false)?;
            await_messages(master, &System::Overlay, &expected)
                .map_err(|error| self.fleet.explain(*id, error))?;
        }
        let seconds = start.elapsed().as_secs_f64();
        let cpu = Usage::cpu_between(usage_before, self.fleet.usage().ok());
        self.check_logs()?;
        let deliveries = as_f64(each * (self.n * self.n) as u64);
        Ok(Burst {
            millions_per_second: deliveries / seconds / 1e6,
            cpu_ns_per_delivery: cpu.map_or(f64::NAN, |cpu| as_f64(cpu) / deliveries),
        })
    }

    /// Kills a fraction of the servers, and tells every survivor to broadcast immediately.
    fn failure(&mut self, repeat: usize) -> anyhow::Result<Failure> {
        let mut victims: Vec<usize> = (0..self.n).collect();
        Shuffle::new(SEED + repeat as u64).shuffle(&mut victims);
        let survivors = victims.split_off(self.n * usize::from(self.options.killed_percent) / 100);
        let survivors: SortedSet<usize> = survivors.into_iter().collect();
        let islands = self.graph()?.islands(&survivors);
        let listener = Listener::connect(survivors.iter().copied(), self.ports)?;
        let expected = (survivors.len() * (survivors.len() - 1)) as u64;
        let ((start, alive_ms), arrivals) =
            self.collect_arrivals(listener, expected, HEALING_TIMEOUT, |grid| {
                grid.kill(&victims, &survivors)
            })?;
        let broadcasts: Vec<Broadcast> = survivors.iter().map(|&id| (id, self.sent[id] - 1)).collect();
        let mut failure = Failure {
            survivors: as_f64(survivors.len() as u64),
            islands: as_f64(islands.len() as u64),
            connected_ms: 0.0,
            all_ms: 0.0,
            alive_ms,
            neighbours_mean: 0.0,
        };
        for broadcast in broadcasts {
            let island = islands.iter().find(|island| island.contains(&broadcast.0));
            for (server, at) in arrivals.of(broadcast) {
                let took = milliseconds(at.saturating_duration_since(start));
                failure.all_ms = failure.all_ms.max(took);
                if island.is_some_and(|island| island.contains(&server)) {
                    failure.connected_ms = failure.connected_ms.max(took);
                }
            }
        }
        anyhow::ensure!(
            failure.all_ms <= milliseconds(HEALING_TIMEOUT),
            "the broadcasts sent right after the kill took {:.0} ms to reach all survivors",
            failure.all_ms
        );
        self.check_logs()?;
        failure.neighbours_mean = self.graph()?.degree_mean();
        Ok(failure)
    }

    /// Kills the victims, makes each survivor broadcast, and polls `alive` until every survivor lists exactly
    /// the survivors. Returns the time of the first kill, and the milliseconds from then until the polling
    /// ended.
    fn kill(&mut self, victims: &[usize], survivors: &SortedSet<usize>) -> anyhow::Result<(Instant, f64)> {
        let start = Instant::now();
        for &id in victims {
            self.fleet.group(id)?.signal(Signal::KILL)?;
        }
        for &id in survivors {
            self.broadcast(id)?;
        }
        for &id in victims {
            self.fleet.kill(id);
            self.masters.remove(&id);
        }
        for (&id, master) in &mut self.masters {
            await_alive(master, survivors, start + ALIVE_TIMEOUT)
                .map_err(|error| self.fleet.explain(id, error))?;
        }
        Ok((start, milliseconds(start.elapsed())))
    }

    /// Runs `act` while listening, then waits up to `timeout` for the `expected` number of deliveries that
    /// `act` causes.
    fn collect_arrivals<R>(
        &mut self,
        listener: Listener,
        expected: u64,
        timeout: Duration,
        act: impl FnOnce(&mut Self) -> anyhow::Result<R>,
    ) -> anyhow::Result<(R, Arrivals)> {
        let signals = Signals::default();
        thread::scope(|scope| {
            let listening = scope.spawn(|| {
                let arrivals = listener.listen(&signals);
                signals.stop.store(true, Ordering::Relaxed);
                arrivals
            });
            let done = act(self);
            let deadline = Instant::now() + timeout;
            let count = || signals.deliveries.load(Ordering::Relaxed);
            while done.is_ok()
                && count() < expected
                && !signals.stop.load(Ordering::Relaxed)
                && Instant::now() < deadline
            {
                thread::sleep(POLL_INTERVAL);
            }
            let arrived = count();
            signals.stop.store(true, Ordering::Relaxed);
            // Report the listener's error first, since it explains the other failures.
            let arrivals = listening.join().expect("the listener does not panic")?;
            let done = done?;
            anyhow::ensure!(
                arrived >= expected,
                "{arrived} of {expected} deliveries arrived within {} s: broadcasts were lost or are still \
                 in flight",
                timeout.as_secs()
            );
            Ok((done, arrivals))
        })
    }

    /// Makes one server broadcast one message.
    fn broadcast(&mut self, sender: usize) -> anyhow::Result<Broadcast> {
        let number = self.sent[sender];
        let mut command = Vec::new();
        push_command(&mut command, sender, number);
        let master =
            self.masters.get_mut(&sender).with_context(|| format!("server {sender} has no master"))?;
        master.write(&command).map_err(|error| self.fleet.explain(sender, error))?;
        self.sent[sender] += 1;
        Ok((sender, number))
    }

    fn graph(&mut self) -> anyhow::Result<Graph> {
        Graph::ask(&mut self.masters, self.ports.link_base)
    }

    fn expected(&self) -> Expected {
        Expected { counts: self.sent.clone(), bytes: MESSAGE_BYTES }
    }

    /// Checks that every running server's message log has each sent message exactly once, in its sender's
    /// order.
    fn check_logs(&mut self) -> anyhow::Result<()> {
        let expected = self.expected();
        for (&id, master) in &mut self.masters {
            let log = master.log().map_err(|error| self.fleet.explain(id, error))?;
            expected
                .check(&log)
                .with_context(|| format!("incorrect message log on server {id} of {}", self.n))?;
        }
        Ok(())
    }
}

/// One of the single broadcasts that are sent at a steady rate.
struct Sent {
    broadcast: Broadcast,
    due: Instant,
    written: Instant,
}

fn push_command(to: &mut Vec<u8>, sender: usize, number: u64) {
    to.extend_from_slice(b"broadcast ");
    push_message(to, sender, number, MESSAGE_BYTES);
    to.push(b'\n');
}

fn await_alive(master: &mut Master, expected: &SortedSet<usize>, deadline: Instant) -> anyhow::Result<()> {
    loop {
        let alive = master.alive()?;
        if alive.iter().eq(expected) {
            return Ok(());
        }
        anyhow::ensure!(Instant::now() < deadline, "it reports {alive:?} alive instead of {expected:?}");
        thread::sleep(ALIVE_POLL_INTERVAL);
    }
}
