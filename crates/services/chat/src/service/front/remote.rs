//! Support for a sharded chat. There, the server that clients connect to holds only a *view* of the state,
//! without messages, and reads the messages from the [shards](super::super::shards).

use std::collections::VecDeque;

use ovid_agent::Conn;
use ovid_agent::time::Time;

use super::connection::Client;
use super::history::PendingScan;
use super::{Front, REQUEST_TIMEOUT, Turn, UP_TO_DATE, wire};
use crate::proto::ErrorCode;
use crate::service::{Messages, Outcome, ReadRequest, ReadResult, Refused};

/// The error that clients get from a server configured with too few shards.
pub(in crate::service) const TOO_FEW_SHARDS: &str =
    "the chat has more shards than the configuration of this server specifies";

#[derive(Debug, Default)]
pub(super) struct Remote {
    /// Reads that have not been forwarded to their shards yet.
    reads: Vec<(u64, ReadRequest)>,
    /// The deadlines and tokens of recent reads.
    expiring: VecDeque<(Time, u64)>,
    pub(super) lacks_shards: bool,
}

/// The result of starting a read.
pub(super) enum Reading {
    Done(Messages),
    /// The result will arrive with this token. The second field is the part of the request that is actually
    /// read, which excludes messages that the reader may not see.
    Later(u64, ReadRequest),
}

impl Front {
    /// Starts reading messages from memory, from disk, or from their shard.
    pub(super) fn begin_read(&mut self, turn: &mut Turn<'_>, wanted: &ReadRequest) -> Reading {
        let token = self.token();
        if turn.state.is_view() {
            let Some(wanted) = turn.state.narrow(wanted) else { return Reading::Done(Messages::default()) };
            self.remote.reads.push((token, wanted));
            self.remote.expiring.push_back((turn.now + REQUEST_TIMEOUT, token));
            return Reading::Later(token, wanted);
        }
        match turn.state.read(token, wanted) {
            ReadResult::Messages(messages) => Reading::Done(messages),
            ReadResult::Look { look, wanted } => {
                turn.out.look(look);
                Reading::Later(token, wanted)
            }
        }
    }

    pub(in crate::service) fn take_reads(&mut self) -> Vec<(u64, ReadRequest)> {
        std::mem::take(&mut self.remote.reads)
    }

    /// Expires reads that no shard has answered in time. Backlog reads are retried.
    pub(in crate::service) fn expire_reads(&mut self, turn: &mut Turn<'_>) {
        while let Some(&(_, token)) = self.remote.expiring.front().filter(|(at, _)| *at <= turn.now) {
            self.remote.expiring.pop_front();
            match self.scans.remove(&token) {
                Some(PendingScan::CatchUp { conn, .. }) => {
                    if let Some(session) = self.clients.get_mut(&conn).and_then(Client::session_mut) {
                        session.is_scanning = false;
                    }
                    self.pump(turn, conn);
                }
                Some(PendingScan::History(query)) => {
                    let why = "the shard of this conversation does not answer";
                    self.answer(turn.now, query.conn, &wire::failed(query.id, ErrorCode::Busy, why));
                }
                None => {}
            }
        }
    }

    /// Completes a proposal whose outcome is known although no record was applied for it.
    pub(in crate::service) fn decided(&mut self, turn: &mut Turn<'_>, number: u64, outcome: &Outcome) {
        let conn = self.proposer(number);
        self.applied(turn, (self.life(), number), outcome);
        // A client numbers its messages under an instance ID, which one shard may forget before the others.
        // After `Forgotten`, an internal client (one that acts for an IRC or web user) would restart at 1
        // under the same ID, and reuse numbers that the other shards have seen. Disconnect it instead.
        if *outcome == Outcome::Refused(Refused::Forgotten)
            && let Some(conn) = conn.filter(|conn| self.is_internal(*conn))
        {
            self.hang_up(turn, conn);
        }
    }

    pub(in crate::service) fn awaits_read(&self, token: u64) -> bool {
        self.scans.contains_key(&token) || self.searches.awaits(token)
    }

    pub(in crate::service) fn awaits_barrier(&self, token: u64) -> bool {
        token == UP_TO_DATE || self.steps.contains_key(&token)
    }

    /// The incarnation number that marks the records proposed by this run of the server.
    pub(in crate::service) fn life(&self) -> u64 {
        self.proposals.life
    }

    /// The client that is waiting for a proposal.
    pub(in crate::service) fn proposer(&self, number: u64) -> Option<Conn> {
        self.proposals.client(number)
    }

    pub(in crate::service) fn set_lacks_shards(&mut self, lacks_shards: bool) {
        self.remote.lacks_shards = lacks_shards;
    }
}
