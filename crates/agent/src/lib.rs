//! The contract between an agent and its host, and what every other crate uses: time, random numbers, addresses,
//! framing, encodings and the shared parts of web pages.
//!
//! This crate knows no concrete agent and no concrete host. The rules of the contract are in the documentation of
//! `ovid::agent`, in the root package's `src/supported.rs`.

#![warn(missing_docs)]
#![cfg_attr(
    not(feature = "full"),
    allow(dead_code, unreachable_pub, reason = "a lab uses only a part of some modules")
)]

#[doc(hidden)]
pub mod codec;
mod commands;
#[cfg(feature = "full")]
pub mod compute;
mod deprecated;
mod division;
pub mod effort;
mod erased;
pub mod grid;
pub mod hash;
mod http;
mod input;
mod log_status;
mod message;
mod outbox;
mod outside;
mod own_fronts;
mod registry;
pub mod rng;
pub mod seldom;
mod setup;
#[cfg(feature = "full")]
mod sql;
mod storage;
pub mod text;
pub mod time;
pub mod web;
pub mod wire;
mod work;

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

pub use self::commands::{Commands, Request, Session, Taken};
pub use self::division::{Division, Key, Outcome, Routed};
pub use self::erased::{AgentBytes, AnyAgent, ErasedAgent};
#[cfg(feature = "full")]
pub use self::http::EVENT_STREAM;
#[cfg(feature = "full")]
pub use self::http::is_same_secret;
pub use self::http::{
    DueRequest, Exchange, Fetch, HttpAccess, HttpRequest, HttpResponse, HttpSettings, ServerCertificate,
};
pub use self::input::{Epoch, Index, Input, Refusal, Why};
pub use self::log_status::{LogMember, LogStatus};
pub use self::message::{JsonMessage, NoMessage, Text, Wire, WireError};
pub use self::outbox::{Audience, Dest, Outbox, Output};
/// The former name of [`NetworkEvent`].
#[doc(hidden)]
pub use self::outside::NetworkEvent as Inward;
/// The former name of [`NetworkRequest`], which programs of version 0.1 use.
#[doc(hidden)]
pub use self::outside::NetworkRequest as Outward;
pub use self::outside::{
    Carries, Conn, DRAINED_BYTES, Framing, NetworkEvent, NetworkRequest, Opening, PortId, QUEUE_BYTES_MAX,
    Stream, StreamLines,
};
pub use self::own_fronts::{FRONT, OwnFronts, RestoredShard, SHARD, have_same_records};
pub use self::registry::Registry;
pub use self::setup::{Attrs, Configure, LogKeeper, Mistake, Setup};
#[cfg(feature = "full")]
pub use self::sql::{Database, SqlStatement, SqlTransaction, SqlValue};
/// The former name of [`RangeRows`].
#[doc(hidden)]
pub use self::storage::RangeRows as Looked;
/// The former name of [`RangeScan`].
#[doc(hidden)]
pub use self::storage::RangeScan as Look;
pub use self::storage::{
    Applied, Entry, Found, Lsn, RECORD_BYTES_MAX, RangeRows, RangeScan, Read, Recovered, Row, Term, Write,
};
pub use self::work::{CommandExit, CommandResult, Done, HostCommand, PasswordCost, Secret, Work};
pub use crate::grid::Port;
use crate::time::Time;

/// Another agent (in the chatroom lab: another server), as this host numbers it. Other hosts use other numbers. The
/// number stays the same for as long as this agent lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer(pub u32);

impl Peer {
    /// The number as an index into a table.
    pub fn index(self) -> usize {
        self.0 as usize
    }
}

impl FromStr for Peer {
    type Err = ParseIntError;

    fn from_str(text: &str) -> Result<Self, ParseIntError> {
        text.parse().map(Self)
    }
}

impl fmt::Display for Peer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

/// A state machine that a host can run.
pub trait Agent {
    /// The messages between agents of this service. They stay typed inside a service and are encoded only when they
    /// leave the process.
    type Msg: Wire;

    /// Handles one input and puts the resulting outputs into `out`.
    fn handle(&mut self, now: Time, input: Input<'_, Self::Msg>, out: &mut Outbox<Self::Msg>);

    /// The time of the next [`Input::Timeout`], if one is needed. The host calls this after each input, so it has to
    /// be cheap.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Whether [`take_rows`](Self::take_rows) returns the agent's whole state. If so, the rows serve as a snapshot,
    /// and the log need not replay the records that they cover.
    fn keeps_rows(&self) -> bool {
        false
    }

    /// The rows of the agent's state that have changed since the last call, each key once. The host stores them as a
    /// snapshot that covers exactly the records applied so far. So a row that changes with each record is written only
    /// once in a while, and no copy of the whole state is needed.
    ///
    /// Before the first call the stored rows are those of the last [`Restore`](Input::Restore), or none. The host
    /// calls this only between two inputs, and only if the agent [keeps rows](Self::keeps_rows). It never does so for
    /// a log in memory: there the agent must not collect changed rows, since nothing would ever take them
    /// ([`Setup::log_keeps_rows`]).
    fn take_rows(&mut self) -> Vec<Row> {
        Vec::new()
    }

    /// Names and values of the agent's counters, for the server's status.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Further information for the server's status, as one line of text.
    fn about(&self) -> Option<String> {
        None
    }

    /// The agent's state for people who step through a simulated run: names and values, called as in the protocol's paper. The
    /// simulator calls this after each input of such a run, and never otherwise. By default these are the counters.
    fn visible_state(&self) -> Vec<(&'static str, String)> {
        self.counters().into_iter().map(|(name, count)| (name, count.to_string())).collect()
    }

    /// The state of the replicated log to which the agent belongs, if it is a member of one.
    fn log_status(&self) -> Option<LogStatus> {
        None
    }
}
