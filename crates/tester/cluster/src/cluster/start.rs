//! Starts the process of a host.

use std::fs::File;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use anyhow::Context as _;
use ovid_agent::sorted::SortedMap;
use ovid_engine::{PowerLoss, Program};
use ovid_shell::Command;
use serde_json::json;

use super::{Cluster, Process, mailbox};
use crate::blueprint::Limit;
use crate::hosts;
use crate::machine::Machine;

impl Cluster<'_> {
    pub(super) fn start(
        &mut self,
        host: u32,
        commands: &[Command],
        is_service: bool,
        variable: Option<(&str, String)>,
    ) -> anyhow::Result<()> {
        let service = commands[0].service;
        if let Some(container) = self.container(service.unwrap_or(host)).filter(|_| !is_service) {
            let Command { text, line, .. } = &commands[0];
            container.check_line(text).with_context(|| format!("the command in line {line} cannot run"))?;
        }
        self.on_disk(service.unwrap_or(host), (), Machine::prepare)?;
        if hosts::is_test(host) {
            let has_docker = self.blueprint.has_docker();
            self.on_disk(service.unwrap_or(host), (), move |machine, files| {
                mailbox::install(machine, files, has_docker)
            })?;
        }
        let program = self.program(host, commands, is_service, variable);
        self.add_process(host, commands, is_service)?;
        // A service that is not meant to run lends its container, as for `docker compose run`.
        if let Some(id) = service.filter(|&id| !self.is_idle(id)) {
            self.start_inside((host, id), &commands[0], program.environment.unwrap_or_default())?;
        } else {
            let key = (
                host,
                program.path.clone(),
                program.arguments.clone(),
                program.environment.clone(),
                is_service,
            );
            let result = self.engine.try_call(key, move |engine| engine.start(host, program.clone()));
            if self.container(host).is_some() {
                result.with_context(|| format!("cannot start {} from its image", self.nodes[&host].name))?;
            } else {
                result?;
            }
        }
        // A host that only runs commands is shown as always up.
        if is_service || hosts::is_server(host) || self.nodes[&host].starts == 1 {
            self.record("start", &json!({"server": host}));
        }
        Ok(())
    }

    fn program(
        &self,
        host: u32,
        commands: &[Command],
        is_service: bool,
        variable: Option<(&str, String)>,
    ) -> Program {
        let (is_client, node) = (hosts::is_client(host), &self.nodes[&host]);
        let lent = commands[0]
            .service
            .map(|id| self.nodes[&id].machine.sibling(&node.name, self.blueprint.address(host)));
        let mut program =
            lent.as_ref().unwrap_or(&node.machine).program(commands, is_service, &self.surroundings);
        let environment = program.environment.get_or_insert_default();
        environment.extend(variable.map(|(name, it)| (name.into(), it.into())));
        environment.extend(node.orders.env.iter().map(|(name, value)| (name.into(), value.into())));
        if hosts::is_test(host) {
            mailbox::add_variables(
                host,
                lent.as_ref().unwrap_or(&node.machine),
                self.blueprint.has_docker(),
                environment,
            );
        }
        program.epoch_ns = self.blueprint.layout.epoch_ns;
        // A server's `setup` and the `offline` script of a custom fault install software, and are durable. A
        // command in a lent container is not, since it would also make the writes to its volumes durable.
        let writer = commands[0].service.or((is_service && !is_client).then_some(host));
        if writer.is_some_and(|id| self.can_lose_writes(id)) {
            program.power_loss = PowerLoss::Ext4;
        }
        program.disk_bytes_max = Some(self.blueprint.limits.bytes(Limit::Disk));
        program.memory_bytes_max = Some(self.blueprint.limits.bytes(Limit::Memory));
        program.machine_sockets.clone_from(&self.blueprint.machine_sockets);
        program.is_interactive = is_client;
        program.copies_errors = true;
        program.stall_limit = STALL_LIMIT;
        program.cancel = Arc::clone(&self.cancel);
        program
    }

    fn add_process(&mut self, host: u32, commands: &[Command], is_service: bool) -> io::Result<()> {
        let node = self.nodes.get_mut(&host).expect("it is in the plan");
        assert!(node.process.is_none(), "{} runs one process at a time", node.name);
        node.starts += 1;
        node.line_times.clear();
        node.conditions.paused_at = None;
        let [out, errors] = node.logs(&self.folder).map(File::create);
        node.process = Some(Process {
            commands: commands.to_vec(),
            is_service,
            inside: None,
            exit: None,
            is_killed: false,
            service_exit: None,
            has_ended: false,
            outputs: [(out?, Vec::new()), (errors?, Vec::new())],
            scanners: Default::default(),
            line: hosts::is_client(host).then(Vec::new),
            error_scanners: SortedMap::new(),
            reports: SortedMap::new(),
        });
        for command in commands {
            *self.starts.entry((host, command.text.clone())).or_default() += 1;
        }
        Ok(())
    }
}

/// How long a thread may compute before the real clock preempts it.
const STALL_LIMIT: Duration = Duration::from_secs(3);
