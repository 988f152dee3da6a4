//! Starts the nodes of a chaos run, and provides the client through which users access them.

use std::collections::BTreeMap;
use std::ffi::OsString;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use anyhow::anyhow;
use bytes::Bytes;
use http::Request;
use http_body_util::Full;
use ovid_grid::http::{HttpError, exchange, request};
use ovid_testbed::chaos::members::faults::FIXED;
use ovid_testbed::chaos::members::hosts::Hosts;
use ovid_testbed::chaos::members::{Service, name_of};
use serde::Deserialize;

use super::evidence::number_of;
use super::groups::{Group, Kind};
use crate::groups::console::{Answer, MessageLine};
use crate::groups::follower::WriteError;
use crate::groups::node::CommandError;

/// Starts `ovid herd` nodes.
///
/// The users' keys are kept outside the data directories, so a user's identity survives when the node is
/// wiped. The other nodes must then restore every message that the user wrote or is allowed to read.
#[derive(Debug)]
pub(crate) struct Nodes {
    keys: PathBuf,
}

/// A client for one node. It runs on the node's host and acts for the node's user.
#[derive(Clone, Debug)]
pub(crate) struct Node {
    hosts: Arc<Hosts>,
    member: usize,
    /// The user's invitations, by group name.
    invitations: Arc<BTreeMap<&'static str, String>>,
}

/// The response to `POST /v1/session`.
#[derive(Deserialize)]
struct Session {
    token: String,
    events: String,
}

#[derive(Deserialize)]
struct Text {
    text: String,
}

/// Requests need a timeout because frozen nodes never respond.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
const STEP: Duration = Duration::from_millis(100);

impl Nodes {
    pub(crate) fn new(folder: &Path) -> Self {
        Self { keys: folder.to_owned() }
    }
}

impl Service for Nodes {
    fn arguments(&self, hosts: &Hosts, member: usize, data: &Path) -> Vec<OsString> {
        let (name, address) = (name_of(member), hosts.address(member));
        let option = |name: &str, value: &dyn ToString| [name.into(), value.to_string().into()];
        let mut arguments: Vec<OsString> = ["herd", "-v", "--die-with-parent"].map(Into::into).into();
        arguments.extend(["--data".into(), data.into()]);
        arguments.extend(["--key".into(), self.keys.join(format!("{name}.key")).into()]);
        arguments.extend(option("--nick", &name));
        arguments.extend(option("--listen", &address));
        arguments.extend(option("--http", &hosts.http(member)));
        arguments.extend(option("--irc", &"none"));
        for contact in (0..FIXED.min(hosts.count())).filter(|contact| *contact != member) {
            arguments.extend(option("--join", &hosts.address(contact)));
        }
        arguments
    }

    fn wiped(&self, _: usize) {}
}

impl Node {
    pub(crate) fn new(
        hosts: &Arc<Hosts>,
        member: usize,
        invitations: &Arc<BTreeMap<&'static str, String>>,
    ) -> Self {
        Self { hosts: Arc::clone(hosts), member, invitations: Arc::clone(invitations) }
    }

    /// Moves the calling thread into the network namespace of the node's host, so that the thread's requests
    /// come from that host.
    pub(crate) fn enter(&self) -> anyhow::Result<()> {
        self.hosts.enter(self.member)
    }

    /// Sends a command. If the node rejects it, the error contains the reason.
    pub(crate) fn command(&self, line: &str) -> Result<Answer, HttpError> {
        let body = Bytes::copy_from_slice(line.as_bytes());
        let answer = request(self.hosts.http(self.member), "POST", "/v1/command", body, REQUEST_TIMEOUT);
        let answer = answer.map_err(|error| match error {
            HttpError::Refused { status, text } => {
                let text = match serde_json::from_str(&text) {
                    Ok(Answer::Error(why)) => why,
                    _ => text,
                };
                HttpError::Refused { status, text }
            }
            other => other,
        })?;
        serde_json::from_slice(&answer).map_err(|error| HttpError::NoAnswer(anyhow!(error)))
    }

    /// Reads the latest messages of a group. If the node has lost its data and no longer knows the group,
    /// tells it to follow the group again. A direct conversation needs no such command, because the node
    /// restores it by itself.
    pub(crate) fn read(&self, group: &Group, count: usize) -> Result<Vec<MessageLine>, HttpError> {
        let name = group.name_for(self.member);
        match self.command(&format!("log {name} {count}")) {
            Ok(Answer::Messages(messages)) => Ok(messages),
            Err(HttpError::Refused { text, .. }) if is_unknown(&text) => {
                let invitation = self.invitations.get(group.name).filter(|_| group.kind == Kind::Private);
                if group.kind != Kind::Direct {
                    self.command(&format!("follow {}", invitation.unwrap_or(&name)))?;
                }
                Ok(Vec::new())
            }
            Ok(other) => Err(HttpError::NoAnswer(anyhow!("unexpected: {other:?}"))),
            Err(error) => Err(error),
        }
    }

    /// Subscribes to the node's events, like the web client, and calls `on_message` with the number of each
    /// message until the node stops or the run ends.
    pub(crate) fn watch(
        &self,
        is_ending: &AtomicBool,
        mut on_message: impl FnMut(u64),
    ) -> Result<(), HttpError> {
        let at = self.hosts.http(self.member);
        let session = request(at, "POST", "/v1/session", Bytes::new(), REQUEST_TIMEOUT)?;
        let session: Session =
            serde_json::from_slice(&session).map_err(|error| HttpError::NoAnswer(anyhow!(error)))?;
        let request = Request::get("/v1/events")
            .header("host", at.to_string())
            .header("authorization", format!("Bearer {}", session.token))
            .header("last-event-id", session.events)
            .body(Full::new(Bytes::new()))
            .map_err(|error| HttpError::NoAnswer(anyhow!(error)))?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build();
        let runtime = runtime.map_err(HttpError::NoConnection)?;
        let (at, mut rest) = (at.to_string(), Vec::new());
        let events = exchange(&at, request, |part| {
            rest.extend_from_slice(part);
            while let Some(end) = rest.windows(2).position(|two| two == b"\n\n") {
                let event: Vec<u8> = rest.drain(..end + 2).collect();
                message_in(&String::from_utf8_lossy(&event)).into_iter().for_each(&mut on_message);
            }
            Ok(())
        });
        runtime.block_on(async {
            let end = async {
                while !is_ending.load(Ordering::Relaxed) {
                    tokio::time::sleep(STEP).await;
                }
            };
            tokio::select! {
                result = events => result,
                () = end => Ok(()),
            }
        })
    }
}

/// Whether the error says that the node does not know the group or the user.
fn is_unknown(why: &str) -> bool {
    [CommandError::NotFollowed, CommandError::NobodyKnown].iter().any(|error| error.to_string() == why)
}

/// Whether the error is temporary. A node whose data was wiped may reject messages until it has relearned
/// which users exist and who is a member of each private group.
pub(crate) fn is_for_now(kind: Kind, why: &str) -> bool {
    match kind {
        Kind::Open => false,
        Kind::Private => why == WriteError::Forbidden.to_string(),
        Kind::Direct => is_unknown(why),
    }
}

/// The number of the chat message that a server-sent event carries, if any.
fn message_in(event: &str) -> Option<u64> {
    let mut lines = event.lines().skip_while(|line| *line != "event: message");
    let data = lines.find_map(|line| line.strip_prefix("data: "))?;
    number_of(&serde_json::from_str::<Text>(data).ok()?.text)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn events_with_messages_have_numbers() {
        let event = "id: 8-3\nevent: message\ndata: {\"id\":\"x\",\"text\":\"#17 answers #12\"}\n\n";
        assert_eq!(message_in(event), Some(17));
        assert_eq!(message_in("id: 8-3\nevent: remark\ndata: {\"text\":\"#17\"}\n\n"), None);
    }
}
