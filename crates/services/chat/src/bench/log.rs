//! An adapter that lets the replicated log's benchmark measure the chat. Each server process runs one
//! `messenger` agent, which is a chat server. Instead of appending a record to a log, the benchmark sends a
//! message to a user who never reads it.

use std::collections::BTreeMap;
use std::io::Read;
use std::net::{Ipv4Addr, SocketAddr, TcpStream};
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context;
use ovid_agent::wire::LengthCutter;
use ovid_testbed::bench::boxes::BoxesFile;
use ovid_testbed::bench::log::place::{LogState, Place};
use ovid_testbed::bench::log::wire::{Answer, Wire};
use ovid_testbed::bench::log::{Engine, Service, ours};
use prost::Message as _;
use serde_json::json;

use crate::blocking::{Line, user_route};
use crate::proto::{self, Login, Route, put_frame, route};

/// One cluster of the chat, and the other clusters that it knows.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Chat {
    /// The cluster's tag (its name).
    pub tag: String,
    /// The client addresses of the other clusters, by tag.
    pub others: BTreeMap<String, Vec<String>>,
}

impl Default for Chat {
    /// Returns a standalone cluster, which knows no other clusters.
    fn default() -> Self {
        Self { tag: "bench".to_owned(), others: BTreeMap::new() }
    }
}

impl From<Chat> for Engine {
    fn from(chat: Chat) -> Self {
        Self::Service(Arc::new(chat))
    }
}

impl Service for Chat {
    fn name(&self) -> &'static str {
        "messenger"
    }

    fn describe(&self) -> String {
        "messenger: the chat on ovid's log; a record is a message to one user".to_owned()
    }

    fn write_configuration(
        &self,
        places: &[Place],
        folder: &Path,
        more: &[(&str, &str)],
    ) -> anyhow::Result<()> {
        let members: Vec<String> = (0..places.len()).map(name).collect();
        let mut file = BoxesFile::default();
        for (place, id) in places.iter().zip(&members) {
            let at = |port: u16| SocketAddr::from((Ipv4Addr::LOCALHOST, port));
            let mut attrs = json!({
                "log": {"members": members},
                "clients": at(place.client_port).to_string(),
                "group_tag": self.tag,
                "cluster_secret": SECRET,
                "accounts": crate::service::AccountSettings::UNRESTRICTED,
                // Make password hashing cheap, because the benchmark is meant to measure only messages.
                "password": {"memory_kib": 8, "passes": 1},
                "limits": {"unread_max": MESSAGES_MAX, "history_max": MESSAGES_MAX},
            });
            for (name, value) in more {
                attrs[name] = json!(value);
            }
            if !self.others.is_empty() {
                attrs["clusters"] = json!(self.others);
            }
            let on = at(place.peer_port);
            file.agent(id, "messenger", on, &attrs, &json!({}));
            file.settings(on, at(control_port(place)), Some(&place.folder));
        }
        file.write(&folder.join("ovid.json"))
    }

    fn state(&self, place: &Place, id: usize) -> Option<LogState> {
        ours::state_at(control_port(place), &name(id))
    }

    fn wire(&self, connection: u64) -> Box<dyn Wire> {
        Box::new(MessengerWire::new(connection))
    }
}

fn name(id: usize) -> String {
    format!("chat-{id}")
}

fn control_port(place: &Place) -> u16 {
    place.client_port + CONTROL_OFFSET
}

/// A client that sends messages to [`SINK`]. Each connection logs in as a different user.
pub(crate) struct MessengerWire {
    user: String,
    cutter: LengthCutter,
}

impl MessengerWire {
    /// Creates the client for connection number `connection`.
    pub(crate) fn new(connection: u64) -> Self {
        Self { user: format!("load-{connection}"), cutter: LengthCutter::new(FRAME_BYTES_MAX) }
    }
}

impl Wire for MessengerWire {
    fn open(&mut self, stream: &mut TcpStream) -> anyhow::Result<()> {
        // All connections send to `SINK`. The first connection to open registers that user.
        let mut line = Line::over(stream.try_clone()?);
        register(&mut line, SINK)?;
        register(&mut line, &self.user)?;
        log_in(&mut line, &self.user).map(drop)
    }

    fn append(&mut self, number: u32, record: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
        let text = std::str::from_utf8(record).context("the record is not UTF-8")?;
        post(out, u64::from(number) + 1, &self.user, SINK, text);
        Ok(())
    }

    fn take(&mut self, mut bytes: &[u8], answers: &mut Vec<Answer>, _: &mut Vec<u8>) -> anyhow::Result<()> {
        while !bytes.is_empty() {
            for frame in self.cutter.cut(&mut bytes)? {
                let route = Route::decode(frame)?;
                let Some(route::Payload::Response(response)) = route.payload else { continue };
                let number = u32::try_from(route.id - 1).context("the response matches no request")?;
                let refusal = (response.success != Some(true)).then(|| response.message.unwrap_or_default());
                answers.push(Answer { number, refusal });
            }
        }
        Ok(())
    }
}

/// Registers a user, unless that user already exists.
pub(crate) fn register(line: &mut Line, user: &str) -> anyhow::Result<()> {
    let answer = line.ask(&user_route(user, PASSWORD, proto::user::Action::Register), RESPONSE_TIMEOUT)?;
    match answer.payload {
        Some(route::Payload::Response(response))
            if response.success == Some(true)
                || response.error_code == Some(proto::ErrorCode::NameTaken as i32) =>
        {
            Ok(())
        }
        other => anyhow::bail!("{user} cannot be registered: {other:?}"),
    }
}

/// Logs in as a new client instance, and returns the response.
pub(crate) fn log_in(line: &mut Line, user: &str) -> anyhow::Result<Route> {
    let mut client = [0_u8; 16];
    std::fs::File::open("/dev/urandom").and_then(|mut random| random.read_exact(&mut client))?;
    let login = Login { client: Some(client.to_vec().into()), ..Login::default() };
    let route = Route { login: Some(login), ..user_route(user, PASSWORD, proto::user::Action::Access) };
    let answer = line.ask(&route, RESPONSE_TIMEOUT)?;
    let is_in =
        matches!(&answer.payload, Some(route::Payload::Response(response)) if response.success == Some(true));
    anyhow::ensure!(is_in, "{user} cannot log in: {:?}", answer.payload);
    Ok(answer)
}

/// Appends a frame to `out` that sends `text` as the client's message number `number`.
pub(crate) fn post(out: &mut Vec<u8>, number: u64, from: &str, to: &str, text: &str) {
    let message = proto::Message {
        sender_id: from.to_owned(),
        payload: text.to_owned(),
        receiver_id: to.to_owned(),
        number: Some(number),
        ..proto::Message::default()
    };
    let id = i64::try_from(number).unwrap_or(i64::MAX);
    let payload = Some(route::Payload::Message(message));
    put(out, &Route { id, path: route::Path::Message as i32, payload, ..Route::default() });
}

/// Appends a frame to `out`.
pub(crate) fn put(out: &mut Vec<u8>, route: &Route) {
    put_frame(route, out);
}

/// The user who receives all of the benchmark's messages.
const SINK: &str = "sink";
const SECRET: &str = "the secret of a bench";
const PASSWORD: &str = "the password of a bench";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);
const FRAME_BYTES_MAX: usize = 4 * 1024 * 1024;
const CONTROL_OFFSET: u16 = 100;
/// The limit on unread and stored messages. It is so high that no benchmark reaches it.
const MESSAGES_MAX: u64 = 1_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn answers_are_distinguished_from_pushes() {
        let mut wire = MessengerWire::new(1);
        let mut bytes = Vec::new();
        put(
            &mut bytes,
            &Route {
                payload: Some(route::Payload::MessagesResponse(proto::MessagesResponse::default())),
                ..Route::default()
            },
        );
        let response = |success| {
            Some(route::Payload::Response(proto::Response {
                success: Some(success),
                message: Some("no".into()),
                error_code: None,
            }))
        };
        put(&mut bytes, &Route { id: 1, payload: response(true), ..Route::default() });
        put(&mut bytes, &Route { id: 2, payload: response(false), ..Route::default() });
        let mut answers = Vec::new();
        wire.take(&bytes, &mut answers, &mut Vec::new()).unwrap();
        let refusal = Some("no".to_owned());
        assert_eq!(answers, [Answer { number: 0, refusal: None }, Answer { number: 1, refusal }]);
    }
}
