//! The host of a server: the only module that knows mio, sockets and the clock. It polls, accepts, dials, moves bytes and calls the server when a deadline has
//! passed. It decides nothing: the server says what bytes mean, which addresses are dialled and which connections are closed.
//!
//! One thread owns the poll, every socket and the server. Other threads (console, disk, computations, commands, look-ups, HTTP) communicate with it through bounded channels and one
//! waker: they send first, then wake.
//!
//! **A turn.** Poll, and note which connections are ready. Read from each up to a budget: pass every read to the server, carry out its actions, and flush the
//! connections that it has touched. Let the server do what is due, and start again. Connections whose budget was too small, and masters that have to wait, stay in a
//! list for the next turn.

#[cfg(not(feature = "full"))]
mod absent;
#[cfg(feature = "full")]
mod backups;
#[cfg(feature = "full")]
mod commands;
mod console;
mod dead_peers;
#[cfg(feature = "full")]
mod disk;
mod handle;
#[cfg(feature = "full")]
mod http;
mod listener;
mod names;
mod network;
mod ports;
mod socket;
#[cfg(feature = "full")]
mod sql;
#[cfg(feature = "full")]
mod threads;
#[cfg(feature = "full")]
mod tls;
mod transfer;
#[cfg(feature = "full")]
mod worker;

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use log::warn;
use mio::net::UnixStream;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use ovid_agent::time::Time;
use ovid_trace::Writer;
use signal_hook::consts::{SIGINT, SIGTERM};

#[cfg(not(feature = "full"))]
use self::absent::{Threads, tls};
#[cfg(feature = "full")]
pub use self::backups::check_backup;
#[cfg(feature = "full")]
pub use self::backups::open_backup;
use self::console::Console;
use self::dead_peers::PeerProbe;
pub use self::handle::Handle;
use self::listener::Listener;
use self::names::Names;
pub use self::names::{LookUp, look_up};
use self::ports::Ports;
use self::socket::Socket;
#[cfg(feature = "full")]
pub use self::sql::SqlConnection;
#[cfg(feature = "full")]
use self::threads::Threads;
pub use self::tls::Credentials;
#[cfg(feature = "full")]
pub use self::tls::Trust;
use crate::server::{Action, ConnId, ListenerId, PortKind, Server};

/// The server numbers connections from 1 upwards. The tokens of the host's own sources start at the largest number.
const LINKS_DOOR: Token = Token(usize::MAX);
const MASTERS_DOOR: Token = Token(usize::MAX - 1);
const SIGNALS: Token = Token(usize::MAX - 2);
const WAKER: Token = Token(usize::MAX - 3);

/// One read takes at most this much.
const READ_BYTES: usize = 64 * 1024;
/// How many connections of one listener are accepted in a turn.
const ACCEPTS_PER_TURN: usize = 128;

/// The addresses at which the server listens.
#[derive(Debug, Clone)]
pub struct ListenAddresses {
    /// For other servers.
    pub links: SocketAddr,
    /// For masters; `None` if the server takes no commands over the network.
    pub masters: Option<SocketAddr>,
}

/// Why a reactor has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// SIGTERM or SIGINT.
    Signal,
    /// A master asked for a crash.
    Crash,
    /// A control session has sent `stop`.
    Stop,
}

/// The loop around one server.
#[derive(Debug)]
pub struct Reactor {
    poll: Poll,
    started: Instant,
    listeners: Vec<Listener<PortKind>>,
    ports: Ports,
    credentials: Option<Credentials>,
    /// How many encrypted connections have failed.
    tls_failures: u64,
    /// Signals arrive here, unless the reactor is a part of another program. It has to stay open.
    _signals: Option<UnixStream>,
    handle: Option<Handle>,
    sockets: BTreeMap<ConnId, Socket>,
    console: Option<Console>,
    waker: Option<Arc<Waker>>,
    threads: Threads,
    /// Look-ups of host names.
    names: Names,
    /// The folder of the agents' logs.
    data: PathBuf,
    trace: Option<Writer<std::fs::File>>,
    /// Connections with bytes to read.
    ready: VecDeque<ConnId>,
    /// Ready connections that the server does not allow to be read now.
    waiting: Vec<ConnId>,
    buffer: Vec<u8>,
    peer_probe: PeerProbe,
    end_requested: Option<End>,
}

impl Reactor {
    /// Opens the ports. An error names the port that cannot be opened; no port is open then.
    pub fn new(doors: &ListenAddresses) -> anyhow::Result<Self> {
        let poll = Poll::new().context("cannot poll")?;
        let links = Listener::open(doors.links, PortKind::Links, LINKS_DOOR, poll.registry())
            .with_context(|| format!("link port {}", doors.links))?;
        let mut listeners = vec![links];
        if let Some(address) = doors.masters {
            let masters = Listener::open(address, PortKind::Masters, MASTERS_DOOR, poll.registry());
            listeners.push(masters.with_context(|| format!("master port {address}"))?);
        }
        let signals = catch_signals(poll.registry()).context("cannot handle signals")?;
        Ok(Self::with(poll, listeners, Some(signals)))
    }

    /// A reactor for a part of another program. It has no ports for servers and masters, and leaves signals to the
    /// program. A [`Handle`] ends it.
    pub fn embedded() -> anyhow::Result<Self> {
        Ok(Self::with(Poll::new().context("cannot poll")?, Vec::new(), None))
    }

    fn with(poll: Poll, listeners: Vec<Listener<PortKind>>, signals: Option<UnixStream>) -> Self {
        Self {
            _signals: signals,
            handle: None,
            poll,
            started: start_clock(),
            listeners,
            ports: Ports::default(),
            credentials: None,
            tls_failures: 0,
            sockets: BTreeMap::new(),
            console: None,
            waker: None,
            threads: Threads::default(),
            names: Names::default(),
            data: PathBuf::new(),
            trace: None,
            ready: VecDeque::new(),
            waiting: Vec::new(),
            buffer: vec![0; READ_BYTES],
            peer_probe: PeerProbe::default(),
            end_requested: None,
        }
    }

    /// The time now, counted as the server counts it.
    pub fn now(&self) -> Time {
        Time::since_start(self.started.elapsed())
    }

    /// Keeps the logs of agents below the folder `data`.
    pub fn keep_logs_in(&mut self, data: PathBuf) {
        self.data = data;
    }

    /// Allows agents to use TLS, and encrypts links if `credentials` say so.
    pub fn use_tls(&mut self, credentials: Credentials) {
        self.credentials = Some(credentials);
    }

    /// Writes the events of the server into `trace`.
    pub fn write_trace(&mut self, trace: Writer<std::fs::File>) {
        self.trace = Some(trace);
    }

    /// Makes standard input a master of `server`. Returns the id of that connection.
    pub fn open_console(&mut self, server: &mut Server) -> anyhow::Result<ConnId> {
        let waker = self.waker()?;
        let conn = server.accepted(PortKind::Console, self.now());
        self.console = Some(Console::open(conn, waker).context("no thread for standard input")?);
        Ok(conn)
    }

    /// Runs `server` until a signal or a master ends it. An error means that the process cannot go on.
    pub fn run(&mut self, server: &mut Server) -> anyhow::Result<End> {
        let mut events = Events::with_capacity(1024);
        self.settle(server);
        loop {
            if let Some(end) = self.end_requested {
                return Ok(end);
            }
            self.threads.flush();
            if let Err(error) = self.poll.poll(&mut events, Some(self.sleep_time(server)))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return Err(error).context("cannot poll");
            }
            let unix_ms = self.read_calendar(server);
            for event in &events {
                match event.token() {
                    LINKS_DOOR => self.note_ready_listener(PortKind::Links),
                    MASTERS_DOOR => self.note_ready_listener(PortKind::Masters),
                    SIGNALS => {
                        self.stop(server);
                        self.threads.end_turn(server, unix_ms);
                        return Ok(End::Signal);
                    }
                    WAKER => {
                        self.serve_console(server);
                        self.take_thread_results(server);
                        self.take_look_ups(server);
                        self.serve_handle(server);
                    }
                    Token(port) if self.ports.note_ready(ListenerId(port)) => {}
                    Token(port) if self.threads.note_ready_http(ListenerId(port)) => {}
                    Token(conn) => self.on_event(ConnId(conn), event, server),
                }
            }
            self.accept(server);
            self.serve_ports(server);
            self.serve_http(server);
            for _ in 0..self.ready.len() {
                if let Some(conn) = self.ready.pop_front() {
                    self.read(conn, server);
                }
            }
            server.timeout(self.now());
            self.settle(server);
            self.close_dead_connections(server);
            self.flush_outside(server);
            self.ready.extend(self.waiting.drain(..));
            self.set_aside_waiting(server);
            self.threads.end_turn(server, unix_ms);
        }
    }

    /// Ends the server in order. What it still has to send leaves, as far as the connections take it.
    fn stop(&mut self, server: &mut Server) {
        server.stopped(self.now());
        self.settle(server);
        self.flush_outside(server);
    }

    /// Gives the server the time of day, which may have been set since. Returns it if the server has a calendar.
    fn read_calendar(&self, server: &Server) -> Option<u64> {
        let (calendar, unix_ms) = (server.calendar()?, unix_ms());
        calendar.set(self.now(), unix_ms);
        Some(unix_ms)
    }

    /// Connections wait at a port.
    fn note_ready_listener(&mut self, door: PortKind) {
        if let Some(listener) = self.listeners.iter_mut().find(|listener| listener.door() == door) {
            listener.note_ready();
        }
    }

    /// The waker with which other threads wake the loop.
    fn waker(&mut self) -> anyhow::Result<Arc<Waker>> {
        if self.waker.is_none() {
            self.waker = Some(Arc::new(Waker::new(self.poll.registry(), WAKER).context("no waker")?));
        }
        self.waker.clone().context("no waker")
    }

    /// How long the poll may sleep.
    fn sleep_time(&self, server: &Server) -> Duration {
        if !self.ready.is_empty() || server.touched_outside() > 0 {
            return Duration::ZERO;
        }
        let now = self.now();
        let listeners = self.listeners.iter().filter_map(Listener::retry_at);
        let ports = self.ports.retry_at().into_iter().chain(self.http_retry_at(server));
        let soonest = listeners.chain(ports).fold(server.deadline(), Time::min);
        soonest.since(now).min(self.threads.sleep_max())
    }

    /// Removes the masters that have to wait from the ready list.
    fn set_aside_waiting(&mut self, server: &Server) {
        let now = self.now();
        let Self { ready, waiting, .. } = self;
        ready.retain(|conn| {
            let may_read = server.may_read(*conn, now);
            if !may_read {
                waiting.push(*conn);
            }
            may_read
        });
    }
}

/// The server's actions.
impl Reactor {
    /// Carries out the server's actions and flushes the connections that it has touched, until none are left.
    fn settle(&mut self, server: &mut Server) {
        // Before anything is sent: the trace has every message that another server may have received, even if this process is killed next.
        self.note_events(server);
        loop {
            if let Some(conn) = server.next_touched() {
                self.flush(conn, server);
            } else if let Some(action) = server.next_action() {
                self.carry_out(action, server);
            } else {
                return;
            }
        }
    }

    fn carry_out(&mut self, action: Action, server: &mut Server) {
        match action {
            Action::Dial { conn, address } => {
                let encrypted = self.credentials.as_ref().is_some_and(Credentials::for_links);
                self.dial(conn, address, encrypted, server);
            }
            Action::Call { conn, address, tls } => self.dial(conn, address, tls, server),
            Action::Drain(conn) => self.drain(conn, server),
            Action::Close(conn) => {
                self.sockets.remove(&conn);
            }
            Action::Finish(conn) => {
                if let Some(socket) = self.sockets.get_mut(&conn) {
                    socket.finish();
                }
            }
            Action::Crash => self.end_requested = Some(End::Crash),
            Action::Stop => self.end_requested = Some(End::Stop),
            Action::OpenStore { .. }
            | Action::Write { .. }
            | Action::Read { .. }
            | Action::CloseLog(_)
            | Action::DeleteStore(_)
            | Action::Compute { .. } => self.order_thread(action, server),
            Action::Listen { listener, at, carries } => self.listen(listener, at, carries, server),
            Action::Serve { .. } | Action::Respond { .. } | Action::HttpBody { .. } => {
                self.carry_out_http(action, server);
            }
            Action::Shut(listener) => self.shut(listener),
            Action::Datagram { listener, to, bytes } => {
                if let Some(to) = self.place_of(to) {
                    self.ports.send(listener, to, &bytes);
                }
            }
            Action::LookUp(host) => self.look_up(host, server),
        }
    }

    /// Writes the server's events into the trace.
    fn note_events(&mut self, server: &mut Server) {
        let Some(trace) = &mut self.trace else { return };
        while let Some(event) = server.next_event() {
            trace.write(&event);
        }
        if let Err(error) = trace.end_turn() {
            warn!("reactor: cannot write the trace, it ends here why=\"{error}\"");
            self.trace = None;
            server.end_trace();
        }
    }
}

/// Reads the clock once. All later times are counted from there.
#[expect(clippy::disallowed_methods, reason = "the reactor is the server's clock")]
fn start_clock() -> Instant {
    Instant::now()
}

/// The time of day, in milliseconds since 1970 (UTC).
#[expect(clippy::disallowed_methods, reason = "agents need the time of day; no deadline depends on it")]
fn unix_ms() -> u64 {
    let since_1970 = std::time::SystemTime::now().duration_since(std::time::SystemTime::UNIX_EPOCH);
    u64::try_from(since_1970.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// A socket that becomes readable when a signal to end the process arrives.
fn catch_signals(registry: &Registry) -> io::Result<UnixStream> {
    let (reading, writing) = std::os::unix::net::UnixStream::pair()?;
    reading.set_nonblocking(true)?;
    for signal in [SIGTERM, SIGINT] {
        signal_hook::low_level::pipe::register(signal, writing.try_clone()?)?;
    }
    let mut reading = UnixStream::from_std(reading);
    registry.register(&mut reading, SIGNALS, Interest::READABLE)?;
    Ok(reading)
}
