//! Checks that the published ports of a Compose project answer after the faults as they did before.
//!
//! Each must be open again. Ports with the usual numbers of web servers also get `GET /`, whose status must
//! be of the same class again. Other protocols are left alone, since a server need not survive garbage.

use std::net::Ipv4Addr;
use std::time::Duration;

use ovid_engine::Miss;
use serde_json::json;

use super::tasks::Context;
use super::{Cluster, FOREVER, News, POLL_INTERVAL};
use crate::hosts::CONTROL;
use crate::properties::{self, Kind};

#[derive(Clone, Copy)]
pub(crate) struct Probe {
    id: u32,
    /// The port on `localhost`, and that of the service.
    outer: u16,
    inner: u16,
    /// What `GET /` has given without faults, unless it is not checked.
    status: Option<u16>,
}

impl Context<'_> {
    /// Sends requests while the faults last. Their results do not count.
    pub async fn exercise_ports(self) -> anyhow::Result<()> {
        let probes: Vec<_> = self.cluster().probes.iter().copied().filter(|it| it.status.is_some()).collect();
        for probe in probes.iter().cycle() {
            if self.cluster().is_healed() {
                break;
            } else if self.get(probe.outer).await.is_ok_and(|status| probe.accepts(status)) {
                self.cluster().note_service();
            }
            self.sleep_until(self.now() + POLL_INTERVAL).await;
        }
        Ok(())
    }

    /// Waits until all servers are ready and answer as before. A later fault could hide that they do not.
    pub async fn confirm_recovery(&self, number: u64) -> anyhow::Result<()> {
        self.cluster().end_slow_starts();
        self.cluster().skip_backoffs();
        let limit = self.blueprint().progress_timeout;
        let end = self.now() + limit;
        self.await_readiness(|why| {
            let text = || format!("No recovery within {} s after fault {number}: {why}", limit.as_secs());
            (self.now() >= end).then(|| News::Failed(text()))
        })
        .await
    }

    /// Call this when the servers are ready for the first time.
    pub(super) async fn survey_ports(&self) {
        self.await_first_ports().await;
        let (blueprint, end) = (self.blueprint(), self.now() + WARM_UP);
        self.cluster().begin_probing();
        for (&outer, &(id, inner)) in &blueprint.layout.published {
            if !self.cluster().is_open(id, inner) {
                let note = format!(
                    "{} has not opened its port {inner}, so that is not checked.",
                    blueprint.name(id)
                );
                let mut cluster = self.cluster();
                let is_due = !cluster.is_idle(id);
                cluster.seen.notes.extend(is_due.then_some(note));
                continue;
            }
            let mut status = None;
            while is_for_web(inner) || is_for_web(outer) && inner > 1024 && !OTHERS.contains(&inner) {
                status = self.get(outer).await.ok();
                if status.is_none_or(|it| it < 500) || self.now() >= end {
                    break;
                }
                self.sleep_until(self.now() + 4 * POLL_INTERVAL).await;
            }
            let mut cluster = self.cluster();
            if let Some(status) = status {
                let name = blueprint.name(id);
                cluster.tell(News::Observed(format!("GET / on port {outer} of {name}: status {status}")));
                cluster.seen.notes.extend((status >= 500).then(|| {
                    format!("{name} answers `GET /` on port {outer} with {status} even without faults, so that is not checked.")
                }));
            }
            cluster.probes.push(Probe { id, outer, inner, status: status.filter(|&it| it < 500) });
        }
    }

    /// A service that opens none of its published ports has not started, unless its health check says so.
    async fn await_first_ports(&self) {
        let end = self.now() + self.blueprint().progress_timeout;
        loop {
            let Some((id, ports)) = self.cluster().find_closed_service() else { return };
            if self.now() >= end {
                let text = format!(
                    "{} runs, but has not opened a port that it publishes ({ports}). It may hang, or listen on \
                     127.0.0.1 or on another port. If that is intended, give it a `healthcheck`, or set \
                     probe-ports = false in the file from `ovid test --init`.",
                    self.blueprint().name(id)
                );
                self.cluster().tell(News::Failed(text));
                self.sleep_until(FOREVER).await;
            }
            self.sleep_until(self.now() + 4 * POLL_INTERVAL).await;
        }
    }

    /// How one of a server's ports differs from before the faults, if one does.
    pub(super) async fn check_ports(&self, id: u32) -> Option<String> {
        let probes: Vec<_> = self.cluster().probes.iter().copied().filter(|it| it.id == id).collect();
        for probe in probes {
            if !self.cluster().is_open(id, probe.inner) {
                return Some(format!("it has not opened port {} again", probe.inner));
            }
            let Some(before) = probe.status else { continue };
            let how = match self.get(probe.outer).await {
                Ok(status) if probe.accepts(status) => continue,
                Ok(status) => format!("the status {status}"),
                Err(how) => how.to_owned(),
            };
            let cause = self.cluster().describe_stale_address(id).unwrap_or_default();
            return Some(format!(
                "`GET /` on port {} gives {how}, and gave {before} before the faults{cause}",
                probe.outer
            ));
        }
        None
    }

    /// The status of a request, or what it has got instead.
    async fn get(&self, port: u16) -> Result<u16, &'static str> {
        let request = format!(
            "GET / HTTP/1.1\r\nHost: localhost:{port}\r\nUser-Agent: ovid\r\nConnection: close\r\n\r\n"
        );
        let (end, engine) = (self.now() + TIMEOUT, self.cluster().engine.clone());
        let mut exchange = engine.call(port, move |engine| {
            engine.begin_exchange(CONTROL, (Ipv4Addr::LOCALHOST, port).into(), request.as_bytes())
        });
        let (mut pause, mut is_stale) = (Duration::from_millis(2), false);
        while !exchange.is_over() {
            self.sleep_until(self.now() + pause).await;
            let (before, hangs_up) = (exchange.reply.len(), is_stale || self.now() >= end);
            exchange = engine
                .call((port, hangs_up), move |engine| engine.continue_exchange(exchange.clone(), hangs_up));
            // A server may keep the connection open after all.
            is_stale = pause == POLL_INTERVAL && before > 0 && before == exchange.reply.len();
            pause = (2 * pause).min(POLL_INTERVAL);
        }
        let status =
            exchange.reply.strip_prefix(b"HTTP/1.").and_then(|rest| str::from_utf8(rest.get(2..5)?).ok());
        status.and_then(|it| it.parse().ok()).ok_or(if self.now() >= end {
            "no reply in time"
        } else {
            "no reply"
        })
    }
}

impl Cluster<'_> {
    /// Lists what was checked. Call this when all servers are ready after the faults.
    pub(super) fn note_probes(&mut self) {
        for server in self.blueprint.servers.iter().filter(|it| !self.is_idle(it.id)).collect::<Vec<_>>() {
            let has_check = server.container.as_ref().is_some_and(|it| it.health.is_some());
            let mut claims = vec![if has_check { "is healthy".to_owned() } else { "runs".to_owned() }];
            claims.extend(self.probes.iter().filter(|it| it.id == server.id).map(
                |probe| match probe.status {
                    Some(status) => {
                        format!("answers `GET /` on port {} with {}xx", probe.outer, status / 100)
                    }
                    None => format!("opens port {}", probe.inner),
                },
            ));
            let name =
                format!("{} {} again", self.blueprint.name(server.id), ovid_agent::text::listed(claims));
            properties::observe(&mut self.seen.properties, &name, Kind::Always, Some(true));
        }
    }

    /// A running service without a health check whose published ports are all closed, and their list.
    fn find_closed_service(&self) -> Option<(u32, String)> {
        self.blueprint.servers.iter().filter(|it| self.is_running(it.id)).find_map(|server| {
            let service = server.service.as_ref().filter(|it| it.container.health.is_none())?;
            let ports: Vec<_> = service.ports.iter().map(|&(_, inner)| inner).collect();
            let is_closed = !ports.is_empty() && !ports.iter().any(|&port| self.is_open(server.id, port));
            is_closed.then(|| (server.id, ovid_agent::text::listed(ports)))
        })
    }

    /// A sentence, if a service is refused by one container at the port of another whose address has changed.
    fn describe_stale_address(&self, id: u32) -> Option<String> {
        self.misses(id).into_iter().rev().find_map(|Miss { peer, port, .. }| {
            let port = port.filter(|&port| !self.is_open(peer, port))?;
            let meant = *self.docker.moved.iter().find(|&&other| other != id && self.is_open(other, port))?;
            let [name, peer, meant] = [id, peer, meant].map(|it| self.blueprint.name(it));
            Some(format!(
                ".\n{name} connects to port {port} of {peer}, which refuses. {meant} has that port, and its address \
                 has changed, so {name} probably has to resolve its name again."
            ))
        })
    }

    /// The page shows only the hosts that have started.
    fn begin_probing(&mut self) {
        if self.nodes[&CONTROL].starts == 0 {
            self.node(CONTROL).starts = 1;
            self.record("start", &json!({"server": CONTROL}));
        }
    }

    fn is_open(&self, id: u32, port: u16) -> bool {
        self.engine.call((id, port), move |engine| engine.network().open_ports().any(|it| it == (id, port)))
    }
}

impl Probe {
    fn accepts(self, status: u16) -> bool {
        self.status.is_some_and(|before| before / 100 == status / 100)
    }
}

fn is_for_web(port: u16) -> bool {
    matches!(port, 80..=89 | 3000..=3099 | 4000 | 4200 | 5000..=5009 | 5173 | 8000..=8999 | 9090 | 9200 | 15672)
}

/// Databases and queues, which a project may publish on any port.
const OTHERS: [u16; 8] = [1433, 3306, 5432, 5672, 6379, 9092, 11211, 27017];
const TIMEOUT: Duration = Duration::from_secs(10);
/// A proxy can be ready long before the application behind it.
const WARM_UP: Duration = Duration::from_secs(30);
