//! The contract between an agent and its host. An agent is a deterministic state machine without I/O, and its
//! host is the server or simulator that runs it. This crate also has the utilities that every other crate
//! uses: time, random numbers, addresses, framing, encodings and the shared parts of web pages.
//!
//! This crate does not depend on any concrete agent or host. The rules of the contract are in the
//! documentation of `ovid::agent`, in the root package's `src/supported.rs`.

#![warn(missing_docs)]
#![cfg_attr(
    not(feature = "service"),
    allow(dead_code, unreachable_pub, reason = "a lab uses only a part of some modules")
)]

#[doc(hidden)]
pub mod budget;
#[doc(hidden)]
pub mod codec;
mod commands;
#[cfg(feature = "service")]
#[cfg_attr(not(feature = "full"), path = "compute/absent.rs")]
pub mod compute;
pub mod cpu_limit;
pub mod digest;
mod division;
mod erased;
mod gateway;
pub mod grid;
mod guard;
pub mod hash;
pub mod health;
mod http;
mod input;
mod log_status;
pub mod log_throttle;
mod message;
mod outbox;
mod outside;
mod own_fronts;
pub mod private;
mod registry;
pub mod rng;
mod secrets;
mod setup;
#[cfg(feature = "service")]
mod sql;
mod storage;
pub mod text;
pub mod time;
pub mod unknown_data;
pub mod web;
pub mod wire;
mod work;

use std::fmt;
use std::num::ParseIntError;
use std::str::FromStr;

pub use self::commands::{Commands, Request, Session, Taken};
pub use self::division::{Division, Key, Outcome, Routed};
pub use self::erased::{AgentBytes, AnyAgent, ErasedAgent};
pub use self::gateway::Gateway;
#[doc(hidden)]
pub use self::guard::Guard;
#[doc(hidden)]
pub use self::hash::StateDigest;
#[cfg(feature = "service")]
pub use self::http::EVENT_STREAM;
#[cfg(feature = "service")]
pub use self::http::is_same_secret;
pub use self::http::{
    DueRequest, Exchange, Fetch, HttpAccess, HttpRequest, HttpResponse, HttpSettings, ServerCertificate,
};
pub use self::input::{Epoch, Index, Input, Refusal, Why};
pub use self::log_status::{LogMember, LogStatus};
pub use self::message::{JsonMessage, NoMessage, Text, Wire, WireError};
pub use self::outbox::{Audience, Dest, Outbox, Output};
pub use self::outside::{
    Carries, Conn, DRAINED_BYTES, Framing, NetworkEvent, NetworkRequest, Opening, PortId, QUEUE_BYTES_MAX,
    Stream, StreamLines,
};
pub use self::own_fronts::{FRONT, OwnFronts, RestoredShard, SHARD, have_same_records};
pub use self::registry::Registry;
pub use self::secrets::SecretText;
pub use self::setup::{Attrs, Configure, LogKeeper, Mistake, Setup};
#[cfg(feature = "service")]
pub use self::sql::{Database, SqlStatement, SqlTransaction, SqlValue};
pub use self::storage::{
    Applied, DiskSpace, Entry, Found, Lsn, RECORD_BYTES_MAX, RangeRows, RangeScan, Read, Recovered, Row,
    Term, Write,
};
pub use self::work::{CommandExit, CommandResult, Done, HostCommand, PasswordCost, Secret, Work};
pub use crate::grid::Port;
use crate::health::Vitals;
use crate::time::Time;
#[doc(hidden)]
pub use ovid_sorted as sorted;

/// An ID by which an agent refers to another agent (in the chatroom lab, another server). IDs are local to a
/// host, so other hosts use different IDs for the same agent. An ID stays the same for the lifetime of the
/// agent that uses it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Peer(pub u32);

impl Peer {
    /// Returns the ID as an index into a table.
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
    /// The messages between agents of this service. The agent sends and receives them as typed values, and
    /// [`Wire`] encodes them for transport.
    type Msg: Wire;

    /// Handles one input and puts the resulting outputs into `out`.
    fn handle(&mut self, now: Time, input: Input<'_, Self::Msg>, out: &mut Outbox<Self::Msg>);

    /// Returns the time at which the agent needs its next [`Input::Timeout`], if it needs one. The host calls
    /// this after each input, so it must be cheap.
    fn deadline(&self) -> Option<Time> {
        None
    }

    /// Whether the agent exposes its whole state as rows, through [`take_rows`](Self::take_rows). If so, the
    /// rows serve as a snapshot, and the log need not replay the records that they cover.
    fn keeps_rows(&self) -> bool {
        false
    }

    /// Returns the rows that have changed since the last call, with each key at most once. The host merges
    /// them into an incremental snapshot that covers exactly the records applied so far. So the whole state
    /// is never copied, and even a row that changes with every record is written only once per call.
    ///
    /// After a [`Restore`](Input::Restore), the first call returns the changes since that restore. The host
    /// calls this only between inputs, and only if the agent [keeps rows](Self::keeps_rows) and its log is
    /// not in-memory. With an in-memory log, the agent must not collect changed rows, because they would
    /// accumulate forever ([`Setup::log_keeps_rows`]).
    fn take_rows(&mut self) -> Vec<Row> {
        Vec::new()
    }

    /// Like [`take_rows`](Self::take_rows), but adds only as many rows as fit into a turn, and returns
    /// whether they were the last. The host applies no record until then, and stores all parts in one atomic
    /// write. Range scans do not see the rows before that write.
    #[doc(hidden)]
    fn take_some_rows(&mut self, rows: &mut Vec<Row>) -> bool {
        rows.append(&mut self.take_rows());
        true
    }

    /// Tells the agent, before its first input, that the host honours [`is_busy`](Self::is_busy).
    #[doc(hidden)]
    fn allow_slices(&mut self) {}

    /// Whether the last record or chunk of a snapshot is only partly applied. Meanwhile the host calls
    /// [`resume`](Self::resume) once per turn, delivers nothing from the log, and takes no rows or digests.
    /// Other inputs still arrive, and the agent must not answer them from its unfinished state.
    #[doc(hidden)]
    fn is_busy(&self) -> bool {
        false
    }

    /// Does the next slice of the work with which the agent [is busy](Self::is_busy).
    #[doc(hidden)]
    fn resume(&mut self, _now: Time, _out: &mut Outbox<Self::Msg>) {}

    /// Returns the names and values of the agent's counters, for the server's status.
    fn counters(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }

    /// Returns one line of additional information for the server's status.
    fn about(&self) -> Option<String> {
        None
    }

    /// Returns the agent's state as names and values, to be shown to users who step through a simulated run.
    /// Use the names from the protocol's paper. The simulator calls this after each input of such a run, and
    /// at no other time. The default implementation returns the counters.
    fn visible_state(&self) -> Vec<(&'static str, String)> {
        self.counters().into_iter().map(|(name, count)| (name, count.to_string())).collect()
    }

    /// Returns the status of the agent's replicated log, if it is a member of one.
    fn log_status(&self) -> Option<LogStatus> {
        None
    }

    /// Reports the agent's limits, and the refusals of clients that do not use HTTP. The host calls this once
    /// per second. An agent that wraps another agent forwards the call.
    #[doc(hidden)]
    fn vitals(&self, _vitals: &mut Vitals) {}

    /// Gives the agent the vitals of its whole process, once per second. A daemon serves them as its own
    /// status, and a store fits its quota to the memory.
    #[doc(hidden)]
    fn set_process_vitals(&mut self, _vitals: &Vitals) {}

    /// Returns the reason why the agent must not continue, if there is one. An agent halts when it gets a
    /// record or a row that it does not understand, because skipping it would leave the state permanently
    /// wrong.
    ///
    /// The host calls this after each input, so it must be cheap. A halted agent gets no further input, and
    /// its rows are not taken. A box closes the agent's log and ports, and reports the reason. In a
    /// simulation, halting is a violation.
    fn halted(&self) -> Option<&str> {
        None
    }

    /// Returns the highest feature level that this version of the agent supports. Increase it in a version
    /// that adds a kind of record or row.
    ///
    /// A replicated log starts at level 1, and rises to the highest level that all its members support. An
    /// agent that returns more than 1 must ignore empty records, which it receives in place of the log's
    /// internal records.
    fn feature_level(&self) -> u8 {
        1
    }

    /// Returns the feature level to which the log may rise while this replica is the leader. Raising the
    /// level prevents a downgrade, so an agent can keep it low until a new feature is used.
    #[doc(hidden)]
    fn wanted_feature_level(&self) -> u8 {
        u8::MAX
    }

    /// Tells the agent the feature level of its replicated log, before the first input and after each change.
    /// The agent must not propose records of a higher level. This is never called if the log is not
    /// replicated, so an agent starts by assuming its own level.
    ///
    /// Replicas learn of a change at different times, so the level must not affect how a record is applied.
    /// Level 0 means that a member may still run the first release of ovid.
    fn set_feature_level(&mut self, _level: u8) {}

    /// Tells the agent that the disk of its log has become full, or has room again. The report may be
    /// repeated. Until the first report, assume that the disk has room. An agent that wraps another agent
    /// should forward the report.
    fn set_disk_space(&mut self, _space: DiskSpace) {}

    /// Returns a digest of a bounded part of the replicated state, so that replicas can compare their states.
    /// `from` is empty for the first part, and otherwise the `next` of the part before. Replicas of the same
    /// [level](Self::feature_level) must return the same result after the same records. An agent that returns
    /// `None` is never compared.
    #[doc(hidden)]
    fn state_digest(&self, _from: &[u8]) -> Option<StateDigest> {
        None
    }

    /// Returns a digest of the results of the record that was just applied, which replicas of all versions
    /// must agree on. Called once after each record. The result is either always or never `None`.
    #[doc(hidden)]
    fn take_result_digest(&mut self) -> Option<u32> {
        None
    }

    /// The response to `request` while the agent's log serves nothing, for the reason `why`. The agent does
    /// not get that request. An earlier copy of it may have taken effect.
    #[doc(hidden)]
    fn failure_response(&self, _port: Port, _request: &Self::Msg, _why: &str) -> Option<Self::Msg> {
        None
    }

    /// Describes the records that this version understands, for the replicas of later versions.
    #[doc(hidden)]
    fn schema(&self) -> Option<String> {
        None
    }

    /// Passes on the [`schema`](Self::schema) of a replica that supports only the feature level `level`.
    #[doc(hidden)]
    fn set_older_schema(&mut self, _level: u8, _schema: &str) {}
}
