//! The pool of clients that executes text commands in a front (the agent that routes requests to shards). A
//! [`Client`] has only one request in flight. If all control sessions shared one client, a request to a shard
//! that is down would block them all.
//!
//! **Invariant.** A control session keeps its client while it has pending commands, so its commands take
//! effect in order. It also keeps the client after a request with an unknown outcome. That request may still
//! arrive, and the store discards it only after a later request from the same client.

use ovid_agent::rng::Rng;
use ovid_agent::time::Time;
use ovid_agent::{Agent, Input, Outbox, Output, Session};

use super::{Client, ClientMessage, Requester, RetryPolicy, STORE};
use crate::message::KvsMessage;

/// Clients that are lent to sessions on the control port.
#[derive(Debug)]
pub(crate) struct ClientPool {
    slots: Vec<Slot>,
}

#[derive(Debug)]
struct Slot {
    client: Client,
    /// The session that used the client last.
    owner: Option<Session>,
    /// Whether the latest reply reported an unknown outcome.
    is_in_doubt: bool,
}

impl ClientPool {
    pub(crate) fn new(rng: Rng) -> Self {
        Self { slots: vec![Slot::new(rng)] }
    }

    /// The client for the next command of `session`.
    fn lend(&mut self, session: Session) -> &mut Slot {
        let own = self.slots.iter().position(|slot| slot.owner == Some(session));
        let free = || self.slots.iter().position(|slot| slot.client.jobs.is_empty() && !slot.is_in_doubt);
        let index = match own.or_else(free) {
            Some(index) => index,
            None if self.slots.len() < CLIENTS_MAX => {
                let rng = self.slots[0].client.rng.fork();
                self.slots.push(Slot::new(rng));
                self.slots.len() - 1
            }
            // The pool is full, so take over the least busy client. Its owner has probably disconnected, but
            // a front is not told when a session ends.
            None => {
                let load = |index: &usize| (self.slots[*index].client.jobs.len(), self.slots[*index].owner);
                (0..self.slots.len()).min_by_key(load).unwrap_or_default()
            }
        };
        self.slots[index].owner = Some(session);
        &mut self.slots[index]
    }
}

impl Slot {
    fn new(rng: Rng) -> Self {
        let client = Client::new(rng, RetryPolicy::default(), &[STORE.to_owned()]);
        Self { client, owner: None, is_in_doubt: false }
    }

    /// Calls `step` on the client, starts its next job, and passes on its outputs.
    fn run(
        &mut self,
        now: Time,
        out: &mut Outbox<ClientMessage>,
        step: impl FnOnce(&mut Client, &mut Outbox<ClientMessage>),
    ) {
        let mut own = Outbox::default();
        step(&mut self.client, &mut own);
        self.client.start_next(now, &mut own);
        for output in own.drain() {
            if let Output::Reply { parts, .. } = &output {
                self.is_in_doubt = parts.first().is_some_and(|line| line.starts_with(b"unknown "));
            }
            out.push(output);
        }
    }

    /// Whether `response` belongs to the store session of this client's request.
    fn awaits(&self, response: &KvsMessage) -> bool {
        self.client.attempt.as_ref().is_some_and(|attempt| nonce(&attempt.message) == nonce(response))
    }
}

impl Agent for ClientPool {
    type Msg = ClientMessage;

    fn handle(&mut self, now: Time, input: Input<'_, ClientMessage>, out: &mut Outbox<ClientMessage>) {
        match input {
            Input::Timeout => {
                for slot in &mut self.slots {
                    slot.run(now, out, |client, out| client.timeout(now, out));
                }
            }
            Input::Message { message: ClientMessage::Kvs(response), .. } => {
                if let Some(slot) = self.slots.iter_mut().find(|slot| slot.awaits(&response)) {
                    slot.run(now, out, |client, out| client.on_answer(now, response, out));
                }
            }
            Input::Commands { mut commands } => {
                if let Some(line) = commands.take() {
                    let request = commands.will_answer();
                    let slot = self.lend(request.session);
                    slot.run(now, out, |client, out| client.enqueue(Requester::Session(request), line, out));
                }
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        self.slots.iter().filter_map(|slot| slot.client.deadline()).min()
    }
}

fn nonce(message: &KvsMessage) -> Option<u64> {
    match message {
        KvsMessage::Open { nonce } => Some(*nonce),
        KvsMessage::Ask(ask) => Some(ask.session.nonce),
        KvsMessage::Opened { session } | KvsMessage::Answer { session, .. } => Some(session.nonce),
        KvsMessage::Divide { .. } => None,
    }
}

/// Twice the number of sessions that a box allows, so that a new session finds an idle client.
const CLIENTS_MAX: usize = 512;

#[cfg(test)]
mod tests {
    use ovid_agent::{Commands, Peer, Port, Request, Taken};

    use super::*;
    use crate::message::{Answer, Ask, ClientSession};

    /// A pool whose store opens sessions, and answers every request except those for the key `down`.
    struct Harness {
        pool: ClientPool,
        now: Time,
        asked: Vec<Ask>,
        replies: Vec<(u64, String)>,
    }

    impl Harness {
        fn new() -> Self {
            Self {
                pool: ClientPool::new(Rng::new(1)),
                now: Time::ZERO,
                asked: Vec::new(),
                replies: Vec::new(),
            }
        }

        fn input(&mut self, input: Input<'_, ClientMessage>) {
            let mut out = Outbox::default();
            self.pool.handle(self.now, input, &mut out);
            for output in out.drain() {
                let response = match output {
                    Output::Reply { to, parts } => {
                        self.replies.push((to.session.0, String::from_utf8(parts.concat()).expect("text")));
                        continue;
                    }
                    Output::Send { message: ClientMessage::Kvs(KvsMessage::Open { nonce }), .. } => {
                        KvsMessage::Opened { session: ClientSession { index: 1, nonce } }
                    }
                    Output::Send { message: ClientMessage::Kvs(KvsMessage::Ask(ask)), .. } => {
                        self.asked.push(ask.clone());
                        if ask.operation.key() == "down" {
                            continue;
                        }
                        KvsMessage::Answer { session: ask.session, number: ask.number, answer: Answer::Done }
                    }
                    other => panic!("not expected of a client: {other:?}"),
                };
                let message = ClientMessage::Kvs(response);
                self.input(Input::Message { from: Peer(0), port: Port::ANSWERS, message });
            }
        }

        fn command(&mut self, session: u64, line: &str) {
            let (region, taken) = (format!("{line}\n"), Taken::default());
            let request = Request { session: Session(session), number: 0 };
            self.input(Input::Commands { commands: Commands::new(region.as_bytes(), true, request, &taken) });
        }

        fn give_up(&mut self) {
            while let Some(deadline) = self.pool.deadline() {
                self.now = deadline;
                self.input(Input::Timeout);
            }
        }
    }

    #[test]
    fn a_session_waits_for_its_own_commands_but_not_for_those_of_others() {
        let mut harness = Harness::new();
        harness.command(1, "put down 1");
        harness.command(1, "put up 1");
        for session in 2..10 {
            harness.command(session, "put up 2");
        }
        assert_eq!(harness.replies, (2..10).map(|session| (session, "ok".to_owned())).collect::<Vec<_>>());
        assert_eq!(harness.pool.slots.len(), 2, "an idle client is reused");
        harness.give_up();
        assert!(harness.replies[8].1.starts_with("unknown ") && harness.replies[9] == (1, "ok".to_owned()));
    }

    #[test]
    fn a_session_keeps_its_client_after_an_unknown_outcome() {
        let mut harness = Harness::new();
        harness.command(1, "put down 1");
        harness.give_up();
        harness.command(2, "put down 2");
        harness.command(1, "put up 1");
        let (first, last) = (&harness.asked[0], &harness.asked[harness.asked.len() - 1]);
        assert_eq!((last.session, last.number, last.operation.key()), (first.session, 2, "up"));
    }

    #[test]
    fn the_number_of_clients_is_bounded() {
        let mut harness = Harness::new();
        for session in 0..=CLIENTS_MAX as u64 {
            harness.command(session, "put down 1");
        }
        assert_eq!(harness.pool.slots.len(), CLIENTS_MAX);
    }
}
