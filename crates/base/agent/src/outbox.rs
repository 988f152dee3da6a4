//! The outputs of an agent. They are requests to its host, the server or simulator that runs it.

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
    /// A specific peer and port.
    Peer(Peer, Port),
    /// A named route, which the configuration maps to one or more agents.
    Route(Cow<'static, str>),
}

impl From<Peer> for Dest {
    /// Addresses the peer's reply port.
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

/// The recipients of pre-encoded lines.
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
    /// Send complete lines verbatim, including their newlines. Only the servers of the chatroom lab have
    /// line-based links, so a box drops this output.
    Lines {
        /// Every peer whose link is up, or one of them.
        to: Audience,
        /// The lines.
        lines: Bytes,
    },
    /// Reply to a command. A session receives its replies in the order of its commands, even if the agent
    /// replies out of order.
    Reply {
        /// The command.
        to: Request,
        /// The reply without its newline, in parts that are concatenated.
        parts: Vec<Bytes>,
    },
    /// Send a line to every session that sends commands to this agent.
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
    /// Request a read barrier, which confirms that the agent's state is up to date. The response is
    /// [`super::Input::Barrier`]. There is no response if the log cannot confirm that the state is up to
    /// date.
    Barrier {
        /// Returned with the response.
        token: u64,
    },
    /// Scan a range of the agent's stored rows, including all changes from earlier calls to
    /// [`super::Agent::take_rows`]. The response is [`super::Input::Looked`], which is empty if the log
    /// stores no rows. A [`super::Input::Restore`] cancels all pending scans, which then get no response.
    Look(RangeScan),
    /// Use a socket to communicate with clients and services outside the grid.
    Outside(NetworkRequest),
    /// Run an operating system command, or a computation that would take too long for the event loop. The
    /// response is [`super::Input::Computed`].
    Compute {
        /// Returned with the response.
        token: u64,
        /// What to run.
        work: Work,
    },
    /// Write to the disk. Only an agent that implements a log, such as Raft, may do so. The host drops this
    /// output from other agents.
    Write(Write),
    /// Read from the disk. Like `Write`, this is only for an agent that implements a log.
    Read(Read),
    /// Open a link. This works only on hosts with sparse links, where agents open links on demand. On other
    /// hosts, the configuration or the overlay's membership defines the links.
    ///
    /// On success, both ends get [`super::Input::LinkUp`]. On failure, this end gets
    /// [`super::Input::LinkDown`] with [`super::Why::Unreachable`]. A link that goes down later is not
    /// reopened automatically.
    ///
    /// The request has no effect if the link is up or this end is already opening it. If both ends request a
    /// link, they get a single link. If the previous link is still closing, the new one comes up afterwards.
    Link {
        /// The other end.
        peer: Peer,
    },
    /// Close a link that either end opened with [`Output::Link`].
    ///
    /// Messages that were already sent still arrive. The other end then gets [`super::Input::LinkDown`] with
    /// [`super::Why::Closed`]. This end gets the same input as soon as the outputs in the current outbox have
    /// been executed, and receives no more messages from the peer.
    ///
    /// If the link is not up yet, this end stops opening it and gets no input about it. The link still comes
    /// up if the other end has also requested it.
    Unlink {
        /// The other end.
        peer: Peer,
    },
    /// Send a one-shot message to an agent without opening a link. The message uses its own connection, which
    /// is then closed, and the sender does not learn whether it arrived. This works on hosts that support
    /// `Link`. It also works on the nodes of an overlay, but only if the receiver has sent this agent a
    /// message before.
    ///
    /// For a single message this is cheaper than a link, which notifies both agents when it comes up and when
    /// it goes down.
    Post {
        /// The receiver and its port.
        to: (Peer, Port),
        /// The message.
        message: M,
    },
    /// Shut down the host and all its agents gracefully. Outputs that precede this one in the outbox are
    /// still executed, later ones are not, and no agent gets any further input. Simulated hosts ignore this
    /// output.
    Stop,
    /// Delete this agent's stored data, and restart the agent. This works only for an agent that implements a
    /// log and runs on a box.
    Discard,
    /// Add a note about the agent's state to the trace.
    Note {
        /// The text of the note.
        text: String,
    },
}

impl<M> Output<M> {
    /// Converts the output's message with `message_of`. For agents that wrap another agent.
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

/// The outputs that an agent produces while it handles one input, in order.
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
    /// Creates an empty outbox, which the host reuses across inputs. Notes are kept only if `tracing` is set.
    pub fn new(tracing: bool) -> Self {
        Self { outputs: Vec::new(), tracing }
    }

    /// Sends a message. `to` is a route name, a `(Peer, Port)` pair, or a [`Peer`] for a reply.
    #[inline]
    pub fn send(&mut self, to: impl Into<Dest>, message: M) {
        self.outputs.push(Output::Send { to: to.into(), message });
    }

    /// Sends pre-encoded lines ([`Output::Lines`]).
    pub fn send_lines(&mut self, to: Audience, lines: Bytes) {
        self.outputs.push(Output::Lines { to, lines });
    }

    /// Opens a link on a host that supports on-demand links ([`Output::Link`]).
    pub fn link(&mut self, peer: Peer) {
        self.outputs.push(Output::Link { peer });
    }

    /// Closes a link that either end opened with [`Outbox::link`] ([`Output::Unlink`]).
    pub fn unlink(&mut self, peer: Peer) {
        self.outputs.push(Output::Unlink { peer });
    }

    /// Sends a one-shot message, without a link ([`Output::Post`]).
    pub fn post(&mut self, to: (Peer, Port), message: M) {
        self.outputs.push(Output::Post { to, message });
    }

    /// Replies to a command with one line, given without its newline.
    pub fn reply(&mut self, to: Request, line: impl Into<Bytes>) {
        self.reply_parts(to, vec![line.into()]);
    }

    /// Replies to a command with one line that consists of several parts.
    pub fn reply_parts(&mut self, to: Request, parts: Vec<Bytes>) {
        self.outputs.push(Output::Reply { to, parts });
    }

    /// Sends a line, given without its newline, to every session that sends commands to this agent.
    pub fn say(&mut self, line: impl Into<Bytes>) {
        self.outputs.push(Output::Say { line: line.into() });
    }

    /// Proposes a record for the agent's log.
    pub fn propose(&mut self, record: Vec<u8>) {
        self.outputs.push(Output::Propose { record });
    }

    /// Requests a read barrier from the agent's log ([`Output::Barrier`]).
    pub fn barrier(&mut self, token: u64) {
        self.outputs.push(Output::Barrier { token });
    }

    /// Scans a range of the agent's stored rows ([`Output::Look`]).
    pub fn look(&mut self, scan: RangeScan) {
        self.outputs.push(Output::Look(scan));
    }

    /// Requests a socket operation: listen, connect, send or close ([`Output::Outside`]).
    pub fn outside(&mut self, request: NetworkRequest) {
        self.outputs.push(Output::Outside(request));
    }

    /// Opens a port for HTTP ([`NetworkRequest::Serve`]).
    pub fn serve(&mut self, port: PortId, at: SocketAddr, http: HttpSettings) {
        self.outside(NetworkRequest::Serve { port, at, http: Box::new(http) });
    }

    /// Responds to an HTTP request ([`super::NetworkEvent::HttpRequest`]).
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

    /// Shuts down the host gracefully ([`Output::Stop`]).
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

    /// Removes and returns all outputs, in order. For hosts, and for agents that wrap another agent.
    pub fn drain(&mut self) -> std::vec::Drain<'_, Output<M>> {
        self.outputs.drain(..)
    }

    /// Appends an output. For agents that wrap another agent.
    pub fn push(&mut self, output: Output<M>) {
        self.outputs.push(output);
    }

    /// Whether there are no outputs.
    pub fn is_empty(&self) -> bool {
        self.outputs.is_empty()
    }
}
