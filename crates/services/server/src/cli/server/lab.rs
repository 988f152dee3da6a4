//! `ovid server --lab`: a server for any lab other than the chat room. It is a box (a server that hosts
//! agents from a configuration) with a single agent, and this module generates its configuration.
//!
//! Server i runs the agent `server-<i>` on link port `--link-base` + i. Each agent has a route to every other
//! server, named after that server. In a lab with clients, client i runs `client-<i>` and has the same
//! routes. The clients' link ports follow the servers' ports.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use anyhow::{anyhow, bail};
use ovid_agent::grid::{BoxAddress, Grid, GridError, ServerId};
use ovid_agent::{Attrs, Port, Registry, Setup};
use serde_json::{Value, json};

use super::Lab;
use crate::config::{AgentId, BoxSettings, Configuration, Entry, LOG_ATTR, LogChoice, RouteTargets};
use crate::server::{BoxSetup, ExperimentSetup};

/// One process of a lab.
#[derive(Debug)]
pub(super) struct LabProcess {
    lab: &'static Lab,
    is_client: bool,
    id: u16,
    n: u16,
    mistake: Option<String>,
}

/// The port on which an agent receives the messages that other agents send over their routes.
const PORT: Port = Port(1);

impl LabProcess {
    /// Creates process `id` of `n` with the agent type `kind`. If the type is unknown, the error lists the
    /// labs in `registry`.
    pub(super) fn new(
        kind: &str,
        (id, n): (u16, u16),
        mistake: Option<&str>,
        labs: &'static [Lab],
        registry: &Registry,
    ) -> anyhow::Result<Self> {
        let lab = labs.iter().find(|lab| lab.servers == kind || lab.clients == Some(kind));
        let Some(lab) = lab else {
            let all = labs.iter().flat_map(|lab| [Some(lab.servers), lab.clients]).flatten();
            let known: Vec<&str> = all.filter(|kind| registry.knows(kind)).chain(["chatroom"]).collect();
            bail!("--lab {kind}: there is no such lab; expected one of {}", known.join(", "));
        };
        if !registry.knows(kind) {
            bail!(
                "--lab {kind}: this build lacks ovid's own solution of that lab; `cargo install --locked \
                 --path .` installs the full program"
            );
        }
        if id >= n {
            return Err(GridError::IdOutOfRange { id, n }.into());
        }
        Ok(Self { lab, is_client: lab.clients == Some(kind), id, n, mistake: mistake.map(str::to_owned) })
    }

    /// The numbers and ports of all processes: first the servers, then the clients.
    pub(super) fn grid(&self, link_base: u16) -> anyhow::Result<Grid> {
        let (id, n) = match (self.is_client, self.lab.clients) {
            (_, None) => (self.id, self.n),
            (false, Some(_)) => (self.id, self.n.saturating_mul(2)),
            (true, Some(_)) => (self.n.saturating_add(self.id), self.n.saturating_mul(2)),
        };
        Ok(Grid::new(id, n, link_base)?)
    }

    /// Returns the setup of the box and the id of the agent that receives commands.
    pub(super) fn setup(
        &self,
        grid: Grid,
        addresses: &BTreeMap<ServerId, SocketAddr>,
        registry: &Registry,
        seed: u64,
    ) -> anyhow::Result<(BoxSetup, AgentId)> {
        let mut configuration = Configuration::default();
        for (number, at) in addresses {
            let (id, entry) = self.entry(*number, BoxAddress::new(*at));
            configuration.agents.insert(id, entry);
        }
        let (agent, own) = self.entry(grid.id(), BoxAddress::new(addresses[&grid.id()]));
        check(&agent, &own, registry)?;
        // Name the data folder after the process, so that it does not depend on the address.
        let name = Some(format!("{}-{}", own.kind, self.id));
        let settings = BoxSettings { control: None, name, ..BoxSettings::default_of(own.on) };
        configuration.settings.insert(own.on, settings);
        let setup = BoxSetup {
            address: own.on,
            configuration,
            registry: registry.clone(),
            seed,
            secret: None,
            unix_ms_at_start: 0,
            experiment: ExperimentSetup::default(),
        };
        Ok((setup, agent))
    }

    /// The agent of process `number` in the grid.
    fn entry(&self, ServerId(number): ServerId, on: BoxAddress) -> (AgentId, Entry) {
        let (kind, id) = match self.lab.clients {
            Some(clients) if number >= self.n => (clients, number - self.n),
            _ => (self.lab.servers, number),
        };
        let name = if number < self.n { name_of("server", id) } else { name_of("client", id) };
        let mut attrs = Attrs::default();
        attrs.0.insert("id".to_owned(), json!(id));
        attrs.0.insert("n".to_owned(), json!(self.n));
        attrs.0.insert(LOG_ATTR.to_owned(), json!("local"));
        if let Some(mistake) = &self.mistake {
            attrs.0.insert("mistake".to_owned(), Value::from(mistake.as_str()));
        }
        let others = (0..self.n).filter(|other| *other != number).map(|other| name_of("server", other));
        let route = |to: AgentId| (to.to_string(), RouteTargets(BTreeMap::from([(to, PORT)])));
        let routes = others.map(route).collect();
        (name, Entry { kind: kind.to_owned(), on, attrs, log: LogChoice::Local, routes })
    }
}

fn name_of(what: &str, id: u16) -> AgentId {
    format!("{what}-{id}").parse().expect("letters and digits")
}

/// Creates a throwaway agent to validate its attributes.
fn check(id: &AgentId, entry: &Entry, registry: &Registry) -> anyhow::Result<()> {
    let mut attrs = entry.attrs.clone();
    attrs.0.remove(LOG_ATTR);
    let routes: Vec<String> = entry.routes.keys().cloned().collect();
    let mut setup = Setup::new(id.as_str(), &attrs, &routes, 0).with_log(entry.log.keeper());
    let created = registry.make(&entry.kind, &mut setup);
    let of_mistake = |field: &[String]| field.last().is_some_and(|name| name == "mistake");
    match created {
        Some(Err(error)) if of_mistake(&error.field) => Err(anyhow!("--mistake: {}", error.what)),
        Some(Err(error)) => Err(anyhow!("--lab {}: {error}", entry.kind)),
        _ if setup.unused().iter().any(|unused| of_mistake(&unused.field)) => {
            Err(anyhow!("--mistake: the lab {} has no injectable bugs", entry.kind))
        }
        _ => Ok(()),
    }
}

#[cfg(all(test, feature = "full"))]
mod tests {
    use super::*;

    static LABS: [Lab; 2] =
        [Lab { servers: "bayou", clients: Some("bayou-client") }, Lab { servers: "commit", clients: None }];

    fn error_of(kind: &str, mistake: Option<&str>) -> String {
        let registry = Registry::empty().with::<ovid_labs::commit::Commit>("commit");
        let created = LabProcess::new(kind, (0, 2), mistake, &LABS, &registry).and_then(|process| {
            let grid = process.grid(3000)?;
            let at = |port| SocketAddr::from(([127, 0, 0, 1], port));
            process.setup(grid, &BTreeMap::from([(ServerId(0), at(3000))]), &registry, 0)
        });
        created.expect_err("refused").to_string()
    }

    #[test]
    fn unknown_labs_and_mistakes_are_refused() {
        let error = error_of("comit", None);
        assert!(error.starts_with("--lab comit: ") && error.contains("commit"), "{error}");
        assert!(error_of("commit", Some("none")).starts_with("--mistake: "));
    }

    #[test]
    fn clients_have_the_ports_after_those_of_the_servers() {
        let lab = &LABS[0];
        let process = |is_client| LabProcess { lab, is_client, id: 1, n: 3, mistake: None };
        let port = |process: LabProcess| process.grid(3000).map(|grid| grid.link_port(grid.id()));
        assert_eq!(port(process(false)).expect("valid"), 3001);
        assert_eq!(port(process(true)).expect("valid"), 3004);
        let (name, client) = process(false).entry(ServerId(4), "127.0.0.1:3004".parse().expect("valid"));
        assert_eq!((name.as_str(), &*client.kind, client.routes.len()), ("client-1", "bayou-client", 3));
    }
}
