//! A property test of the client under random connection faults, against a simulated cluster that checks
//! message numbers like a real one.

use std::collections::VecDeque;

use ovid_agent::rng::{Probability, Rng};
use ovid_agent::sorted::SortedMap;
use proptest::prelude::*;

use super::{Harness, answer, push};
use crate::proto::{ErrorCode, Route, Welcome, route};
use crate::service::client::{ClientEvent, Link};

/// A cluster as one client sees it, with one connection at a time.
#[derive(Default)]
struct Cluster {
    /// The accepted messages, and the next number of each client instance.
    accepted: Vec<String>,
    expected: SortedMap<Vec<u8>, u64>,
    /// The number of messages that others have sent to the user.
    inbox: u64,
    /// The client instance on the current connection, and the last message pushed on it.
    client: Option<Vec<u8>>,
    pushed: u64,
    to_server: VecDeque<Route>,
    to_client: VecDeque<Route>,
}

impl Cluster {
    fn take(&mut self, route: &Route, injected_error: Option<ErrorCode>) {
        if let Some(login) = &route.login {
            let instance = login.client.clone().expect("an instance").to_vec();
            let expected = Some(*self.expected.entry(instance.clone()).or_insert(1));
            self.pushed = login.have.first().map_or(0, |have| have.sequence);
            self.client = Some(instance);
            let welcome = Welcome { expected, ..Welcome::default() };
            return self.to_client.push_back(Route { welcome: Some(welcome), ..answer(route.id, None) });
        }
        let Some(route::Payload::Message(message)) = &route.payload else { return };
        let expected = self.expected.get_mut(self.client.as_ref().expect("logged in")).expect("known");
        let number = message.number.expect("a number");
        let code = match injected_error {
            // Accept the message, but respond with "unknown".
            Some(ErrorCode::Unknown) if number == *expected => {
                *expected += 1;
                self.accepted.push(message.payload.clone());
                injected_error
            }
            Some(_) => injected_error,
            None if number > *expected => Some(ErrorCode::OutOfOrder),
            None if number < *expected => None,
            None => {
                *expected += 1;
                self.accepted.push(message.payload.clone());
                None
            }
        };
        self.to_client.push_back(answer(route.id, code));
    }

    fn push_some(&mut self, rng: &mut Rng) {
        // Sometimes resend messages that the client already has.
        let from =
            if rng.chance(Probability::percent(10)) { self.pushed.saturating_sub(2) } else { self.pushed };
        for sequence in from + 1..=self.inbox {
            self.to_client.push_back(push(sequence, &sequence.to_string()));
        }
        self.pushed = self.inbox;
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(150))]

    #[test]
    fn every_message_is_accepted_and_reported_once_whatever_breaks(seed: u64) {
        let mut rng = Rng::new(seed);
        let mut harness = Harness::with_servers(3);
        let mut cluster = Cluster::default();
        let (mut sent, mut delivered, mut accepted) = (Vec::new(), Vec::new(), Vec::new());
        harness.client.connect(harness.now, &[]);
        let mut steps = 0;
        loop {
            steps += 1;
            prop_assert!(steps < 20_000, "the run does not terminate: {:?}", harness.client);
            harness.collect_outputs();
            cluster.to_server.extend(harness.sent.drain(..));
            for event in harness.events.drain(..) {
                match event {
                    ClientEvent::Accepted { ticket, .. } => accepted.push(ticket),
                    ClientEvent::Message { location, .. } => delivered.push(location.place.sequence.0),
                    ClientEvent::Refused { .. } => prop_assert!(false, "nothing was refused"),
                    _ => {}
                }
            }
            let is_calm = steps > 600;
            if is_calm && harness.client.waiting() == 0 && delivered.len() as u64 == cluster.inbox {
                break;
            }
            match rng.below(if is_calm { 60 } else { 100 }) {
                0..20 => {
                    if let Some(route) = cluster.to_server.pop_front() {
                        let errors = [ErrorCode::Busy, ErrorCode::Unknown];
                        let injected_error = rng.chance(Probability::percent(10)).then(|| errors[rng.index(2)]);
                        cluster.take(&route, injected_error.filter(|_| !is_calm));
                    }
                }
                20..40 => {
                    let is_open = !matches!(harness.client.link, Link::Dialling { .. } | Link::Waiting { .. });
                    if let Some(route) = cluster.to_client.pop_front().filter(|_| is_open) {
                        harness.receive(&route);
                    }
                }
                40..45 => {
                    let ms = rng.below(300);
                    harness.wait(ms);
                }
                45..55 if matches!(harness.client.link, Link::Dialling { .. }) => {
                    let (to_server, to_client) = Default::default();
                    cluster = Cluster { client: None, to_server, to_client, ..cluster };
                    harness.open();
                }
                55..60 if cluster.client.is_some() => cluster.push_some(&mut rng),
                60..80 => {
                    let text = sent.len().to_string();
                    harness.send(&text);
                    sent.push(text);
                }
                80..90 => cluster.inbox += 1,
                90..93 => harness.break_link(),
                _ => {}
            }
        }
        prop_assert_eq!(&cluster.accepted, &sent, "each once, in order");
        // Sort first: if an accepted message gets the response "unknown", its acceptance is reported only
        // after a retransmission, and so possibly after later messages.
        accepted.sort_unstable();
        prop_assert_eq!(accepted, (1..=sent.len() as u64).collect::<Vec<_>>());
        prop_assert_eq!(delivered, (1..=cluster.inbox).collect::<Vec<_>>());
    }
}
