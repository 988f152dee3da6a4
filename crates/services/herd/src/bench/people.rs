//! The IRC clients that act as users in the benchmark.

use std::io::{BufRead as _, BufReader, Write as _};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, bail};
use crossbeam_channel::{Receiver, bounded};

/// A registered IRC client. A background thread reads and timestamps the incoming lines.
#[derive(Debug)]
pub(super) struct Person {
    stream: TcpStream,
    lines: Receiver<(Instant, String)>,
}

/// The capacity of the channel from the reader thread.
const LINES_MAX: usize = 100_000;
/// How often a client polls the member list with NAMES.
const POLL_INTERVAL: Duration = Duration::from_millis(50);

impl Person {
    pub(super) fn connect(address: &str, nick: &str) -> anyhow::Result<Self> {
        let stream = TcpStream::connect(address).with_context(|| format!("IRC at {address}"))?;
        stream.set_nodelay(true)?;
        let reader = BufReader::new(stream.try_clone()?);
        let (sender, lines) = bounded(LINES_MAX);
        thread::spawn(move || {
            for line in reader.lines().map_while(Result::ok) {
                if sender.send((Instant::now(), line)).is_err() {
                    return;
                }
            }
        });
        let mut person = Self { stream, lines };
        person.send(&format!("NICK {nick}\r\nUSER {nick} 0 * :{nick}"))?;
        person.wait_until(|line| line.contains(" 001 "), Duration::from_secs(30))?;
        Ok(person)
    }

    pub(super) fn join(address: &str, nick: &str, group: &str) -> anyhow::Result<Self> {
        let mut person = Self::connect(address, nick)?;
        person.join_all(&[group.to_owned()], Duration::from_secs(30))?;
        Ok(person)
    }

    pub(super) fn join_all(&mut self, groups: &[String], limit: Duration) -> anyhow::Result<()> {
        let names: Vec<String> = groups.iter().map(|group| format!("#{group}")).collect();
        self.send(&format!("JOIN {}", names.join(",")))?;
        for name in names {
            // 366 is `RPL_ENDOFNAMES`.
            self.wait_until(|line| line.contains(" 366 ") && line.contains(&format!(" {name} ")), limit)?;
        }
        Ok(())
    }

    pub(super) fn say(&mut self, group: &str, text: &str) -> anyhow::Result<()> {
        self.send(&format!("PRIVMSG #{group} :{text}"))
    }

    /// Waits until the group lists `count` members.
    pub(super) fn wait_for_people(
        &mut self,
        group: &str,
        count: usize,
        limit: Duration,
    ) -> anyhow::Result<()> {
        let begun = Instant::now();
        while begun.elapsed() < limit {
            self.send(&format!("NAMES #{group}"))?;
            let mut found = 0;
            loop {
                let (_, line) = self.next(limit)?;
                if line.contains(" 353 ") {
                    found += line.rsplit(':').next().unwrap_or_default().split_whitespace().count();
                } else if line.contains(" 366 ") {
                    break;
                }
            }
            if found >= count {
                return Ok(());
            }
            thread::sleep(POLL_INTERVAL);
        }
        bail!("the {count} users did not all see each other within {limit:?}")
    }

    /// Waits for a message with this text and returns its arrival time.
    pub(super) fn wait_for(&mut self, text: &str, limit: Duration) -> anyhow::Result<Instant> {
        self.wait_until(|line| line.ends_with(&format!(":{text}")), limit)
    }

    fn wait_until(&mut self, matches: impl Fn(&str) -> bool, limit: Duration) -> anyhow::Result<Instant> {
        loop {
            let (arrived_at, line) = self.next(limit)?;
            if matches(&line) {
                return Ok(arrived_at);
            }
        }
    }

    fn next(&mut self, limit: Duration) -> anyhow::Result<(Instant, String)> {
        loop {
            let (arrived_at, line) =
                self.lines.recv_timeout(limit).context("no more lines arrived from the server")?;
            if let Some(token) = line.strip_prefix("PING ") {
                self.send(&format!("PONG {token}"))?;
            } else {
                return Ok((arrived_at, line));
            }
        }
    }

    fn send(&mut self, line: &str) -> anyhow::Result<()> {
        self.stream.write_all(format!("{line}\r\n").as_bytes()).context("the connection was closed")
    }
}
