//! Runs many clients in one thread, with non-blocking connections.

use std::io::{self, Read, Write};
use std::time::{Duration, Instant};

use anyhow::Context;
use mio::{Events, Interest, Poll, Token};
use ovid_agent::wire::LengthCutter;
use ovid_testbed::bench::log::cluster::Cluster;
use prost::Message as _;

use super::log::{log_in, put, register};
use crate::blocking;
use crate::proto::{self, Position, Route, route};

/// A logged-in client.
pub(super) struct PooledClient {
    /// The name of its user.
    pub(super) user: String,
    /// The bytes that have yet to be written to the socket.
    pub(super) out: Vec<u8>,
    stream: mio::net::TcpStream,
    cutter: LengthCutter,
    is_ready: bool,
}

/// A frame that one client received.
pub(super) struct Received<'a> {
    /// The index of the client.
    pub(super) place: usize,
    pub(super) route: &'a Route,
    /// The output buffer of the client.
    pub(super) out: &'a mut Vec<u8>,
}

pub(super) struct ClientPool {
    poll: Poll,
    pub(super) clients: Vec<PooledClient>,
    buffer: Vec<u8>,
    last_progress: Instant,
}

impl ClientPool {
    pub(super) fn new() -> anyhow::Result<Self> {
        let buffer = vec![0; READ_BYTES];
        Ok(Self { poll: Poll::new()?, clients: Vec::new(), buffer, last_progress: Instant::now() })
    }

    /// Registers `user` if needed, and logs it in at server `id` of `cluster`. Returns the index of the
    /// client.
    pub(super) fn add_client(&mut self, cluster: &Cluster, id: usize, user: &str) -> anyhow::Result<usize> {
        let stream =
            cluster.places()[id].connect().with_context(|| format!("server {id} cannot be reached"))?;
        let mut line = blocking::Line::over(stream.try_clone()?);
        register(&mut line, user)?;
        log_in(&mut line, user)?;
        stream.set_nonblocking(true)?;
        let mut stream = mio::net::TcpStream::from_std(stream);
        let place = self.clients.len();
        self.poll.registry().register(&mut stream, Token(place), Interest::READABLE | Interest::WRITABLE)?;
        let (out, cutter) = (Vec::new(), LengthCutter::new(FRAME_BYTES_MAX));
        self.clients.push(PooledClient { user: user.to_owned(), out, stream, cutter, is_ready: true });
        Ok(place)
    }

    /// Writes and reads as much as possible, and calls `each` for every received frame. If no socket made
    /// progress, waits up to `timeout` for one to become ready.
    pub(super) fn turn(
        &mut self,
        timeout: Duration,
        each: &mut dyn FnMut(Received<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<()> {
        let mut has_moved = false;
        for place in 0..self.clients.len() {
            let line = &mut self.clients[place];
            if line.is_ready || !line.out.is_empty() {
                has_moved |= line.exchange(place, &mut self.buffer, each)?;
            }
        }
        if has_moved {
            self.last_progress = Instant::now();
            return Ok(());
        }
        anyhow::ensure!(
            self.last_progress.elapsed() < RESPONSE_TIMEOUT,
            "no server has responded for {} s",
            RESPONSE_TIMEOUT.as_secs()
        );
        let mut events = Events::with_capacity(1024);
        match self.poll.poll(&mut events, Some(timeout)) {
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            outcome => outcome?,
        }
        for event in &events {
            self.clients[event.token().0].is_ready = true;
        }
        Ok(())
    }

    /// Repeats a request until `satisfies` accepts a response. Ignores all other frames meanwhile.
    pub(super) fn ask_until(
        &mut self,
        place: usize,
        route: &Route,
        satisfies: &mut dyn FnMut(&Route) -> bool,
    ) -> anyhow::Result<()> {
        let begin = Instant::now();
        let mut is_done = false;
        while !is_done {
            anyhow::ensure!(begin.elapsed() < RESPONSE_TIMEOUT, "no server gave the expected answer");
            put(&mut self.clients[place].out, route);
            let asked = Instant::now();
            let mut is_answered = false;
            while !is_answered && asked.elapsed() < RESPONSE_TIMEOUT {
                self.turn(Duration::from_millis(5), &mut |received| {
                    if received.place == place && received.route.id == route.id {
                        is_answered = true;
                        is_done |= satisfies(received.route);
                    }
                    Ok(())
                })?;
            }
        }
        Ok(())
    }
}

impl PooledClient {
    /// Writes as much as the socket takes and reads once. Returns whether there was any progress.
    fn exchange(
        &mut self,
        place: usize,
        buffer: &mut [u8],
        each: &mut dyn FnMut(Received<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<bool> {
        let mut has_written = false;
        if !self.out.is_empty() {
            match self.stream.write(&self.out) {
                Ok(count) => {
                    self.out.drain(..count);
                    has_written = true;
                }
                Err(error) if is_not_ready(&error) => {}
                Err(error) => return Err(error).with_context(|| format!("{}'s connection broke", self.user)),
            }
        }
        let count = match self.stream.read(buffer) {
            Ok(0) => anyhow::bail!("a server closed {}'s connection", self.user),
            Ok(count) => count,
            Err(error) if is_not_ready(&error) => {
                self.is_ready = false;
                return Ok(has_written);
            }
            Err(error) => return Err(error).with_context(|| format!("{}'s connection broke", self.user)),
        };
        let mut bytes = &buffer[..count];
        while !bytes.is_empty() {
            for frame in self.cutter.cut(&mut bytes)? {
                each(Received { place, route: &Route::decode(frame)?, out: &mut self.out })?;
            }
        }
        self.is_ready = true;
        Ok(true)
    }
}

/// Whether the error only means that the socket is not ready.
fn is_not_ready(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted)
}

/// Returns the messages that the server pushed in this frame, or an empty slice if the frame is not a push.
pub(super) fn pushed(route: &Route) -> &[proto::Message] {
    match &route.payload {
        Some(route::Payload::MessagesResponse(response)) => &response.messages,
        _ => &[],
    }
}

/// If this frame confirms that a message was accepted, returns the message's request ID. Returns an error if
/// the message was rejected, and `None` if the frame is not a response.
pub(super) fn accepted(route: &Route) -> anyhow::Result<Option<i64>> {
    match &route.payload {
        Some(route::Payload::Response(response)) if response.success == Some(true) => Ok(Some(route.id)),
        Some(route::Payload::Response(response)) => {
            anyhow::bail!(
                "message {} was refused: {}",
                route.id,
                response.message.as_deref().unwrap_or_default()
            )
        }
        _ => Ok(None),
    }
}

/// Appends a frame to `out` that acknowledges each conversation up to its last message in `messages`.
pub(super) fn acknowledge(messages: &[proto::Message], out: &mut Vec<u8>) {
    let mut acknowledged: Vec<Position> = Vec::new();
    for position in messages.iter().filter_map(|message| message.position.as_ref()) {
        match acknowledged.iter_mut().find(|known| known.conversation == position.conversation) {
            Some(known) => known.sequence = known.sequence.max(position.sequence),
            None => acknowledged.push(*position),
        }
    }
    if !acknowledged.is_empty() {
        put(out, &Route { acknowledged, path: route::Path::Response as i32, ..Route::default() });
    }
}

/// Returns the request that lists all of a user's conversations.
pub(super) fn conversations_request() -> Route {
    Route { id: -2, conversations_request: Some(proto::ConversationsRequest {}), ..Route::default() }
}

/// Whether the response lists at least one conversation and none has unread messages.
pub(super) fn all_is_read(route: &Route) -> bool {
    let entries = route.conversations.as_ref().map_or_default(|all| all.entries.as_slice());
    !entries.is_empty() && entries.iter().all(|entry| entry.read == entry.last)
}

const READ_BYTES: usize = 256 * 1024;
const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
/// The servers are considered hung after this long without a frame.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
