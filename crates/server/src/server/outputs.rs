//! The outputs of the server for its host, collected while it handles one event.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use ovid_agent::{Carries, Exchange, HttpResponse, HttpSettings, Read, Work, Write};

/// The id of a connection. It is never used again, so a late event of a closed connection has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub usize);

/// The id of one opening of a log. It is never used again, so a late answer has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId(pub u64);

/// The id of one opening of an agent's port. It is never used again, and no connection has the same number.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListenerId(pub usize);

/// The id of a computation. It is never used again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkId(pub u64);

/// An action for the host, to be carried out before the next event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect to `address`; answer with `connected` or `failed` for `conn`.
    Dial {
        /// The connection that this becomes.
        conn: ConnId,
        address: SocketAddr,
    },
    /// Read what the connection has delivered so far, pass it to `received`, then call `drained`.
    Drain(ConnId),
    /// Close the connection. The server has no state for it any more.
    Close(ConnId),
    /// Shut down the sending half of the connection, whose queue is empty. Reading goes on.
    Finish(ConnId),
    /// End the process at once, without closing connections in order: a master has sent `crash`.
    Crash,
    /// End the process in order: a control session has sent `stop`.
    Stop,
    /// Open the folder `name`, a relative path, of a log; answer with `store_recovered` or `log_failed`.
    OpenStore {
        /// The log that this becomes.
        log: LogId,
        name: String,
        /// The file of the log from versions in which a log was one file, a relative path. If it exists, its records are moved into the folder.
        former: Option<String>,
    },
    /// Write to a log, in the order of these orders. Answer with `store_stored` when the write is durable, or with `log_failed`. Writes are numbered from 1 after
    /// each opening.
    Write { log: LogId, write: Write },
    /// Read from a log, after all earlier writes. Answer with `store_found`, unless the request has no answer.
    Read { log: LogId, read: Read },
    /// Close the log, once everything before has been written; no answer.
    CloseLog(LogId),
    /// Close the log and delete its folder; no answer.
    DeleteStore(LogId),
    /// Open a port for an agent; answer with `listening` or `not_listening`.
    Listen {
        /// The port that this becomes.
        listener: ListenerId,
        /// The address. With port number 0 the system chooses a port.
        at: SocketAddr,
        /// What the port is for.
        carries: Carries,
    },
    /// Open a port for HTTP; answer with `listening` or `not_listening`. Report each request that `HttpSettings::admit` allows with `http_request`.
    Serve {
        /// The port that this becomes.
        listener: ListenerId,
        /// The address. With port number 0 the system chooses a port.
        at: SocketAddr,
        http: Box<HttpSettings>,
    },
    /// Send the response to an HTTP request. If it is open, more of its body follows.
    Respond { to: Exchange, response: HttpResponse },
    /// Send the next part of the body of an open response.
    HttpBody {
        to: Exchange,
        bytes: Bytes,
        /// Whether this is the end of the body.
        last: bool,
    },
    /// Close an agent's port. Connections that came in through it stay open.
    Shut(ListenerId),
    /// Connect to `address` for an agent; answer with `connected` or `failed` for `conn`.
    Call {
        /// The connection that this becomes.
        conn: ConnId,
        address: SocketAddr,
        /// Whether the connection uses TLS.
        tls: bool,
    },
    /// Send a datagram from an agent's port, or drop it if that is not possible at once.
    Datagram {
        /// The port to send from.
        listener: ListenerId,
        to: SocketAddr,
        bytes: Bytes,
    },
    /// Look up a host name, for which this address stands. Answer with `located`.
    LookUp(IpAddr),
    /// Do a long computation on another thread. Answer with `computed`.
    Compute { id: WorkId, work: Work },
}

/// Orders, and connections with new bytes to send, each in order.
#[derive(Debug, Default)]
pub struct Outputs {
    actions: VecDeque<Action>,
    touched: VecDeque<ConnId>,
    touched_outside: VecDeque<ConnId>,
    conns_used: usize,
}

impl Outputs {
    /// A new id for a connection.
    pub fn new_conn(&mut self) -> ConnId {
        self.conns_used += 1;
        ConnId(self.conns_used)
    }

    /// A new id for a port of an agent.
    pub fn new_listener(&mut self) -> ListenerId {
        ListenerId(self.new_conn().0)
    }

    /// Adds an action.
    pub fn act(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    /// Notes that `conn` has new bytes to send.
    pub fn touch(&mut self, conn: ConnId) {
        if self.touched.back() != Some(&conn) {
            self.touched.push_back(conn);
        }
    }

    /// Notes that the connection `conn` of an agent has new bytes to send. To be called once until the host has taken the entry.
    pub fn touch_outside(&mut self, conn: ConnId) {
        self.touched_outside.push_back(conn);
    }

    /// The next connection of an agent to flush.
    pub fn next_touched_outside(&mut self) -> Option<ConnId> {
        self.touched_outside.pop_front()
    }

    /// How many connections of agents are to be flushed.
    pub fn touched_outside(&self) -> usize {
        self.touched_outside.len()
    }

    /// The next action.
    pub fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// The next connection to flush.
    pub fn next_touched(&mut self) -> Option<ConnId> {
        self.touched.pop_front()
    }
}
