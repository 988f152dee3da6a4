//! What steers one run around a [saved failure](crate::saved), in place of the faults of its seed.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use ovid_cluster::{Fault, Server, hosts};
use ovid_engine::{Focus, Strategy};
use ovid_search::Case;
use ovid_shell::quoted;

use crate::file::System;
use crate::watchers::trail::Trail;
use crate::watchers::trigger::{Tolerance, Trigger, Watch};

pub(crate) struct Attempt {
    pub(crate) path: PathBuf,
    pub(crate) number: u64,
    /// What the command's flags have asked for.
    pub(crate) base: Case,
    /// For the choices during the run.
    pub(crate) seed: u64,
    pub(crate) skews: Vec<Fault>,
    /// A *round* injects each of these once.
    pub(crate) faults: Vec<SavedFault>,
    pub(crate) rounds: u64,
    pub(crate) start: Start,
    /// How long a fault waits for its trigger after its time. It then begins anyway.
    pub(crate) trigger_timeout: Duration,
    /// Whether the load ends after the rounds.
    pub(crate) ends_early: bool,
    /// Whether each fault keeps its saved hosts, although another server may have their role by now.
    pub(crate) keeps_hosts: bool,
    pub(crate) tolerance: Tolerance,
    /// The saved seed's may be the only one that can find its race, but it pays no attention to the focus.
    pub(crate) strategy: Strategy,
    pub(crate) focus: Option<Focus>,
}

/// When the triggers of the first round may fire.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Start {
    /// From this long before their saved times.
    Time(Duration),
    /// After as many such steps as in the saved run.
    Ordinal,
    Anywhere,
}

#[derive(Clone)]
pub(crate) struct SavedFault {
    /// With the time and the duration that it really had.
    pub(crate) fault: Fault,
    /// Whether a minority restarts late.
    pub(crate) is_staggered: bool,
    /// `None` if its hosts had done nothing yet.
    pub(crate) trigger: Option<Trigger>,
}

impl Attempt {
    pub(crate) fn of(case: &Case) -> Option<Arc<Self>> {
        case.steering.clone().map(|it| it.downcast().expect("only attempts steer a system"))
    }

    pub(crate) fn flags(&self) -> String {
        format!("--saved {} --attempt {}", quoted(&self.path.to_string_lossy()), self.number)
    }

    /// A trail that watches for its triggers.
    pub(crate) fn trail(&self, system: &System) -> Trail {
        let watches = self.faults.iter().filter_map(|SavedFault { fault, trigger, .. }| {
            let trigger = trigger.as_ref()?;
            Some((fault.number, Watch::new(trigger, &self.peers(system, trigger.host), self.tolerance)))
        });
        let mut trail = Trail::new(system.redaction.clone(), watches.collect());
        trail.fired.extend(self.skews.iter().map(|it| it.number));
        trail
    }

    /// The hosts that may take the place of one, such as the replica that leads in this run.
    pub(crate) fn peers(&self, system: &System, host: u32) -> Vec<u32> {
        if self.keeps_hosts || !hosts::is_server(host) {
            return vec![host];
        }
        let role = |it: &Server| {
            let image = it.container.as_ref().map(|it| it.image.digests.id.clone());
            let program = it.run.first().and_then(|it| it.text.split_whitespace().next().map(str::to_owned));
            (it.faults.clone(), it.client.is_some(), image, program)
        };
        system.servers.iter().filter(|it| role(it) == role(system.server(host))).map(|it| it.id).collect()
    }
}
