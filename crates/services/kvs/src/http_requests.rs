//! Handles the requests that a replica receives from the gateways of the HTTP client port.
//!
//! On the first such request, a shard starts to track Consul's indexes for its keys. This requires a log
//! record of feature level 2, after which earlier versions cannot read the shard's data. A store without a
//! client port gets no such requests, so it stays at level 1.

use std::time::Duration;

use ovid_agent::codec::Encoded;
use ovid_agent::time::Time;
use ovid_agent::{Index, Outbox, Peer, Refusal, Wire};

use crate::message::{Ask, ClientSession, KvsMessage, Operation};
use crate::protocol::{Action, Change, HttpMessage, LEVEL, Message, Reply, Request, Verdict};
use crate::{Kvs, RequestId};

/// A replica's progress towards enabling indexes in its shard.
#[derive(Debug)]
pub(crate) struct Upgrade {
    /// The feature level of the log.
    level: u8,
    /// Whether some replica has received a request from a gateway.
    pub(crate) is_wanted: bool,
    /// Whether the log has reported its level, as only a replicated log does.
    pub(crate) is_replicated: bool,
    propose_at: Time,
}

impl Upgrade {
    pub(crate) fn at_level(level: u8, is_wanted: bool) -> Self {
        Self { level, is_wanted, is_replicated: false, propose_at: Time::ZERO }
    }

    /// Takes the next step towards enabling indexes. Returns the reason why the shard is not ready yet.
    fn advance(&mut self, now: Time, out: &mut Outbox<Message>) -> &'static str {
        self.is_wanted = true;
        let (record, interval, why) = if self.level >= LEVEL {
            (Message::Http(HttpMessage::StartIndexes), Duration::from_millis(200), NO_QUORUM)
        } else {
            (Message::Text(announcement()), Duration::from_secs(10), LEVEL_TOO_LOW)
        };
        if now >= self.propose_at {
            self.propose_at = now + interval;
            let mut bytes = Vec::new();
            record.encode(&mut bytes);
            out.propose(bytes);
        }
        why
    }
}

/// The record that asks the leader to raise the feature level. To earlier versions, it is a harmless read.
fn announcement() -> KvsMessage {
    let operation = Operation::Get { key: ANNOUNCEMENT_KEY.to_owned() };
    KvsMessage::Ask(Ask { session: ClientSession { index: 0, nonce: 0 }, number: 0, operation })
}

impl Kvs {
    pub(crate) fn on_http_request(
        &mut self,
        now: Time,
        from: Peer,
        mut request: Request,
        out: &mut Outbox<Message>,
    ) {
        if !self.state.has_indexes() {
            let why = self.upgrade.advance(now, out);
            return self.reply(from, request.call, Reply::NotReady(why.to_owned()), out);
        }
        match &mut request.action {
            Action::Write { change, .. } => {
                let id = RequestId::of_call(request.call);
                if !self.await_commit(id, from) {
                    return;
                }
                if let Change::Put { value, .. } = change
                    && !self.quota.reserve(id, self.state.growth(&request.key, value), &self.state)
                {
                    *change = Change::Refuse;
                }
                out.propose(HttpMessage::Request(request).encoded());
            }
            Action::Read { is_stale: true, .. } if self.upgrade.is_replicated => {
                self.reads.await_contact(from, request, out);
            }
            Action::Read { is_stale: true, .. } | Action::Watch { is_stale: true, .. } => {
                self.read(now, from, request, out);
            }
            Action::Read { .. } | Action::Watch { .. } => {
                self.reads.await_barrier(now, from, request.into(), out);
            }
        }
    }

    pub(crate) fn on_http_record(&mut self, index: Index, record: &HttpMessage, out: &mut Outbox<Message>) {
        let HttpMessage::Request(request) = record else {
            self.state.advance(index);
            return self.state.start_indexes(if let HttpMessage::LeapIndexes(above) = record {
                *above
            } else {
                0
            });
        };
        let reply = self.state.write(index, request, !self.progress.finished);
        out.note(|| format!("record {index}: write {} -> {reply:?}", request.key));
        if reply == Some(Reply::Written(Verdict::Applied)) {
            self.wake_watches(&request.key, request.is_prefix, out);
        }
        self.answer_write(request.call, reply, out);
    }

    pub(crate) fn on_http_refusal(&mut self, request: &Request, why: &Refusal, out: &mut Outbox<Message>) {
        // Send no reply if the log is busy: nothing was written, and the gateway will retry.
        let reply = (*why != Refusal::Busy).then(|| Reply::Failed(why.to_string()));
        self.answer_write(request.call, reply, out);
    }

    fn answer_write(&mut self, call: u64, reply: Option<Reply>, out: &mut Outbox<Message>) {
        let id = RequestId::of_call(call);
        let Some(gateway) = self.waiting.remove(&id) else { return };
        self.quota.settle(id);
        if let Some(reply) = reply {
            self.reply(gateway, call, reply, out);
        }
    }

    pub(crate) fn reply(&self, to: Peer, call: u64, reply: Reply, out: &mut Outbox<Message>) {
        out.send(to, Message::Http(HttpMessage::Reply { call, reply, shards: self.progress.to }));
    }
}

impl RequestId {
    /// The request id of a gateway's write. It uses a session index that no client session can have.
    fn of_call(call: u64) -> Self {
        Self { session: ClientSession { index: u64::MAX, nonce: 0 }, number: call }
    }
}

/// No text command can use this key, because it contains a space.
pub(crate) const ANNOUNCEMENT_KEY: &str = "level 2";
const NO_QUORUM: &str = "a majority of the replicas may be down";
const LEVEL_TOO_LOW: &str = "the client port needs feature level 2, which a log reaches when all its \
                             members are upgraded and connected";
