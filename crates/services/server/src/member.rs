//! Membership as a library: a program joins an overlay, which is a network in which each member connects to
//! only a few neighbours. See the documentation of `ovid::member` for an example.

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

/// An overlay member that runs on its own thread. It leaves the overlay when dropped.
#[derive(Debug)]
pub struct RunningMember {
    member: RunningApplication<Events>,
    events: Receiver<MemberEvent>,
}

/// An [`Application`] that runs on its own thread, with real sockets. It leaves the overlay when dropped.
#[derive(Debug)]
pub struct RunningApplication<A: Application + Send + 'static> {
    embedded: Embedded<Participant<A>>,
}

/// Why a call to a running member failed.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
pub enum MemberError {
    /// The message was not sent.
    #[error(transparent)]
    NotSent(#[from] SendError),
    /// The member's thread has stopped.
    #[error("the member has stopped")]
    Ended,
}

impl From<Ended> for MemberError {
    fn from(_: Ended) -> Self {
        Self::Ended
    }
}

impl RunningMember {
    /// Starts a member. Fails if a setting is invalid, or if its thread or socket cannot be created.
    pub fn start(settings: MemberSettings) -> anyhow::Result<Self> {
        let (sender, events) = bounded(EVENTS_MAX);
        let member = RunningApplication::start(Events::new(sender), settings, |_| {})?;
        Ok(Self { member, events })
    }

    /// The member's events, in order. They are buffered until the program receives them. If the buffer fills
    /// up, new events are dropped ([`MemberEvent::Missed`]). Iterating blocks while there are no events.
    pub fn events(&self) -> &Receiver<MemberEvent> {
        &self.events
    }

    /// The neighbours, in ascending order.
    pub fn peers(&self) -> Result<Vec<SocketAddr>, MemberError> {
        self.member.with(|member, _| member.peers())
    }

    /// The address that this member advertises to others, or `None` until its port is open.
    pub fn address(&self) -> Result<Option<SocketAddr>, MemberError> {
        self.member.with(|member, _| member.address())
    }

    /// Sends a message to one member, which need not be a neighbour. The message is lost if that member is
    /// unreachable.
    pub fn send(&self, to: SocketAddr, message: impl Into<Bytes>) -> Result<(), MemberError> {
        let message = message.into();
        Ok(self.member.with(move |member, _| member.send(to, &message))??)
    }

    /// Sends a message to all other members. Each member receives it once, and messages from one sender
    /// arrive in order.
    pub fn broadcast(&self, message: impl Into<Bytes>) -> Result<(), MemberError> {
        let message = message.into();
        Ok(self.member.with(move |member, now| member.broadcast(now, message))??)
    }
}

impl<A: Application + Send + 'static> RunningApplication<A> {
    /// Starts an application. `on_line` receives each line that it prints ([`Application::next_line`]), and
    /// must not block.
    pub fn start(
        application: A,
        settings: MemberSettings,
        mut on_line: impl FnMut(&str) + Send + 'static,
    ) -> anyhow::Result<Self> {
        settings.check().map_err(anyhow::Error::msg)?;
        anyhow::ensure!(!settings.tls, "only members on a box can use TLS: this one has no certificate");
        anyhow::ensure!(
            settings.plain || settings.at.ip().to_canonical().is_loopback(),
            "{} is outside loopback, and is not encrypted: run the member on a box with TLS, or on a trusted \
             network set `plain` in its settings",
            settings.at
        );
        let (unix_ms, seed) = now_and_seed();
        let participant = Participant::new(application, settings, seed, Calendar::new(unix_ms));
        let on_bytes = move |line: &[u8]| on_line(&String::from_utf8_lossy(line));
        Ok(Self { embedded: Embedded::start(participant, on_bytes)? })
    }

    /// Passes a line of user input to the application, and returns the reply.
    pub fn line(&self, line: impl Into<String>) -> Result<String, MemberError> {
        let line = line.into();
        Ok(self.embedded.call(move |participant, now| participant.on_line(now, &line))?)
    }

    /// Runs `act` on the member, between the handling of two events, and returns the result.
    pub fn with<T: Send + 'static>(
        &self,
        act: impl FnOnce(&mut Member, Time) -> T + Send + 'static,
    ) -> Result<T, MemberError> {
        Ok(self.embedded.call(move |participant, now| act(participant.member_mut(), now))?)
    }
}

impl<A: Application + Send + 'static> Drop for RunningApplication<A> {
    /// Leaves the overlay gracefully, so that the neighbours need not wait for failure detection.
    fn drop(&mut self) {
        let _ = self.with(Member::leave);
    }
}

/// The application behind a [`RunningMember`]. It forwards all events to a channel.
#[derive(Debug)]
struct Events {
    sender: Sender<MemberEvent>,
    /// Events that did not fit into the channel.
    waiting: VecDeque<MemberEvent>,
    waiting_bytes: usize,
    missed: u64,
    retry_at: Option<Time>,
}

/// The capacity of the event channel.
const EVENTS_MAX: usize = 1024;
/// The size limit of `Events::waiting`. Each event counts as its payload plus `EVENT_BYTES`.
const WAITING_BYTES_MAX: usize = 64 << 20;
const EVENT_BYTES: usize = 64;
/// The delay before trying again to send to a full channel.
const RETRY: Duration = Duration::from_millis(10);

impl Events {
    fn new(sender: Sender<MemberEvent>) -> Self {
        Self { sender, waiting: VecDeque::new(), waiting_bytes: 0, missed: 0, retry_at: None }
    }

    fn forward_events(&mut self, now: Time) {
        self.retry_at = None;
        while let Some(event) = self.waiting.pop_front() {
            let bytes = size_of(&event);
            match self.sender.try_send(event) {
                // A disconnected channel means that the program is about to drop the member.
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
        self.forward_events(now);
    }

    fn deadline(&self) -> Option<Time> {
        self.retry_at
    }

    fn on_timeout(&mut self, now: Time, _: &mut Member) {
        self.forward_events(now);
    }
}

fn size_of(event: &MemberEvent) -> usize {
    EVENT_BYTES
        + match event {
            MemberEvent::Message { bytes, .. } | MemberEvent::Broadcast { bytes, .. } => bytes.len(),
            _ => 0,
        }
}

/// Returns the Unix time in milliseconds, and a seed that differs between processes.
#[expect(clippy::disallowed_methods, reason = "a running member is a host, which has a clock")]
fn now_and_seed() -> (u64, u64) {
    let unix_time = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let seed = unix_time.subsec_nanos() ^ std::process::id().rotate_left(16);
    let unix_ms = u64::try_from(unix_time.as_millis()).unwrap_or(u64::MAX);
    (unix_ms, unix_ms << 32 ^ u64::from(seed))
}
