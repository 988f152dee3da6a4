//! The actions that a server asks its host (the event loop or the simulator) to execute. They are collected
//! while the server handles one event.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};

use bytes::Bytes;
use ovid_agent::{Carries, Exchange, HttpResponse, HttpSettings, Read, Work, Write};

/// Identifies a connection. Ids are never reused, so a late event for a closed connection has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnId(pub usize);

/// Identifies an open log. Reopening a log gives it a new id, so a late response has no effect.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct LogId(pub u64);

/// Identifies a listener for an agent's port. Ids are never reused, and never equal a connection id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ListenerId(pub usize);

/// Identifies a computation. Ids are never reused.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WorkId(pub u64);

/// An action that the host must execute before it reports the next event.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Connect to `address`, then call `connected` or `failed` for `conn`.
    Dial {
        /// The id of the new connection.
        conn: ConnId,
        address: SocketAddr,
    },
    /// Read everything that has arrived on the connection, pass it to `received`, then call `drained`.
    Drain(ConnId),
    /// Close the connection. The server has already dropped its state for it.
    Close(ConnId),
    /// Shut down the sending half of the connection, whose queue is empty. Keep reading.
    Finish(ConnId),
    /// Kill the process without closing connections gracefully, because a master has sent `crash`.
    Crash,
    /// Shut the process down gracefully, because an operator has sent `stop` or an agent has asked to stop.
    Stop,
    /// Open a log in the folder `name`, a relative path. Then call `store_recovered` or `log_failed`.
    OpenStore {
        /// The id of the opened log.
        log: LogId,
        name: String,
        /// The relative path of the single-file log that older versions wrote. If it exists, its records are
        /// moved into the folder.
        former: Option<String>,
    },
    /// Write to a log, after all earlier writes. Call `store_stored` when the write is durable, or
    /// `log_failed`. Writes are numbered from 1 each time the log is opened. The host may confirm a
    /// [`Write::Apply`] before its rows are durable. It must then keep the entries that produced those rows,
    /// and make the rows durable before reading them.
    Write { log: LogId, write: Write },
    /// Read from a log, after all earlier writes. Call `store_found` if the request has a result.
    Read { log: LogId, read: Read },
    /// Close the log after all earlier writes. Needs no response.
    CloseLog(LogId),
    /// Close the log and delete its folder. Needs no response.
    DeleteStore(LogId),
    /// Open a port for an agent, then call `listening` or `not_listening`.
    Listen {
        /// The id of the new listener.
        listener: ListenerId,
        /// The address. With port number 0 the system chooses a port.
        at: SocketAddr,
        /// The kind of traffic on the port.
        carries: Carries,
    },
    /// Open an HTTP port, then call `listening` or `not_listening`. Call `http_request` for each request that
    /// `HttpSettings::admit` allows.
    Serve {
        /// The id of the new listener.
        listener: ListenerId,
        /// The address. With port number 0 the system chooses a port.
        at: SocketAddr,
        http: Box<HttpSettings>,
    },
    /// Send the response to an HTTP request. If the response is marked `open`, more of its body follows.
    Respond { to: Exchange, response: HttpResponse },
    /// Send the next part of a streaming response's body.
    HttpBody {
        to: Exchange,
        bytes: Bytes,
        /// Whether this is the end of the body.
        last: bool,
    },
    /// Close an agent's port. Connections that it has accepted stay open.
    Shut(ListenerId),
    /// Connect to `address` for an agent, then call `connected` or `failed` for `conn`.
    Call {
        /// The id of the new connection.
        conn: ConnId,
        address: SocketAddr,
        /// Whether the connection uses TLS.
        tls: bool,
    },
    /// Send a datagram from an agent's port, or drop it if it cannot be sent immediately.
    Datagram {
        /// The port to send from.
        listener: ListenerId,
        to: SocketAddr,
        bytes: Bytes,
    },
    /// Resolve the host name that this placeholder IP address stands for, then call `located`.
    LookUp(IpAddr),
    /// Run a long computation on another thread, then call `computed`.
    Compute { id: WorkId, work: Work },
}

/// FIFO queues of the pending actions and of the connections that have new data to send.
#[derive(Debug, Default)]
pub(crate) struct Outputs {
    actions: VecDeque<Action>,
    touched: VecDeque<ConnId>,
    touched_outside: VecDeque<ConnId>,
    conns_used: usize,
}

impl Outputs {
    /// Allocates a connection id.
    pub(crate) fn new_conn(&mut self) -> ConnId {
        self.conns_used += 1;
        ConnId(self.conns_used)
    }

    /// Allocates a listener id.
    pub(crate) fn new_listener(&mut self) -> ListenerId {
        ListenerId(self.new_conn().0)
    }

    pub(crate) fn act(&mut self, action: Action) {
        self.actions.push_back(action);
    }

    /// Notes that `conn` has new data to send.
    pub(crate) fn touch(&mut self, conn: ConnId) {
        if self.touched.back() != Some(&conn) {
            self.touched.push_back(conn);
        }
    }

    /// Notes that `conn`, which an agent owns, has new data to send. Do not call this again for `conn` until
    /// the host has taken it with `next_touched_outside`.
    pub(crate) fn touch_outside(&mut self, conn: ConnId) {
        self.touched_outside.push_back(conn);
    }

    /// The next agent-owned connection to flush.
    pub(crate) fn next_touched_outside(&mut self) -> Option<ConnId> {
        self.touched_outside.pop_front()
    }

    /// The number of agent-owned connections to flush.
    pub(crate) fn touched_outside(&self) -> usize {
        self.touched_outside.len()
    }

    /// The next action.
    pub(crate) fn next_action(&mut self) -> Option<Action> {
        self.actions.pop_front()
    }

    /// The next connection to flush.
    pub(crate) fn next_touched(&mut self) -> Option<ConnId> {
        self.touched.pop_front()
    }
}
