//! The `herd` agent, which combines a node of the serverless group chat with its client interfaces.

use std::fmt;
use std::net::SocketAddr;

use log::info;
use ovid_agent::grid::BoxAddress;
use ovid_agent::health::{Report, Vitals};
use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_agent::{
    Agent, Configure, Exchange, Guard, HttpRequest, HttpResponse, Input, LogKeeper, Mistake, NetworkEvent,
    NoMessage, Outbox, PortId, Request, Row, SecretText, Setup,
};
use ovid_irc::web_client::WebFrontEnd;
use ovid_log::values::ReplayCheck;

use super::clients::Clients;
use super::console::{Answer, GroupLine, Outcome};
use super::history::Limits;
use super::node::{Node, NodeEvent, NodeSettings, NodeSetup};
use super::original::Original;
use super::person::Identity;
use crate::dht::Search;
use crate::dht::keys::PUZZLE_BITS;

/// The `herd` agent.
pub struct Herd {
    settings: Settings,
    node: Node,
    rng: Rng,
    clients: Clients,
    original: Original,
    /// The clients that are waiting for their message to be written to disk. The key is the writer token, a
    /// number that identifies the write in the node's events.
    writers: SortedMap<u64, Requester>,
    commands: u64,
    /// The clients waiting for a list of groups.
    lists: SortedMap<Search, Requester>,
    watcher: Option<Watcher>,
    replay: ReplayCheck,
    health: Report,
}

/// A callback that receives each event of the node.
type Watcher = Box<dyn FnMut(&NodeEvent) + Send>;

/// The settings that the agent handles itself rather than passing them to the node.
#[derive(Clone, Debug)]
struct Settings {
    http: Option<SocketAddr>,
    /// The fallback address, tried once if `http` is in use.
    http_fallback: Option<SocketAddr>,
    /// The groups to follow at startup.
    follow: Vec<String>,
    /// Admits other users than the owner.
    password: Option<SecretText>,
}

/// The client that sent a command and is waiting for the response.
#[derive(Clone, Copy, Debug)]
enum Requester {
    Terminal(Request),
    Http(Exchange),
}

const HTTP: PortId = PortId(16);

impl fmt::Debug for Herd {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Herd").field("node", &self.node).finish_non_exhaustive()
    }
}

impl Configure for Herd {
    fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let identity: Option<String> = setup.attr("identity")?;
        let identity = match identity {
            Some(letters) => super::person::from_base32(&letters).ok_or_else(|| {
                Mistake::in_attr("identity", "expected a secret key of 52 letters and digits")
            })?,
            None => setup.secret(),
        };
        // The first IRC client can replace the default nickname.
        let nick_default = setup.attr_or("nick_default", setup.id().to_owned())?;
        let nick: Option<String> = setup.attr("nick")?;
        let (has_own_nick, nick) = (nick.is_some(), nick.unwrap_or(nick_default));
        if !super::names::is_nick(&nick) {
            return Err(Mistake::in_attr("nick", super::node::CommandError::Nick.to_string()));
        }
        let mut join = Vec::new();
        for contact in setup.attr_or::<Vec<String>>("join", Vec::new())? {
            let contact = BoxAddress::read(&contact)
                .map_err(|error| Mistake::in_attr("join", format!("{contact}: {error}")))?;
            join.push(contact);
        }
        let follow = groups_to_follow(setup)?;
        let settings = NodeSettings {
            at: setup.attr_or("at", SocketAddr::from(([127, 0, 0, 1], PORT_DEFAULT)))?,
            advertise: setup.attr("advertise")?,
            join,
            lan: setup.attr_or("lan", false)?,
            limits: Limits::default(),
            puzzle_bits: setup.attr_or("puzzle_bits", PUZZLE_BITS)?,
        };
        if settings.at.ip().is_unspecified() && settings.advertise.is_none() {
            return Err(Mistake::in_attr(
                "advertise",
                "is required, because `at` is a wildcard address that other nodes cannot connect to",
            ));
        }
        let setup_of_node = NodeSetup {
            identity: Identity::of_seed(identity),
            nick,
            secret: setup.secret(),
            rng: setup.rng(),
            calendar: setup.calendar(),
            has_log: setup.log() != LogKeeper::Nothing,
            log_keeps_rows: setup.log_keeps_rows(),
        };
        setup.guard_port(HTTP, Guard::MarkOwner);
        setup.use_anonymous_tls();
        let mut node = Node::new(settings, setup_of_node);
        node.has_own_nick = has_own_nick;
        node.lan_interface = setup.attr_or("lan_interface", 0)?;
        node.tls_links = setup.attr_or("tls_links", true)?;
        Ok(Self {
            settings: Settings {
                http: setup.attr("http")?,
                http_fallback: setup.attr("http_fallback")?,
                follow,
                password: setup.attr("password")?,
            },
            node,
            clients: Clients::configure(setup)?,
            original: Original::configure(setup)?,
            rng: setup.rng(),
            writers: SortedMap::new(),
            commands: 0,
            lists: SortedMap::new(),
            watcher: None,
            replay: ReplayCheck::new(super::stored::is_readable),
            health: Report::default(),
        })
    }
}

fn groups_to_follow(setup: &mut Setup<'_>) -> Result<Vec<String>, Mistake> {
    let follow: Vec<String> = setup.attr_or("follow", Vec::new())?;
    for group in &follow {
        let is_name = group.parse::<super::group::GroupRef>();
        is_name.map_err(|error| Mistake::in_attr("follow", format!("{}: {error}", shown(group))))?;
    }
    Ok(follow)
}

/// A group to follow, as it may appear in a log. An invitation contains the group's secret.
fn shown(group: &str) -> &str {
    if group.contains(super::group::INVITATION_PREFIX) { "an invitation" } else { group }
}

/// The default port for node-to-node traffic.
pub(crate) const PORT_DEFAULT: u16 = 7870;

impl Agent for Herd {
    type Msg = NoMessage;

    fn handle(&mut self, now: Time, input: Input<'_, NoMessage>, out: &mut Outbox<NoMessage>) {
        if !self.replay.admits(&input) {
            return;
        }
        match input {
            Input::Start => {
                self.node.start(now);
                for group in std::mem::take(&mut self.settings.follow) {
                    if let Err(error) = self.node.follow(now, &group) {
                        log::error!("herd: cannot follow {}: {error}", shown(&group));
                    }
                }
                self.clients.start(now, &mut self.node, out);
                self.original.start(now, &self.node, self.rng.fork());
                if let Some(at) = self.settings.http {
                    out.serve(HTTP, at, WebFrontEnd::settings(false));
                }
            }
            Input::Timeout => {
                self.node.timeout(now);
                self.clients.timeout(now, &mut self.node, out);
                self.original.timeout(now, &mut self.node);
            }
            Input::Stopping => self.node.stop(now),
            Input::Outside(event) => {
                if let Some(event) = self.node.on_event(now, event) {
                    self.client_event(now, &event, out);
                }
            }
            Input::Commands { mut commands } => {
                if let Some(line) = commands.take() {
                    let line = String::from_utf8_lossy(line).trim_end().to_owned();
                    self.command(now, &line, Requester::Terminal(commands.will_answer()), out);
                }
            }
            Input::Restore { rows, first, .. } => self.node.stored.restore(rows, first),
            Input::Committed { record, .. } => self.node.committed(now, record),
            Input::NotCommitted { record, why } => self.node.not_committed(now, record, why),
            _ => {}
        }
        self.settle(now, out);
    }

    fn deadline(&self) -> Option<Time> {
        [self.node.deadline(), self.clients.deadline(), self.original.deadline()].into_iter().flatten().min()
    }

    fn halted(&self) -> Option<&str> {
        self.replay.halted()
    }

    fn keeps_rows(&self) -> bool {
        true
    }

    fn take_rows(&mut self) -> Vec<Row> {
        self.node.stored.take_rows()
    }

    fn vitals(&self, vitals: &mut Vitals) {
        self.node.add_vitals(vitals);
        self.clients.add_vitals(vitals);
    }

    fn set_process_vitals(&mut self, vitals: &Vitals) {
        self.health = vitals.clone().renamed("this node").report(Vec::new());
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.node.counters()
    }
}

impl Herd {
    pub(crate) fn node(&self) -> &Node {
        &self.node
    }

    #[cfg(test)]
    pub(super) fn node_mut(&mut self) -> &mut Node {
        &mut self.node
    }

    /// Injects the bug that the simulation's checker for held mail must catch.
    #[cfg(test)]
    pub(crate) fn withdraw_mail(&mut self, now: Time) {
        self.node.withdraw_mail(now);
    }

    /// Registers `watcher`, which is then called with each event of the node.
    pub(crate) fn watch(&mut self, watcher: impl FnMut(&NodeEvent) + Send + 'static) {
        self.watcher = Some(Box::new(watcher));
    }

    fn settle(&mut self, now: Time, out: &mut Outbox<NoMessage>) {
        loop {
            self.node.settle_relays(now);
            while let Some(event) = self.node.next_event() {
                if let Some(watcher) = &mut self.watcher {
                    watcher(&event);
                }
                self.clients.on_node_event(now, &mut self.node, &event);
                self.node_event(event, out);
            }
            if !self.clients.relay(now, &mut self.node, out) && self.node.are_relays_settled() {
                break;
            }
        }
        self.original.relay(out);
        if let Some(record) = self.node.take_record(now) {
            out.propose(record);
        }
        while let Some(request) = self.node.next_request() {
            out.outside(request);
        }
    }

    fn node_event(&mut self, event: NodeEvent, out: &mut Outbox<NoMessage>) {
        match event {
            NodeEvent::Message { message, writer: Some(writer), .. } => {
                if let Some(requester) = self.writers.remove(&writer) {
                    answer(requester, &Answer::Done(message.id.to_string()), out);
                }
            }
            NodeEvent::NotWritten { writer, why, .. } => {
                if let Some(requester) = self.writers.remove(&writer) {
                    answer(requester, &Answer::Error(format!("not stored: {why}")), out);
                }
            }
            NodeEvent::Listed { list, names } => {
                if let Some(requester) = self.lists.remove(&list) {
                    answer(requester, &Answer::Groups(self.all_groups(names)), out);
                }
            }
            _ => {}
        }
    }

    /// Lists the groups that this node follows, and then the groups in `names`, which only other nodes
    /// follow.
    fn all_groups(&self, names: Vec<String>) -> Vec<GroupLine> {
        let mut lines = self.node.group_lines();
        lines.extend(names.into_iter().map(|name| GroupLine {
            name,
            people: None,
            messages: 0,
            topic: String::new(),
            is_private: false,
        }));
        lines
    }

    fn command(&mut self, now: Time, line: &str, requester: Requester, out: &mut Outbox<NoMessage>) {
        self.commands += 1;
        let writer = self.commands;
        // Register the requester first, because the message's event can be emitted before the command
        // returns.
        self.writers.insert(writer, requester);
        match self.node.command(now, line, writer) {
            Outcome::Writing => {}
            Outcome::Answer(text) => {
                self.writers.remove(&writer);
                answer(requester, &text, out);
            }
            Outcome::Listing(list) => {
                self.writers.remove(&writer);
                self.lists.insert(list, requester);
            }
        }
    }

    fn client_event(&mut self, now: Time, event: &NetworkEvent<'_>, out: &mut Outbox<NoMessage>) {
        if self.original.network(now, &mut self.node, event)
            || self.clients.on_network_event(now, &mut self.node, event, out)
        {
            return;
        }
        match *event {
            NetworkEvent::HttpRequest { exchange, request, .. } => self.http(now, exchange, request, out),
            NetworkEvent::Listening { port: HTTP, at } => info!("herd: http at={at}"),
            NetworkEvent::NotListening { port: HTTP, why } => {
                if let Some(at) = self.settings.http_fallback.take() {
                    log::warn!("herd: using the fallback address for http at={at} why=\"{why}\"");
                    out.serve(HTTP, at, WebFrontEnd::settings(false));
                } else {
                    log::error!("herd: cannot listen for http why=\"{why}\"");
                    out.stop();
                }
            }
            _ => {}
        }
    }

    /// Why `request` may not act as the node's user. With a password, the web client has its own login.
    fn refusal(&self, request: &HttpRequest) -> Option<&'static str> {
        let is_command = matches!(*request.segments(), ["v1", "command" | "health"]);
        let is_local = request.peer.is_none_or(|peer| peer.ip().to_canonical().is_loopback());
        match &self.settings.password {
            _ if is_command && !is_local => Some("commands are accepted only from this machine"),
            password if request.may_control(password.as_ref()) => None,
            None => Some(
                "this Herd node belongs to another user, or a proxy is in between: start your own node, or \
                 have this one started with --password",
            ),
            Some(_) => is_command.then_some(
                "this Herd node belongs to another user: set OVID_HERD_PASSWORD to its password, or run the \
                 command as that user",
            ),
        }
    }

    fn http(&mut self, now: Time, exchange: Exchange, request: &HttpRequest, out: &mut Outbox<NoMessage>) {
        if let Some(why) = self.refusal(request) {
            return out.respond(exchange, HttpResponse::error(403, why));
        }
        match (&*request.method, &*request.segments()) {
            ("POST", ["v1", "command"]) => match std::str::from_utf8(&request.body) {
                Ok(line) => self.command(now, line.trim_end(), Requester::Http(exchange), out),
                Err(_) => out.respond(exchange, HttpResponse::error(400, "the command is not UTF-8")),
            },
            ("GET", ["v1", "health"]) => out.respond(exchange, HttpResponse::json(&self.health)),
            _ => self.clients.http(now, &mut self.node, exchange, request),
        }
    }
}

fn answer(requester: Requester, answer: &Answer, out: &mut Outbox<NoMessage>) {
    match requester {
        Requester::Terminal(request) => {
            let line = serde_json::to_string(answer).expect("an answer is serializable");
            out.reply(request, line);
        }
        Requester::Http(exchange) => {
            let status = if matches!(answer, Answer::Error(_)) { 400 } else { 200 };
            out.respond(exchange, HttpResponse::json(answer).with_status(status));
        }
    }
}
