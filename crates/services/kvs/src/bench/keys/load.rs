//! The load generator. A single thread drives all clients. Each client has its own connection and one request
//! in flight. Each key belongs to one client, so the exact value that a read has to return is always known.

use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use anyhow::{Context, ensure};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use memchr::memchr_iter;
use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};
use ovid_agent::hash::scramble;
use ovid_testbed::bench::report::milliseconds;
use ovid_testbed::bench::stats::{percentile, sorted};

use crate::http_client::{self, Connection};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Phase {
    /// Puts every key once.
    Fill,
    Put,
    Get,
}

pub(super) struct Load {
    servers: Vec<SocketAddr>,
    /// Each client's current key. Client `c` has the keys `c`, `c + clients` and so on.
    cursors: Vec<usize>,
    /// How often each key has been written.
    versions: Vec<u32>,
}

pub(super) struct Round {
    pub(super) requests: u64,
    pub(super) elapsed: Duration,
    pub(super) p99_ms: f64,
    /// The generator's own CPU time.
    pub(super) cpu: Duration,
}

struct Client {
    stream: TcpStream,
    bytes: Vec<u8>,
    sent_at: Instant,
}

impl Load {
    /// There must be at least as many keys as clients.
    pub(super) fn new(servers: &[SocketAddr], clients: usize, keys: usize) -> Self {
        Self { servers: servers.to_vec(), cursors: (0..clients).collect(), versions: vec![0; keys] }
    }

    pub(super) fn run(&mut self, phase: Phase, duration: Duration) -> anyhow::Result<Round> {
        let (mut poll, mut events, mut clients) = (Poll::new()?, Events::with_capacity(1024), Vec::new());
        for (number, server) in self.servers.iter().cycle().take(self.cursors.len()).enumerate() {
            let stream = Connection::open(*server, TIMEOUT)?.into_stream();
            stream.set_nonblocking(true)?;
            let mut stream = TcpStream::from_std(stream);
            poll.registry().register(&mut stream, Token(number), Interest::READABLE)?;
            clients.push(Client { stream, bytes: Vec::new(), sent_at: Instant::now() });
        }
        let (begun, cpu_before, mut latencies, mut active) =
            (Instant::now(), own_cpu()?, Vec::new(), clients.len());
        clients.iter_mut().enumerate().try_for_each(|(number, client)| self.send(phase, number, client))?;
        let mut chunk = [0; 4096];
        while active > 0 {
            match poll.poll(&mut events, Some(TIMEOUT)) {
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                result => result?,
            }
            ensure!(!events.is_empty(), "no response within {TIMEOUT:?}");
            for Token(number) in events.iter().map(mio::event::Event::token) {
                let client = &mut clients[number];
                client.receive(&mut chunk)?;
                let Some((status, body)) = http_client::parse(&client.bytes)? else { continue };
                let key = self.cursors[number];
                check(phase, key, self.versions[key], status, body)?;
                client.bytes.clear();
                latencies.push(milliseconds(client.sent_at.elapsed()));
                let next = Some(key + self.cursors.len()).filter(|next| *next < self.versions.len());
                self.cursors[number] = next.unwrap_or(number);
                if begun.elapsed() >= duration || phase == Phase::Fill && next.is_none() {
                    active -= 1;
                } else {
                    self.send(phase, number, client)?;
                }
            }
        }
        let (elapsed, cpu) = (begun.elapsed(), own_cpu()?.saturating_sub(cpu_before));
        Ok(Round {
            requests: latencies.len() as u64,
            elapsed,
            p99_ms: percentile(&sorted(&latencies), 99.0),
            cpu,
        })
    }

    fn send(&mut self, phase: Phase, number: usize, client: &mut Client) -> anyhow::Result<()> {
        let key = self.cursors[number];
        if phase == Phase::Get {
            http_client::encode("GET", &format!("/v1/kv/{}?consistent", name(key)), &[], &mut client.bytes);
        } else {
            self.versions[key] += 1;
            let value = value(key, self.versions[key]);
            http_client::encode("PUT", &format!("/v1/kv/{}", name(key)), &value, &mut client.bytes);
        }
        client.sent_at = Instant::now();
        // The socket's send buffer is empty, so the whole request fits without blocking.
        client.stream.write_all(&client.bytes).context("cannot send a request")?;
        client.bytes.clear();
        Ok(())
    }
}

impl Client {
    fn receive(&mut self, chunk: &mut [u8]) -> anyhow::Result<()> {
        loop {
            let count = match self.stream.read(chunk) {
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(()),
                result => result?,
            };
            ensure!(count > 0, "a server has closed a connection");
            self.bytes.extend_from_slice(&chunk[..count]);
            if count < chunk.len() {
                return Ok(());
            }
        }
    }
}

fn check(phase: Phase, key: usize, version: u32, status: u16, body: &[u8]) -> anyhow::Result<()> {
    // Scan for quotes, because a substring search would build a new search table for every response.
    let has = |field: &str, text: &str| {
        let after = |start: usize| {
            body[start + 1..]
                .strip_prefix(field.as_bytes())?
                .strip_prefix(b"\":\"")?
                .strip_prefix(text.as_bytes())
        };
        memchr_iter(b'"', body).any(|start| after(start).is_some_and(|rest| rest.starts_with(b"\"")))
    };
    let is_right = match phase {
        Phase::Get => has("Key", &name(key)) && has("Value", &STANDARD.encode(value(key, version))),
        Phase::Fill | Phase::Put => body.trim_ascii_end() == b"true",
    };
    let body = || String::from_utf8_lossy(body);
    ensure!(
        status == 200 && is_right,
        "wrong response for version {version} of {}: {status} {}",
        name(key),
        body()
    );
    Ok(())
}

fn name(key: usize) -> String {
    format!("bench/{key:07}")
}

/// An incompressible value that differs for each version of each key.
fn value(key: usize, version: u32) -> [u8; VALUE_BYTES] {
    let (mut bytes, mut state) = ([0; VALUE_BYTES], (key as u64) << 32 | u64::from(version));
    for chunk in bytes.chunks_mut(8) {
        state = scramble(state.wrapping_add(1));
        chunk.copy_from_slice(&state.to_le_bytes()[..chunk.len()]);
    }
    bytes
}

fn own_cpu() -> anyhow::Result<Duration> {
    let text =
        std::fs::read_to_string("/proc/thread-self/schedstat").context("CPU time is read from /proc")?;
    Ok(Duration::from_nanos(text.split(' ').next().unwrap_or_default().parse()?))
}

const VALUE_BYTES: usize = 100;
const TIMEOUT: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stale_value_or_a_refused_put_fails_the_run() {
        let body = format!(r#"[{{"Key":"{}","Value":"{}"}}]"#, name(7), STANDARD.encode(value(7, 1)));
        let is_right =
            |phase, key, version, body: &str| check(phase, key, version, 200, body.as_bytes()).is_ok();
        assert!(is_right(Phase::Get, 7, 1, &body) && is_right(Phase::Put, 7, 1, "true\n"));
        assert!(!is_right(Phase::Get, 7, 2, &body) && !is_right(Phase::Get, 8, 1, &body));
        assert!(!is_right(Phase::Put, 7, 1, "false"));
    }
}
