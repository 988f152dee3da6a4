//! The simulated users of a fault injection run. Each user has a thread, and one client for each of the
//! user's clusters.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU8, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

use ovid_agent::rng::Rng;
use ovid_agent::sorted::SortedMap;

use super::history::{History, InstanceId, MessageId};
use super::plan::{MESSAGE_BYTES_MAX, Person, Plan, TAGS, To};
use crate::blocking::{Answer, BlockingClient, ClientEvent, ClientOptions, MessageLocation, Recipient};
use crate::proto::{ConversationsRequest, ErrorCode, Route};
use crate::service::{ConversationId, Place, Sequence};

/// The state that all users share.
#[derive(Debug)]
pub(crate) struct SharedState {
    history: Mutex<History>,
    phase: AtomicU8,
    /// The number of users who have stopped sending and whose guests have all logged in again. A guest is an
    /// extra account that a user registered during the run.
    fetching: AtomicUsize,
    begun: Instant,
    /// The addresses that the clients of each cluster connect to.
    servers: Vec<Vec<SocketAddr>>,
    pub(super) plan: Arc<Plan>,
    /// The average time between two messages of a user.
    pace: Duration,
}

/// The phases of a run, for all users.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub(crate) enum Phase {
    /// Users send, read, log out and log in again.
    Work,
    /// Users only fetch their messages, in all their clusters.
    Fetch,
    /// The users' threads exit.
    End,
}

impl SharedState {
    pub(crate) fn new(plan: Arc<Plan>, servers: Vec<Vec<SocketAddr>>, rate: u32) -> Self {
        Self {
            history: Mutex::new(History::new(Arc::clone(&plan))),
            phase: AtomicU8::new(Phase::Work as u8),
            fetching: AtomicUsize::new(0),
            begun: Instant::now(),
            servers,
            plan,
            pace: Duration::from_secs(1) / rate.max(1),
        }
    }

    pub(crate) fn set(&self, phase: Phase) {
        self.phase.store(phase as u8, Ordering::Relaxed);
    }

    /// Whether all users have stopped sending and every message has been delivered.
    pub(crate) fn is_complete(&self) -> bool {
        self.fetching.load(Ordering::SeqCst) == self.plan.users.len() && self.history().missing(1).is_empty()
    }

    pub(crate) fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(crate) fn into_history(self) -> History {
        self.history.into_inner().unwrap_or_else(PoisonError::into_inner)
    }

    /// The time since the start of the run.
    pub(crate) fn at(&self) -> Duration {
        self.begun.elapsed()
    }

    /// Creates a client for a user, giving it the cluster's servers in random order.
    pub(super) fn client(
        &self,
        user: usize,
        cluster: usize,
        register: bool,
        rng: &mut Rng,
    ) -> BlockingClient {
        let Person { name, is_lazy, .. } = &self.plan.users[user];
        self.new_client(name, cluster, register, !is_lazy, rng)
    }

    fn new_client(
        &self,
        name: &str,
        cluster: usize,
        register: bool,
        acknowledges: bool,
        rng: &mut Rng,
    ) -> BlockingClient {
        let defaults = ClientOptions::new(name, PASSWORD, self.servers(cluster, rng));
        let log_in = if register { REGISTER_TIMEOUT } else { defaults.log_in };
        BlockingClient::new(ClientOptions { register, acknowledges, log_in, ..defaults }, rng.fork())
    }

    fn servers(&self, cluster: usize, rng: &mut Rng) -> Vec<SocketAddr> {
        let mut servers = self.servers[cluster].clone();
        rng.shuffle(&mut servers);
        servers
    }

    fn is(&self, phase: Phase) -> bool {
        self.phase.load(Ordering::Relaxed) == phase as u8
    }
}

/// A simulated user, running on its own thread.
#[derive(Debug)]
pub(crate) struct User {
    number: usize,
    shared: Arc<SharedState>,
    rng: Rng,
    /// One client for each cluster of the user.
    clients: Vec<UserClient>,
    /// The index of the client that is in use.
    at: usize,
    /// The extra accounts that this user registered during the run, with their clusters.
    guests: Vec<(String, usize)>,
}

/// A user's client in one cluster.
#[derive(Debug)]
struct UserClient {
    cluster: usize,
    instance: InstanceId,
    chat: BlockingClient,
    /// In-flight messages, by the client's ticket.
    tickets: SortedMap<u64, MessageId>,
    /// The last unacknowledged message of each conversation.
    unread: SortedMap<ConversationId, MessageLocation>,
    /// The time at which the client last requested its user's read marks.
    asked_at: Option<Instant>,
}

impl User {
    /// Creates a user who connects to the first of their clusters.
    pub(crate) fn new(number: usize, shared: &Arc<SharedState>, mut rng: Rng) -> Self {
        let clusters = shared.plan.users[number].clusters.clone();
        let clients = clusters.iter().map(|&cluster| {
            let mut connection = UserClient::begin(number, cluster, shared, &mut rng);
            if cluster != clusters[0] {
                connection.chat.disconnect();
            }
            connection
        });
        let clients = clients.collect();
        Self { number, shared: Arc::clone(shared), rng, clients, at: 0, guests: Vec::new() }
    }

    /// Runs the user through all phases.
    pub(crate) fn run(mut self) {
        let shared = Arc::clone(&self.shared);
        let mut leave_at = Instant::now() + self.rng.duration(Duration::ZERO, VISIT_MAX);
        while shared.is(Phase::Work) {
            let pause = self.rng.duration(Duration::ZERO, shared.pace * 2);
            self.handle_events(pause);
            // Acknowledge rarely, so that a client crash causes many redeliveries.
            if self.rng.below(READS_ONE_IN) == 0 {
                self.clients[self.at].read();
            }
            if Instant::now() >= leave_at {
                self.leave();
                leave_at = Instant::now() + self.rng.duration(VISIT_MIN, VISIT_MAX);
            }
            self.write();
        }
        for connection in &mut self.clients {
            if !connection.chat.client().is_logged_in() {
                let servers = shared.servers(connection.cluster, &mut self.rng);
                connection.chat.connect(&servers);
            }
        }
        let mut guests = Guests::new(std::mem::take(&mut self.guests));
        let mut waits = true;
        while !shared.is(Phase::End) {
            for connection in &mut self.clients {
                connection.fetch(&shared);
            }
            if waits && guests.have_returned(&shared, &mut self.rng) {
                waits = false;
                shared.fetching.fetch_add(1, Ordering::SeqCst);
            }
        }
        guests.report_missing(&shared);
    }

    /// Handles events until `duration` has passed.
    fn handle_events(&mut self, duration: Duration) {
        let until = Instant::now() + duration;
        let connection = &mut self.clients[self.at];
        loop {
            let left = until.saturating_duration_since(Instant::now());
            match connection.chat.next(left) {
                Some(event) => connection.record_event(event, &self.shared),
                None if left.is_zero() => return,
                None => {}
            }
        }
    }

    /// Ends the user's current session. The user then logs in again in the same cluster, in the other
    /// cluster, or with a new client instance. Occasionally the user stays logged in and registers a guest
    /// instead.
    fn leave(&mut self) {
        let shared = Arc::clone(&self.shared);
        let what = self.rng.below(10);
        if what == 9 && self.guests.len() < GUESTS_MAX {
            return self.register_guest();
        }
        let connection = &mut self.clients[self.at];
        while let Some(event) = connection.chat.next_queued() {
            connection.record_event(event, &shared);
        }
        if what < 2 {
            // Simulate a crash: the client neither logs out nor keeps its state.
            shared.history().crash_client(connection.instance);
            *connection = UserClient::begin(self.number, connection.cluster, &shared, &mut self.rng);
            return;
        }
        let moves = what < 6 && self.clients.len() > 1;
        let connection = &mut self.clients[self.at];
        connection.chat.disconnect();
        while let Some(event) = connection.chat.next_queued() {
            connection.record_event(event, &shared);
        }
        shared.history().left(shared.at(), connection.instance, moves);
        let away = if self.rng.below(20) == 0 { AWAY_LONG_MAX } else { AWAY_MAX };
        let until = Instant::now() + self.rng.duration(Duration::ZERO, away);
        while shared.is(Phase::Work) && Instant::now() < until {
            thread::sleep(STEP.min(until.saturating_duration_since(Instant::now())));
        }
        if moves {
            self.at = (self.at + 1) % self.clients.len();
        }
        let connection = &mut self.clients[self.at];
        // Either log in to any server with the password, or return to the previous server with the session
        // token.
        let servers = if self.rng.below(2) == 0 {
            shared.servers(connection.cluster, &mut self.rng)
        } else {
            Vec::new()
        };
        connection.chat.connect(&servers);
    }

    /// Registers a new user during the run.
    fn register_guest(&mut self) {
        let cluster = self.clients[self.at].cluster;
        let name = format!("guest-{}-{}", self.number + 1, self.guests.len() + 1);
        let mut chat = self.shared.new_client(&name, cluster, true, true, &mut self.rng);
        while self.shared.is(Phase::Work) {
            match chat.next(STEP) {
                Some(ClientEvent::LoggedIn { .. }) => return self.guests.push((name, cluster)),
                Some(ClientEvent::LogInFailed { why }) => {
                    return self
                        .shared
                        .history()
                        .add_violation(format!("{name} cannot be registered in {}: {why}", TAGS[cluster]));
                }
                _ => {}
            }
        }
    }

    /// Sends a message, unless too many are in flight.
    fn write(&mut self) {
        let (to, bytes) = self.draw();
        let connection = &mut self.clients[self.at];
        if connection.chat.client().waiting() >= WAITING_MAX {
            return;
        }
        let (id, text) = self.shared.history().send(self.shared.at(), connection.instance, to, bytes);
        let name = self.shared.plan.name(to).to_owned();
        let to = if matches!(to, To::Group(_)) { Recipient::Group(name) } else { Recipient::User(name) };
        connection.tickets.insert(connection.chat.send(to, text), id);
    }

    /// Picks a random recipient and length for a message. Most choices are valid, but a few are invalid on
    /// purpose, so that the server must reject them.
    fn draw(&mut self) -> (To, usize) {
        let (plan, cluster) = (&self.shared.plan, self.clients[self.at].cluster);
        let is_long = self.rng.below(100) == 0;
        let bytes =
            if is_long { 1000 + self.rng.index(MESSAGE_BYTES_MAX - 1000) } else { 20 + self.rng.index(180) };
        let belongs = |to: &To| {
            plan.refusal(self.number, cluster, *to, bytes).is_none() && !plan.is_elsewhere(cluster, *to)
        };
        let groups = (0..plan.groups.len()).map(To::Group);
        let users = (0..plan.users.len()).filter(|user| *user != self.number).map(To::User);
        let (all, bytes): (Vec<To>, usize) = match self.rng.below(100) {
            0..55 => (users.filter(belongs).collect(), bytes),
            // Send to one of the user's groups, or to another user if there is no such group.
            55..95 => {
                let own: Vec<To> = groups.filter(belongs).collect();
                (if own.is_empty() { users.filter(belongs).collect() } else { own }, bytes)
            }
            95..98 => (groups.chain(users).filter(|to| !belongs(to)).collect(), bytes),
            98 => (users.filter(belongs).collect(), MESSAGE_BYTES_MAX + 1),
            _ => (Vec::new(), bytes),
        };
        (self.rng.pick(&all).copied().unwrap_or(To::Nobody), bytes)
    }
}

/// The guests of one user. At the end they log in again one by one, to check that no registration was lost.
struct Guests {
    waiting: Vec<(String, usize)>,
    /// The client of the guest who is currently logging in.
    client: Option<BlockingClient>,
}

impl Guests {
    fn new(waiting: Vec<(String, usize)>) -> Self {
        Self { waiting, client: None }
    }

    /// Waits briefly for the current log-in, and returns whether all guests have logged in.
    fn have_returned(&mut self, shared: &SharedState, rng: &mut Rng) -> bool {
        let Some((name, cluster)) = self.waiting.last() else { return true };
        let chat = self.client.get_or_insert_with(|| shared.new_client(name, *cluster, false, true, rng));
        match chat.next(STEP) {
            Some(ClientEvent::LoggedIn { .. }) => shared.history().guest_returned(),
            Some(ClientEvent::LogInFailed { why }) => {
                shared.history().add_violation(log_in_failure(name, *cluster, &why));
            }
            _ => return false,
        }
        self.waiting.pop();
        self.client = None;
        self.waiting.is_empty()
    }

    /// Records a violation for each guest who could not log in.
    fn report_missing(self, shared: &SharedState) {
        for (name, cluster) in self.waiting {
            shared.history().add_violation(log_in_failure(&name, cluster, "there is no answer"));
        }
    }
}

fn log_in_failure(name: &str, cluster: usize, why: &str) -> String {
    format!("{name}, who was registered in {}, cannot log in: {why}", TAGS[cluster])
}

impl UserClient {
    /// Starts a new client instance.
    fn begin(user: usize, cluster: usize, shared: &SharedState, rng: &mut Rng) -> Self {
        let instance = shared.history().start_client(user, cluster);
        let chat = shared.client(user, cluster, false, rng);
        Self { cluster, instance, chat, tickets: SortedMap::new(), unread: SortedMap::new(), asked_at: None }
    }

    /// Handles events until the connection is briefly idle, acknowledges messages, and periodically requests
    /// the user's read marks.
    fn fetch(&mut self, shared: &SharedState) {
        while let Some(event) = self.chat.next(STEP) {
            self.record_event(event, shared);
        }
        self.read();
        if self.chat.client().is_logged_in()
            && self.asked_at.is_none_or(|at| at.elapsed() > READ_MARK_POLL_INTERVAL)
        {
            self.asked_at = Some(Instant::now());
            let conversations_request = Some(ConversationsRequest {});
            self.chat.ask(Route { conversations_request, ..Route::default() });
        }
    }

    /// Acknowledges all received messages.
    fn read(&mut self) {
        for location in std::mem::take(&mut self.unread).into_values() {
            self.chat.acknowledge(&location);
        }
    }

    /// Records an event.
    fn record_event(&mut self, event: ClientEvent, shared: &SharedState) {
        let (at, instance) = (shared.at(), self.instance);
        let mut history = shared.history();
        match event {
            ClientEvent::LoggedIn { .. } => history.logged_in(at, instance),
            ClientEvent::Disconnected => history.disconnected(at, instance),
            ClientEvent::LogInFailed { why } => {
                history.add_violation(format!("a user of {} cannot log in: {why}", TAGS[self.cluster]));
                drop(history);
                thread::sleep(LOG_IN_RETRY_DELAY);
                self.chat.connect(&[]);
            }
            ClientEvent::Accepted { ticket, place } => {
                if let Some(id) = self.tickets.remove(&ticket) {
                    history.accepted(at, id, place);
                }
            }
            ClientEvent::Refused { ticket, code, why } => match self.tickets.remove(&ticket) {
                None => {}
                Some(_) if code == ErrorCode::ClientForgotten => {
                    history.add_violation(format!("{} has forgotten a client", TAGS[self.cluster]));
                }
                Some(id) => history.refused(at, id, code, &why),
            },
            ClientEvent::Message { location, message } => {
                history.received(instance, location.place, &message);
                self.unread.insert(location.place.conversation, location);
            }
            ClientEvent::ReadBy { user, upto } => history.received_read_mark(instance, &user, upto),
            ClientEvent::Answer { answer: Answer::Conversations(entries), .. } => {
                for entry in entries {
                    let conversation = ConversationId(entry.conversation);
                    history.own_read_mark(instance, Place { conversation, sequence: Sequence(entry.read) });
                }
            }
            ClientEvent::Answer { .. } | ClientEvent::Presence { .. } => {}
        }
    }
}

/// The password of all users.
const PASSWORD: &str = "open sesame";
/// The timeout for registering a user while the servers are still starting.
const REGISTER_TIMEOUT: Duration = Duration::from_secs(15);
const LOG_IN_RETRY_DELAY: Duration = Duration::from_millis(500);
/// The minimum time that a user stays logged in. The next three constants limit how long a user stays logged
/// in, stays away normally, and stays away during a long absence.
const VISIT_MIN: Duration = Duration::from_secs(1);
const VISIT_MAX: Duration = Duration::from_secs(10);
const AWAY_MAX: Duration = Duration::from_secs(2);
const AWAY_LONG_MAX: Duration = Duration::from_secs(30);
/// The maximum number of guests that one user registers.
const GUESTS_MAX: usize = 8;
/// Before each send, a user acknowledges received messages with probability `1 / READS_ONE_IN`.
const READS_ONE_IN: u64 = 50;
/// The maximum number of messages in flight per user.
const WAITING_MAX: usize = 64;
const STEP: Duration = Duration::from_millis(20);
const READ_MARK_POLL_INTERVAL: Duration = Duration::from_millis(500);
