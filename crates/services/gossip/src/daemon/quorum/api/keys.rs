//! The endpoints `/v1/kv`, `/v1/txn` and `/api/restore`.

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ovid_agent::{HttpRequest, HttpResponse};
use ovid_service::consul_kv::{self, Condition, KvRequest, Operation, Shape, error};
use serde_json::Value;

use super::{Call, invalid};
use crate::daemon::consul::body;
use crate::daemon::consul::fields::Fields;
use crate::daemon::consul::paths::{has_dots, resolve};
use crate::daemon::quorum::store::{Backup, Command, Exported, Op, Query, Read, Verb, check_entry};

/// The maximum number of operations in a transaction, as in Consul.
const OPS_MAX: usize = 128;

pub(super) fn kv(request: &HttpRequest) -> Result<Call, HttpResponse> {
    let KvRequest { key, operation } = consul_kv::parse(request)?;
    let key = plain_key(&request.path, key, &operation)?;
    let op = match operation {
        Operation::Get(shape, options) => {
            let is_raw = shape == Shape::Raw;
            let read = match shape {
                Shape::Entry | Shape::Raw => Read::Key(key),
                Shape::Tree => Read::Tree(key),
                Shape::Names { separator } => Read::Names { prefix: key, separator },
            };
            return Ok(Call::Read { read, options, is_raw });
        }
        Operation::Put { value, flags, condition } => {
            let op = Op { verb: Verb::Set, key, value: STANDARD.encode(value), flags, ..Op::default() };
            match condition {
                None => op,
                Some(Condition::Cas(index)) => Op { verb: Verb::Cas, index, ..op },
                Some(Condition::Acquire(session)) => Op { verb: Verb::Lock, session, ..op },
                Some(Condition::Release(session)) => Op { verb: Verb::Unlock, session, ..op },
            }
        }
        Operation::Delete { cas: None } => Op { verb: Verb::Delete, key, ..Op::default() },
        Operation::Delete { cas: Some(index) } => Op { verb: Verb::DeleteCas, key, index, ..Op::default() },
        Operation::DeleteTree => Op { verb: Verb::DeleteTree, key, ..Op::default() },
    };
    Ok(Call::Command(Command::Write(op)))
}

pub(super) fn txn(request: &HttpRequest) -> Result<Call, HttpResponse> {
    let Value::Array(list) = body(request)? else {
        return Err(error(400, "a transaction must be a list of operations"));
    };
    if list.len() > OPS_MAX {
        return Err(error(413, format!("a transaction is limited to {OPS_MAX} operations")));
    }
    let ops = list
        .iter()
        .enumerate()
        .map(|(at, value)| op_of(&format!("[{at}]"), value))
        .collect::<Result<Vec<_>, _>>()?;
    if ops.iter().any(|op| op.verb.writes()) {
        Ok(Call::Command(Command::Txn(ops)))
    } else {
        query(request, Query::Txn(ops))
    }
}

pub(super) fn query(request: &HttpRequest, query: Query) -> Result<Call, HttpResponse> {
    Ok(Call::Query { query, is_stale: consul_kv::read_options(request)?.is_stale })
}

/// `POST /api/restore?id=ID&part=N` stages a part, and `?id=ID&parts=COUNT&index=INDEX` commits the restore.
pub(super) fn restore(request: &HttpRequest) -> Result<Call, HttpResponse> {
    let number = |name| request.param(name).and_then(|text| text.parse().ok());
    match (number("id"), number("part"), number("parts")) {
        (Some(id), Some(part), None) => {
            let contents: Backup = request.json()?;
            contents.keys.iter().try_for_each(Exported::check)?;
            Ok(Call::Command(Command::Stage { id, part, contents }))
        }
        (Some(id), None, Some(parts)) => {
            Ok(Call::Command(Command::Restore { id, parts, index: number("index").unwrap_or_default() }))
        }
        _ => Err(error(400, "expected the numeric parameter id, and either part or parts")),
    }
}

/// Resolves the slashes and dots in a key's path, before the ACLs see the key. Clients rely on this, because
/// Consul redirects them to the plain path. A slash that is written as `%2F` is a part of the name.
fn plain_key(path: &str, key: String, operation: &Operation) -> Result<String, HttpResponse> {
    let is_prefix =
        matches!(operation, Operation::DeleteTree | Operation::Get(Shape::Tree | Shape::Names { .. }, _));
    // A prefix ends with the start of a name, and names can start with dots.
    let resolved_bytes =
        |text: &str| if is_prefix { text.rfind('/').map_or(0, |at| at + 1) } else { text.len() };
    if !path.contains("//") && !has_dots(&path[..resolved_bytes(path)]) {
        // Such a key stays readable and deletable, because a transaction or an earlier version can store it.
        if matches!(operation, Operation::Put { .. }) && has_dots(&key) {
            return Err(error(400, "nothing was changed, because the key has . or .. as a part: remove it"));
        }
        return Ok(key);
    }
    // Never resolve a recursive delete. If `$NAME` were empty, a script that deletes `app/$NAME/` would
    // delete all of `app/`.
    if *operation == Operation::DeleteTree {
        let why =
            "nothing was deleted, because the prefix has a leading or repeated slash, or . or .. as a part";
        return Err(error(400, why));
    }
    let (folders, rest) = key.split_at(resolved_bytes(&key));
    let key =
        resolve(folders).ok_or_else(|| error(400, "the key's .. leads out of /v1/kv/: remove it"))? + rest;
    consul_kv::check_key(&key, is_prefix)?;
    Ok(key)
}

fn op_of(path: &str, value: &Value) -> Result<Op, HttpResponse> {
    let outer = Fields::of(path, value).map_err(invalid)?;
    if let Some(kind) =
        ["Node", "Service", "Check", "Session"].into_iter().find(|kind| outer.value(kind).is_some())
    {
        return Err(error(501, format!("{}: transactions support only KV operations", outer.path_of(kind))));
    }
    let fields =
        Fields::of(&outer.path_of("KV"), outer.value("KV").unwrap_or(&Value::Null)).map_err(invalid)?;
    let text = |name| fields.text(name).map_err(invalid);
    let number = |name| {
        fields
            .value(name)
            .map_or(Some(0), Value::as_u64)
            .ok_or_else(|| invalid(fields.error(name, "expected a number")))
    };
    let verb =
        serde_json::from_value(text("Verb")?.into()).map_err(|why| invalid(fields.error("Verb", why)))?;
    let (key, value, session) = (text("Key")?, text("Value")?, text("Session")?);
    check_entry(&key, matches!(verb, Verb::GetTree | Verb::DeleteTree), &value)?;
    Ok(Op { verb, key, value, flags: number("Flags")?, index: number("Index")?, session })
}
