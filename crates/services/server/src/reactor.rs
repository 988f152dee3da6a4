//! The event loop that hosts a server, and the only module that uses mio, sockets and the clock. It polls,
//! accepts, dials, moves bytes, and calls the server when a deadline passes. It makes no decisions: the
//! server interprets the bytes and chooses which addresses to dial and which connections to close.
//!
//! One thread owns the poller, every socket and the server. Other threads (console, disk, computations,
//! commands, DNS lookups, HTTP) communicate with it through bounded channels and one waker. They send to the
//! channel first, then wake the loop.
//!
//! **A turn** is one iteration of the loop:
//! 1. Poll, and record which connections are ready.
//! 2. Read from each ready connection, up to a budget. After each read, pass the bytes to the server, execute
//!    its actions, and flush the connections that it queued data for, except for the links between boxes.
//! 3. Let the server handle its timeouts.
//! 4. Flush the links between boxes and the agents' own connections, each with one write.
//!
//! A connection that has used up its budget is read again in the next turn. A master's connection that is
//! paused by back-pressure is also carried over to the next turn.

#[cfg(not(feature = "service"))]
mod absent;
mod anonymous;
#[cfg(feature = "service")]
mod backups;
#[cfg(feature = "service")]
mod commands;
mod console;
mod dead_peers;
mod descriptors;
#[cfg(feature = "service")]
mod disk;
mod guards;
mod handle;
#[cfg(feature = "service")]
mod http;
mod link_batches;
mod listener;
mod names;
mod network;
pub(crate) mod owner;
mod pacing;
mod ports;
mod socket;
#[cfg(feature = "service")]
#[cfg_attr(not(feature = "full"), path = "reactor/sql/absent.rs")]
mod sql;
#[cfg(feature = "service")]
mod threads;
#[cfg(feature = "service")]
mod tls;
mod transfer;
#[cfg(feature = "service")]
mod turns;
#[cfg(feature = "service")]
mod vitals;
#[cfg(feature = "service")]
mod worker;

use std::collections::VecDeque;
use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Context;
use log::warn;
use mio::net::UnixStream;
use mio::{Events, Interest, Poll, Registry, Token, Waker};
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_trace::Writer;
use signal_hook::consts::{SIGINT, SIGTERM};

#[cfg(not(feature = "service"))]
use self::absent::{Threads, tls};
use self::anonymous::AnonymousPeers;
#[cfg(feature = "service")]
pub use self::backups::check_backup;
#[cfg(feature = "service")]
pub use self::backups::open_backup;
use self::console::Console;
use self::dead_peers::PeerProbe;
use self::guards::Guards;
pub(crate) use self::handle::Handle;
#[cfg(feature = "s3")]
pub(crate) use self::http::client_tls;
use self::listener::Listener;
use self::names::Resolver;
pub(crate) use self::names::look_up;
pub use self::owner::{check_server, connect_to_server};
use self::ports::Ports;
use self::socket::Socket;
#[cfg(feature = "full")]
pub use self::sql::SqlConnection;
#[cfg(feature = "service")]
use self::threads::Threads;
pub use self::tls::Credentials;
#[cfg(feature = "service")]
pub use self::tls::Trust;
use crate::server::{Action, ConnId, ListenerId, PortKind, Server};

/// The poller's tokens for connections count up from 1, so the reactor's own tokens count down from the
/// maximum.
const LINKS_LISTENER: Token = Token(usize::MAX);
const MASTERS_LISTENER: Token = Token(usize::MAX - 1);
const SIGNALS: Token = Token(usize::MAX - 2);
const WAKER: Token = Token(usize::MAX - 3);

/// The size of the read buffer.
const READ_BYTES: usize = 64 * 1024;
/// The maximum number of connections accepted from one listener per turn.
const ACCEPTS_PER_TURN: usize = 128;
/// After this time, the remaining requests or datagrams of a port wait for the next turn.
const PORT_TIME_PER_TURN: Duration = Duration::from_millis(10);

/// The addresses at which the server listens.
#[derive(Debug, Clone)]
pub struct ListenAddresses {
    /// The address for links from other servers.
    pub links: SocketAddr,
    /// The address for masters; `None` if the server takes no commands over the network.
    pub masters: Option<SocketAddr>,
}

/// Why a reactor stopped.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// SIGTERM or SIGINT.
    Signal,
    /// A master asked for a crash.
    Crash,
    /// A master has sent `stop`, or an agent or a `Handle` has asked to stop.
    Stop,
}

/// The event loop of one server.
#[derive(Debug)]
pub struct Reactor {
    poll: Poll,
    started: Instant,
    listeners: Vec<Listener<PortKind>>,
    ports: Ports,
    credentials: Option<Credentials>,
    anonymous: Option<AnonymousPeers>,
    /// The number of TLS connections that have failed.
    tls_failures: u64,
    guards: Guards,
    /// The read end of the signal pipe, which must stay open. `None` if the reactor is embedded in another
    /// program.
    _signals: Option<UnixStream>,
    handle: Option<Handle>,
    sockets: SortedMap<ConnId, Socket>,
    console: Option<Console>,
    waker: Option<Arc<Waker>>,
    threads: Threads,
    /// Resolves host names.
    names: Resolver,
    /// The folder of the agents' logs.
    data: PathBuf,
    trace: Option<Writer<std::fs::File>>,
    /// Connections with bytes to read.
    ready: VecDeque<ConnId>,
    /// Ready connections that are paused by back-pressure.
    waiting: Vec<ConnId>,
    /// The links whose new data is sent at the end of the turn.
    batched_links: Vec<ConnId>,
    buffer: Vec<u8>,
    peer_probe: PeerProbe,
    /// The paced connections (see `pacing`) that are waiting for room in the peer's receive window, each with
    /// the time of its next write attempt.
    paced_retries: SortedMap<ConnId, Time>,
    end_requested: Option<End>,
    #[cfg(feature = "service")]
    turns: turns::Turns,
}

impl Reactor {
    /// Opens the listening ports. On failure, the error names the port and no port stays open.
    pub fn new(addresses: &ListenAddresses) -> anyhow::Result<Self> {
        let poll = Poll::new().context("cannot poll")?;
        let links = Listener::open(addresses.links, PortKind::Links, LINKS_LISTENER, poll.registry())
            .with_context(|| format!("link port {}", addresses.links))?;
        let signals = catch_signals(poll.registry()).context("cannot handle signals")?;
        let mut reactor = Self::with(poll, vec![links], Some(signals));
        if let Some(address) = addresses.masters {
            reactor.listen_for_masters(address).with_context(|| format!("master port {address}"))?;
        }
        Ok(reactor)
    }

    /// Opens the port for masters, if the reactor was created without one.
    #[doc(hidden)]
    pub fn listen_for_masters(&mut self, address: SocketAddr) -> io::Result<()> {
        let masters = Listener::open(address, PortKind::Masters, MASTERS_LISTENER, self.poll.registry())?;
        self.listeners.push(masters);
        Ok(())
    }

    /// Creates a reactor for embedding in another program. It has no ports for servers or masters, and leaves
    /// signals to the program. Stop it with a [`Handle`].
    pub(crate) fn embedded() -> anyhow::Result<Self> {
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
            anonymous: None,
            tls_failures: 0,
            guards: Guards::default(),
            sockets: SortedMap::new(),
            console: None,
            waker: None,
            threads: Threads::default(),
            names: Resolver::default(),
            data: PathBuf::new(),
            trace: None,
            ready: VecDeque::new(),
            waiting: Vec::new(),
            batched_links: Vec::new(),
            buffer: vec![0; READ_BYTES],
            peer_probe: PeerProbe::default(),
            paced_retries: SortedMap::new(),
            end_requested: None,
            #[cfg(feature = "service")]
            turns: turns::Turns::default(),
        }
    }

    /// The current time on the server's monotonic clock.
    pub fn now(&self) -> Time {
        Time::since_start(self.started.elapsed())
    }

    /// Stores the agents' logs under the folder `data`.
    pub fn keep_logs_in(&mut self, data: PathBuf) {
        self.data = data;
    }

    /// Allows agents to use TLS, and encrypts links if `credentials` say so.
    pub fn use_tls(&mut self, credentials: Credentials) {
        self.credentials = Some(credentials);
    }

    /// Writes the server's events to `trace`.
    pub fn write_trace(&mut self, trace: Writer<std::fs::File>) {
        self.trace = Some(trace);
    }

    /// Makes `server` read commands from standard input, as if it were a master's connection. Returns the id
    /// of that connection.
    pub fn open_console(&mut self, server: &mut Server) -> anyhow::Result<ConnId> {
        let waker = self.waker()?;
        let conn = server.accepted(PortKind::Console, self.now());
        self.console =
            Some(Console::open(conn, waker).context("cannot start the thread for standard input")?);
        Ok(conn)
    }

    /// Runs `server` until a signal or a master stops it. Errors are fatal to the process.
    pub fn run(&mut self, server: &mut Server) -> anyhow::Result<End> {
        let mut events = Events::with_capacity(1024);
        self.settle(server);
        self.flush_links(server);
        loop {
            if let Some(end) = self.end_requested {
                return Ok(end);
            }
            self.threads.flush();
            if let Err(error) = self.poll.poll(&mut events, Some(self.poll_timeout(server)))
                && error.kind() != io::ErrorKind::Interrupted
            {
                return Err(error).context("cannot poll");
            }
            #[cfg(feature = "service")]
            let began = self.now();
            let unix_ms = self.update_calendar(server);
            for event in &events {
                match event.token() {
                    LINKS_LISTENER => self.mark_listener_ready(PortKind::Links),
                    MASTERS_LISTENER => self.mark_listener_ready(PortKind::Masters),
                    SIGNALS => {
                        self.stop(server);
                        self.threads.end_turn(server, unix_ms);
                        return Ok(End::Signal);
                    }
                    WAKER => {
                        self.serve_console(server);
                        self.take_thread_results(server);
                        self.take_lookup_results(server);
                        self.serve_handle(server);
                    }
                    Token(port) if self.ports.mark_ready(ListenerId(port)) => {}
                    Token(port) if self.threads.mark_http_ready(ListenerId(port)) => {}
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
            #[cfg(feature = "service")]
            self.check_vitals(server, unix_ms);
            server.timeout(self.now());
            self.settle(server);
            self.close_dead_connections(server);
            self.retry_paced(server);
            self.flush_batches(server);
            self.ready.extend(self.waiting.drain(..));
            self.park_paused(server);
            self.threads.end_turn(server, unix_ms);
            #[cfg(feature = "service")]
            if server.is_box() {
                self.turns.add(self.now().since(began), ovid_agent::cpu_limit::cpu_time);
            }
        }
    }

    /// Shuts the server down gracefully. Pending output is flushed as far as the connections accept it.
    fn stop(&mut self, server: &mut Server) {
        server.stopped(self.now());
        self.settle(server);
        self.flush_batches(server);
    }

    /// Sends the data that was batched during this turn. Links go first, so that replication does not wait
    /// for the writes to many clients. Writing to clients can make agents send more messages, so the links
    /// are flushed again afterwards.
    fn flush_batches(&mut self, server: &mut Server) {
        self.flush_links(server);
        self.flush_outside(server);
        self.flush_links(server);
    }

    /// Updates the server's wall-clock time, since the system clock may have been adjusted. Returns that
    /// time, or `None` if the server does not keep wall-clock time.
    fn update_calendar(&self, server: &Server) -> Option<u64> {
        let (calendar, unix_ms) = (server.calendar()?, unix_ms());
        calendar.set(self.now(), unix_ms);
        Some(unix_ms)
    }

    /// Notes that a listener has pending connections.
    fn mark_listener_ready(&mut self, kind: PortKind) {
        if let Some(listener) = self.listeners.iter_mut().find(|listener| listener.kind() == kind) {
            listener.mark_ready();
        }
    }

    /// The waker for other threads, created on first use.
    fn waker(&mut self) -> anyhow::Result<Arc<Waker>> {
        if self.waker.is_none() {
            self.waker =
                Some(Arc::new(Waker::new(self.poll.registry(), WAKER).context("cannot create a waker")?));
        }
        self.waker.clone().context("cannot create a waker")
    }

    /// The timeout for the next poll.
    fn poll_timeout(&self, server: &Server) -> Duration {
        if !self.ready.is_empty() || server.touched_outside() > 0 {
            return Duration::ZERO;
        }
        let now = self.now();
        let listeners = self.listeners.iter().filter_map(Listener::retry_at);
        let ports = self.ports.retry_at().into_iter().chain(self.http_retry_at(server));
        let soonest = listeners.chain(ports).chain(self.paced_retry_at()).fold(server.deadline(), Time::min);
        soonest.since(now).min(self.threads.sleep_max())
    }

    /// Moves connections under back-pressure from the ready list to the waiting list.
    fn park_paused(&mut self, server: &Server) {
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

/// Execution of the server's actions.
impl Reactor {
    /// Executes the server's actions and flushes or batches its new data, until neither is left.
    fn settle(&mut self, server: &mut Server) {
        // Write the trace before sending anything, so that it contains every message that another server may
        // have received, even if this process is killed right afterwards.
        self.write_trace_events(server);
        loop {
            if let Some(conn) = server.next_touched() {
                self.flush_or_batch(conn, server);
            } else if let Some(action) = server.next_action() {
                self.execute(action, server);
            } else {
                return;
            }
        }
    }

    fn execute(&mut self, action: Action, server: &mut Server) {
        match action {
            Action::Dial { conn, address } => {
                let encrypted = self.credentials.as_ref().is_some_and(Credentials::for_links);
                self.dial(conn, address, encrypted, server);
            }
            Action::Call { conn, address, tls } => self.dial(conn, address, tls, server),
            Action::Drain(conn) => {
                if self.batched_links.contains(&conn) {
                    self.flush(conn, server);
                }
                self.drain(conn, server);
            }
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
            | Action::Compute { .. } => self.dispatch_to_thread(action, server),
            Action::Listen { listener, at, carries } => self.listen(listener, at, carries, server),
            Action::Serve { .. } | Action::Respond { .. } | Action::HttpBody { .. } => {
                self.execute_http(action, server);
            }
            Action::Shut(listener) => self.shut(listener),
            Action::Datagram { listener, to, bytes } => {
                if let Some(to) = self.resolve(to) {
                    self.ports.send(listener, to, &bytes);
                }
            }
            Action::LookUp(host) => self.look_up(host, server),
        }
    }

    /// Writes the server's pending events to the trace.
    fn write_trace_events(&mut self, server: &mut Server) {
        let Some(trace) = &mut self.trace else { return };
        while let Some(event) = server.next_event() {
            trace.write(&event);
        }
        if let Err(error) = trace.end_turn() {
            warn!("reactor: cannot write the trace, tracing stopped why=\"{error}\"");
            self.trace = None;
            server.end_trace();
        }
    }
}

/// Reads the monotonic clock. Later times are measured from this instant.
#[expect(clippy::disallowed_methods, reason = "the reactor is the server's clock")]
fn start_clock() -> Instant {
    Instant::now()
}

/// The wall-clock time, in milliseconds since the Unix epoch.
#[expect(clippy::disallowed_methods, reason = "agents need the time of day; no deadline depends on it")]
fn unix_ms() -> u64 {
    let unix_time = std::time::SystemTime::now().duration_since(std::time::SystemTime::UNIX_EPOCH);
    u64::try_from(unix_time.unwrap_or_default().as_millis()).unwrap_or(u64::MAX)
}

/// Returns a socket that becomes readable on SIGTERM or SIGINT.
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
