//! The workload. Each client is a thread that sends one command at a time to its own client agent, which
//! forwards the command to the store. All client agents run in one box (server process). Half of the clients
//! use the servers' HTTP client ports instead, and also send compare-and-swap requests.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use crossbeam_channel::Sender;
use ovid_agent::rng::Rng;
use ovid_sim::linear::RegisterOutput;
use ovid_testbed::bench::master::Master;
use ovid_testbed::chaos::Options;
use ovid_testbed::chaos::workers::Workers;

use super::grid::Grid;
use super::recorder::Event;
use crate::http_client::Connection;
use crate::refusals::Refusals;
use crate::workload::{Call, HttpUser};

/// The threads of all clients.
#[derive(Debug)]
pub(crate) struct Clients {
    workers: Workers,
}

impl Clients {
    /// Connects and starts all clients. `ports` are the HTTP client ports. Values in text commands are padded
    /// by `padding_bytes`, and every reply is also recorded in `refusals`.
    #[expect(clippy::needless_pass_by_value, reason = "the recorder ends when the last clone is dropped")]
    pub(super) fn start(
        grid: &Grid,
        options: &Options,
        events: Sender<Event>,
        ports: &[SocketAddr],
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
                http: (number % 2 == 1 && !ports.is_empty()).then(|| Http {
                    ports: ports.iter().map(|at| (*at, None)).collect(),
                    user: HttpUser::default(),
                }),
                events: events.clone(),
                refusals: Arc::clone(refusals),
            };
            workers.spawn(&format!("client {number}"), |ending| client.work(ending))?;
        }
        Ok(Self { workers })
    }

    /// Stops all clients after a final read of every key.
    pub(crate) fn finish(self) -> anyhow::Result<()> {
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
    /// The number of commands, which makes each value unique.
    written: u64,
    /// Appended to each value in the store, but left out of the history.
    padding: String,
    /// If set, the client uses this instead of `session`.
    http: Option<Http>,
    events: Sender<Event>,
    refusals: Arc<Mutex<Refusals>>,
}

struct Http {
    /// The client ports, each with its connection. Commands go to them in turn.
    ports: VecDeque<(SocketAddr, Option<Connection>)>,
    user: HttpUser,
}

impl Client {
    fn work(mut self, ending: &AtomicBool) -> anyhow::Result<()> {
        while !ending.load(Ordering::Relaxed) {
            let next = Instant::now() + self.interval;
            let command = self.next_command();
            if self.ask(&command)? == Some(RegisterOutput::Done)
                && self.http.is_some()
                && let Some(key) = command.split(' ').nth(1)
            {
                // Read the key back from the next server. A replica is most likely to be stale right after
                // another replica has acknowledged a write.
                self.ask(&format!("get {key}"))?;
            }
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
    fn next_command(&mut self) -> String {
        let now = self.generation();
        let generation = if self.rng.below(10) == 0 { self.rng.below(now + 1) } else { now };
        let key = key_of(generation, self.rng.below(KEYS));
        self.written += 1;
        let value = format!("{}-{}", self.number, self.written);
        match (&self.http, self.rng.below(20)) {
            (Some(http), _) => http.user.command(&key, &value, &mut self.rng),
            (None, 0..9) => format!("put {key} {value}"),
            (None, 9..18) => format!("get {key}"),
            (None, _) => format!("delete {key}"),
        }
    }

    fn generation(&self) -> u64 {
        self.begun.elapsed().as_secs() / GENERATION_SECONDS
    }

    fn final_read(&mut self, key: &str) -> anyhow::Result<()> {
        let limit = Instant::now() + READ_TIMEOUT;
        while self.ask(&format!("get {key}"))?.is_none() {
            ensure!(
                Instant::now() < limit,
                "all servers are running and connected, but {key} could not be read within {} s",
                READ_TIMEOUT.as_secs()
            );
        }
        Ok(())
    }

    /// Sends a command and waits for the response. Returns `None` if the outcome is unknown.
    fn ask(&mut self, command: &str) -> anyhow::Result<Option<RegisterOutput>> {
        let (key, call) = Call::of_command(command).context("an invalid command")?;
        if let Some(http) = &mut self.http
            && !http.connect_next()
        {
            return Ok(None);
        }
        self.record(Event::Called { client: self.number, key, call, at: Instant::now() })?;
        let answer = if let Some(http) = &mut self.http {
            http.ask(command)
        } else {
            let padding = if command.starts_with("put ") { self.padding.as_str() } else { "" };
            let answer = self.session.ask(&format!("{command}{padding}"))?;
            let answer = String::from_utf8_lossy(&answer);
            answer.strip_suffix(&self.padding).unwrap_or(&answer).to_owned()
        };
        self.refusals.lock().unwrap_or_else(PoisonError::into_inner).observe(command, &answer);
        let output = RegisterOutput::of_answer(&answer);
        let known = output.is_some() || answer.starts_with("unknown ") || answer.starts_with("error ");
        ensure!(known, "unexpected response {answer:?} to {command:?}");
        self.record(Event::Returned { client: self.number, output: output.clone(), at: Instant::now() })?;
        Ok(output)
    }

    fn record(&self, event: Event) -> anyhow::Result<()> {
        ensure!(self.events.send(event).is_ok(), "the recorder's thread exited unexpectedly");
        Ok(())
    }
}

impl Http {
    /// Switches to the next server, and returns whether there is a connection to it.
    fn connect_next(&mut self) -> bool {
        self.ports.rotate_left(1);
        let (at, connection) = &mut self.ports[0];
        *connection = connection.take().or_else(|| Connection::open(*at, HTTP_TIMEOUT).ok());
        if connection.is_none() {
            thread::sleep(POLL_INTERVAL);
        }
        connection.is_some()
    }

    fn ask(&mut self, command: &str) -> String {
        let ((method, target, body), (_, connection)) = (HttpUser::request(command), &mut self.ports[0]);
        if let Some(Ok((status, body))) =
            connection.as_mut().map(|it| it.ask(method, &target, body.as_bytes()))
        {
            return self.user.reply(command, status, &body);
        }
        *connection = None;
        "unknown the connection has failed".to_owned()
    }
}

/// Connects to the clients' box, retrying until the box is listening, and attaches the connection to `agent`.
fn attach(control: SocketAddr, agent: &str) -> anyhow::Result<Master> {
    let limit = Instant::now() + CONNECT_TIMEOUT;
    let mut session = loop {
        match Master::connect_to_control(control) {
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
/// Longer than most faults, so that a frozen server can still give a stale response.
const HTTP_TIMEOUT: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(5);
/// Mixed into the seed so that the clients and the faults use different random streams.
const CLIENTS_SEED: u64 = 0x00c1_1e17;
