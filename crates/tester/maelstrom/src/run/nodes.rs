//! The lifecycle of nodes: start, initialization, normal operation and kill.

use ovid_agent::sorted::SortedMap;
use ovid_agent::time::Time;
use ovid_trace::What;
use serde_json::json;

use super::{Output, Run};
use crate::message::{Body, Party, body};

#[derive(Debug, Default)]
pub(super) struct Nodes(SortedMap<u32, State>);

#[derive(Clone, Debug, PartialEq, Eq)]
enum State {
    /// The node has not yet answered a setup request, such as `init` or `topology`.
    Asked {
        kind: String,
        msg_id: u64,
        until: Time,
    },
    Ready,
    /// The node was killed and will be restarted.
    Down,
}

impl Nodes {
    pub(super) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// The members of the cluster, including killed nodes.
    pub(super) fn present(&self) -> Vec<u32> {
        self.0.keys().copied().collect()
    }

    pub(super) fn are_ready(&self) -> bool {
        self.0.values().all(|state| *state == State::Ready)
    }

    pub(super) fn is_running(&self, node: u32) -> bool {
        self.0.get(&node).is_some_and(|state| *state != State::Down)
    }

    /// Whether the node has not yet answered `init`.
    pub(super) fn is_uninitialized(&self, node: u32) -> bool {
        self.pending_request(node) == "init"
    }

    pub(super) fn is_ready(&self, node: u32) -> bool {
        self.0.get(&node) == Some(&State::Ready)
    }

    pub(super) fn next_due(&self) -> Option<Time> {
        self.0.values().filter_map(State::until).min()
    }

    pub(super) fn overdue(&self, now: Time) -> Option<u32> {
        self.0
            .iter()
            .find(|(_, state)| state.until().is_some_and(|until| until <= now))
            .map(|(&node, _)| node)
    }

    /// The type of the node's pending setup request, or an empty string.
    pub(super) fn pending_request(&self, node: u32) -> &str {
        match self.0.get(&node) {
            Some(State::Asked { kind, .. }) => kind,
            _ => "",
        }
    }
}

impl State {
    fn until(&self) -> Option<Time> {
        if let Self::Asked { until, .. } = self { Some(*until) } else { None }
    }
}

impl Run {
    pub(super) fn start_all(&mut self, now: Time) {
        let all = self.settings.nodes.clone();
        for &node in &all {
            self.nodes.0.insert(node, State::Down);
        }
        for node in all {
            self.start_node(now, node);
        }
    }

    /// Starts a new or killed node and sends it `init`.
    pub(super) fn start_node(&mut self, now: Time, node: u32) {
        self.nodes.0.insert(node, State::Down);
        let name = |node: &u32| Party::Node(*node).to_string();
        let all: Vec<String> = self.nodes.0.keys().map(name).collect();
        self.outputs.push(Output::Start(node));
        self.event(now, Party::Node(node), What::Start);
        self.send_setup_request(
            now,
            node,
            body(json!({"type": "init", "node_id": name(&node), "node_ids": all})),
        );
    }

    fn send_setup_request(&mut self, now: Time, node: u32, mut body: Body) {
        let msg_id = self.clients.next_msg_id();
        let kind = body.get("type").and_then(|kind| kind.as_str()).unwrap_or_default().to_owned();
        body.insert("msg_id".to_owned(), msg_id.into());
        self.nodes.0.insert(node, State::Asked { kind, msg_id, until: now + self.setup_timeout() });
        self.send(now, Party::Client(self.clients.first), Party::Node(node), body);
    }

    /// Handles a node's reply to a setup request.
    pub(super) fn node_answered(&mut self, now: Time, node: u32, replied: u64, reply: &Body) {
        if !matches!(self.nodes.0.get(&node), Some(State::Asked { msg_id, .. }) if *msg_id == replied) {
            return;
        }
        let asked = self.nodes.pending_request(node).to_owned();
        if reply.get("type").and_then(|kind| kind.as_str()) != Some(&format!("{asked}_ok")) {
            let reply = serde_json::Value::from(reply.clone());
            return self.fail(format!("n{node} must answer {asked} with {asked}_ok, not with {reply}"));
        }
        let introduction = self.load.introduction(&self.nodes.present());
        match introduction {
            Some(introduction) if asked == "init" => self.send_setup_request(now, node, introduction),
            _ => drop(self.nodes.0.insert(node, State::Ready)),
        }
        for message in self.early.remove(&node).unwrap_or_default() {
            self.deliver(now, message);
        }
    }

    /// Notifies the running nodes of a membership change, if the workload has a message for that. Replies are
    /// ignored.
    pub(super) fn announce_membership(&mut self, now: Time) {
        let present = self.nodes.present();
        let Some(mut introduction) = self.load.introduction(&present) else { return };
        introduction.insert("msg_id".to_owned(), self.clients.next_msg_id().into());
        for node in present {
            if self.nodes.is_ready(node) {
                self.send(now, Party::Client(self.clients.first), Party::Node(node), introduction.clone());
            }
        }
    }

    pub(super) fn kill_node(&mut self, now: Time, node: u32) {
        if self.nodes.is_running(node) {
            self.nodes.0.insert(node, State::Down);
            for message in self.early.remove(&node).unwrap_or_default() {
                self.note_loss(now, &message, "the node does not run");
            }
            self.outputs.push(Output::Kill(node));
            self.event(now, Party::Node(node), What::Crash);
        }
    }

    pub(super) fn restart_nodes(&mut self, now: Time) {
        for node in self.nodes.present() {
            if !self.nodes.is_running(node) {
                self.start_node(now, node);
            }
        }
    }

    /// Removes a node permanently.
    pub(super) fn remove_node(&mut self, now: Time, node: u32) {
        self.kill_node(now, node);
        self.nodes.0.remove(&node);
    }

    pub(super) fn node_ended(&mut self, now: Time, node: u32, how: &str) {
        if self.nodes.is_running(node) {
            self.event(now, Party::Node(node), What::Crash);
            self.fail(format!("n{node} exited unexpectedly: {how}"));
        }
    }
}
