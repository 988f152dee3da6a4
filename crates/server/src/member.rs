//! Membership as a library: a program joins an overlay, with links to a few neighbours. The documentation of
//! `ovid::member` has an example.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use bytes::Bytes;
use crossbeam_channel::{Receiver, Sender, TrySendError, bounded};
use ovid_agent::time::{Calendar, Time};
pub use ovid_overlay::{
    Application, Member, MemberEvent, MemberId, MemberSettings, Members, Options, Participant, SendError,
};
use thiserror::Error;

use crate::embed::{Embedded, Ended};

/// A member of an overlay that runs on a thread of its own. It leaves the overlay when it is dropped.
#[derive(Debug)]
pub struct RunningMember {
    member: RunningApplication<Events>,
    events: Receiver<MemberEvent>,
}

/// An [`Application`] that runs on a thread of its own, with real sockets. It leaves the overlay when it is dropped.
#[derive(Debug)]
pub struct RunningApplication<A: Application + Send + 'static> {
    embedded: Embedded<Participant<A>>,
}

/// Why a call of a running member has failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MemberError {
    /// The message was not sent.
    #[error(transparent)]
    NotSent(#[from] SendError),
    /// The member's thread has ended.
    #[error("the member has ended")]
    Ended,
}

impl From<Ended> for MemberError {
    fn from(_: Ended) -> Self {
        Self::Ended
    }
}

impl RunningMember {
    /// Starts a member. An error says which parameter is invalid, or that there is no thread or socket for it.
    pub fn start(settings: MemberSettings) -> anyhow::Result<Self> {
        let (sender, events) = bounded(EVENTS_MAX);
        let member = RunningApplication::start(Events::new(sender), settings, |_| {})?;
        Ok(Self { member, events })
    }

    /// The events, in order. They wait until the program takes them; if it takes none for a long time, the latest are
    /// dropped ([`MemberEvent::Missed`]). The iterator blocks while there are none.
    pub fn events(&self) -> &Receiver<MemberEvent> {
        &self.events
    }

    /// The neighbours, ascending.
    pub fn peers(&self) -> Result<Vec<SocketAddr>, MemberError> {
        self.member.with(|member, _| member.peers())
    }

    /// The address by which others know this member, once its port is open.
    pub fn address(&self) -> Result<Option<SocketAddr>, MemberError> {
        self.member.with(|member, _| member.address())
    }

    /// Sends a message to one member, a neighbour or not. It is lost if that member cannot be reached.
    pub fn send(&self, to: SocketAddr, message: impl Into<Bytes>) -> Result<(), MemberError> {
        let message = message.into();
        Ok(self.member.with(move |member, _| member.send(to, &message))??)
    }

    /// Sends a message to all other members. Each gets it once, and the messages of one member in order.
    pub fn broadcast(&self, message: impl Into<Bytes>) -> Result<(), MemberError> {
        let message = message.into();
        Ok(self.member.with(move |member, now| member.broadcast(now, message))??)
    }
}

impl<A: Application + Send + 'static> RunningApplication<A> {
    /// Starts an application. `on_line` gets each line that it shows ([`Application::next_line`]), and must not block.
    pub fn start(
        application: A,
        settings: MemberSettings,
        mut on_line: impl FnMut(&str) + Send + 'static,
    ) -> anyhow::Result<Self> {
        settings.check().map_err(anyhow::Error::msg)?;
        anyhow::ensure!(!settings.tls, "only members on a box can use TLS: this one has no certificate");
        let (unix_ms, seed) = now_and_seed();
        let participant = Participant::new(application, settings, seed, Calendar::new(unix_ms));
        let on_bytes = move |line: &[u8]| on_line(&String::from_utf8_lossy(line));
        Ok(Self { embedded: Embedded::start(participant, on_bytes)? })
    }

    /// Gives the application a line of its user, and returns the answer.
    pub fn line(&self, line: impl Into<String>) -> Result<String, MemberError> {
        let line = line.into();
        Ok(self.embedded.call(move |participant, now| participant.on_line(now, &line))?)
    }

    /// Calls `act` with the member, between two of its events, and returns the result.
    pub fn with<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut Member, Time) -> T + Send + 'static,
    ) -> Result<T, MemberError> {
        Ok(self.embedded.call(move |participant, now| act(participant.member_mut(), now))?)
    }
}

impl<A: Application + Send + 'static> Drop for RunningApplication<A> {
    /// Leaves the overlay, so that the neighbours need not detect the end.
    fn drop(&mut self) {
        let _ = self.with(Member::leave);
    }
}

/// The application of a [`RunningMember`]: it passes all events on.
#[derive(Debug)]
struct Events {
    sender: Sender<MemberEvent>,
    /// Events for which the channel has no room.
    waiting: VecDeque<MemberEvent>,
    waiting_bytes: usize,
    missed: u64,
    retry_at: Option<Time>,
}

/// How many events the channel takes.
const EVENTS_MAX: usize = 1024;
/// How many bytes of further events may wait, each with its share of memory.
const WAITING_BYTES_MAX: usize = 64 << 20;
const EVENT_BYTES: usize = 64;
/// The pause before the channel is tried again.
const RETRY: Duration = Duration::from_millis(10);

impl Events {
    fn new(sender: Sender<MemberEvent>) -> Self {
        Self { sender, waiting: VecDeque::new(), waiting_bytes: 0, missed: 0, retry_at: None }
    }

    fn pass_on(&mut self, now: Time) {
        self.retry_at = None;
        while let Some(event) = self.waiting.pop_front() {
            let bytes = size_of(&event);
            match self.sender.try_send(event) {
                // Without a receiver the program is about to drop the member.
                Ok(()) | Err(TrySendError::Disconnected(_)) => self.waiting_bytes -= bytes,
                Err(TrySendError::Full(event)) => {
                    self.waiting.push_front(event);
                    self.retry_at = Some(now + RETRY);
                    return;
                }
            }
        }
    }
}

impl Application for Events {
    fn on_event(&mut self, now: Time, event: MemberEvent, _: &mut Member) {
        let bytes = size_of(&event);
        if self.waiting_bytes + bytes > WAITING_BYTES_MAX {
            self.missed += 1;
            return;
        }
        if self.missed > 0 {
            self.waiting_bytes += EVENT_BYTES;
            self.waiting.push_back(MemberEvent::Missed(std::mem::take(&mut self.missed)));
        }
        self.waiting_bytes += bytes;
        self.waiting.push_back(event);
        self.pass_on(now);
    }

    fn deadline(&self) -> Option<Time> {
        self.retry_at
    }

    fn on_timeout(&mut self, now: Time, _: &mut Member) {
        self.pass_on(now);
    }
}

fn size_of(event: &MemberEvent) -> usize {
    EVENT_BYTES
        + match event {
            MemberEvent::Message { bytes, .. } | MemberEvent::Broadcast { bytes, .. } => bytes.len(),
            _ => 0,
        }
}

/// The time of day in milliseconds since 1970 (UTC), and a number that differs between processes.
#[expect(clippy::disallowed_methods, reason = "a running member is a host, which has a clock")]
fn now_and_seed() -> (u64, u64) {
    let since_1970 = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seed = since_1970.subsec_nanos() ^ std::process::id().rotate_left(16);
    let unix_ms = u64::try_from(since_1970.as_millis()).unwrap_or(u64::MAX);
    (unix_ms, unix_ms << 32 ^ u64::from(seed))
}
