//! The agents of one server: their deadlines, the inputs that wait for them, and the commands that they have not answered.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::net::SocketAddr;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{
    AgentBytes, Epoch, ErasedAgent, Index, Outbox, Peer, Port, PortId, RangeRows, Refusal, Request, Session,
    Why,
};

use super::outputs::ConnId;

/// How many bytes of messages may wait between agents of one server.
const INBOX_BYTES_MAX: usize = 64 * 1024 * 1024;
/// Above this, sessions that are attached to agents have to wait.
const INBOX_BYTES_CROWDED: usize = 1024 * 1024;
/// The memory of an inbox entry besides its payload.
const ENTRY_BYTES: usize = 96;

/// An agent with the state that its host keeps for it.
pub(super) struct Hosted {
    pub(super) agent: Box<dyn ErasedAgent>,
    /// It has got its first input, `Start`.
    pub(super) started: bool,
    /// The links that it was notified of.
    pub(super) up: BTreeMap<Peer, Epoch>,
    deadline: Option<Time>,
    /// Its new routes, if they changed before it started: it gets them afterwards.
    pub(super) rerouted: Option<Vec<String>>,
    /// The commands that it has taken and not answered yet.
    owed: BTreeSet<Request>,
}

/// An input that waits for an agent of this server.
#[derive(Debug)]
pub(super) enum Waiting {
    /// Its first input.
    Start,
    /// Its routes have changed.
    Rerouted(Vec<String>),
    /// A message of another agent of this server.
    Message { from: Peer, port: Port, bytes: Bytes },
    /// A record has become durable.
    Committed { index: Index, record: Bytes },
    /// A record was refused.
    NotCommitted { record: Bytes, why: Refusal },
    /// Every record that was committed before the request has been delivered.
    Barrier { token: u64 },
    /// The result of a range scan.
    Rows { looked: RangeRows },
    /// The disk of an agent that is a log itself accepts no more writes.
    StoreFailed { why: String },
    /// No input: the agent has asked to start anew with an empty disk.
    Discard,
    /// The result of a network request.
    Network(NetworkOutcome),
}

/// A result of a network request that was found while the agent's outputs were carried out.
#[derive(Clone, Copy, Debug)]
pub(super) enum NetworkOutcome {
    /// The port is open, since others have the address already.
    Listening { port: PortId, at: SocketAddr },
    /// The port cannot be opened.
    NotListening { port: PortId, why: &'static str },
    /// There are too many connections for its dial.
    NoRoom { token: u64 },
    /// A connection is closed.
    Closed { conn: ConnId, why: Why },
}

/// All agents of one server.
#[derive(Default)]
pub(super) struct Hosting {
    agents: BTreeMap<Peer, Hosted>,
    deadlines: BTreeSet<(Time, Peer)>,
    inbox: VecDeque<(Peer, Waiting)>,
    inbox_bytes: usize,
    /// How many entries have left the inbox, which is the number of its first entry. That one is never void.
    inbox_first: u64,
    /// Removed agents, each with the number of the first entry after its removal. Older entries to or from the agent are void. They are skipped when their turn
    /// comes: searching the inbox at each removal would take too long with many agents.
    removed: BTreeMap<Peer, u64>,
    /// Empty between two inputs. It is kept so that its memory is used again.
    pub(super) outbox: Outbox<AgentBytes>,
}

impl std::fmt::Debug for Hosting {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Hosting").field("agents", &self.agents.keys()).finish_non_exhaustive()
    }
}

impl Hosting {
    pub(super) fn insert(&mut self, peer: Peer, agent: Box<dyn ErasedAgent>) {
        self.remove(peer);
        let hosted = Hosted {
            agent,
            started: false,
            up: BTreeMap::new(),
            deadline: None,
            rerouted: None,
            owed: BTreeSet::new(),
        };
        self.agents.insert(peer, hosted);
    }

    /// Removes an agent, the inputs that wait for it, and its messages to others, which would arrive after the end of its link. Returns the commands that it has
    /// not answered.
    pub(super) fn remove(&mut self, peer: Peer) -> BTreeSet<Request> {
        let gone = self.agents.remove(&peer);
        if let Some(at) = gone.as_ref().and_then(|hosted| hosted.deadline) {
            self.deadlines.remove(&(at, peer));
        }
        self.removed.insert(peer, self.inbox_first + self.inbox.len() as u64);
        self.drop_void();
        gone.map(|hosted| hosted.owed).unwrap_or_default()
    }

    /// Drops void entries until the first one is valid.
    fn drop_void(&mut self) {
        while let Some((to, waiting)) = self.inbox.front() {
            let is_gone = |peer: &Peer| self.removed.get(peer).is_some_and(|end| self.inbox_first < *end);
            let from_gone = matches!(waiting, Waiting::Message { from, .. } if is_gone(from));
            if !is_gone(to) && !from_gone {
                return;
            }
            self.take_first();
        }
        self.removed.clear();
    }

    fn take_first(&mut self) -> Option<(Peer, Waiting)> {
        let (to, waiting) = self.inbox.pop_front()?;
        self.inbox_first += 1;
        self.inbox_bytes -= waiting.footprint_bytes();
        Some((to, waiting))
    }

    /// Notes that an agent may owe an answer to a command.
    pub(super) fn owe(&mut self, peer: Peer, request: Request) {
        if let Some(hosted) = self.agents.get_mut(&peer) {
            hosted.owed.insert(request);
        }
    }

    /// Notes that an agent no longer owes this answer.
    pub(super) fn forgive(&mut self, peer: Peer, request: Request) {
        if let Some(hosted) = self.agents.get_mut(&peer) {
            hosted.owed.remove(&request);
        }
    }

    /// A session has ended: an agent no longer owes it any answers.
    pub(super) fn forgive_all(&mut self, peer: Peer, session: Session) {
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

    /// All agents, ascending.
    pub(super) fn peers(&self) -> Vec<Peer> {
        self.agents.keys().copied().collect()
    }

    /// Reads the deadline of an agent.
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

    /// Takes the agents whose deadline has passed, each once. One that sets another deadline in the past waits for the next turn.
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

    /// The first deadline of the agents; now, if an input waits for one.
    pub(super) fn deadline(&self) -> Option<Time> {
        if self.inbox.is_empty() { self.deadlines.first().map(|(at, _)| *at) } else { Some(Time::ZERO) }
    }

    /// Whether more inputs wait than can be delivered in a turn or two.
    pub(super) fn is_crowded(&self) -> bool {
        self.inbox_bytes > INBOX_BYTES_CROWDED
    }

    /// Adds an input to the inbox. `false` if there is no room.
    pub(super) fn post(&mut self, to: Peer, waiting: Waiting) -> bool {
        let bytes = waiting.footprint_bytes();
        // Inputs of the host itself need no limit: each answers a request.
        if matches!(waiting, Waiting::Message { .. }) && self.inbox_bytes + bytes > INBOX_BYTES_MAX {
            return false;
        }
        self.inbox_bytes += bytes;
        self.inbox.push_back((to, waiting));
        true
    }

    /// Whether the first input in the inbox starts an agent.
    pub(super) fn starts_next(&self) -> bool {
        matches!(self.inbox.front(), Some((_, Waiting::Start)))
    }

    /// Takes the first input in the inbox.
    pub(super) fn next_waiting(&mut self) -> Option<(Peer, Waiting)> {
        let next = self.take_first();
        self.drop_void();
        next
    }
}

impl Waiting {
    fn footprint_bytes(&self) -> usize {
        let bytes = match self {
            Self::Start
            | Self::Discard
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

    use ovid_agent::effort::within;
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

    fn message(from: u32) -> Waiting {
        Waiting::Message { from: Peer(from), port: Port(0), bytes: Bytes::from_static(b"x") }
    }

    /// The receivers of all remaining inputs.
    fn rest(hosting: &mut Hosting) -> Vec<u32> {
        std::iter::from_fn(|| hosting.next_waiting()).map(|(to, _)| to.0).collect()
    }

    #[test]
    fn inputs_to_and_from_a_removed_agent_are_dropped() {
        let mut hosting = Hosting::default();
        for peer in (0..4).map(Peer) {
            hosting.insert(peer, idle());
        }
        for (to, from) in [(1, 0), (0, 1), (2, 3), (1, 2), (3, 1), (2, 0)] {
            assert!(hosting.post(Peer(to), message(from)));
        }
        hosting.remove(Peer(1));
        // Its successor of the same name gets what comes after that.
        hosting.insert(Peer(1), idle());
        hosting.post(Peer(1), Waiting::Start);
        hosting.post(Peer(0), message(1));
        assert!(!hosting.starts_next());
        assert_eq!(rest(&mut hosting), [2, 2, 1, 0]);
        assert_eq!((hosting.inbox_bytes, hosting.removed.len()), (0, 0));
        assert_eq!(hosting.deadline(), None);
    }

    #[test]
    fn an_inbox_with_only_void_entries_is_empty() {
        let mut hosting = Hosting::default();
        hosting.insert(Peer(0), idle());
        hosting.post(Peer(0), Waiting::Start);
        hosting.remove(Peer(0));
        assert_eq!((hosting.deadline(), hosting.inbox_bytes), (None, 0));
    }

    #[test]
    fn starting_and_removing_agents_takes_time_in_proportion_to_their_number() {
        let peers = || (0..50_000).map(Peer);
        let mut hosting = Hosting::default();
        within(Duration::from_secs(10), || {
            for peer in peers() {
                hosting.insert(peer, idle());
                hosting.post(peer, Waiting::Start);
            }
            for peer in peers() {
                hosting.remove(peer);
            }
        });
        assert!(rest(&mut hosting).is_empty());
    }
}
