//! The driver for an installed nats-server with `JetStream`. Each record is published to one stream that is
//! replicated on every server, and is acknowledged on an inbox subject.

use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::Context;
use serde_json::{Value, json};

use super::place::{LogState, Place};
use super::wire::{Answer, Lines, Wire};
use crate::bench::nats::client;

const STREAM: &str = "LOG";
const SUBJECT: &str = "log";
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// Writes a server's configuration and returns the command that starts it.
pub(super) fn command(
    program: &Path,
    places: &[Place],
    id: usize,
    supports_sync: bool,
) -> anyhow::Result<Command> {
    let place = &places[id];
    let routes: Vec<String> =
        places.iter().map(|place| format!("\"nats://127.0.0.1:{}\"", place.peer_port)).collect();
    let sync = if supports_sync { "sync_interval: always" } else { "" };
    let text = format!(
        "host: 127.0.0.1\nport: {}\nserver_name: m{id}\nmax_pending: 1GB\n\
         jetstream {{\n  store_dir: \"{}\"\n  {sync}\n}}\n\
         cluster {{\n  name: bench\n  listen: \"127.0.0.1:{}\"\n  routes: [{}]\n}}\n",
        place.client_port,
        place.folder.join("jetstream").display(),
        place.peer_port,
        routes.join(", ")
    );
    std::fs::create_dir_all(&place.folder)?;
    let file = place.folder.join("nats.conf");
    std::fs::write(&file, text).with_context(|| format!("cannot write {}", file.display()))?;
    let mut command = Command::new(program);
    command.arg("--config").arg(&file);
    Ok(command)
}

/// Creates the stream if it does not exist. Fails until the servers have formed a cluster.
pub(super) fn create_stream(place: &Place, copies: usize) -> anyhow::Result<()> {
    let wanted = json!({
        "name": STREAM, "subjects": [SUBJECT], "retention": "limits", "storage": "file", "discard": "old",
        "max_consumers": -1, "max_msgs": -1, "max_bytes": -1, "max_age": 0, "num_replicas": copies,
    });
    request(place, &format!("$JS.API.STREAM.CREATE.{STREAM}"), &wanted).map(drop)
}

/// Asks one server for the state of all servers: which is the stream leader, and how many messages each has.
pub(super) fn states(place: &Place, count: usize) -> Option<Vec<LogState>> {
    let info = request(place, &format!("$JS.API.STREAM.INFO.{STREAM}"), &json!({})).ok()?;
    let leader = info["cluster"]["leader"].as_str().unwrap_or_default();
    let messages = info["state"]["messages"].as_u64()?;
    let replicas = info["cluster"]["replicas"].as_array()?;
    let role = |id: usize| {
        let name = format!("m{id}");
        let is_current = |replica: &&Value| replica["name"] == name.as_str() && replica["current"] == true;
        let lag = |replica: &Value| replica["lag"].as_u64().unwrap_or(0);
        let is_leader = leader == name;
        let applied = if is_leader {
            messages
        } else {
            replicas.iter().find(is_current).map_or(0, |replica| messages.saturating_sub(lag(replica)))
        };
        LogState { is_leader, term: None, applied }
    };
    Some((0..count).map(role).collect())
}

/// Sends a request to the JetStream API and returns the response.
fn request(place: &Place, subject: &str, body: &Value) -> anyhow::Result<Value> {
    let mut stream = place.connect()?;
    stream.set_read_timeout(Some(RESPONSE_TIMEOUT))?;
    let answer: Value =
        serde_json::from_slice(&client::request(&mut stream, subject, body.to_string().as_bytes())?)?;
    anyhow::ensure!(answer["error"].is_null(), "{}", answer["error"]);
    Ok(answer)
}

/// A client that publishes records.
pub(super) struct JetStreamWire {
    /// The prefix of the subjects on which acknowledgements arrive. Each record's number is appended to it.
    /// The prefix must be unique, or this connection would also receive the acknowledgements for other
    /// connections.
    inbox: String,
    /// The subject to which records are published, followed by the prefix of the reply subject. Appending a
    /// record's number completes the reply subject.
    subjects: String,
    /// The prefix of the `MSG` line that precedes an acknowledgement.
    head: Vec<u8>,
    lines: Lines,
    /// The number of the record that the next line will acknowledge.
    expected: Option<u32>,
}

impl JetStreamWire {
    pub(super) fn new(connection: u64) -> Self {
        let inbox = format!("_INBOX.r{connection}");
        let head = format!("MSG {inbox}.").into_bytes();
        Self { subjects: format!("{SUBJECT} {inbox}."), inbox, head, lines: Lines::default(), expected: None }
    }
}

impl Wire for JetStreamWire {
    fn open(&mut self, stream: &mut TcpStream) -> anyhow::Result<()> {
        client::subscribe(stream, &format!("{}.*", self.inbox))
            .context("the server does not answer a new client")
    }

    fn append(&mut self, number: u32, record: &[u8], out: &mut Vec<u8>) -> anyhow::Result<()> {
        Ok(client::publish(out, format_args!("{}{number}", self.subjects), record)?)
    }

    fn take(&mut self, bytes: &[u8], answers: &mut Vec<Answer>, out: &mut Vec<u8>) -> anyhow::Result<()> {
        let (expected, head) = (&mut self.expected, &self.head);
        self.lines.take(bytes, |line| {
            if let Some(number) = expected.take() {
                // An acknowledgement is one line of JSON with the stream's name and the sequence number.
                let is_taken = memchr::memmem::find(line, b"\"seq\":").is_some()
                    && memchr::memmem::find(line, b"\"error\"").is_none();
                let refusal = (!is_taken).then(|| String::from_utf8_lossy(line).into_owned());
                answers.push(Answer { number, refusal });
            } else if let Some(rest) = line.strip_prefix(head.as_slice()) {
                let number = rest.split(|&byte| byte == b' ').next().unwrap_or_default();
                let number = std::str::from_utf8(number).ok().and_then(|number| number.parse().ok());
                *expected = Some(number.context("received an acknowledgement for an unknown record")?);
            } else {
                out.extend_from_slice(client::control_reply(line)?);
            }
            Ok(())
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn acknowledgements_are_the_same_however_the_stream_is_split() {
        let ack = "{\"stream\":\"LOG\",\"seq\":9}";
        let refusal = "{\"error\":{\"code\":503},\"seq\":0}";
        let stream = format!(
            "PING\r\nMSG _INBOX.r7.41 1 {}\r\n{ack}\r\n+OK\r\nMSG _INBOX.r7.2 1 {}\r\n{refusal}\r\n",
            ack.len(),
            refusal.len()
        );
        for cut in 0..=stream.len() {
            let (mut answers, mut out) = (Vec::new(), Vec::new());
            let mut wire = JetStreamWire::new(7);
            for piece in [&stream.as_bytes()[..cut], &stream.as_bytes()[cut..]] {
                wire.take(piece, &mut answers, &mut out).unwrap();
            }
            assert_eq!(answers.len(), 2, "cut at {cut}");
            assert_eq!(answers[0], Answer { number: 41, refusal: None });
            assert!(answers[1].number == 2 && answers[1].refusal.is_some(), "{answers:?}");
            assert_eq!(out, b"PONG\r\n");
        }
    }

    #[test]
    fn an_error_of_the_server_is_reported() {
        let mut wire = JetStreamWire::new(7);
        let error = wire.take(b"-ERR 'no'\r\n", &mut Vec::new(), &mut Vec::new()).unwrap_err();
        assert!(error.to_string().contains("-ERR"), "{error}");
    }
}
