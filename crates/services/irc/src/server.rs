//! The `irc` agent: a small standalone IRC server for classrooms, demos and tests. It keeps all state in
//! memory. For an IRC server with persistent state, see `ovid chat`.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::health::Vitals;
use ovid_agent::time::{Calendar, Time};
use ovid_agent::{
    Agent, Carries, Configure, Framing, Guard, Input, Mistake, NetworkEvent, NetworkRequest, NoMessage,
    Opening, Outbox, PasswordCost, PortId, Secret, SecretText, Setup, Stream,
};
use serde::Deserialize;

use super::network::Network;
use super::{Events, Irc, Moment, Rules};
use crate::web_client::WebFrontEnd;

const PORT: PortId = PortId(1);
const WEB_PORT: PortId = PortId(2);
const LISTEN_RETRY: Duration = Duration::from_secs(1);

/// The `irc` agent.
#[derive(Debug)]
pub struct IrcServer {
    at: SocketAddr,
    /// The address on which the web client is served.
    http: Option<SocketAddr>,
    tls: bool,
    /// Whether a password or `admit_all` lets in others than the server's owner.
    admits_others: bool,
    connections_max: usize,
    calendar: Calendar,
    irc: Irc,
    web: WebFrontEnd,
    network: Network,
    listening: Option<SocketAddr>,
    serving: Option<SocketAddr>,
    /// When to retry the ports that could not be opened.
    listen_at: Option<Time>,
}

/// The `password_cost` attribute.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Cost {
    memory_kib: u32,
    passes: u32,
}

impl Configure for IrcServer {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let address = |attribute: &'static str, text: String| {
            text.parse().map_err(|_| {
                let what = format!(
                    "expected an address and a port to listen on, such as 127.0.0.1:6667, not {text:?}"
                );
                Mistake::in_attr(attribute, what)
            })
        };
        let at = address("at", setup.attr_or("at", "127.0.0.1:6667".to_owned())?)?;
        let http: Option<String> = setup.attr("http")?;
        let http = http.map(|text| address("http", text)).transpose()?;
        let name: String = setup.attr_or("name", "irc.local".to_owned())?;
        let is_name = name.contains('.')
            && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b".-".contains(&byte));
        if !is_name {
            return Err(Mistake::in_attr(
                "name",
                format!("expected a server name that contains a dot, not {name:?}"),
            ));
        }
        let network: String = setup.attr_or("network", "ovid".to_owned())?;
        let password: Option<SecretText> = setup.attr("password")?;
        let cost = setup.attr_or("password_cost", Cost { memory_kib: 19 * 1024, passes: 2 })?;
        if cost.memory_kib < 8 || cost.passes < 1 {
            return Err(Mistake::in_attr("password_cost", "expected at least 8 KiB of memory and 1 pass"));
        }
        let rules = Rules {
            server: name.into(),
            network: network.into(),
            greeting: setup.attr_or("greeting", Vec::new())?,
            channel_modes: ["beI", "k", "l", "Cimnst"],
            prefixes: &[('o', '@'), ('v', '+')],
            user_modes: "Bi",
            supports: ["STATUSMSG=@+", "EXCEPTS=e", "INVEX=I", "BOT=B", "EXTBAN=,am", "ACCOUNTEXTBAN=a"]
                .map(str::to_owned)
                .to_vec(),
            nick_bytes_max: 32,
            channel_bytes_max: 64,
            without: &[],
            any_length: false,
            confirms: false,
            any_page: false,
            changes_account: true,
        };
        let admits_others = setup.attr_or("admit_all", false)? || password.is_some();
        if !admits_others {
            let refusal = "ERROR :This server admits only the user who runs it. To admit others, give it a \
                           \"password\", or set \"admit_all\": true\r\n";
            setup.guard_port(PORT, Guard::OwnerOnly { refusal });
        }
        let password = password.map(Secret::from);
        let cost = PasswordCost { memory_kib: cost.memory_kib, passes: cost.passes };
        let tls = setup.attr_or("tls", false)?;
        Ok(Self {
            at,
            http,
            tls,
            admits_others,
            connections_max: setup.attr_or("connections_max", 1000)?,
            calendar: setup.calendar(),
            irc: Irc::default(),
            web: WebFrontEnd::new(setup.secret(), tls),
            network: Network::new(rules, password, cost, setup.rng()),
            listening: None,
            serving: None,
            listen_at: None,
        })
    }
}

impl Agent for IrcServer {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        let at = Moment { now, unix_ms: self.calendar.unix_ms(now) };
        match input {
            Input::Start => self.listen(out),
            Input::Timeout => {
                if self.listen_at.is_some_and(|listen_at| listen_at <= now) {
                    self.listen(out);
                }
                self.irc.timeout(at, super::Service::rules(&self.network));
                self.web.timeout(at, &mut self.network);
            }
            Input::Outside(event) => self.network_event(at, &event, out),
            Input::Computed { token, done } => {
                let mut events = Events::default();
                if let Some(conn) = self.network.computed(token, done, &mut events) {
                    self.irc.finish(at, conn, events, &mut self.network);
                }
            }
            _ => {}
        }
        for request in self.web.take_output(at, &mut self.irc, &mut self.network) {
            out.outside(request);
        }
        for (token, work) in self.network.take_works() {
            out.compute(token, work);
        }
    }

    fn deadline(&self) -> Option<Time> {
        [self.listen_at, self.irc.deadline(), self.web.deadline()].into_iter().flatten().min()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        vitals.limit("IRC clients", self.irc.len(), self.connections_max);
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        let (connections, sessions) = (self.irc.len() as u64, self.web.len() as u64);
        vec![("connections", connections), ("web_sessions", sessions), ("users", self.network.users() as u64)]
    }

    fn about(&self) -> Option<String> {
        let irc = match self.listening {
            Some(at) => format!("IRC clients connect to {at}"),
            None => "IRC clients cannot connect".to_owned(),
        };
        let scheme = if self.tls { "https" } else { "http" };
        let page = self.serving.map_or_default(|at| format!(", the web client is at {scheme}://{at}"));
        Some(format!("{irc}{page}"))
    }
}

impl IrcServer {
    fn listen(&mut self, out: &mut Outbox<NoMessage>) {
        self.listen_at = None;
        if self.listening.is_none() {
            let carries = Carries::Stream(Stream { framing: Framing::Raw, tls: self.tls });
            out.outside(NetworkRequest::Listen { port: PORT, at: self.at, carries });
        }
        if let (Some(at), None) = (self.http, self.serving) {
            let mut settings = WebFrontEnd::settings(self.tls);
            settings.access.admit_all = self.admits_others;
            out.serve(WEB_PORT, at, settings);
        }
    }

    fn network_event(&mut self, at: Moment, event: &NetworkEvent<'_>, out: &mut Outbox<NoMessage>) {
        match *event {
            NetworkEvent::Listening { port: WEB_PORT, at } => self.serving = Some(at),
            NetworkEvent::Listening { at, .. } => self.listening = Some(at),
            NetworkEvent::NotListening { port, why } => {
                let wanted = if port == WEB_PORT { self.http.unwrap_or(self.at) } else { self.at };
                log::warn!("irc: cannot listen on {wanted}, will retry: {why}");
                self.listen_at = Some(at.now + LISTEN_RETRY);
            }
            NetworkEvent::HttpRequest { exchange, request, .. } => {
                self.web.request(at, exchange, request, &mut self.network);
            }
            NetworkEvent::HttpClosed { exchange } => self.web.closed(exchange),
            NetworkEvent::Opened { conn, by: Opening::Accepted(_), peer } => {
                if self.irc.len() >= self.connections_max {
                    let bytes = Bytes::from_static(b"ERROR :The server is full\r\n");
                    out.outside(NetworkRequest::Frames { conn, bytes });
                    return out.outside(NetworkRequest::HangUp { conn });
                }
                self.irc.opened(at, conn, peer);
            }
            NetworkEvent::Bytes { conn, bytes } => self.irc.received(at, conn, bytes, &mut self.network),
            NetworkEvent::Drained { conn } => self.irc.drained(at, conn, &mut self.network),
            NetworkEvent::Closed { conn, .. } => self.irc.closed(at, conn, &mut self.network),
            _ => {}
        }
    }
}
