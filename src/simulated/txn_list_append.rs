//! Runs Maelstrom's `txn-list-append` workload on the replicated log. Each log record is a transaction. The
//! service [`Lists`] executes them.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Commands, Input, Outbox, Peer, Refusal, Request, Row};
use ovid_checkers::history::{Model, TransactionKind};
use ovid_kvs::KvsMessage;
use ovid_kvs::sim::{Cluster, ReplicatedKvsScenario};
use ovid_maelstrom::codes::Code;
use ovid_maelstrom::message::{Body, body};
use ovid_maelstrom::workload::{Limits, Load, Recorder, Transactions};
use ovid_sim::{Plan, Scenario};
use serde_json::{Value, json};

use super::lin_kv::StoreMessage;
use super::{Adapter, Reply};

pub(super) struct ListAppend;

impl Adapter for ListAppend {
    type Service = Cluster<StoreMessage>;

    const WORKLOAD: &'static str = "txn-list-append";
    const NAME: &'static str = "maelstrom-txn-list-append";
    const ABOUT: &'static str = "Maelstrom's txn-list-append on a log replicated by three servers: the history is strictly serializable";
    const AGENTS: &'static dyn Scenario = &ReplicatedKvsScenario;
    const SERVERS: u32 = 3;

    fn service(plan: &Plan) -> Self::Service {
        Cluster::replicated_of(plan, |_| Lists::default()).without_clients()
    }

    fn nodes(service: &Self::Service, _: &Plan) -> Vec<Peer> {
        service.stores().collect()
    }

    fn load(_: u32) -> Box<dyn Load> {
        let limits = Limits { keys: 10, steps_max: 4, writes_per_key: 16 };
        let (kind, model) = (TransactionKind::ListAppend, Model::StrictSerializable);
        Box::new(Recorder::new(Transactions::new(kind, model, limits)))
    }

    /// The command is the request itself, as JSON. Its `msg_id` makes each command unique.
    fn command(request: &Body) -> Option<String> {
        Some(Value::from(request.clone()).to_string())
    }

    fn reply(_: &Body, line: &str) -> Option<Reply> {
        Some(match serde_json::from_str::<Value>(line) {
            Ok(steps) => Ok(body(json!({ "txn": steps }))),
            Err(_) if line == REFUSED => Err(Code::Unavailable),
            Err(_) => Err(Code::Crash),
        })
    }
}

/// Buggy servers that execute transactions without committing them to the log.
#[cfg(test)]
pub(super) fn bypassing_the_log(plan: &Plan) -> Cluster<StoreMessage> {
    Cluster::replicated_of(plan, |_| Lists { bypasses_log: true, ..Lists::default() }).without_clients()
}

const REFUSED: &str = "refused";
const UNKNOWN: &str = "unknown";

/// Lists of numbers by key. Each record of the log is a transaction.
#[derive(Debug, Default)]
struct Lists {
    lists: BTreeMap<u64, Vec<u64>>,
    /// The keys that have changed since the last call to `take_rows`.
    changed: BTreeSet<u64>,
    /// The transactions that this server has proposed, by their `msg_id`.
    waiting: BTreeMap<u64, Request>,
    /// An injected bug: transactions are executed immediately instead of being proposed.
    bypasses_log: bool,
}

impl Lists {
    fn obey(&mut self, mut commands: Commands<'_>, out: &mut Outbox<KvsMessage>) {
        let Some(line) = commands.take() else { return };
        let request = commands.will_answer();
        if self.bypasses_log {
            out.reply(request, self.carry_out(line).1.to_string());
        } else {
            self.waiting.insert(number(line), request);
        }
        out.propose(line.to_vec());
    }

    /// Executes a transaction. Returns its `msg_id` and its steps with the read results filled in.
    fn carry_out(&mut self, record: &[u8]) -> (u64, Value) {
        let mut transaction: Value = serde_json::from_slice(record).unwrap_or_default();
        for step in transaction["txn"].as_array_mut().into_iter().flatten() {
            let key = step[1].as_u64().unwrap_or_default();
            if let Some(value) = step[2].as_u64() {
                self.lists.entry(key).or_default().push(value);
                self.changed.insert(key);
            } else {
                step[2] = json!(self.lists.get(&key));
            }
        }
        (transaction["msg_id"].as_u64().unwrap_or_default(), transaction["txn"].take())
    }

    fn restore(&mut self, rows: &[Row], first: bool) {
        if first {
            // Forget pending proposals. If the snapshot already includes one, this agent will never receive
            // `Input::Committed` for it.
            *self = Self { bypasses_log: self.bypasses_log, ..Self::default() };
        }
        for row in rows {
            let key = std::str::from_utf8(&row.key).ok().and_then(|key| key.parse().ok());
            let list = row.value.as_ref().and_then(|list| serde_json::from_slice(list).ok());
            self.lists.extend(key.zip(list));
        }
    }
}

fn number(record: &[u8]) -> u64 {
    let transaction: Value = serde_json::from_slice(record).unwrap_or_default();
    transaction["msg_id"].as_u64().unwrap_or_default()
}

impl Agent for Lists {
    type Msg = KvsMessage;

    fn handle(&mut self, _: Time, input: Input<'_, KvsMessage>, out: &mut Outbox<KvsMessage>) {
        match input {
            Input::Commands { commands } => self.obey(commands, out),
            Input::Committed { record, .. } => {
                if self.bypasses_log {
                    return;
                }
                let (number, steps) = self.carry_out(record);
                if let Some(request) = self.waiting.remove(&number) {
                    out.reply(request, steps.to_string());
                }
            }
            Input::NotCommitted { record, why } => {
                if let Some(request) = self.waiting.remove(&number(record)) {
                    let is_unknown = matches!(why, Refusal::Failed(_));
                    out.reply(request, if is_unknown { UNKNOWN } else { REFUSED });
                }
            }
            Input::Restore { rows, first, .. } => self.restore(rows, first),
            _ => {}
        }
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        let row = |key: u64| Row {
            key: Bytes::from(key.to_string()),
            value: Some(Bytes::from(json!(self.lists[&key]).to_string())),
        };
        std::mem::take(&mut self.changed).into_iter().map(row).collect()
    }
}
