//! Records when each broadcast arrives at each server. The listener subscribes to every server with the
//! command `watch broadcasts`, and one thread reads all of these connections.

use std::io::{self, Read};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use memchr::memchr;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use ovid_agent::sorted::SortedMap;

use crate::bench::master::Master;
use crate::bench::system::Ports;
use crate::bench::verify;

const READ_BYTES: usize = 64 * 1024;
/// The poll timeout, which bounds how long a stop request goes unnoticed.
const POLL_TIMEOUT: Duration = Duration::from_millis(20);

/// A broadcast: its sender and its number.
pub(super) type Broadcast = (usize, u64);

/// The arrival time of each broadcast at each server.
#[derive(Debug, Default)]
pub(super) struct Arrivals(SortedMap<Broadcast, SortedMap<usize, Instant>>);

/// The state that the listener shares with the thread that sends the broadcasts.
#[derive(Debug, Default)]
pub(super) struct Signals {
    /// Tells the listener to stop.
    pub(super) stop: AtomicBool,
    /// How many deliveries were reported.
    pub(super) deliveries: AtomicU64,
}

/// The subscriptions to all servers.
#[derive(Debug)]
pub(super) struct Listener {
    poll: Poll,
    subscriptions: Vec<Subscription>,
}

#[derive(Debug)]
struct Subscription {
    server: usize,
    stream: TcpStream,
    inbox: Vec<u8>,
}

impl Arrivals {
    /// The arrival times of a broadcast at all servers but its sender.
    pub(super) fn of(&self, broadcast: Broadcast) -> impl Iterator<Item = (usize, Instant)> {
        self.0.get(&broadcast).into_iter().flatten().map(|(server, at)| (*server, *at))
    }

    fn record(&mut self, server: usize, line: &[u8], now: Instant) -> anyhow::Result<()> {
        let shown = || String::from_utf8_lossy(&line[..line.len().min(80)]).into_owned();
        let message = line.strip_prefix(b"msg ").and_then(|rest| rest.splitn(2, |&byte| byte == b' ').nth(1));
        let broadcast = message.and_then(verify::sender_and_number);
        let broadcast = broadcast
            .with_context(|| format!("server {server} reported `{}`, which was never sent", shown()))?;
        let before = self.0.entry(broadcast).or_default().insert(server, now);
        anyhow::ensure!(before.is_none(), "server {server} reported `{}` twice", shown());
        Ok(())
    }
}

impl Listener {
    /// Connects to each of `servers`, which must be running, and subscribes to its broadcasts.
    pub(super) fn connect(servers: impl Iterator<Item = usize>, ports: Ports) -> anyhow::Result<Self> {
        let poll = Poll::new()?;
        let mut subscriptions = Vec::new();
        for server in servers {
            let context = || format!("cannot subscribe to server {server}");
            let mut master = Master::connect(ports.master(server)?).with_context(context)?;
            let answer = master.ask("watch broadcasts").with_context(context)?;
            let answer = String::from_utf8_lossy(&answer);
            anyhow::ensure!(answer == "watching", "server {server} refused the subscription: `{answer}`");
            let stream = master.stream().try_clone()?;
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(subscriptions.len()), Interest::READABLE)?;
            subscriptions.push(Subscription { server, stream, inbox: master.into_unread() });
        }
        Ok(Self { poll, subscriptions })
    }

    /// Listens until stopped.
    pub(super) fn listen(mut self, signals: &Signals) -> anyhow::Result<Arrivals> {
        let mut arrivals = Arrivals::default();
        let mut events = Events::with_capacity(256);
        let mut buffer = vec![0; READ_BYTES];
        while !signals.stop.load(Ordering::Relaxed) {
            match self.poll.poll(&mut events, Some(POLL_TIMEOUT)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                outcome => outcome.context("cannot wait for the reports of the servers")?,
            }
            for event in &events {
                let count = self.subscriptions[event.token().0].read(&mut buffer, &mut arrivals)?;
                signals.deliveries.fetch_add(count, Ordering::Relaxed);
            }
        }
        Ok(arrivals)
    }
}

impl Subscription {
    /// Reads all available reports. Returns the number of deliveries.
    fn read(&mut self, buffer: &mut [u8], arrivals: &mut Arrivals) -> anyhow::Result<u64> {
        let mut deliveries = 0;
        loop {
            let count = match self.stream.read(buffer) {
                Ok(0) => anyhow::bail!("server {} closed the listener's connection", self.server),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(deliveries),
                Err(error) => {
                    return Err(error)
                        .context(format!("lost the listener's connection to server {}", self.server));
                }
            };
            let now = Instant::now();
            self.inbox.extend_from_slice(&buffer[..count]);
            let mut start = 0;
            while let Some(length) = memchr(b'\n', &self.inbox[start..]) {
                let line = &self.inbox[start..start + length];
                // Skip the reports of neighbour changes.
                if line.starts_with(b"msg ") {
                    arrivals.record(self.server, line, now)?;
                    deliveries += 1;
                }
                start += length + 1;
            }
            self.inbox.drain(..start);
        }
    }
}
