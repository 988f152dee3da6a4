//! JetStream API requests and responses, and the messages that a push consumer delivers.

use std::time::Duration;

use ovid_agent::Index;
use serde_json::{Value, json};
use thiserror::Error;

use super::{NatsMessage, PAYLOAD_BYTES_MIN};
use crate::jetstream::{Problem, Settings};

pub(in crate::jetstream) struct Request {
    pub(in crate::jetstream) subject: String,
    pub(in crate::jetstream) body: String,
}

pub(in crate::jetstream) fn stream_info(settings: &Settings) -> Request {
    Request { subject: format!("$JS.API.STREAM.INFO.{}", settings.stream), body: String::new() }
}

/// Returns the request that creates a stream whose first sequence number is `after + 1`. The response
/// contains the stream info.
pub(in crate::jetstream) fn create_stream(settings: &Settings, after: Index) -> Request {
    let mut config = json!({
        "name": settings.stream, "subjects": [settings.log_subject()], "num_replicas": settings.replicas,
        "storage": "file", "retention": "limits", "discard": "old", "deny_delete": true,
    });
    if let Some(bytes) = settings.max_bytes {
        config["max_bytes"] = json!(bytes);
    }
    if after.0 > 0 {
        config["first_seq"] = json!(after.0 + 1);
    }
    Request { subject: format!("$JS.API.STREAM.CREATE.{}", settings.stream), body: config.to_string() }
}

/// Returns the request that removes all messages before `first`.
pub(in crate::jetstream) fn purge_stream(settings: &Settings, first: Index) -> Request {
    Request { subject: format!("{PURGE}.{}", settings.stream), body: json!({"seq": first.0}).to_string() }
}

/// Returns the request that sets the stream's `max_bytes`. An update must repeat all other settings.
pub(in crate::jetstream) fn limit_stream(settings: &Settings, info: &StreamInfo, bytes: u64) -> Request {
    let mut config = info.config.clone();
    config["max_bytes"] = json!(bytes);
    Request { subject: format!("{UPDATE}.{}", settings.stream), body: config.to_string() }
}

/// Returns the request that creates a push consumer. The consumer delivers each message once to `inbox`,
/// starting at `first`.
pub(in crate::jetstream) fn create_consumer(settings: &Settings, inbox: &str, first: Index) -> Request {
    let config = json!({
        "deliver_subject": inbox, "deliver_policy": "by_start_sequence", "opt_start_seq": first.0,
        "ack_policy": "none", "max_deliver": 1, "num_replicas": 1, "mem_storage": true,
        "flow_control": true, "idle_heartbeat": IDLE_HEARTBEAT.as_nanos(),
    });
    let body = json!({"stream_name": settings.stream, "config": config}).to_string();
    Request { subject: format!("$JS.API.CONSUMER.CREATE.{}", settings.stream), body }
}

/// The reason why a request failed. The request may still have taken effect.
#[derive(Debug, PartialEq, Eq, Error)]
pub(in crate::jetstream) enum ApiError {
    #[error(
        "JetStream does not answer: check that it is enabled and that a majority of its servers is running"
    )]
    Unanswered,
    #[error("there is no such stream")]
    NoStream,
    #[error("the server is not part of a cluster; for a single server, set \"replicas\": 1 in \"jetstream\"")]
    NoCluster,
    /// A limit of the server, the account or the stream is reached.
    #[error("{0}")]
    Full(String),
    #[error("{0}")]
    Other(String),
}

pub(in crate::jetstream) fn response(message: &NatsMessage) -> Result<Value, ApiError> {
    // If the request's subject has no responders, the server replies with a status and no payload.
    let response: Value = serde_json::from_slice(&message.payload).map_err(|_| ApiError::Unanswered)?;
    let Some(error) = response.get("error") else { return Ok(response) };
    let description = error["description"].as_str().unwrap_or("an unknown error").replace('\n', " ");
    Err(match error["err_code"].as_u64() {
        Some(10_059) => ApiError::NoStream,
        Some(10_074) => ApiError::NoCluster,
        Some(10_002 | 10_023) => ApiError::Full(description),
        // NATS uses this error code for any failure to store a message, so check the description too.
        Some(10_077) if description.starts_with("maximum") => ApiError::Full(description),
        _ => ApiError::Other(description),
    })
}

/// Returns the sequence number from a publish acknowledgement.
pub(in crate::jetstream) fn stored_at(response: &Value) -> Index {
    Index(response["seq"].as_u64().unwrap_or(0))
}

/// The state of a stream whose configuration is suitable for a log.
#[derive(Debug)]
pub(in crate::jetstream) struct StreamInfo {
    /// The sequence number of the first message, or of the next message if the stream is empty.
    pub(in crate::jetstream) first: Index,
    pub(in crate::jetstream) last: Index,
    pub(in crate::jetstream) bytes: u64,
    pub(in crate::jetstream) message_bytes_max: usize,
    /// The names of the running servers that store the stream. Empty if NATS is not clustered.
    pub(in crate::jetstream) servers: Vec<String>,
    config: Value,
}

impl StreamInfo {
    pub(in crate::jetstream) fn of(response: &Value, settings: &Settings) -> Result<Self, Problem> {
        let (config, stream) = (&response["config"], &settings.stream);
        let replicas = config["num_replicas"].as_u64().unwrap_or(1);
        // NATS reports "unlimited" as -1.
        let limit = config["max_msg_size"].as_u64().and_then(|bytes| usize::try_from(bytes).ok());
        let message_bytes_max = limit.unwrap_or(usize::MAX);
        let is_set = |limit: &str| config[limit].as_u64().is_some_and(|limit| limit > 0);
        let discards_new = config["discard"] == "new";
        let without =
            |limit: &str| format!("to have no `{limit}`, which drops messages that the log depends on");
        let requirements = [
            (
                config["subjects"] == json!([settings.log_subject()]),
                format!("{} as its only subject", settings.log_subject()),
            ),
            (config["storage"] == "file", "the storage `file`".to_owned()),
            (config["retention"] == "limits", "the retention `limits`".to_owned()),
            (
                config["persist_mode"] != "async" || !settings.needs_sync,
                "the default persist mode".to_owned(),
            ),
            (!is_set("max_age"), without("max_age")),
            (!is_set("max_msgs") || discards_new, without("max_msgs")),
            (
                !is_set("max_msgs_per_subject") || config["discard_new_per_subject"] == true,
                without("max_msgs_per_subject"),
            ),
            (config["sealed"] != true, "to accept messages, but is sealed".to_owned()),
            (replicas >= settings.replicas, format!("{} replicas, but has {replicas}", settings.replicas)),
            (
                message_bytes_max >= PAYLOAD_BYTES_MIN,
                format!("a message size limit of at least {PAYLOAD_BYTES_MIN} bytes"),
            ),
        ];
        if let Some((_, requirement)) = requirements.iter().find(|(is_met, _)| !is_met) {
            return Err(Problem::Permanent(format!(
                "the stream {stream} needs {requirement}: change it, or choose another \"stream\""
            )));
        }
        // While the stream has no leader, the response may come from a stale replica, so do not trust it.
        if replicas > 1 && response["cluster"]["leader"].as_str().is_none_or(str::is_empty) {
            return Err(Problem::Transient(format!(
                "the stream {stream} has no leader among the NATS servers"
            )));
        }
        let number = |name: &str| response["state"][name].as_u64().unwrap_or(0);
        let first =
            if number("messages") == 0 { number("last_seq").saturating_add(1) } else { number("first_seq") };
        let (first, last, bytes) = (Index(first), Index(number("last_seq")), number("bytes"));
        let servers = servers_of(&response["cluster"]);
        Ok(Self { first, last, bytes, message_bytes_max, servers, config: config.clone() })
    }

    pub(in crate::jetstream) fn max_bytes(&self) -> Option<u64> {
        self.config["max_bytes"].as_u64().filter(|bytes| *bytes > 0)
    }

    pub(in crate::jetstream) fn discards_old(&self) -> bool {
        self.config["discard"] != "new"
    }

    pub(in crate::jetstream) fn allows_purge(&self) -> bool {
        self.config["deny_purge"] != true
    }
}

fn servers_of(cluster: &Value) -> Vec<String> {
    if cluster["name"].is_null() {
        return Vec::new();
    }
    // A replica that is not current may be listed under a placeholder instead of its name.
    let replicas = cluster["replicas"].as_array().into_iter().flatten();
    let names = replicas.filter(|replica| replica["current"] == true).map(|replica| &replica["name"]);
    let names = names.chain([&cluster["leader"]]).filter_map(Value::as_str);
    names.filter(|name| !name.contains(' ')).map(str::to_owned).collect()
}

/// A message from a consumer. `count` is the consumer sequence: the number of messages delivered so far.
#[derive(Debug, PartialEq, Eq)]
pub(in crate::jetstream) enum Delivery {
    Stored {
        count: u64,
        sequence: Index,
    },
    /// An idle heartbeat. If a [`Delivery::FlowControl`] is still unanswered, `flow_control` repeats its
    /// reply subject.
    Idle {
        count: u64,
        flow_control: Option<String>,
    },
    /// A flow control request. The consumer stalls unless the client replies to this subject.
    FlowControl(String),
}

impl Delivery {
    /// Parses a delivery. Returns `None` for any other message, such as a notice that the consumer has ended.
    pub(in crate::jetstream) fn of(message: &NatsMessage) -> Option<Self> {
        if let Some(subject) = message.reply.as_ref().and_then(|reply| reply.strip_prefix("$JS.ACK.")) {
            // The tokens are: [domain, account,] stream, consumer, attempts, sequence, count, time, pending.
            let words: Vec<&str> = subject.split('.').collect();
            let ([_, _, _, sequence, count, _, _] | [_, _, _, _, _, sequence, count, _, _, ..]) = words[..]
            else {
                return None;
            };
            return Some(Self::Stored {
                count: count.parse().ok()?,
                sequence: Index(sequence.parse().ok()?),
            });
        }
        match (message.status()?, &message.reply) {
            (100, Some(subject)) => Some(Self::FlowControl(subject.clone())),
            (100, None) => Some(Self::Idle {
                count: message.header("Nats-Last-Consumer")?.parse().ok()?,
                flow_control: message.header("Nats-Consumer-Stalled").map(str::to_owned),
            }),
            _ => None,
        }
    }
}

pub(super) const PURGE: &str = "$JS.API.STREAM.PURGE";
pub(super) const UPDATE: &str = "$JS.API.STREAM.UPDATE";
pub(in crate::jetstream) const IDLE_HEARTBEAT: Duration = Duration::from_millis(500);
