//! The *observer*: a passive peer of the measured servers that records when each message arrives. It speaks
//! the servers' `ping` and `msg` protocol but never broadcasts.
//!
//! It has the highest id, so it dials all other servers and none has to dial it. Like a server, it sleeps
//! until a socket is readable. The alternative, polling the servers with the `get` command, would disturb the
//! servers and delay the observation.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use anyhow::Context;
use memchr::memchr;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use ovid_agent::sorted::SortedMap;

use super::system::Ports;
use super::verify;

/// The ping interval, well below any implementation's failure detection timeout.
const PING_INTERVAL: Duration = Duration::from_millis(250);
const DIAL_TIMEOUT: Duration = Duration::from_secs(20);
const DIAL_RETRY: Duration = Duration::from_millis(2);
const READ_BYTES: usize = 64 * 1024;

/// The state that the observer shares with the thread that sends the broadcasts.
#[derive(Debug, Default)]
pub(super) struct Signals {
    /// Tells the observer to stop.
    pub(super) stop: AtomicBool,
    /// How many messages have arrived.
    pub(super) arrived: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Observer {
    poll: Poll,
    links: Vec<Link>,
    ping: Vec<u8>,
    next_ping: Instant,
    arrivals: SortedMap<u64, Instant>,
}

#[derive(Debug)]
struct Link {
    stream: TcpStream,
    inbox: Vec<u8>,
}

impl Observer {
    /// Joins the servers as server `id`: dials all servers with lower ids, which must have been started, and
    /// identifies itself to them with a ping.
    pub(super) fn join(id: usize, ports: Ports) -> anyhow::Result<Self> {
        let poll = Poll::new()?;
        let deadline = Instant::now() + DIAL_TIMEOUT;
        let mut links = Vec::new();
        for peer in 0..id {
            let address = SocketAddr::from((Ipv4Addr::LOCALHOST, ports.link(peer)?));
            let stream = dial(address, deadline)
                .with_context(|| format!("cannot link to server {peer} at {address}"))?;
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(peer), Interest::READABLE)?;
            links.push(Link { stream, inbox: Vec::new() });
        }
        let ping = format!("ping {id}\n").into_bytes();
        let mut observer = Self { poll, links, ping, next_ping: Instant::now(), arrivals: SortedMap::new() };
        observer.ping()?;
        Ok(observer)
    }

    /// Observes until stopped. Returns the arrival time of each of server 0's messages, by message number.
    pub(super) fn observe(mut self, signals: &Signals) -> anyhow::Result<SortedMap<u64, Instant>> {
        let mut events = Events::with_capacity(64);
        let mut buffer = vec![0; READ_BYTES];
        while !signals.stop.load(Ordering::Relaxed) {
            let now = Instant::now();
            if now >= self.next_ping {
                self.ping()?;
            }
            let timeout = self.next_ping.saturating_duration_since(now);
            match self.poll.poll(&mut events, Some(timeout)) {
                Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
                outcome => outcome.context("the observer cannot wait for its links")?,
            }
            for event in &events {
                self.read(event.token().0, &mut buffer)?;
            }
            signals.arrived.store(self.arrivals.len() as u64, Ordering::Relaxed);
        }
        Ok(self.arrivals)
    }

    fn ping(&mut self) -> anyhow::Result<()> {
        for (peer, link) in self.links.iter_mut().enumerate() {
            link.stream
                .write_all(&self.ping)
                .with_context(|| format!("the observer lost its link to server {peer}"))?;
        }
        self.next_ping = Instant::now() + PING_INTERVAL;
        Ok(())
    }

    fn read(&mut self, peer: usize, buffer: &mut [u8]) -> anyhow::Result<()> {
        loop {
            let count = match self.links[peer].stream.read(buffer) {
                Ok(0) => anyhow::bail!("server {peer} closed the observer's link"),
                Ok(count) => count,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Ok(()),
                Err(error) => {
                    return Err(error).context(format!("the observer lost its link to server {peer}"));
                }
            };
            let now = Instant::now();
            let inbox = &mut self.links[peer].inbox;
            inbox.extend_from_slice(&buffer[..count]);
            let mut start = 0;
            while let Some(length) = memchr(b'\n', &inbox[start..]) {
                if let Some(message) = inbox[start..start + length].strip_prefix(b"msg 0 ") {
                    let number =
                        verify::number_of(message).context("a message arrived that was never sent")?;
                    anyhow::ensure!(
                        self.arrivals.insert(number, now).is_none(),
                        "message {number} arrived twice"
                    );
                }
                start += length + 1;
            }
            inbox.drain(..start);
        }
    }
}

fn dial(address: SocketAddr, deadline: Instant) -> io::Result<std::net::TcpStream> {
    loop {
        match std::net::TcpStream::connect(address) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_nonblocking(true)?;
                return Ok(stream);
            }
            Err(error) if Instant::now() > deadline => return Err(error),
            Err(_) => std::thread::sleep(DIAL_RETRY),
        }
    }
}
