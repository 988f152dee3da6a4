//! The queue of HTTP reads.
//!
//! **Problem.** A response that lists thousands of instances takes milliseconds to compute, and one change
//! can wake thousands of blocking queries. The same event loop answers probes and DNS queries, and a member
//! that answers no probe for two seconds is declared dead.
//!
//! **Solution.** The daemon computes one response per turn of the event loop, and sends it to all clients
//! that are waiting for it. URL paths are served round-robin, so many queries for one service do not hold up
//! other requests.
//!
//! **Invariant.** A request never gets a response that was computed before the request arrived, so clients
//! read their own writes.
//!
//! The queue needs no limit of its own, because each HTTP port limits its open requests.

use std::collections::VecDeque;
use std::time::Duration;

use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest};

#[derive(Debug, Default)]
pub(super) struct Reads {
    /// The paths with waiting requests, in the order of their next turns.
    turns: VecDeque<String>,
    paths: SortedMap<String, Queries>,
    /// The path and the query of each waiting request.
    targets: SortedMap<Exchange, (String, Query)>,
    next_at: Time,
}

/// What a response depends on, apart from the path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Query {
    text: String,
    /// With ACLs, the id of the client's token.
    user: Option<String>,
}

/// The waiting requests for one path, grouped by query.
#[derive(Debug, Default)]
struct Queries {
    /// The groups by arrival number, which makes the oldest group the first.
    order: SortedMap<u64, Query>,
    groups: SortedMap<Query, (u64, SortedSet<Exchange>)>,
    arrivals: u64,
}

/// The parameters that do not affect a response. Requests that differ only in these parameters share one
/// response.
const IGNORED: [&str; 5] = ["index", "wait", "stale", "consistent", "token"];
/// The pause after each response. Even the shortest pause makes the event loop poll its sockets before the
/// next response is computed.
const PAUSE: Duration = Duration::from_micros(1);

impl Reads {
    pub(super) fn push(&mut self, now: Time, exchange: Exchange, request: &HttpRequest) {
        let is_relevant = |pair: &&str| !IGNORED.contains(&pair.split_once('=').map_or(*pair, |pair| pair.0));
        let text = request.query.split('&').filter(is_relevant).collect::<Vec<_>>().join("&");
        let query = Query { text, user: request.user.clone() };
        if self.turns.is_empty() {
            self.next_at = now;
        }
        let queries = self.paths.entry(request.path.clone()).or_insert_with(|| {
            self.turns.push_back(request.path.clone());
            Queries::default()
        });
        let (_, exchanges) = queries.groups.entry(query.clone()).or_insert_with(|| {
            queries.arrivals += 1;
            queries.order.insert(queries.arrivals, query.clone());
            (queries.arrivals, SortedSet::new())
        });
        exchanges.insert(exchange);
        self.targets.insert(exchange, (request.path.clone(), query));
    }

    /// Removes the request whose turn it is, together with all clients that wait for its response.
    pub(super) fn pop(&mut self, now: Time) -> Option<(HttpRequest, SortedSet<Exchange>)> {
        let path = self.turns.pop_front()?;
        let queries = self.paths.get_mut(&path).expect("each turn has a path");
        let (_, query) = queries.order.pop_first().expect("empty paths are removed");
        let (_, exchanges) = queries.groups.remove(&query).expect("each query has a group");
        if queries.groups.is_empty() {
            self.paths.remove(&path);
        } else {
            self.turns.push_back(path.clone());
        }
        for exchange in &exchanges {
            self.targets.remove(exchange);
        }
        self.next_at = now + PAUSE;
        Some((
            HttpRequest { path, query: query.text, user: query.user, ..HttpRequest::new("GET", "/") },
            exchanges,
        ))
    }

    /// Drops the request of a client that has disconnected.
    pub(super) fn forget(&mut self, exchange: Exchange) {
        let Some((path, query)) = self.targets.remove(&exchange) else { return };
        let queries = self.paths.get_mut(&path).expect("the request is queued");
        let (arrival, exchanges) = queries.groups.get_mut(&query).expect("the request is queued");
        exchanges.remove(&exchange);
        if exchanges.is_empty() {
            queries.order.remove(arrival);
            queries.groups.remove(&query);
        }
        if queries.groups.is_empty() {
            self.paths.remove(&path);
            self.turns.retain(|other| *other != path);
        }
    }

    /// When to call [`Reads::pop`] next.
    pub(super) fn deadline(&self) -> Option<Time> {
        (!self.turns.is_empty()).then_some(self.next_at)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn queue(targets: &[&str]) -> Reads {
        let mut reads = Reads::default();
        for (number, target) in (0..).zip(targets) {
            reads.push(Time::ZERO, Exchange(number), &HttpRequest::new("GET", target));
        }
        reads
    }

    fn drain(reads: &mut Reads) -> Vec<String> {
        let shown = |(request, exchanges): (HttpRequest, SortedSet<Exchange>)| {
            let numbers: Vec<u64> = exchanges.iter().map(|exchange| exchange.0).collect();
            format!("{}?{} {numbers:?}", request.path, request.query)
        };
        std::iter::from_fn(|| reads.pop(Time::ZERO)).map(shown).collect()
    }

    #[test]
    fn equal_requests_share_a_response_and_paths_take_turns() {
        let mut reads =
            queue(&["/a?tag=z&index=7", "/a?tag=y", "/a?wait=1s&tag=z&stale", "/a?indexed", "/b"]);
        assert_eq!(drain(&mut reads), ["/a?tag=z [0, 2]", "/b? [4]", "/a?tag=y [1]", "/a?indexed [3]"]);
        assert_eq!(reads.deadline(), None);
    }

    #[test]
    fn clients_that_disconnect_leave_nothing_behind() {
        let mut reads = queue(&["/a", "/a", "/a?x", "/b"]);
        for number in [0, 2, 3, 9] {
            reads.forget(Exchange(number));
        }
        assert_eq!(drain(&mut reads), ["/a? [1]"]);
        assert!(reads.paths.is_empty() && reads.targets.is_empty());
    }
}
