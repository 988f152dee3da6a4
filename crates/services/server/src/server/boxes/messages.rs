//! Messages between agents. A message to an agent on the same box goes through a local
//! queue, the inbox. A message to another box is sent as a frame over the link.
//!
//! A received frame is dropped unless, according to the configuration, the sending agent runs on the box that
//! the frame came from.

use std::time::Duration;

use bytes::Bytes;
use ovid_agent::grid::ServerId;
use ovid_agent::time::Time;
use ovid_agent::wire::{Frame, frame};
use ovid_agent::{AgentBytes, Dest, Input, Peer, Port};
use ovid_trace::{FRAME, What};

use super::directory::Home;
use super::health::DIGEST_NAME;
use super::{BoxRole, NOT_REACHED, NOT_STARTED};
use crate::server::agents::QueuedInput;
use crate::server::core::Core;
use crate::server::outputs::ConnId;

/// The grace period after a box starts, during which a missing link causes no warning.
const STARTUP_GRACE: Duration = Duration::from_secs(2);

impl Core<BoxRole> {
    /// Sends a message from a local agent.
    pub(super) fn send_message(&mut self, from: Peer, to: &Dest, message: &AgentBytes, now: Time) {
        let role = &mut *self.role;
        let Some(targets) = role.directory.resolve(from, to) else {
            let (from, to) = (role.directory.name(from).to_owned(), format!("{to:?}"));
            return role.drop_frame("no such route", &from, &to);
        };
        for (peer, port) in targets {
            let role = &mut *self.role;
            match role.directory.home(peer) {
                Home::Here => {
                    let queued = QueuedInput::Message { from, port, bytes: message.bytes.clone() };
                    if !self.agents.post(peer, queued) {
                        let (from, to) = role.names(from, peer);
                        role.drop_frame("the inbox of this box is full", &from, &to);
                    }
                }
                Home::Box(number) => self.send_frame(from, (peer, port), number, message, now),
                Home::Nowhere => {
                    let (from, to) = role.names(from, peer);
                    role.drop_frame("not in the configuration any more", &from, &to);
                }
            }
        }
    }

    /// Drops a message to a local agent that has not started yet.
    pub(super) fn drop_early(&mut self, from: Peer, to: Peer) {
        let role = &mut *self.role;
        let (from, to) = role.names(from, to);
        role.drop_frame(NOT_STARTED, &from, &to);
    }

    fn send_frame(
        &mut self,
        from: Peer,
        to: (Peer, Port),
        number: ServerId,
        message: &AgentBytes,
        now: Time,
    ) {
        let role = &mut *self.role;
        let (sender, destination) = role.names(from, to.0);
        if message.bytes.len() > self.links.frame_bytes_max() {
            return role.drop_frame("the message exceeds the frame size limit", &sender, &destination);
        }
        let bytes = frame(&sender, &destination, to.1, &message.bytes);
        let is_normal = to.1 == Port::LOG || now.since(self.started) < STARTUP_GRACE;
        let no_link = if is_normal { NOT_REACHED } else { "no link" };
        for _ in 0..role.experiment.admit(number, &bytes, now) {
            if !self.put_on_link(number, message.kind, bytes.clone(), now) {
                self.role.drop_frame(no_link, &sender, &destination);
            }
        }
    }

    /// Sends a frame. Returns `false` if there is no link. `kind` is the message's kind for the trace, or
    /// empty if unknown.
    fn put_on_link(&mut self, number: ServerId, kind: &str, bytes: Bytes, now: Time) -> bool {
        self.trace_frame_sent(number, kind, &bytes, now);
        self.links.send_to(number, bytes, now, &mut self.outputs)
    }

    /// Sends the frames whose injected delay has elapsed.
    pub(super) fn send_delayed(&mut self, now: Time) {
        while let Some((number, bytes)) = self.role.experiment.next_due(now) {
            if !self.put_on_link(number, "", bytes, now) {
                let (from, to) = (self.role.address.to_string(), self.links.roster().name(number));
                self.role.drop_frame("no link", &from, &to);
            }
        }
    }

    /// Delivers a frame received from another box.
    pub(super) fn received_frame(&mut self, conn: ConnId, from: ServerId, frame: Frame<'_>, now: Time) {
        if frame.destination == DIGEST_NAME {
            return self.role.digests.receive(from, frame.body);
        }
        let ends = self.endpoints_of(from, &frame);
        // A trace matches the n-th frame sent with the n-th frame received, so dropped frames must be traced
        // too.
        self.trace_frame_received(conn, from, &frame, now);
        match ends {
            Ok((sender, agent)) => {
                let message = AgentBytes { kind: "", bytes: Bytes::copy_from_slice(frame.body) };
                self.deliver(agent, Input::Message { from: sender, port: frame.port, message }, now);
            }
            Err(why) => {
                self.tracing.note(now, || What::Note { text: format!("message dropped: {why}") });
                let role = &mut *self.role;
                role.drop_frame(why, frame.sender, frame.destination);
            }
        }
    }

    /// The sender and receiver of a frame from the box `from`, or the reason for dropping the frame.
    fn endpoints_of(&self, from: ServerId, frame: &Frame<'_>) -> Result<(Peer, Peer), &'static str> {
        let role = &*self.role;
        let lives = |name, home| role.directory.find(name).filter(|peer| role.directory.home(*peer) == home);
        let sender = lives(frame.sender, Home::Box(from)).ok_or("its sender is not on that box")?;
        let agent = lives(frame.destination, Home::Here).ok_or("this box has no agent of that name")?;
        let started = self.agents.get(agent).is_some_and(|hosted| hosted.started);
        if started { Ok((sender, agent)) } else { Err(NOT_STARTED) }
    }

    fn trace_frame_sent(&mut self, to: ServerId, kind: &str, bytes: &Bytes, now: Time) {
        if !self.tracing.is_on() {
            return;
        }
        let Some((_, link)) = self.links.up().find(|(peer, _)| *peer == to) else { return };
        let (link, text) = (link.to_owned(), text_of(bytes));
        let to = self.links.roster().name(to);
        let kind = if kind.is_empty() { FRAME } else { kind };
        self.tracing.note(now, || What::Send { to, link, kind: kind.into(), text, id: None });
    }

    fn trace_frame_received(&mut self, conn: ConnId, from: ServerId, frame: &Frame<'_>, now: Time) {
        if !self.tracing.is_on() {
            return;
        }
        let (from, link) = (self.links.roster().name(from), self.links.label(conn).to_owned());
        let text = shown(frame.sender, frame.destination, &frame.port.to_string(), frame.body);
        self.tracing.note(now, || What::Receive { from, link, kind: FRAME.into(), text, id: None });
    }
}

impl BoxRole {
    fn names(&self, from: Peer, to: Peer) -> (String, String) {
        (self.directory.name(from).to_owned(), self.directory.name(to).to_owned())
    }
}

/// Formats an encoded frame for traces.
fn text_of(bytes: &[u8]) -> String {
    let end = bytes.iter().position(|byte| *byte == b'\n').unwrap_or(bytes.len());
    let header = String::from_utf8_lossy(&bytes[..end]);
    let mut words = header.split(' ').skip(1);
    let mut word = || words.next().unwrap_or_default();
    shown(word(), word(), word(), bytes.get(end + 1..).unwrap_or_default())
}

/// Formats a frame for traces. The sender and the receiver produce the same text.
fn shown(sender: &str, destination: &str, port: &str, body: &[u8]) -> String {
    const SHOWN_BYTES_MAX: usize = 400;
    let body = String::from_utf8_lossy(&body[..body.len().min(SHOWN_BYTES_MAX)]).replace('\n', " ");
    format!("{sender} -> {destination}:{port} {body}")
}
