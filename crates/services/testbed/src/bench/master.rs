//! A connection to one server's master port, on which the server accepts the master's commands. Commands and
//! responses are one line each.

use std::io::{self, Read, Write};
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use anyhow::Context;
use memchr::memchr;

/// How long a server may take to respond before it is considered hung.
pub(crate) const ANSWER_LIMIT: Duration = Duration::from_secs(30);
const READ_BYTES: usize = 256 * 1024;

/// A connection to a server's master port.
#[derive(Debug)]
pub struct Master {
    stream: TcpStream,
    inbox: Vec<u8>,
}

impl Master {
    /// Makes one connection attempt. The caller should retry if the server is not yet listening.
    pub fn connect(port: u16) -> io::Result<Self> {
        Self::connect_to((Ipv4Addr::LOCALHOST, port).into())
    }

    /// Like [`Master::connect`], for any address.
    pub(crate) fn connect_to(address: SocketAddr) -> io::Result<Self> {
        let stream = TcpStream::connect(address)?;
        stream.set_nodelay(true)?;
        stream.set_read_timeout(Some(Duration::from_millis(250)))?;
        stream.set_write_timeout(Some(ANSWER_LIMIT))?;
        Ok(Self { stream, inbox: Vec::new() })
    }

    /// Connects to the control port of a box that this process has launched.
    pub fn connect_to_control(address: SocketAddr) -> anyhow::Result<Self> {
        let mut session = Self::connect_to(address)?;
        if !address.ip().is_loopback() {
            session.write(format!("auth {}\n", crate::chaos::control_token()).as_bytes())?;
            session.answer(ANSWER_LIMIT)?;
        }
        Ok(session)
    }

    /// The socket, for non-blocking writes.
    pub fn stream(&self) -> &TcpStream {
        &self.stream
    }

    /// Returns the received bytes that have not been consumed as a response.
    pub(super) fn into_unread(self) -> Vec<u8> {
        self.inbox
    }

    /// Sends a command and waits for its one-line response.
    pub fn ask(&mut self, command: &str) -> anyhow::Result<Vec<u8>> {
        self.send(command)?;
        self.answer(ANSWER_LIMIT).with_context(|| format!("no answer to `{command}`"))
    }

    /// Sends a command without waiting for a response.
    pub fn send(&mut self, command: &str) -> anyhow::Result<()> {
        let line = [command.as_bytes(), b"\n"].concat();
        self.write(&line).with_context(|| format!("cannot send `{command}`"))
    }

    /// Sends whole lines.
    pub fn write(&mut self, lines: &[u8]) -> anyhow::Result<()> {
        self.stream.write_all(lines).context("the server does not accept the master's commands")
    }

    /// Reads the next line, without its newline. The timeout restarts with every received byte, so it detects
    /// a hung server without cutting off a long response.
    pub fn answer(&mut self, timeout: Duration) -> anyhow::Result<Vec<u8>> {
        let mut searched = 0;
        let mut last_byte = Instant::now();
        loop {
            if let Some(end) = memchr(b'\n', &self.inbox[searched..]) {
                let rest = self.inbox.split_off(searched + end + 1);
                let mut line = std::mem::replace(&mut self.inbox, rest);
                line.pop();
                return Ok(line);
            }
            searched = self.inbox.len();
            self.inbox.resize(searched + READ_BYTES, 0);
            let outcome = self.stream.read(&mut self.inbox[searched..]);
            self.inbox.truncate(searched + outcome.as_ref().map_or(0, |&count| count));
            match outcome {
                Ok(0) => anyhow::bail!("the server closed the master's connection"),
                Ok(_) => last_byte = Instant::now(),
                Err(error) if is_timeout(&error) => {
                    anyhow::ensure!(
                        last_byte.elapsed() < timeout,
                        "nothing received for {} s",
                        timeout.as_secs()
                    );
                }
                Err(error) => return Err(error).context("the master's connection broke"),
            }
        }
    }

    /// The ids that the server reports alive.
    pub fn alive(&mut self) -> anyhow::Result<Vec<usize>> {
        let answer = self.ask("alive")?;
        let text = String::from_utf8_lossy(&answer);
        let ids = text.trim_end().strip_prefix("alive ").map(|ids| ids.split(',').map(str::parse).collect());
        match ids {
            Some(Ok(ids)) => Ok(ids),
            _ => anyhow::bail!("`{text}` is not a valid response to `alive`"),
        }
    }

    /// The server's message count, from `status`.
    pub fn message_count(&mut self) -> anyhow::Result<u64> {
        let answer = self.ask("status")?;
        let status: serde_json::Value = serde_json::from_slice(&answer).with_context(|| {
            format!("`{}` is not a valid response to `status`", String::from_utf8_lossy(&answer))
        })?;
        status["messages"].as_u64().context("the response to `status` has no numeric field `messages`")
    }

    /// The server's message log, comma-separated.
    pub fn log(&mut self) -> anyhow::Result<Vec<u8>> {
        let mut answer = self.ask("get")?;
        let head = b"messages ";
        if !answer.starts_with(head) {
            let shown = String::from_utf8_lossy(&answer[..answer.len().min(80)]).into_owned();
            anyhow::bail!("`{shown}` is not a valid response to `get`");
        }
        answer.drain(..head.len());
        Ok(answer)
    }
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::TimedOut | io::ErrorKind::Interrupted)
}
