//! Describes containers and networks: `ps`, `inspect`, `port` and `network ls`.

use ovid_agent::sorted::SortedSet;
use ovid_images::compose::Project;
use ovid_images::image;
use regex_lite::Regex;
use serde_json::{Map, Value, json};

use super::Refusal;
use super::daemon::{Entry, Network, SHORT_ID};
use super::networks::BRIDGE;
use super::request::Listing;
use super::template::Template;
use crate::cluster::Cluster;
use crate::cluster::mailbox::Reply;
use crate::cluster::services::Health;

impl Cluster<'_> {
    pub(super) fn list_containers(&mut self, listing: &Listing) -> Result<Reply, Refusal> {
        let rows: Vec<_> =
            self.select_containers(listing)?.into_iter().map(|it| self.row(it, listing)).collect();
        listing.print(&rows, "CONTAINER", &["ID", "Image", "Status", "Ports", "Names"])
    }

    /// Their places, from the newest.
    pub(super) fn select_containers(&mut self, listing: &Listing) -> Result<Vec<usize>, Refusal> {
        let has_all = listing.all || listing.filter.iter().any(|(key, _)| key == "status");
        let mut places = Vec::new();
        for (place, entry) in self.docker.clone().present().rev() {
            let state = self.state(place);
            let is_match = listing.admits(|key, value| match key {
                "name" => Regex::new(value)
                    .ok()
                    .map(|it| it.is_match(&entry.name) || it.is_match(&format!("/{}", entry.name))),
                "id" => Some(entry.id.starts_with(value)),
                "status" => Some(state == value),
                "ancestor" => Some(image::tagged(value) == image::tagged(&entry.image)),
                "network" => Some(entry.endpoints.iter().any(|it| it.attachment.network == value)),
                // Of a service's labels, only two are known.
                "label"
                    if entry.recipe.is_some() || entry.labels.iter().any(|it| value.starts_with(&it.0)) =>
                {
                    Some(has_label(&entry.labels, value))
                }
                _ => None,
            })?;
            if is_match && (has_all || self.is_up(place)) {
                places.push(place);
            }
        }
        Ok(places)
    }

    /// `compose ps`, for the services at these places.
    pub(super) fn list_services(
        &mut self,
        project: &Project,
        places: &[usize],
        (listing, only_names): (&Listing, bool),
    ) -> Result<Reply, Refusal> {
        let mut rows = Vec::new();
        for &place in places {
            let state = self.state(place);
            let is_match = listing.admits(|key, value| (key == "status").then(|| state == value))?;
            if !is_match || !listing.all && listing.filter.is_empty() && !self.is_up(place) {
                continue;
            }
            let publishers = self.open_ports(place).into_iter().map(|(outer, inner)| {
                json!({"URL": "0.0.0.0", "TargetPort": inner, "PublishedPort": outer, "Protocol": "tcp"})
            });
            let (service, mut row) = (&project.services[place], self.row(place, listing));
            row["Publishers"] = publishers.collect();
            row["Name"] = service.container_name.clone().into();
            row["Service"] = service.name.clone().into();
            row["Project"] = project.name.clone().into();
            row["Command"] = format!("{:?}", service.container.arguments.join(" ")).into();
            row["Health"] = self.health(place).filter(|_| state == "running").unwrap_or_default().into();
            row["ExitCode"] = self.exit_code(place).into();
            rows.push(row);
        }
        if only_names {
            let names: SortedSet<_> = rows.iter().filter_map(|row| row["Service"].as_str()).collect();
            return Ok(Reply::lines(names));
        }
        listing.print(&rows, "", &["Name", "Image", "Service", "Status", "Ports"])
    }

    fn row(&mut self, place: usize, listing: &Listing) -> Value {
        let Entry { id, image, name, .. } = self.docker.containers[place].clone();
        let ports =
            self.open_ports(place).into_iter().map(|(outer, it)| format!("0.0.0.0:{outer}->{it}/tcp"));
        json!({
            "ID": listing.id(&id),
            "Image": image,
            "Names": name,
            "Ports": ports.collect::<Vec<_>>().join(", "),
            "State": self.state(place),
            "Status": self.status_text(place),
        })
    }

    pub(super) fn list_networks(&self, listing: &Listing) -> Result<Reply, Refusal> {
        let mut rows = Vec::new();
        for network in &self.docker.networks {
            if listing.admits_network(network)? {
                rows.push(json!({"ID": listing.id(&network.id()), "Name": network.name, "Driver": BRIDGE, "Scope": "local"}));
            }
        }
        rows.sort_by_key(|row| row["Name"].to_string());
        listing.print(&rows, "NETWORK", &["ID", "Name", "Driver", "Scope"])
    }

    pub(super) fn list_ports(&mut self, place: usize, port: Option<u16>) -> Result<Reply, Refusal> {
        let ports = self.open_ports(place);
        let Some(port) = port else {
            return Ok(Reply::lines(
                ports.iter().map(|(outer, inner)| format!("{inner}/tcp -> 0.0.0.0:{outer}")),
            ));
        };
        let lines: Vec<_> =
            ports.iter().filter(|it| it.1 == port).map(|it| format!("0.0.0.0:{}", it.0)).collect();
        if lines.is_empty() {
            let name = &self.docker.containers[place].name;
            return Err(Refusal::Client(
                1,
                format!("Error: No public port '{port}/tcp' published for {name}"),
            ));
        }
        Ok(Reply::lines(lines))
    }

    pub(super) fn inspect(&mut self, names: &[String], format: Option<&Template>) -> Result<Reply, Refusal> {
        let (mut reply, mut found) = (Reply::default(), Vec::new());
        for name in names {
            if let Ok(place) = self.docker.find(name) {
                found.push(self.describe(place));
            } else if self.docker.network(name).is_ok() {
                return Err(Refusal::Unsupported("only containers can be inspected".to_owned()));
            } else {
                reply.append(Reply::error(1, &format!("Error: No such object: {name}")));
            }
        }
        reply.append(match format {
            Some(format) => render(format, &found)?,
            None => Reply::lines([format!("{:#}", json!(found))]),
        });
        Ok(reply)
    }

    pub(super) fn describe(&mut self, place: usize) -> Value {
        let Entry { id, name, image, labels, host, endpoints, .. } = self.docker.containers[place].clone();
        let (is_up, word) = (self.is_up(place), self.state(place));
        let mut state = json!({
            "Status": word,
            "Running": is_up,
            "Paused": word == "paused",
            "Restarting": word == "restarting",
            "OOMKilled": false,
            "Dead": false,
            "ExitCode": self.exit_code(place),
        });
        if let Some(health) = self.health(place) {
            state["Health"] = json!({"Status": health});
        }
        let (mut networks, mut ports) = (json!({}), json!({}));
        for attachment in endpoints.into_iter().map(|it| it.attachment) {
            self.reveal_address(host, attachment.address);
            let address = if is_up { attachment.address.to_string() } else { String::new() };
            networks[attachment.network] = json!({"IPAddress": address});
        }
        for (outer, inner) in self.open_ports(place) {
            ports[format!("{inner}/tcp")] = json!([{"HostIp": "0.0.0.0", "HostPort": outer.to_string()}]);
        }
        let labels: Map<_, _> = labels.into_iter().map(|(key, value)| (key, value.into())).collect();
        let address = networks[BRIDGE]["IPAddress"].as_str().unwrap_or_default();
        json!({
            "Id": id,
            "Name": format!("/{name}"),
            "State": state,
            "RestartCount": if self.has_started(place) { self.status(host).restarts } else { 0 },
            "Config": {"Image": image, "Labels": labels},
            "NetworkSettings": {"IPAddress": address, "Networks": networks, "Ports": ports},
        })
    }

    pub(super) fn open_ports(&mut self, place: usize) -> Vec<(u16, u16)> {
        let (is_up, entry) = (self.is_up(place), &self.docker.containers[place]);
        if is_up && !entry.endpoints.is_empty() { entry.ports.clone() } else { Vec::new() }
    }

    fn state(&mut self, place: usize) -> &'static str {
        let host = self.docker.containers[place].host;
        match (self.has_started(place), self.is_up(place)) {
            (false, _) => "created",
            (true, false) => "exited",
            _ if self.orders(host).is_paused => "paused",
            _ if self.is_running(host) => "running",
            _ => "restarting",
        }
    }

    pub(super) fn health(&mut self, place: usize) -> Option<&'static str> {
        let host = self.docker.containers[place].host;
        self.container(host)?.health.as_ref()?;
        Some(match (self.state(place), self.status(host).health) {
            ("created", _) => return None,
            ("running", Health::Starting) => "starting",
            ("running", Health::Healthy) => "healthy",
            _ => "unhealthy",
        })
    }

    pub(super) fn status_text(&mut self, place: usize) -> String {
        match (self.state(place), self.health(place)) {
            ("created", _) => "Created".to_owned(),
            ("exited", _) => format!("Exited ({})", self.exit_code(place)),
            ("restarting", _) => format!("Restarting ({})", self.exit_code(place)),
            ("paused", _) => "Up (Paused)".to_owned(),
            (_, Some("starting")) => "Up (health: starting)".to_owned(),
            (_, Some(health)) => format!("Up ({health})"),
            (_, None) => "Up".to_owned(),
        }
    }
}

impl Listing {
    pub(super) fn admits_network(&self, network: &Network) -> Result<bool, Refusal> {
        self.admits(|key, value| match (key, value) {
            ("id", _) => Some(network.id().starts_with(value)),
            ("driver", _) => Some(value == BRIDGE),
            ("type", "builtin" | "custom") => Some((value == "builtin") == (network.name == BRIDGE)),
            _ => matches_labelled((key, value), &network.name, &network.labels),
        })
    }

    pub(super) fn admits_labelled(&self, name: &str, labels: &[(String, String)]) -> Result<bool, Refusal> {
        self.admits(|key, value| matches_labelled((key, value), name, labels))
    }

    /// One filter of each key must match, and every label. `matches` gives `None` for an unknown filter.
    fn admits(&self, matches: impl Fn(&str, &str) -> Option<bool>) -> Result<bool, Refusal> {
        let mut results = Vec::new();
        for (key, value) in &self.filter {
            let unknown = || Refusal::Unsupported(format!("the filter {key}={value} is not known"));
            results.push((key, matches(key, value).ok_or_else(unknown)?));
        }
        Ok(results
            .iter()
            .all(|&(key, is_match)| is_match || key != "label" && results.contains(&(key, true))))
    }

    fn id(&self, id: &str) -> String {
        if self.no_trunc { id } else { &id[..SHORT_ID] }.to_owned()
    }

    fn print(&self, rows: &[Value], kind: &str, columns: &[&str]) -> Result<Reply, Refusal> {
        let cell = |row: &Value, column: &str| row[column].as_str().unwrap_or_default().to_owned();
        if self.quiet {
            return Ok(Reply::lines(rows.iter().map(|row| cell(row, "ID"))));
        } else if let Some(format) = &self.format {
            return render(format, rows);
        }
        let mut lines = vec![String::new(); 1 + rows.len()];
        for &column in columns {
            let heading = if column == "ID" { format!("{kind} ID") } else { column.to_uppercase() };
            let cells: Vec<_> =
                [heading].into_iter().chain(rows.iter().map(|row| cell(row, column))).collect();
            let width = cells.iter().map(String::len).max().unwrap_or(0) + 3;
            for (line, cell) in lines.iter_mut().zip(cells) {
                line.extend([&cell, " ".repeat(width - cell.len()).as_str()]);
            }
        }
        Ok(Reply::lines(lines.iter().map(|line| line.trim_end())))
    }
}

fn matches_labelled((key, value): (&str, &str), name: &str, labels: &[(String, String)]) -> Option<bool> {
    match key {
        "name" => Some(Regex::new(value).ok()?.is_match(name)),
        "label" => Some(has_label(labels, value)),
        _ => None,
    }
}

fn has_label(labels: &[(String, String)], wanted: &str) -> bool {
    labels.iter().any(|(key, value)| wanted == key || wanted == format!("{key}={value}"))
}

fn render(format: &Template, values: &[Value]) -> Result<Reply, Refusal> {
    let lines = values.iter().map(|value| format.render(value)).collect::<Result<Vec<_>, _>>();
    lines.map(Reply::lines).map_err(Refusal::Unsupported)
}
