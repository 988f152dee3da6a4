//! The state of one IRC connection: its registration, its pending commands and its output buffer.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::Arc;

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::wire::LineCutter;
use ovid_agent::{Conn, Secret};

use super::caps::{Cap, Caps};
use super::page::Page;
use super::request::Request;
use super::service::{Event, Kind, Rules, Said, Stamp};
use super::websocket::WebSocket;
use crate::wire::{LINE_BYTES_MAX, Reply, TAGS_BYTES_MAX, time_of};

#[derive(Debug)]
#[expect(clippy::struct_excessive_bools, reason = "these facts do not depend on each other")]
pub(super) struct Client {
    pub(super) conn: Conn,
    pub(super) peer: SocketAddr,
    pub(super) cutter: LineCutter,
    pub(super) stage: Stage,
    pub(super) caps: Caps,
    /// Whether capability negotiation is in progress, which suspends registration.
    pub(super) negotiates: bool,
    pub(super) nick: Option<Arc<str>>,
    pub(super) account: Option<Arc<str>>,
    pub(super) sasl: Sasl,
    /// Received lines that wait for an earlier request to complete. `lines_bytes` is their total size.
    pub(super) lines: VecDeque<Vec<u8>>,
    pub(super) lines_bytes: usize,
    /// The remaining requests of the current command.
    pub(super) requests: VecDeque<Request>,
    /// The page of history that the current command asks for.
    pub(super) page: Option<Page>,
    /// Whether the chat service is still executing a request of this client.
    pub(super) waits: bool,
    /// Whether error replies are suppressed, because the current command is a `NOTICE`.
    pub(super) is_quiet: bool,
    /// Whether the client has been told that typing notifications are not relayed.
    pub(super) was_refused_typing: bool,
    response: Option<Response>,
    /// Whether the lines being sent belong to the current command's response.
    pub(super) answers: bool,
    batches: u64,
    /// The nicknames on the `MONITOR` list, keyed by their case-folded form.
    pub(super) monitored: BTreeMap<String, String>,
    /// For each conversation, the id of the last message whose delivery the client has not confirmed. The
    /// server asks for confirmation by sending a `PING`.
    unconfirmed: SortedMap<Arc<str>, Arc<str>>,
    /// The token of the unanswered `PING`, and the ids of the messages that its `PONG` will confirm.
    pub(super) pending_confirmation: Option<(String, Vec<Arc<str>>)>,
    pings: u64,
    pub(super) opened_at: Time,
    pub(super) heard_at: Time,
    /// The time at which the unanswered keepalive `PING` was sent.
    pub(super) pinged_at: Option<Time>,
    pub(super) out: Vec<u8>,
    /// The number of bytes sent since the connection's send buffer last drained.
    pub(super) sent_bytes: usize,
    /// Why the connection is closing, or `None` if it is not.
    pub(super) closing: Option<String>,
    /// Set if the client uses a WebSocket.
    pub(super) web: Option<WebSocket>,
}

/// The registration state of a connection.
#[derive(Debug)]
pub(super) enum Stage {
    /// The client has not completed registration.
    New {
        wanted: Option<String>,
        user: Option<(String, String)>,
        password: Option<Secret>,
    },
    Entered,
}

/// The state of a SASL `AUTHENTICATE` exchange.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) enum Sasl {
    #[default]
    Idle,
    /// The chunks received so far.
    Reading(String),
    Checking,
}

/// The buffered response to a labeled command (`labeled-response`).
#[derive(Debug)]
struct Response {
    label: String,
    lines: Vec<Reply>,
}

impl Client {
    pub(super) fn new(conn: Conn, peer: SocketAddr, now: Time) -> Self {
        Self {
            conn,
            peer,
            cutter: LineCutter::strict(LINE_BYTES_MAX + TAGS_BYTES_MAX + 1),
            stage: Stage::New { wanted: None, user: None, password: None },
            caps: Caps::default(),
            negotiates: false,
            nick: None,
            account: None,
            sasl: Sasl::Idle,
            lines: VecDeque::new(),
            lines_bytes: 0,
            requests: VecDeque::new(),
            page: None,
            waits: false,
            is_quiet: false,
            was_refused_typing: false,
            response: None,
            answers: false,
            batches: 0,
            monitored: BTreeMap::new(),
            unconfirmed: SortedMap::new(),
            pending_confirmation: None,
            pings: 0,
            opened_at: now,
            heard_at: now,
            pinged_at: None,
            out: Vec::new(),
            sent_bytes: 0,
            closing: None,
            web: None,
        }
    }

    pub(super) fn entered(&self) -> bool {
        matches!(self.stage, Stage::Entered)
    }

    /// Whether this is the client's own nickname.
    pub(super) fn is(&self, nick: &str) -> bool {
        self.nick.as_deref() == Some(nick)
    }

    /// Sends a line, or buffers it if it belongs to a labeled response.
    pub(super) fn send(&mut self, reply: Reply) {
        match &mut self.response {
            Some(response) if self.answers => response.lines.push(reply),
            _ => self.write(&reply),
        }
    }

    /// Sends a line immediately.
    pub(super) fn write(&mut self, reply: &Reply) {
        if self.closing.is_some() {
            return;
        }
        match &mut self.web {
            Some(web) => web.put_line(reply, &mut self.out),
            None => reply.write(&mut self.out),
        }
    }

    /// Builds the beginning of a line from the server to this client.
    pub(super) fn server_reply(&self, rules: &Rules, command: &str) -> Reply {
        Reply::new(&rules.server, command).param(self.nick.as_deref().unwrap_or("*"))
    }

    pub(super) fn numeric(&mut self, rules: &Rules, code: u16, about: &[&str], text: &str) {
        let mut reply = self.server_reply(rules, &format!("{code:03}"));
        for word in about {
            reply = reply.param(word);
        }
        self.send(reply.text(text));
    }

    pub(super) fn needs_more(&mut self, rules: &Rules, command: &str) {
        self.numeric(rules, 461, &[command], "Not enough parameters");
    }

    /// Sends a `FAIL` message (IRCv3 standard replies).
    pub(super) fn fail(&mut self, rules: &Rules, command: &str, code: &str, about: &[&str], text: &str) {
        let mut reply = Reply::new(&rules.server, "FAIL").param(command).param(code);
        for word in about {
            reply = reply.param(word);
        }
        self.send(reply.text(text));
    }

    /// Starts the response to a command. The response carries `label` if the client supports labeled
    /// responses.
    pub(super) fn begin_response(&mut self, label: Option<&str>) {
        self.answers = true;
        self.is_quiet = false;
        let understands = self.caps.has(Cap::LabeledResponse) && self.caps.has(Cap::Batch);
        let label = label.filter(|label| understands && !label.is_empty());
        self.response = label.map(|label| Response { label: label.to_owned(), lines: Vec::new() });
    }

    /// Ends the response. A labeled response is sent as one line, a batch or an `ACK`.
    pub(super) fn end_response(&mut self, rules: &Rules) {
        self.answers = false;
        let Some(Response { label, mut lines }) = self.response.take() else { return };
        if lines.len() == 1 {
            lines[0].put_tag("label", &label);
            return self.write(&lines[0]);
        }
        if lines.is_empty() {
            let mut ack = Reply::new(&rules.server, "ACK");
            ack.put_tag("label", &label);
            return self.write(&ack);
        }
        let batch = self.batch();
        let mut begin =
            Reply::new(&rules.server, "BATCH").param(&format!("+{batch}")).param("labeled-response");
        begin.put_tag("label", &label);
        self.write(&begin);
        for mut line in lines {
            if !line.has_tag("batch") {
                line.put_tag("batch", &batch);
            }
            self.write(&line);
        }
        self.write(&Reply::new(&rules.server, "BATCH").param(&format!("-{batch}")));
    }

    /// Allocates a batch reference tag.
    pub(super) fn batch(&mut self) -> String {
        self.batches += 1;
        format!("b{}", self.batches)
    }

    /// Adds whichever of the `account`, `msgid` and `time` tags the client has enabled.
    pub(super) fn stamp(&self, reply: &mut Reply, stamp: &Stamp, account: Option<&str>) {
        if let Some(account) = account.filter(|_| self.caps.has(Cap::AccountTag)) {
            reply.put_tag("account", account);
        }
        if let Some(id) = stamp.id.as_deref().filter(|_| self.caps.has(Cap::MessageTags)) {
            reply.put_tag("msgid", id);
        }
        if self.caps.has(Cap::ServerTime) {
            reply.put_tag("time", &time_of(stamp.time_ms));
        }
    }

    /// Formats a message. A long or multi-line message takes several lines.
    pub(super) fn message(&self, said: &Said) -> Vec<Reply> {
        let Said { from, to, kind, text, tags, stamp } = said;
        let has_tags = self.caps.has(Cap::MessageTags);
        let command = match kind {
            Kind::Message | Kind::Action => "PRIVMSG",
            Kind::Notice => "NOTICE",
            Kind::Tags if has_tags => "TAGMSG",
            Kind::Tags => return Vec::new(),
        };
        let head = Reply::new(&from.source(), command).param(to);
        let frame = if *kind == Kind::Action { "\u{1}ACTION \u{1}".len() } else { 0 };
        let room = head.room().saturating_sub(" :".len() + frame);
        let mut lines: Vec<Reply> = match kind {
            Kind::Tags => vec![head],
            _ => crate::wire::pieces(text, room)
                .into_iter()
                .map(|piece| match kind {
                    Kind::Action => head.clone().text(&format!("\u{1}ACTION {piece}\u{1}")),
                    _ => head.clone().text(piece),
                })
                .collect(),
        };
        for (number, line) in lines.iter_mut().enumerate() {
            if has_tags {
                for (key, value) in tags {
                    line.put_tag(key, value);
                }
                if from.is_bot {
                    line.put_tag("bot", "");
                }
            }
            // A `msgid` must be unique, so only the first line carries it.
            let id = stamp.id.clone().filter(|_| number == 0);
            self.stamp(line, &Stamp { id, ..*stamp }, from.account.as_deref());
        }
        lines
    }

    /// Records a sent message, so that its delivery can be confirmed later.
    pub(super) fn expects(&mut self, said: &Said) {
        if let Some(id) = &said.stamp.id {
            let other = if self.is(&said.to) { &said.from.nick } else { &said.to };
            self.unconfirmed.insert(Arc::clone(other), Arc::clone(id));
        }
    }

    /// Sends a `PING` whose `PONG` confirms delivery of the messages sent so far. Does nothing if such a
    /// `PING` is already pending.
    pub(super) fn request_confirmation(&mut self, rules: &Rules) {
        if self.pending_confirmation.is_none() && !self.unconfirmed.is_empty() && self.entered() {
            let ids = std::mem::take(&mut self.unconfirmed).into_values().collect();
            self.pings += 1;
            let token = format!("arrived-{}", self.pings);
            self.write(&Reply::new(&rules.server, "PING").text(&token));
            self.pending_confirmation = Some((token, ids));
        }
    }

    /// Whether the client has enabled the capability that this event requires.
    pub(super) fn understands(&self, event: &Event) -> bool {
        match event {
            Event::Away(_) => self.caps.has(Cap::AwayNotify),
            Event::Account(_) => self.caps.has(Cap::AccountNotify),
            Event::Realname(_) => self.caps.has(Cap::Setname),
            Event::Redacted { .. } => self.caps.has(Cap::MessageRedaction),
            Event::Read { .. } => self.caps.has(Cap::ReadMarker),
            _ => true,
        }
    }

    /// Sends `ERROR` with the reason, and closes the connection.
    pub(super) fn close(&mut self, why: &str) {
        self.answers = false;
        self.write(&Reply::new("", "ERROR").text(why));
        self.closing.get_or_insert_with(|| why.to_owned());
        self.lines.clear();
        self.requests.clear();
    }
}
