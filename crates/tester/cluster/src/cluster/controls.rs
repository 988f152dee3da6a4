//! Starts, stops, pauses and cuts off hosts, for planned faults and for a test's [commands](super::control).
//!
//! **Invariant.** The end of a planned fault never undoes what the test has ordered.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::sorted::SortedMap;
use ovid_agent::text::printable;
use ovid_engine::links::Cut;
use ovid_images::container::{Container, Restart};
use ovid_shell::Command;
use serde_json::json;

use super::tasks::Context;
use super::{Cluster, FOREVER, News};
use crate::blueprint::Blueprint;
use crate::fault::Fault;
use crate::hosts::{self, CLIENTS};
use crate::machine::Machine;

/// The state in which the test wants a server.
#[derive(Default)]
pub(crate) struct Orders {
    pub(crate) is_stopped: bool,
    pub(crate) is_paused: bool,
    /// These variables override those of the file.
    pub(crate) env: Vec<(String, String)>,
    /// So do these, until the test starts the server again. With a policy, an exit does not fail the run.
    pub(crate) command: Option<Command>,
    pub(crate) restart: Option<Restart>,
    pub(crate) stop_timeout: Option<Duration>,
}

/// Why links are cut. A link works again when it has no cause left.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Cause {
    /// The planned fault with this number.
    Fault(u64),
    Partition,
    Disconnection(u32),
    /// Of all that a server sends with `true`, and otherwise of all that it is sent.
    OneWay(u32, bool),
}

impl Orders {
    pub(super) fn at_boot(blueprint: &Blueprint, host: u32) -> Self {
        Self {
            is_stopped: hosts::is_server(host) && !blueprint.layout.starts_by_itself(host),
            ..Self::default()
        }
    }
}

impl Cause {
    /// Those by which the test cuts off one server.
    pub(crate) fn around(id: u32) -> [Self; 3] {
        [Self::Disconnection(id), Self::OneWay(id, false), Self::OneWay(id, true)]
    }

    pub(crate) fn is_of_test(self) -> bool {
        !matches!(self, Self::Fault(_))
    }
}

impl Context<'_> {
    /// Starts a server as [`Cluster::start_service`] does, and first sets it up if its disk is empty.
    pub(crate) async fn bring_up(self, id: u32) -> anyhow::Result<()> {
        let server = self.blueprint().server(id);
        if self.cluster().may_start(id) && !self.cluster().node(id).is_installed {
            let texts = server.files.clone();
            self.cluster().on_disk(id, (), move |machine, files| machine.write_files(files, &texts))?;
            self.cluster().restore_uploads(id)?;
            if let Some(setup) = &server.setup {
                self.set_up(id, setup).await?;
            }
            self.cluster().node(id).is_installed = true;
        }
        self.cluster().start_service(id)
    }

    /// Waits until none of these servers runs its setup or the script of a custom fault.
    pub(crate) async fn await_scripts(&self, servers: &[u32]) {
        self.wait(FOREVER, |it| servers.iter().all(|&id| it.is_serving(id) || it.node(id).process.is_none()))
            .await;
    }

    /// Stops servers with their signals, and kills those that take too long. Returns the ones that it has
    /// stopped, and no other fault.
    pub(crate) async fn shut_down(&self, fault: Option<&Fault>, servers: &[u32]) -> Vec<u32> {
        self.prepare_stop(servers).await;
        let (began, blueprint) = (self.now(), self.blueprint());
        let mut victims = Vec::new();
        for &id in servers {
            let mut cluster = self.cluster();
            if cluster.is_serving(id) {
                cluster.hold(id, true);
                let signal = cluster.container(id).map(|it| it.stop_signal);
                cluster.engine.call((id, signal), move |engine| match signal {
                    Some(signal) => engine.signal(id, signal),
                    None => engine.terminate(id),
                });
                victims.push((id, cluster.node(id).starts));
            }
        }
        let mut stopped = Vec::new();
        for (id, starts) in victims {
            let is_same = |it: &mut Cluster<'_>| it.is_serving(id) && it.node(id).starts == starts;
            let has_ended =
                |it: &mut Cluster<'_>| it.node(id).process.as_ref().is_some_and(|it| it.has_ended);
            let timeout = self.cluster().orders(id).stop_timeout.unwrap_or(blueprint.server(id).stop_timeout);
            self.wait(began + timeout, |cluster| !is_same(cluster) || has_ended(cluster)).await;
            let mut cluster = self.cluster();
            cluster.release(id);
            if is_same(&mut cluster) {
                if !has_ended(&mut cluster) {
                    let text = format!(
                        "{} is killed, because it still runs after {} s",
                        blueprint.name(id),
                        timeout.as_secs_f64()
                    );
                    cluster.annotate(fault, &text);
                }
                cluster.stop(id);
                stopped.push(id);
            }
        }
        stopped
    }
}

impl Cluster<'_> {
    pub(crate) fn orders(&mut self, id: u32) -> &mut Orders {
        &mut self.node(id).orders
    }

    /// Lets a stopped server start again. Returns whether it was stopped.
    pub(crate) fn order_start(&mut self, id: u32) -> bool {
        let orders = self.orders(id);
        if !orders.is_stopped {
            return false;
        }
        *orders = Orders { env: std::mem::take(&mut orders.env), ..Orders::default() };
        true
    }

    /// Keeps a server down, once the caller has ended its process.
    pub(crate) fn order_stop(&mut self, id: u32) {
        self.orders(id).is_stopped = true;
        self.orders(id).is_paused = false;
    }

    pub(crate) fn order_pause(&mut self, id: u32, is_paused: bool) {
        self.orders(id).is_paused = is_paused;
        self.set_paused(id, is_paused);
    }

    /// Gives a server that is down a host name, the addresses of its networks, and perhaps an image. It
    /// then has the disk of the server `like`.
    pub(crate) fn replace_machine(
        &mut self,
        [id, like]: [u32; 2],
        hostname: &str,
        container: Option<&Arc<Container>>,
    ) -> anyhow::Result<()> {
        let (node, blueprint) = (&self.nodes[&id], self.blueprint);
        assert!(node.process.is_none(), "the files of a running server cannot be replaced");
        let mut addresses: Vec<_> = node.networks.iter().flatten().map(|it| it.address).collect();
        if addresses.is_empty() {
            addresses.push(blueprint.address(id));
        }
        let machine = match container {
            _ if node.is_installed => node.machine.clone(),
            Some(container) => {
                Machine::of_container([id, like], &addresses, &self.surroundings, container, blueprint)?
            }
            None => Machine::new(
                &node.name,
                addresses[0],
                &self.surroundings,
                blueprint.folders().server_folder.as_ref(),
            )?,
        };
        self.node(id).machine = machine.sibling(hostname, addresses[0]);
        self.write_addresses(id)?;
        Ok(())
    }

    /// The host whose files the process of a host has.
    pub(crate) fn disk_of(&self, host: u32) -> u32 {
        self.nodes[&host].process.as_ref().and_then(|it| it.commands[0].service).unwrap_or(host)
    }

    pub(crate) fn has_networks(&self, host: u32) -> bool {
        self.nodes[&host].networks.is_some()
    }

    /// Ends the run without a verdict. The test gets a moment to log its reply, but no later failure counts.
    pub(crate) fn abandon(&mut self, why: String) -> anyhow::Result<()> {
        self.is_abandoned = true;
        self.tell(News::Abandoned(Some(why)));
        self.has_changed = false;
        self.run_until(self.engine.now() + LAST_WORDS_TIME)
    }

    /// Whether the test keeps a server from running.
    pub(crate) fn is_suspended(&self, id: u32) -> bool {
        let orders = &self.nodes[&id].orders;
        orders.is_stopped || orders.is_paused
    }

    /// Whether the run keeps track of what a server has not synced. That is costly with mapped files.
    pub(crate) fn can_lose_writes(&self, id: u32) -> bool {
        let (servers, binds) = (&self.blueprint.servers, self.blueprint.binds());
        servers.iter().any(|it| it.can_lose_writes() && binds.disk_of(it.id) == binds.disk_of(id))
            || self.tracks_all_writes
            || self.blueprint.uses_controls()
    }

    /// Prepares every server for a power loss that the test asks for. Call this before the servers start.
    pub fn track_all_writes(&mut self) {
        assert!(self.starts.is_empty(), "earlier writes would count as synced");
        self.tracks_all_writes = true;
    }

    /// Starts a server or client, unless the test has meanwhile stopped, started or wiped it.
    pub fn start_service(&mut self, host: u32) -> anyhow::Result<()> {
        if hosts::is_client(host) {
            self.start(host, self.blueprint.server(host - CLIENTS).client.as_slice(), true, None)?;
            self.send(host, self.nodes[&host].introduction.clone());
        } else if self.may_start(host) && self.nodes[&host].is_installed {
            self.renew_addresses(host)?;
            let ordered = self.orders(host).command.clone().map(|command| vec![command]);
            self.start(host, ordered.as_ref().unwrap_or(&self.blueprint.server(host).run), true, None)?;
            self.note_start(host);
            self.apply_conditions(host);
            self.set_paused(host, self.nodes[&host].orders.is_paused);
        }
        Ok(())
    }

    /// Kills the process on a host, if there is one. What it has not synced stays unsynced.
    pub(crate) fn stop(&mut self, host: u32) {
        let Some(process) = self.node(host).process.take() else { return };
        self.kill_process(host, process.inside.filter(|_| process.exit.is_none()));
        self.evict_guests(host, None);
        if process.is_service || hosts::is_server(host) {
            self.record("died", &json!({"server": host}));
        }
        self.retire(host, Some(process));
        self.has_changed = true;
    }

    /// Kills a command that still runs, and leaves its output to the task that waits for it.
    pub(crate) fn kill_command(&mut self, host: u32) {
        if let Some(process) = self.node(host).process.as_mut().filter(|process| process.exit.is_none()) {
            process.is_killed = true;
            let inside = process.inside;
            self.kill_process(host, inside);
            self.has_changed = true;
        }
    }

    /// Kills those of these servers that have one disk without a word to their peers, so that they can
    /// [lose power](Self::cut_power) together.
    pub(crate) fn cut_shared_power(&mut self, servers: &[u32]) {
        let binds = self.blueprint.binds();
        for &id in servers {
            if servers.iter().any(|&other| other != id && binds.disk_of(other) == binds.disk_of(id)) {
                self.engine.call(id, move |engine| engine.network().power_off(id));
                self.stop(id);
            }
        }
    }

    /// Kills a server without a word to its peers, and reports the unsynced changes that it loses.
    pub(crate) fn cut_power(&mut self, fault: Option<&Fault>, id: u32) -> io::Result<()> {
        self.engine.call(id, move |engine| engine.network().power_off(id));
        self.stop(id);
        let takes_all = fault.is_some_and(|it| it.takes_all);
        let mut losses = self.engine.call((id, takes_all), move |engine| engine.cut_power(id, takes_all));
        for name in self.on_disk(id, (), |_, files| files.clear_memory())? {
            losses.push(format!("all of /dev/shm/{}", name.display()));
        }
        self.announce_losses(fault, id, &losses);
        Ok(())
    }

    /// Kills a server, replaces its disk, and reboots its host.
    pub(crate) fn wipe(&mut self, id: u32) {
        self.stop(id);
        self.node(id).is_installed = false;
        self.conditions(id).damage = None;
        self.engine.call(id, move |engine| {
            engine.wipe(id);
            engine.network().reboot(id);
        });
    }

    pub(crate) fn set_paused(&mut self, host: u32, is_paused: bool) {
        let is_paused = is_paused || self.orders(host).is_paused;
        let is_victim = if hosts::is_server(host) { self.is_serving(host) } else { self.is_running(host) };
        if !is_victim || self.conditions(host).paused_at.is_some() == is_paused {
            return;
        }
        self.engine.call((host, is_paused), move |engine| engine.set_paused(host, is_paused));
        let text = format!(
            "{} {}",
            if is_paused { "pause" } else { "resume" },
            self.blueprint.layout.name_in_trace(host)
        );
        self.record("fault", &json!({"text": text}));
        let (now, conditions) = (self.engine.now(), self.conditions(host));
        let since = std::mem::replace(&mut conditions.paused_at, is_paused.then_some(now));
        if since.is_some() && conditions.excused_until >= since {
            self.excuse(host);
        }
    }

    /// Cuts these links, in place of those that the same cause has cut before. A container and its sidecars
    /// have their links in common.
    pub(crate) fn cut_links(&mut self, cause: Cause, mut links: Vec<(u32, u32)>, cut: Cut) {
        let sidecars = self.blueprint.sidecars();
        for (one, other) in sidecars.iter().copied().chain(sidecars.iter().map(|&(own, owner)| (owner, own)))
        {
            let mate = |host| if host == one { other } else { host };
            links.extend(links.iter().map(|&(from, to)| (mate(from), mate(to))).collect::<Vec<_>>());
            links.retain(|(from, to)| from != to);
            links.sort_unstable();
            links.dedup();
        }
        let mut changed = self.cuts.remove(&cause).map_or_default(|(earlier, _)| earlier);
        changed.extend(&links);
        if !links.is_empty() {
            self.cuts.insert(cause, (links, cut));
        }
        let cut = |ends| self.cuts.values().find(|(links, _)| links.contains(ends)).map(|&(_, cut)| cut);
        let cuts: SortedMap<_, _> = changed.iter().map(|ends| (*ends, cut(ends))).collect();
        self.engine.call(cuts.clone(), move |engine| {
            engine.network().change_links(cuts.keys().copied(), |ends, it| it.cut = cuts[&ends]);
        });
    }

    pub(crate) fn restore_links(&mut self, cause: Cause) {
        self.cut_links(cause, Vec::new(), Cut::Drop);
    }

    pub(crate) fn announce_losses(&mut self, fault: Option<&Fault>, id: u32, losses: &[String]) {
        if losses.is_empty() {
            return;
        }
        let losses: Vec<_> = losses.iter().map(|loss| printable(loss, "").to_string()).collect();
        let more = losses
            .len()
            .checked_sub(LOSSES_SHOWN + 1)
            .map(|more| format!("and {} more in log.txt", more + 1));
        let shown: Vec<_> = losses.iter().take(LOSSES_SHOWN).cloned().chain(more).collect();
        let name = self.blueprint.name(id);
        let number = fault.map_or_default(|fault| format!("{}: ", fault.number));
        self.tell(News::Observed(format!("fault {number}{name} lost {}", shown.join(", "))));
        let lines: Vec<_> = losses.iter().map(|loss| format!("{name} lost {loss}")).collect();
        self.record("fault", &json!({"text": lines.join("\n")}));
    }

    fn kill_process(&self, host: u32, inside: Option<(u32, u64)>) {
        self.engine.call((host, inside), move |engine| match inside {
            Some((id, number)) => engine.kill_command(id, number),
            None => engine.kill(host),
        });
    }

    fn may_start(&self, id: u32) -> bool {
        let node = &self.nodes[&id];
        node.process.is_none() && !node.orders.is_stopped
    }
}

const LAST_WORDS_TIME: Duration = Duration::from_millis(20);
const LOSSES_SHOWN: usize = 5;
