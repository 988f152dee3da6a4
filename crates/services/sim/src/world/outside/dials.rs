//! Outgoing connection attempts (dials), which succeed, are refused, or time out.

use std::net::SocketAddr;
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_agent::{Agent, Opening, Peer, Stream};
use ovid_trace::What;

use super::pipes::End;
use super::ports::{Entrance, Kind};
use super::{DIAL_TIMEOUT, PendingEvent};
use crate::FailureModel;
use crate::world::{Event, World, mark};

/// An agent's connection attempt.
#[derive(Clone, Copy, Debug)]
pub(super) struct Dial {
    pub(super) from: Peer,
    /// The dialler's address as the other side sees it.
    from_address: SocketAddr,
    token: u64,
    to: SocketAddr,
    stream: Stream,
    gives_up: Time,
}

/// The outcome of a dial, given the current state of the network.
enum DialOutcome {
    /// An agent is listening. The fields are that agent and its end of the new connection.
    Port(Peer, Box<End>),
    /// The connection is refused, with the reason.
    Refused(&'static str),
    /// There is no answer.
    Silence,
}

impl<A: Agent> World<A> {
    pub(super) fn dial(&mut self, from: Peer, token: u64, to: SocketAddr, stream: Stream) {
        self.digest(mark::DIAL, from, token);
        self.trace_event(from, |_| What::Note { text: format!("dials {to}") });
        let from_address =
            SocketAddr::new(self.address(from), self.endpoint(from).choose_port(Kind::Connections));
        let gives_up = self.now + DIAL_TIMEOUT;
        let number = self.outside.dials_made;
        self.outside.dials_made = number.wrapping_add(1);
        let dial = Dial { from, from_address, token, to, stream, gives_up };
        self.outside.dials.insert(number, dial);
        let after = self.settings.connecting.draw(&mut self.outside.rng);
        self.push(self.now + after, Event::Dial { dial: number });
    }

    pub(in crate::world) fn dial_due(&mut self, number: u32) {
        let Some(&dial) = self.outside.dials.get(&number) else { return };
        if self.hold(dial.from, Event::Dial { dial: number }) {
            return;
        }
        match self.reach(&dial) {
            DialOutcome::Silence if self.now < dial.gives_up => {
                let again = (self.now + REDIAL_INTERVAL).min(dial.gives_up);
                return self.push(again, Event::Dial { dial: number });
            }
            DialOutcome::Silence => {
                self.queue_event(
                    dial.from,
                    PendingEvent::Unreachable { token: dial.token, why: "nobody answers" },
                );
            }
            DialOutcome::Refused(why) => {
                self.queue_event(dial.from, PendingEvent::Unreachable { token: dial.token, why });
            }
            DialOutcome::Port(to, end) => self.connect_pipe(&dial, to, *end),
        }
        self.outside.dials.remove(&number);
    }

    fn reach(&self, dial: &Dial) -> DialOutcome {
        let Some(to) = self.agent_at(dial.from, dial.to.ip()) else { return DialOutcome::Silence };
        if self.partitions.between(dial.from, to) || self.partitions.between(to, dial.from) {
            return DialOutcome::Silence;
        }
        if self.nodes.get(to.index()).is_some_and(|node| node.agent.is_none()) {
            // Under the `rst` failure model, only the process is dead and its machine refuses the connection.
            // Under the `send` model, the machine is dead too, so nothing answers.
            return match self.settings.failure_model {
                FailureModel::Rst => DialOutcome::Refused("connection refused"),
                FailureModel::Send => DialOutcome::Silence,
            };
        }
        let entrance = self.outside.endpoints.get(&to).and_then(|endpoint| endpoint.entrance(dial.to));
        let Some(entrance) = entrance else { return DialOutcome::Refused("connection refused") };
        let (tls, end) = match entrance {
            Entrance::Port(id, stream) => (stream.tls, End::new(to, Opening::Accepted(id), stream.framing)),
            Entrance::Shared { tls } => (tls, End::unnamed(to, dial.to, dial.from_address)),
        };
        if tls != dial.stream.tls {
            return DialOutcome::Refused("one side wants the connection encrypted, and the other does not");
        }
        DialOutcome::Port(to, Box::new(end))
    }

    fn connect_pipe(&mut self, dial: &Dial, to: Peer, accepting: End) {
        let (by, is_named) = (accepting.by, accepting.naming.is_none());
        let dialling = End::new(dial.from, Opening::Dialled(dial.token), dial.stream.framing);
        let [dialler, acceptor] = self.outside.pipes.insert([dialling, accepting], self.now);
        let (from, from_address) = (dial.from, dial.from_address);
        if is_named {
            let event = PendingEvent::Opened { conn: acceptor, by, peer: from_address, other: from };
            self.queue_event(to, event);
        }
        let by = Opening::Dialled(dial.token);
        self.queue_event(from, PendingEvent::Opened { conn: dialler, by, peer: dial.to, other: to });
    }
}

/// The interval between attempts while there is no answer.
const REDIAL_INTERVAL: Duration = Duration::from_secs(1);
