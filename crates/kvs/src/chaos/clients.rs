//! The workload. Each client is a thread that sends one command at a time to its own client agent, which
//! forwards the command to the store. All client agents run in one box (server process).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, anyhow, ensure};
use crossbeam_channel::Sender;
use ovid_agent::rng::Rng;
use ovid_sim::linear::{RegisterInput, RegisterOutput};
use ovid_testbed::bench::master::Master;
use ovid_testbed::chaos::Options;
use ovid_testbed::chaos::workers::Workers;

use super::grid::Grid;
use super::recorder::Event;
use crate::refusals::Refusals;

/// The threads of all clients.
#[derive(Debug)]
pub struct Clients {
    workers: Workers,
}

impl Clients {
    /// Connects and starts all clients. They report their operations to `events`.
    pub fn start(grid: &Grid, options: &Options, events: &Sender<Event>) -> anyhow::Result<Self> {
        Self::start_with(grid, options, events, 0, &Arc::default())
    }

    /// Like [`Clients::start`]. Each value gets `padding_bytes` more, and `refusals` sees every reply.
    pub(super) fn start_with(
        grid: &Grid,
        options: &Options,
        events: &Sender<Event>,
        padding_bytes: usize,
        refusals: &Arc<Mutex<Refusals>>,
    ) -> anyhow::Result<Self> {
        let mut seeds = Rng::new(options.seed ^ CLIENTS_SEED);
        let mut workers = Workers::default();
        for number in 0..options.clients {
            let session = attach(grid.clients_control(), &Grid::client_name(number))
                .map_err(|error| grid.explain(error))?;
            let client = Client {
                number,
                all: options.clients,
                session,
                rng: seeds.fork(),
                interval: Duration::from_secs(1) / options.rate.max(1),
                begun: Instant::now(),
                written: 0,
                padding: ".".repeat(padding_bytes),
                events: events.clone(),
                refusals: Arc::clone(refusals),
            };
            workers.spawn(&format!("client {number}"), |ending| client.work(ending))?;
        }
        Ok(Self { workers })
    }

    /// Stops all clients after a final read of every key.
    pub fn finish(self) -> anyhow::Result<()> {
        self.workers.finish()
    }
}

struct Client {
    number: usize,
    all: usize,
    session: Master,
    rng: Rng,
    /// The minimum time between two commands.
    interval: Duration,
    begun: Instant,
    /// The number of values written, which makes each value unique.
    written: u64,
    /// Appended to each value in the store, but left out of the history.
    padding: String,
    events: Sender<Event>,
    refusals: Arc<Mutex<Refusals>>,
}

impl Client {
    fn work(mut self, ending: &AtomicBool) -> anyhow::Result<()> {
        while !ending.load(Ordering::Relaxed) {
            let next = Instant::now() + self.interval;
            let (key, input) = self.next_command();
            self.ask(key, input)?;
            thread::sleep(next.saturating_duration_since(Instant::now()));
        }
        // Finally, read every key once, with the keys divided among the clients. All servers are healthy now,
        // so a read that never succeeds is a bug in the store.
        for generation in 0..=self.generation() {
            for number in 0..KEYS {
                if (generation * KEYS + number) % (self.all as u64) == self.number as u64 {
                    self.final_read(&key_of(generation, number))?;
                }
            }
        }
        Ok(())
    }

    /// Picks a random command. Each key is used heavily for a short time and rarely afterwards, so that its
    /// history stays short enough to check.
    fn next_command(&mut self) -> (String, RegisterInput) {
        let now = self.generation();
        let generation = if self.rng.below(10) == 0 { self.rng.below(now + 1) } else { now };
        let key = key_of(generation, self.rng.below(KEYS));
        let input = match self.rng.below(20) {
            0..9 => {
                self.written += 1;
                RegisterInput::Put(format!("{}-{}", self.number, self.written))
            }
            9..18 => RegisterInput::Get,
            _ => RegisterInput::Delete,
        };
        (key, input)
    }

    fn generation(&self) -> u64 {
        self.begun.elapsed().as_secs() / GENERATION_SECONDS
    }

    fn final_read(&mut self, key: &str) -> anyhow::Result<()> {
        let limit = Instant::now() + READ_TIMEOUT;
        while self.ask(key.to_owned(), RegisterInput::Get)?.is_none() {
            ensure!(
                Instant::now() < limit,
                "all servers are running and connected, but {key} could not be read within {} s",
                READ_TIMEOUT.as_secs()
            );
        }
        Ok(())
    }

    /// Sends a command and waits for the response. Returns `None` if the outcome is unknown.
    fn ask(&mut self, key: String, input: RegisterInput) -> anyhow::Result<Option<RegisterOutput>> {
        let command = match &input {
            RegisterInput::Put(value) => format!("put {key} {value}"),
            RegisterInput::Get => format!("get {key}"),
            RegisterInput::Delete => format!("delete {key}"),
        };
        let padding = if matches!(input, RegisterInput::Put(_)) { self.padding.as_str() } else { "" };
        let padded = format!("{command}{padding}");
        self.record(Event::Called { client: self.number, key, input, at: Instant::now() })?;
        let answer = self.session.ask(&padded)?;
        let answer = String::from_utf8_lossy(&answer);
        let answer = answer.strip_suffix(&self.padding).unwrap_or(&answer);
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner).observe(&command, answer);
        let output = RegisterOutput::of_answer(answer);
        let known = output.is_some() || answer.starts_with("unknown ") || answer.starts_with("error ");
        ensure!(known, "unexpected response {answer:?} to {command:?}");
        self.record(Event::Returned { client: self.number, output: output.clone(), at: Instant::now() })?;
        Ok(output)
    }

    fn record(&self, event: Event) -> anyhow::Result<()> {
        self.events.send(event).map_err(|_| anyhow!("the recorder's thread exited unexpectedly"))
    }
}

/// Connects to the clients' box, retrying until the box is listening, and attaches the connection to `agent`.
fn attach(control: SocketAddr, agent: &str) -> anyhow::Result<Master> {
    let limit = Instant::now() + CONNECT_TIMEOUT;
    let mut session = loop {
        match Master::connect_to(control) {
            Ok(session) => break session,
            Err(error) if Instant::now() > limit => {
                return Err(error)
                    .with_context(|| format!("cannot connect to the clients' box at {control}"));
            }
            Err(_) => thread::sleep(POLL_INTERVAL),
        }
    };
    let answer = session.ask(&format!("attach {agent}"))?;
    let answer = String::from_utf8_lossy(&answer);
    ensure!(answer == format!("attached {agent}"), "unexpected response {answer:?} to attach {agent}");
    Ok(session)
}

fn key_of(generation: u64, number: u64) -> String {
    format!("k{generation}-{number}")
}

/// The number of keys in a generation, which is the set of keys that are used heavily at the same time.
const KEYS: u64 = 4;
/// How long each generation of keys is used heavily.
const GENERATION_SECONDS: u64 = 2;
const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The timeout for reading a key once all servers are healthy.
const READ_TIMEOUT: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Mixed into the seed so that the clients and the faults use different random streams.
const CLIENTS_SEED: u64 = 0x00c1_1e17;
