//! A box that runs in a thread of the test process and hosts test agents.

use std::net::SocketAddr;
use std::thread::{self, JoinHandle};
use std::time::Duration;

use ovid::agent::Registry;
use ovid::config::{self, Format};
use ovid::grid::BoxAddress;
use ovid::server::{BoxSetup, ExperimentSetup, LinkSettings, ReplyFraming, Server, Settings};
use ovid_server::reactor::{Credentials, End, ListenAddresses, Reactor};
use ovid_server::server::Roster;

use crate::support::{Master, free_ports, localhost, wait_for};

pub(crate) struct AgentBox {
    control: u16,
    thread: Option<JoinHandle<End>>,
}

impl AgentBox {
    /// Each agent has a name, a type and its attributes in JSON.
    pub(crate) fn start(
        agents: &[(&str, &str, &str)],
        registry: Registry,
        credentials: Option<Credentials>,
    ) -> Self {
        let (link_port, control_port) = free_ports(1);
        let (links, control) = (localhost(link_port), localhost(control_port));
        let entry = |(name, kind, attrs): &(&str, &str, &str)| {
            format!(r#""{name}": {{"type": "{kind}", "box": "{links}", "attrs": {attrs}}}"#)
        };
        let text = format!("{{{}}}", agents.iter().map(entry).collect::<Vec<_>>().join(", "));
        let thread = thread::spawn(move || run(links, control, &text, registry, credentials));
        Self { control: control_port, thread: Some(thread) }
    }

    /// A session that is attached to an agent.
    pub(crate) fn session(&self, agent: &str) -> Master {
        Master::connect(self.control).attach(agent)
    }

    /// The status of an agent's port `number`, counted from 0.
    pub(crate) fn port(&self, agent: &str, number: usize) -> serde_json::Value {
        let status = Master::connect(self.control).status();
        let agents = status["agents"].as_array().expect("a list");
        let found = agents.iter().find(|entry| entry["id"] == agent).expect("it is on the box");
        found["ports"][number].clone()
    }

    /// Waits until an agent's port `number` is open, and returns its address.
    pub(crate) fn address(&self, agent: &str, number: usize) -> SocketAddr {
        wait_for("the port is open", || self.port(agent, number)["at"].as_str()?.parse().ok())
    }
}

impl Drop for AgentBox {
    fn drop(&mut self) {
        // The session stays open, because the box cannot tell the user of a closed socket.
        let mut session = Master::connect(self.control);
        session.send("stop");
        let end = self.thread.take().expect("it runs").join();
        assert!(thread::panicking() || end.expect("no panic") == End::Stop);
    }
}

fn run(
    links: SocketAddr,
    control: SocketAddr,
    text: &str,
    registry: Registry,
    credentials: Option<Credentials>,
) -> End {
    let address: BoxAddress = links.to_string().parse().expect("valid");
    let configuration = config::read(text, Format::Json, &registry).expect("valid");
    let settings = Settings {
        links: LinkSettings {
            roster: Roster::of_box(address),
            heartbeat: Duration::from_millis(240),
            silence_max: Duration::from_millis(800),
            line_bytes_max: 1 << 20,
            queue_bytes_max: 64 << 20,
            strangers_max: 16,
        },
        reply_framing: ReplyFraming::Newline,
        masters_max: 16,
        connections_max: 16,
        tracing: false,
    };
    let mut reactor =
        Reactor::new(&ListenAddresses { links, masters: Some(control) }).expect("the ports are free");
    if let Some(credentials) = credentials {
        reactor.use_tls(credentials);
    }
    let setup = BoxSetup {
        address,
        configuration,
        registry,
        seed: 1,
        secret: None,
        unix_ms_at_start: 0,
        experiment: ExperimentSetup::default(),
    };
    let mut server = Server::of_box(settings, setup, reactor.now());
    reactor.run(&mut server).expect("it runs")
}
