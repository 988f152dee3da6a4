//! The agents of one server, with their deadlines, queued inputs and unanswered commands.

use std::collections::VecDeque;
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{
    AgentBytes, Epoch, ErasedAgent, Index, Outbox, Peer, Port, PortId, RangeRows, Refusal, Request, Session,
    Why,
};

use super::outputs::ConnId;

/// The size limit of the inbox, which queues messages between agents on the same server.
const INBOX_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Above this inbox size, the server stops reading from the clients that send commands to its agents.
const INBOX_BYTES_BACKLOGGED: usize = 1024 * 1024;
/// The memory overhead of an inbox entry.
const ENTRY_BYTES: usize = 96;

/// An agent with the state that the server keeps for it.
pub(super) struct Hosted {
    pub(super) agent: Box<dyn ErasedAgent>,
    /// Whether the agent has received its first input, `Start`.
    pub(super) started: bool,
    /// The links that the agent has been told are up.
    pub(super) up: SortedMap<Peer, Epoch>,
    deadline: Option<Time>,
    /// The agent's new routes, if they changed before it started. They are delivered after `Start`.
    pub(super) rerouted: Option<Vec<String>>,
    /// The commands that the agent has consumed but not yet answered.
    owed: SortedSet<Request>,
}

/// An input queued for an agent of this server.
#[derive(Debug)]
pub(super) enum QueuedInput {
    /// The agent's first input.
    Start,
    /// The agent's routes have changed.
    Rerouted(Vec<String>),
    /// A message from another agent on this server.
    Message { from: Peer, port: Port, bytes: Bytes },
    /// A record that the agent proposed to its log has become durable.
    Committed { index: Index, record: Bytes },
    /// A record that the agent proposed to its log was rejected.
    NotCommitted { record: Bytes, why: Refusal },
    /// Every record that was committed before the agent requested this barrier has been delivered.
    Barrier { token: u64 },
    /// The result of a range scan.
    Rows { looked: RangeRows },
    /// The store of a replicated log member accepts no more writes.
    StoreFailed { why: String },
    /// Not an input: the agent has asked to be restarted with an empty store.
    Discard,
    /// Not an input: the agent must be taken out of service.
    Halt { why: String },
    /// The result of a network request.
    Network(NetworkOutcome),
}

/// The result of a network request, if it is known immediately. It is queued rather than delivered, because
/// at that point the agent's outputs are still being executed.
#[derive(Clone, Copy, Debug)]
pub(super) enum NetworkOutcome {
    /// The port is open, because it shares an existing listener.
    Listening { port: PortId, at: SocketAddr },
    /// The port cannot be opened.
    NotListening { port: PortId, why: &'static str },
    /// A dial failed because of the connection limit.
    NoRoom { token: u64 },
    /// A connection is closed.
    Closed { conn: ConnId, why: Why },
}

/// All agents of one server.
#[derive(Default)]
pub(super) struct HostedAgents {
    agents: SortedMap<Peer, Hosted>,
    deadlines: SortedSet<(Time, Peer)>,
    inbox: VecDeque<(Peer, QueuedInput)>,
    inbox_bytes: usize,
    /// The sequence number of the first inbox entry. That entry is never stale (see `removed`).
    inbox_first: u64,
    /// For each removed agent, the sequence number of the first inbox entry after its removal. Earlier
    /// entries to or from that agent are stale. They are skipped lazily, because scanning the inbox on each
    /// removal would be too slow with many agents.
    removed: SortedMap<Peer, u64>,
    /// The buffer for an agent's outputs. It is empty between inputs, and kept to reuse its allocation.
    pub(super) outbox: Outbox<AgentBytes>,
}

impl std::fmt::Debug for HostedAgents {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hosting")
            .field("agents", &self.agents.keys().collect::<Vec<_>>())
            .finish_non_exhaustive()
    }
}

impl HostedAgents {
    pub(super) fn insert(&mut self, peer: Peer, agent: Box<dyn ErasedAgent>) {
        self.remove(peer);
        let hosted = Hosted {
            agent,
            started: false,
            up: SortedMap::new(),
            deadline: None,
            rerouted: None,
            owed: SortedSet::new(),
        };
        self.agents.insert(peer, hosted);
    }

    /// Replaces an agent with one that is made from it.
    pub(super) fn wrap(
        &mut self,
        peer: Peer,
        wrap: impl FnOnce(Box<dyn ErasedAgent>) -> Box<dyn ErasedAgent>,
    ) {
        if let Some(hosted) = self.agents.remove(&peer) {
            self.agents.insert(peer, Hosted { agent: wrap(hosted.agent), ..hosted });
        }
    }

    /// Removes an agent and its queued inputs. Also drops its queued messages to others, which would
    /// otherwise arrive after its `LinkDown`. Returns the commands that it has not answered.
    pub(super) fn remove(&mut self, peer: Peer) -> SortedSet<Request> {
        let gone = self.agents.remove(&peer);
        if let Some(at) = gone.as_ref().and_then(|hosted| hosted.deadline) {
            self.deadlines.remove(&(at, peer));
        }
        self.removed.insert(peer, self.inbox_first + self.inbox.len() as u64);
        self.drop_stale();
        gone.map_or_default(|hosted| hosted.owed)
    }

    /// Drops stale entries from the front of the inbox.
    fn drop_stale(&mut self) {
        while let Some((to, queued)) = self.inbox.front() {
            let is_gone = |peer: &Peer| self.removed.get(peer).is_some_and(|end| self.inbox_first < *end);
            let from_gone = matches!(queued, QueuedInput::Message { from, .. } if is_gone(from));
            if !is_gone(to) && !from_gone {
                return;
            }
            self.take_first();
        }
        self.removed.clear();
    }

    fn take_first(&mut self) -> Option<(Peer, QueuedInput)> {
        let (to, queued) = self.inbox.pop_front()?;
        self.inbox_first += 1;
        self.inbox_bytes -= queued.footprint_bytes();
        Some((to, queued))
    }

    /// Notes that an agent may owe a reply to a command.
    pub(super) fn expect_reply(&mut self, peer: Peer, request: Request) {
        if let Some(hosted) = self.agents.get_mut(&peer) {
            hosted.owed.insert(request);
        }
    }

    /// Notes that an agent no longer owes this reply.
    pub(super) fn clear_reply(&mut self, peer: Peer, request: Request) {
        if let Some(hosted) = self.agents.get_mut(&peer) {
            hosted.owed.remove(&request);
        }
    }

    /// Cancels all replies that an agent owes to a session (a client's connection) that has ended.
    pub(super) fn clear_replies(&mut self, peer: Peer, session: Session) {
        if let Some(hosted) = self.agents.get_mut(&peer) {
            hosted.owed.retain(|request| request.session != session);
        }
    }

    pub(super) fn get(&self, peer: Peer) -> Option<&Hosted> {
        self.agents.get(&peer)
    }

    pub(super) fn get_mut(&mut self, peer: Peer) -> Option<&mut Hosted> {
        self.agents.get_mut(&peer)
    }

    /// The reason why an agent has halted, if it has.
    pub(super) fn halted(&self, peer: Peer) -> Option<&str> {
        self.agents.get(&peer)?.agent.halted()
    }

    /// All agents, in order of id.
    pub(super) fn peers(&self) -> Vec<Peer> {
        self.agents.keys().copied().collect()
    }

    /// Updates the timer queue with an agent's current deadline.
    pub(super) fn rearm(&mut self, peer: Peer) {
        let Some(hosted) = self.agents.get_mut(&peer) else { return };
        let wanted = hosted.agent.deadline();
        if wanted == hosted.deadline {
            return;
        }
        if let Some(at) = hosted.deadline {
            self.deadlines.remove(&(at, peer));
        }
        if let Some(at) = wanted {
            self.deadlines.insert((at, peer));
        }
        hosted.deadline = wanted;
    }

    /// Returns each agent whose deadline has passed, and clears that deadline. If an agent then sets another
    /// deadline in the past, it waits for the next iteration of the event loop.
    pub(super) fn due(&mut self, now: Time) -> Vec<Peer> {
        let mut due = Vec::new();
        while self.deadlines.first().is_some_and(|(at, _)| *at <= now)
            && let Some((_, peer)) = self.deadlines.pop_first()
        {
            if let Some(hosted) = self.agents.get_mut(&peer) {
                hosted.deadline = None;
            }
            due.push(peer);
        }
        due
    }

    /// The earliest deadline of any agent. If the inbox is not empty, returns a time that is already due.
    pub(super) fn deadline(&self) -> Option<Time> {
        if self.inbox.is_empty() { self.deadlines.first().map(|(at, _)| *at) } else { Some(Time::ZERO) }
    }

    /// Whether the inbox holds too many inputs to deliver in one or two iterations of the event loop.
    pub(super) fn is_backlogged(&self) -> bool {
        self.inbox_bytes > INBOX_BYTES_BACKLOGGED
    }

    /// Adds an input to the inbox. Returns `false` if the inbox is full.
    pub(super) fn post(&mut self, to: Peer, queued: QueuedInput) -> bool {
        let bytes = queued.footprint_bytes();
        // Only messages count against the limit. Every other input is the response to a request.
        if matches!(queued, QueuedInput::Message { .. }) && self.inbox_bytes + bytes > INBOX_BYTES_MAX {
            return false;
        }
        self.inbox_bytes += bytes;
        self.inbox.push_back((to, queued));
        true
    }

    /// Whether the first input in the inbox starts an agent.
    pub(super) fn starts_next(&self) -> bool {
        matches!(self.inbox.front(), Some((_, QueuedInput::Start)))
    }

    /// Takes the first input in the inbox.
    pub(super) fn next_queued(&mut self) -> Option<(Peer, QueuedInput)> {
        let next = self.take_first();
        self.drop_stale();
        next
    }
}

impl QueuedInput {
    fn footprint_bytes(&self) -> usize {
        let bytes = match self {
            Self::Start
            | Self::Discard
            | Self::Halt { .. }
            | Self::Rerouted(_)
            | Self::Barrier { .. }
            | Self::Rows { .. }
            | Self::StoreFailed { .. }
            | Self::Network(_) => 0,
            Self::Message { bytes, .. } => bytes.len(),
            Self::Committed { record, .. } | Self::NotCommitted { record, .. } => record.len(),
        };
        ENTRY_BYTES + bytes
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use ovid_agent::cpu_limit::within;
    use ovid_agent::{Agent, Input, Text};

    use super::*;

    struct Idle;

    impl Agent for Idle {
        type Msg = Text;

        fn handle(&mut self, _: Time, _: Input<'_, Text>, _: &mut Outbox<Text>) {}
    }

    fn idle() -> Box<dyn ErasedAgent> {
        <dyn ErasedAgent>::of(Idle)
    }

    fn message(from: u32) -> QueuedInput {
        QueuedInput::Message { from: Peer(from), port: Port(0), bytes: Bytes::from_static(b"x") }
    }

    /// The receivers of all remaining inputs.
    fn rest(agents: &mut HostedAgents) -> Vec<u32> {
        std::iter::from_fn(|| agents.next_queued()).map(|(to, _)| to.0).collect()
    }

    #[test]
    fn inputs_to_and_from_a_removed_agent_are_dropped() {
        let mut agents = HostedAgents::default();
        for peer in (0..4).map(Peer) {
            agents.insert(peer, idle());
        }
        for (to, from) in [(1, 0), (0, 1), (2, 3), (1, 2), (3, 1), (2, 0)] {
            assert!(agents.post(Peer(to), message(from)));
        }
        agents.remove(Peer(1));
        // A new agent with the same name receives the inputs queued after the removal.
        agents.insert(Peer(1), idle());
        agents.post(Peer(1), QueuedInput::Start);
        agents.post(Peer(0), message(1));
        assert!(!agents.starts_next());
        assert_eq!(rest(&mut agents), [2, 2, 1, 0]);
        assert_eq!((agents.inbox_bytes, agents.removed.len()), (0, 0));
        assert_eq!(agents.deadline(), None);
    }

    #[test]
    fn an_inbox_with_only_stale_entries_is_empty() {
        let mut agents = HostedAgents::default();
        agents.insert(Peer(0), idle());
        agents.post(Peer(0), QueuedInput::Start);
        agents.remove(Peer(0));
        assert_eq!((agents.deadline(), agents.inbox_bytes), (None, 0));
    }

    #[test]
    fn starting_and_removing_agents_takes_linear_time() {
        let peers = || (0..50_000).map(Peer);
        let mut agents = HostedAgents::default();
        within(Duration::from_secs(10), || {
            for peer in peers() {
                agents.insert(peer, idle());
                agents.post(peer, QueuedInput::Start);
            }
            for peer in peers() {
                agents.remove(peer);
            }
        });
        assert!(rest(&mut agents).is_empty());
    }
}
