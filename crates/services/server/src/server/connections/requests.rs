//! The agents' pending work: computations that they wait for, and HTTP requests that they have to answer.

use ovid_agent::{Exchange, HttpResponse, Peer};

use super::Connections;
use crate::server::outputs::{Action, Outputs, WorkId};

impl Connections {
    /// Sets the starting point for HTTP request ids. It must be random, because agents store the ids in logs,
    /// where they must not collide with ids from other servers or earlier runs.
    pub(in crate::server) fn number_exchanges_from(&mut self, first: u64) {
        self.last_exchange = Exchange(first);
    }

    /// Registers an agent's background computation.
    pub(in crate::server) fn start_work(&mut self, agent: Peer, token: u64) -> WorkId {
        self.works_used += 1;
        let id = WorkId(self.works_used);
        self.works.insert(id, (agent, token));
        id
    }

    /// Removes a computation. Returns its agent and token.
    pub(in crate::server) fn finish_work(&mut self, id: WorkId) -> Option<(Peer, u64)> {
        self.works.remove(&id)
    }

    /// Registers an HTTP request for an agent.
    pub(in crate::server) fn start_exchange(&mut self, agent: Peer) -> Exchange {
        let exchange = self.new_exchange();
        self.exchanges.insert(exchange, agent);
        exchange
    }

    /// Allocates an id for an HTTP request.
    pub(in crate::server) fn new_exchange(&mut self) -> Exchange {
        self.last_exchange = Exchange(self.last_exchange.0.wrapping_add(1));
        self.last_exchange
    }

    /// Whether the agent has yet to answer this HTTP request.
    pub(in crate::server) fn owes(&self, agent: Peer, exchange: Exchange) -> bool {
        self.exchanges.get(&exchange) == Some(&agent)
    }

    /// Removes an HTTP request. Returns its agent.
    pub(in crate::server) fn finish_exchange(&mut self, exchange: Exchange) -> Option<Peer> {
        self.exchanges.remove(&exchange)
    }

    /// Forgets a removed agent's computations, and answers its HTTP requests with 503.
    pub(super) fn forget_requests(&mut self, agent: Peer, out: &mut Outputs) {
        self.works.retain(|_, (whose, _)| *whose != agent);
        let theirs = |(_, whose): &(&Exchange, &Peer)| **whose == agent;
        let exchanges: Vec<Exchange> =
            self.exchanges.iter().filter(theirs).map(|(exchange, _)| *exchange).collect();
        for exchange in exchanges {
            self.exchanges.remove(&exchange);
            out.act(Action::Respond {
                to: exchange,
                response: HttpResponse::error(503, "the agent is no longer on this server"),
            });
        }
    }
}
