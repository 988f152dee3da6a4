//! Makes a node compatible with the original Herd (2012). The node serves a control port for the original
//! Herd's clients, and registers with the original Herd's managers, the servers that track who follows each
//! group.

use std::net::SocketAddr;

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Guard, Mistake, NetworkEvent, NoMessage, Outbox, PortId, Setup};

use super::group::GroupRef;
use super::message::{GroupId, Kind};
use super::node::Node;
use crate::original::control::{self, Control};
use crate::original::registration::Registration;

const PORT: PortId = PortId(18);

/// The node's compatibility layer for the original clients and managers.
#[derive(Debug, Default)]
pub(super) struct Original {
    at: Option<SocketAddr>,
    managers: Vec<SocketAddr>,
    running: Option<(Control, Registration)>,
}

/// Adapts the node to the `control::Node` trait for the duration of one input.
struct Groups<'n> {
    node: &'n mut Node,
    now: Time,
}

impl Original {
    pub(super) fn configure(setup: &mut Setup<'_>) -> Result<Self, Mistake> {
        let (at, managers) = (setup.attr("control")?, setup.attr_or("managers", Vec::new())?);
        // The original protocol has no password.
        let refusal = "{\"error\": \"this Herd node belongs to another user: run the client on its machine, as that \
                       user\"}\n\n";
        setup.guard_port(PORT, Guard::OwnerOnly { refusal });
        Ok(Self { at, managers, running: None })
    }

    pub(super) fn start(&mut self, now: Time, node: &Node, rng: Rng) {
        if let Some(at) = self.at {
            let own = node.address().to_string();
            let registration = Registration::new(now, self.managers.clone(), own, rng);
            self.running = Some((Control::new(PORT, at), registration));
        }
    }

    /// Handles a network event. Returns `false` if it concerns neither the original clients nor the managers.
    pub(super) fn network(&mut self, now: Time, node: &mut Node, event: &NetworkEvent<'_>) -> bool {
        let Some((control, registration)) = &mut self.running else { return false };
        let mut groups = Groups { node, now };
        control.network(now, event, &mut groups, registration.seeds())
            || registration.network(now, event, &mut groups)
    }

    pub(super) fn timeout(&mut self, now: Time, node: &mut Node) {
        if let Some((control, registration)) = &mut self.running {
            control.timeout(now);
            registration.timeout(now, &mut Groups { node, now });
        }
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        let (control, registration) = self.running.as_ref()?;
        control.deadline().into_iter().chain(registration.deadline()).min()
    }

    pub(super) fn relay(&mut self, out: &mut Outbox<NoMessage>) {
        let Some((control, registration)) = &mut self.running else { return };
        while let Some(request) = control.next_request().or_else(|| registration.next_request()) {
            out.outside(request);
        }
    }
}

impl Groups<'_> {
    /// Looks up a followed public group. Private groups are not exposed, because anyone can query the
    /// managers.
    fn find(&self, name: &str) -> Option<GroupId> {
        let id = name.parse::<GroupRef>().ok()?.id();
        self.node.group(id).map(|_| id)
    }
}

impl control::Node for Groups<'_> {
    fn follow(&mut self, group: &str) -> bool {
        group.parse::<GroupRef>().is_ok() && self.node.follow_public(self.now, group).is_ok()
    }

    fn unfollow(&mut self, group: &str) -> bool {
        self.find(group).is_some_and(|id| self.node.unfollow(self.now, id).is_ok())
    }

    fn groups(&self) -> Vec<String> {
        let groups = self.node.groups().map(|(_, group)| group.follower().group());
        groups.filter(|group| !group.is_sealed()).map(|group| group.name().to_owned()).collect()
    }

    fn latest(&self, group: &str) -> Option<String> {
        use std::ops::Bound::Unbounded;
        let group = self.node.group(self.find(group)?)?;
        group.messages(Unbounded, Unbounded).next_back().map(|(_, content)| content.text)
    }

    fn say(&mut self, group: &str, text: &str) -> bool {
        let id = self.find(group);
        id.is_some_and(|id| self.node.write(self.now, id, Kind::Text, text, NOBODY).is_ok())
    }

    fn seeds(&self) -> Vec<String> {
        Vec::new()
    }

    fn found(&mut self, group: &str, addresses: &[String]) {
        if let Some(id) = self.find(group) {
            let others = addresses.iter().filter_map(|address| address.parse().ok());
            self.node.join_followers(self.now, id, others.collect());
        }
    }
}

/// The writer token for a write that no client waits for. A writer token normally identifies the waiting
/// client.
const NOBODY: u64 = 0;
