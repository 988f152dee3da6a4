//! `/v1/session`.

use std::ops::RangeInclusive;
use std::time::Duration;

use ovid_agent::{HttpRequest, HttpResponse};
use ovid_service::consul_kv::{self, error};
use serde_json::{Value, json};

use super::{Call, invalid};
use crate::daemon::Key;
use crate::daemon::consul::definition::each;
use crate::daemon::consul::fields::{FieldError, Fields};
use crate::daemon::consul::{body, path_end, unknown, uuid};
use crate::daemon::directory::{Directory, LIVENESS};
use crate::daemon::quorum::reaper::check_health;
use crate::daemon::quorum::store::{Command, Lease, Read, Session};

/// Consul's limits and default.
const TTLS: RangeInclusive<Duration> = Duration::from_secs(10)..=Duration::from_hours(24);
const LOCK_DELAY: Duration = Duration::from_secs(15);
const BODY_BYTES_MAX: usize = 4096;

/// The session's id is taken from `random`.
pub(super) fn create(
    request: &HttpRequest,
    random: Key,
    directory: &Directory,
) -> Result<Call, HttpResponse> {
    if request.body.len() > BODY_BYTES_MAX {
        return Err(error(413, format!("a session definition is limited to {BODY_BYTES_MAX} bytes")));
    }
    let given = if request.body.trim_ascii().is_empty() { Value::Null } else { body(request)? };
    let session = session_of(&if given.is_null() { json!({}) } else { given }, directory).map_err(invalid)?;
    // Clients depend on status 500 for both errors below, and on the prefix "Invalid Session TTL".
    if session.lease.ttl_ms > 0 && !TTLS.contains(&Duration::from_millis(session.lease.ttl_ms)) {
        let why = format!("Invalid Session TTL {:?}: expected 10s to 24h", session.ttl);
        return Err(error(500, why).not_a_refusal());
    }
    check_health(&session.lease, directory)
        .map_err(|why| error(500, format!("cannot create a session: {why}")).not_a_refusal())?;
    let id = uuid(u128::from_be_bytes(*random.bytes().first_chunk().expect("32 bytes")));
    Ok(Call::Command(Command::CreateSession(id, session)))
}

/// Parses a request about existing sessions. `path` follows `/v1/session`.
pub(super) fn existing(request: &HttpRequest, path: &[&str]) -> Result<Call, HttpResponse> {
    let name = || {
        Some(path_end(&path[1..]))
            .filter(|name| !name.is_empty())
            .ok_or_else(|| error(400, "the path must end with a session id or a node name"))
    };
    let read = match (&*request.method, path) {
        ("PUT", ["renew", ..]) => return Ok(Call::Command(Command::Renew(name()?))),
        ("PUT", ["destroy", ..]) => return Ok(Call::Command(Command::Destroy(name()?))),
        ("GET", ["info", ..]) => Read::Session(name()?),
        ("GET", ["node", ..]) => Read::Sessions(Some(name()?)),
        ("GET", ["list"]) => Read::Sessions(None),
        (_, ["create" | "renew" | "destroy", ..]) => {
            return Err(error(405, "this endpoint needs PUT").with_header("allow", "PUT"));
        }
        (_, ["info" | "node", ..] | ["list"]) => {
            return Err(error(405, "this endpoint needs GET").with_header("allow", "GET"));
        }
        _ => return Err(unknown(request)),
    };
    Ok(Call::Read { read, options: consul_kv::read_options(request)?, is_raw: false })
}

fn session_of(value: &Value, directory: &Directory) -> Result<Session, FieldError> {
    let fields = Fields::of("", value)?;
    let node = Some(fields.text("Node")?)
        .filter(|node| !node.is_empty())
        .unwrap_or_else(|| directory.own().to_owned());
    let node = directory.member_in_any_case(&node).map_or(node, |member| member.name.clone());
    let named = each("ServiceChecks", fields.value("ServiceChecks").unwrap_or(&Value::Null));
    let service_checks = named
        .iter()
        .map(|(path, check)| Fields::of(path, check)?.text("ID"))
        .collect::<Result<Vec<_>, _>>()?;
    let mut checks = [fields.texts("Checks")?, fields.texts("NodeChecks")?, service_checks.clone()].concat();
    if fields.value("Checks").is_none() && fields.value("NodeChecks").is_none() {
        checks.insert(0, LIVENESS.to_owned());
    }
    let lock_delay = match fields.value("LockDelay").map(Value::as_f64) {
        None => LOCK_DELAY,
        // As in Consul, a small number means seconds, and a large one nanoseconds.
        Some(Some(seconds @ 0.0..1000.0)) => Duration::from_secs_f64(seconds),
        Some(Some(nanoseconds @ 0.0..1e18)) => Duration::from_secs_f64(nanoseconds / 1e9),
        Some(_) => fields.duration("LockDelay")?.unwrap_or_default(),
    };
    let deletes = match &*fields.text("Behavior")? {
        "" | "release" => false,
        "delete" => true,
        other => return Err(fields.error("Behavior", format!("expected release or delete, not {other:?}"))),
    };
    let ttl_ms =
        fields.duration("TTL")?.map_or(0, |ttl| u64::try_from(ttl.as_millis()).unwrap_or(u64::MAX).max(1));
    Ok(Session {
        name: fields.text("Name")?,
        ttl: fields.text("TTL")?,
        lock_delay_ns: u64::try_from(lock_delay.as_nanos()).unwrap_or(u64::MAX),
        deletes,
        service_checks,
        lease: Lease { node, checks, ttl_ms, renewals: 0 },
        created: 0,
    })
}
