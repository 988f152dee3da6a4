//! The outputs of an agent.

use std::borrow::Cow;
use std::net::SocketAddr;

use bytes::Bytes;

use super::{
    Exchange, HttpResponse, HttpSettings, NetworkRequest, Peer, Port, PortId, RangeScan, Read, Request, Work,
    Write,
};

/// The destination of a message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Dest {
    /// This agent, on this port.
    Peer(Peer, Port),
    /// The agents that the configuration's routes name for this virtual destination: one or several.
    Route(Cow<'static, str>),
}

impl From<Peer> for Dest {
    /// The port on which this peer receives answers.
    fn from(peer: Peer) -> Self {
        Self::Peer(peer, Port::ANSWERS)
    }
}

impl From<(Peer, Port)> for Dest {
    fn from((peer, port): (Peer, Port)) -> Self {
        Self::Peer(peer, port)
    }
}

impl From<&'static str> for Dest {
    fn from(route: &'static str) -> Self {
        Self::Route(Cow::Borrowed(route))
    }
}

impl From<String> for Dest {
    fn from(route: String) -> Self {
        Self::Route(Cow::Owned(route))
    }
}

/// The receivers of ready-made lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Audience {
    /// Every peer whose link is up. All links share one buffer.
    Everyone,
    /// One peer.
    One(Peer),
}

/// One request to the host.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Output<M> {
    /// Send a message.
    Send {
        /// One agent, or a route of the configuration.
        to: Dest,
        /// The message, which a multicast route copies to each receiver.
        message: M,
    },
    /// Send whole lines, newlines included, unchanged. A box drops them: only servers of
    /// the chatroom lab have links that carry lines.
    Lines {
        /// Every peer whose link is up, or one of them.
        to: Audience,
        /// The lines.
        lines: Bytes,
    },
    /// Answer a command. A session receives its answers in the order of its commands, even if the agent gives them in
    /// another order.
    Reply {
        /// The command.
        to: Request,
        /// The answer without its newline, in parts that are written one after the other.
        parts: Vec<Bytes>,
    },
    /// Show a line to every session that sends commands to this agent.
    Say {
        /// The line, without its newline.
        line: Bytes,
    },
    /// Propose a record for the agent's log. It comes back as [`super::Input::Committed`] or
    /// [`super::Input::NotCommitted`].
    Propose {
        /// The record.
        record: Vec<u8>,
    },
    /// Ask the agent's log whether the agent's state is up to date. The answer is [`super::Input::Barrier`]; there is
    /// none if the log cannot find out.
    Barrier {
        /// Returned with the answer.
        token: u64,
    },
    /// Scan a range of the agent's stored rows, all changes from earlier calls of [`super::Agent::take_rows`]
    /// included. The answer is [`super::Input::Looked`]; it is empty if the log stores no rows. A
    /// [`super::Input::Restore`] cancels all open scans, which then get no answer.
    Look(RangeScan),
    /// Use a socket: talk to clients and services outside of the grid.
    Outside(NetworkRequest),
    /// Run a computation that would take too long for the event loop, or a command of the host. The answer is
    /// [`super::Input::Computed`].
    Compute {
        /// Returned with the answer.
        token: u64,
        /// What to run.
        work: Work,
    },
    /// Write to the disk. Only for agents that implement a log; for all others the host drops it.
    Write(Write),
    /// Read from the disk. Only for agents that implement a log; for all others the host drops it.
    Read(Read),
    /// Open a link. Only hosts with sparse links do this; elsewhere the configuration defines the links, and on an overlay
    /// the membership does.
    ///
    /// If it succeeds, both ends get [`super::Input::LinkUp`]. If not, this end gets [`super::Input::LinkDown`] with
    /// [`super::Why::Unreachable`]. A link that goes down later is not reopened automatically.
    ///
    /// The request has no effect while there is a link or while this end is opening one. If both ends ask, there is
    /// one link. If the previous link is still closing, the new one comes up after it.
    Link {
        /// The other end.
        peer: Peer,
    },
    /// Close a link that either end opened by [`Output::Link`].
    ///
    /// Messages sent before still arrive; then the other end gets [`super::Input::LinkDown`] with
    /// [`super::Why::Closed`]. This end gets it as soon as all outputs of the current input are carried out, and
    /// receives no more messages from the peer.
    ///
    /// If the link is not up yet, this end stops opening it and gets no input about it. The link still comes up if
    /// the other end has asked for it, too.
    Unlink {
        /// The other end.
        peer: Peer,
    },
    /// Send a one-shot message to an agent without a link. It travels over a connection of its own, which is closed
    /// afterwards. The sender does not learn whether it has arrived. Only hosts with sparse links do this, and
    /// overlays, for all agents that this one has received something from.
    ///
    /// For a single message this is cheaper than a link, which both agents are notified of when it comes up and when it
    /// goes down.
    Post {
        /// The receiver and its port.
        to: (Peer, Port),
        /// The message.
        message: M,
    },
    /// End the host in order, with all its agents. Earlier outputs of this input are still carried out, later ones are
    /// not, and no agent gets a further input. Simulated hosts ignore this.
    Stop,
    /// Delete the disk of an agent that implements a log, and start the agent anew. Only boxes do this.
    Discard,
    /// Add a note about the agent's state to the trace.
    Note {
        /// The text of the note.
        text: String,
    },
}

impl<M> Output<M> {
    /// The same output with another type of message. For agents that contain another agent.
    pub fn map<N>(self, message_of: impl FnOnce(M) -> N) -> Output<N> {
        match self {
            Self::Send { to, message } => Output::Send { to, message: message_of(message) },
            Self::Post { to, message } => Output::Post { to, message: message_of(message) },
            Self::Lines { to, lines } => Output::Lines { to, lines },
            Self::Reply { to, parts } => Output::Reply { to, parts },
            Self::Say { line } => Output::Say { line },
            Self::Propose { record } => Output::Propose { record },
            Self::Barrier { token } => Output::Barrier { token },
            Self::Look(scan) => Output::Look(scan),
            Self::Outside(request) => Output::Outside(request),
            Self::Compute { token, work } => Output::Compute { token, work },
            Self::Write(write) => Output::Write(write),
            Self::Read(read) => Output::Read(read),
            Self::Link { peer } => Output::Link { peer },
            Self::Unlink { peer } => Output::Unlink { peer },
            Self::Stop => Output::Stop,
            Self::Discard => Output::Discard,
            Self::Note { text } => Output::Note { text },
        }
    }
}

/// The outputs that one input has led to, in order.
#[derive(Debug)]
pub struct Outbox<M> {
    outputs: Vec<Output<M>>,
    tracing: bool,
}

impl<M> Default for Outbox<M> {
    fn default() -> Self {
        Self { outputs: Vec::new(), tracing: false }
    }
}

impl<M> Outbox<M> {
    /// An empty outbox. The host reuses it for later inputs. Notes are kept only if `tracing` is set.
    pub fn new(tracing: bool) -> Self {
        Self { outputs: Vec::new(), tracing }
    }

    /// Sends a message: to a route (by its name), to a port of a peer, or to a peer as an answer.
    #[inline]
    pub fn send(&mut self, to: impl Into<Dest>, message: M) {
        self.outputs.push(Output::Send { to: to.into(), message });
    }

    /// Sends ready-made lines ([`Output::Lines`]).
    pub fn send_lines(&mut self, to: Audience, lines: Bytes) {
        self.outputs.push(Output::Lines { to, lines });
    }

    /// Opens a link ([`Output::Link`]), on hosts with sparse links.
    pub fn link(&mut self, peer: Peer) {
        self.outputs.push(Output::Link { peer });
    }

    /// Closes a link that either end opened by [`Outbox::link`] ([`Output::Unlink`]).
    pub fn unlink(&mut self, peer: Peer) {
        self.outputs.push(Output::Unlink { peer });
    }

    /// Sends a one-shot message, without a link ([`Output::Post`]).
    pub fn post(&mut self, to: (Peer, Port), message: M) {
        self.outputs.push(Output::Post { to, message });
    }

    /// Answers a command with one line, given without its newline.
    pub fn reply(&mut self, to: Request, line: impl Into<Bytes>) {
        self.reply_parts(to, vec![line.into()]);
    }

    /// Answers a command with one line that consists of several parts.
    pub fn reply_parts(&mut self, to: Request, parts: Vec<Bytes>) {
        self.outputs.push(Output::Reply { to, parts });
    }

    /// Shows a line, given without its newline, to every session that sends commands to this agent.
    pub fn say(&mut self, line: impl Into<Bytes>) {
        self.outputs.push(Output::Say { line: line.into() });
    }

    /// Proposes a record for the agent's log.
    pub fn propose(&mut self, record: Vec<u8>) {
        self.outputs.push(Output::Propose { record });
    }

    /// Asks the agent's log whether the agent's state is up to date ([`Output::Barrier`]).
    pub fn barrier(&mut self, token: u64) {
        self.outputs.push(Output::Barrier { token });
    }

    /// Scans a range of the agent's stored rows ([`Output::Look`]).
    pub fn look(&mut self, scan: RangeScan) {
        self.outputs.push(Output::Look(scan));
    }

    /// Sends a request about a socket: to listen, connect, send or close ([`Output::Outside`]).
    pub fn outside(&mut self, request: NetworkRequest) {
        self.outputs.push(Output::Outside(request));
    }

    /// Opens a port for HTTP ([`NetworkRequest::Serve`]).
    pub fn serve(&mut self, port: PortId, at: SocketAddr, http: HttpSettings) {
        self.outside(NetworkRequest::Serve { port, at, http: Box::new(http) });
    }

    /// Answers an HTTP request ([`super::NetworkEvent::HttpRequest`]).
    pub fn respond(&mut self, to: Exchange, response: impl Into<HttpResponse>) {
        self.outside(NetworkRequest::Respond { to, response: response.into() });
    }

    /// Runs a computation or a command outside of the event loop ([`Output::Compute`]).
    pub fn compute(&mut self, token: u64, work: Work) {
        self.outputs.push(Output::Compute { token, work });
    }

    /// Writes to the disk ([`Output::Write`]).
    pub fn write(&mut self, write: Write) {
        self.outputs.push(Output::Write(write));
    }

    /// Reads from the disk ([`Output::Read`]).
    pub fn read(&mut self, read: Read) {
        self.outputs.push(Output::Read(read));
    }

    /// Ends the host in order ([`Output::Stop`]).
    pub fn stop(&mut self) {
        self.outputs.push(Output::Stop);
    }

    /// Adds a note about the agent's state to the trace. `text` is called only if this run is traced.
    pub fn note(&mut self, text: impl FnOnce() -> String) {
        if self.tracing {
            self.outputs.push(Output::Note { text: text() });
        }
    }

    /// Whether notes are kept.
    pub fn tracing(&self) -> bool {
        self.tracing
    }

    /// Takes all outputs, in order. For hosts, and for agents that contain another agent.
    pub fn drain(&mut self) -> std::vec::Drain<'_, Output<M>> {
        self.outputs.drain(..)
    }

    /// Appends an output. For agents that contain another agent.
    pub fn push(&mut self, output: Output<M>) {
        self.outputs.push(output);
    }

    /// Whether there are no outputs.
    pub fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }
}
