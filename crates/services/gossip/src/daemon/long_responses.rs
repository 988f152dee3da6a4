//! The HTTP responses that take several turns of the event loop to list, filter or indent. They take turns.

use std::collections::VecDeque;

use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpResponse, Outbox};

use super::consul::indenter::Indenter;
use super::consul::listing::Listing;
use super::quorum::Sieve;
use super::quorum::packet::Local;

#[derive(Default)]
pub(super) struct LongResponses {
    queue: VecDeque<LongResponse>,
    next_at: Time,
}

pub(super) struct LongResponse {
    pub(super) exchanges: Vec<Exchange>,
    pub(super) response: HttpResponse,
    /// Produces the body, which then passes through the indenter.
    pub(super) body: Option<Body>,
    pub(super) indenter: Option<Indenter>,
}

pub(super) enum Body {
    Listing(Box<Listing>),
    Sieve(Sieve),
}

impl LongResponses {
    pub(super) fn push(&mut self, now: Time, response: LongResponse) {
        self.next_at = now;
        self.queue.push_back(response);
    }

    /// Whether further listings have to wait. Each holds its body so far in memory.
    pub(super) fn is_full(&self) -> bool {
        self.queue.iter().filter(|it| matches!(it.body, Some(Body::Listing(_)))).count() >= LISTINGS_MAX
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.queue.is_empty()).then_some(self.next_at)
    }

    pub(super) fn advance(&mut self, out: &mut Outbox<Local>) {
        let Some(mut long) = self.queue.pop_front() else { return };
        if let Some(body) = &mut long.body {
            let is_done = match body {
                Body::Listing(listing) => {
                    listing.advance().map(|body| body.map(|body| long.response.body = body).is_some())
                }
                Body::Sieve(sieve) => sieve.advance(&mut long.response),
            };
            match is_done {
                Ok(false) => {}
                Ok(true) if long.response.body.is_empty() => (long.body, long.indenter) = (None, None),
                Ok(true) => long.body = None,
                Err(refusal) => (long.response, long.body, long.indenter) = (refusal, None, None),
            }
        } else if let Some(mut indenter) = long.indenter.take() {
            let body = &mut long.response.body;
            indenter.add(&body.split_to(body.len().min(INDENTED_BYTES_PER_TURN)));
            if body.is_empty() {
                *body = indenter.finish().into();
            } else {
                long.indenter = Some(indenter);
            }
        }
        if long.body.is_some() || long.indenter.is_some() {
            return self.queue.push_back(long);
        }
        for exchange in long.exchanges {
            out.respond(exchange, long.response.clone());
        }
    }
}

const LISTINGS_MAX: usize = 8;
const INDENTED_BYTES_PER_TURN: usize = 512 * 1024;
