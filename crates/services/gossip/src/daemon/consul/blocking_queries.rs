//! Consul's blocking queries: requests that are held until their result changes.
//!
//! Each query watches a topic, which is one part of the service directory. A topic's index increases whenever
//! the topic changes. Clients see that index, except with events ([`index_of`]).

use bytes::Bytes;
use ovid_agent::sorted::{SortedMap, SortedSet};
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse};

use super::super::acl::Rights;
use super::super::directory::{Directory, Topic};
use super::{index_of, refused};

/// The maximum number of pending blocking queries. Further queries are rejected.
pub(crate) const WAITING_MAX: usize = 4096;

#[derive(Debug, Default)]
pub(super) struct BlockingQueries {
    requests: SortedMap<Exchange, BlockingQuery>,
    by_time: SortedSet<(Time, Exchange)>,
    /// The pending queries, each with the index that its client has seen. They are sorted by topic, so that
    /// each topic's current index is looked up only once.
    by_topic: SortedSet<(Topic, u64, Exchange)>,
    /// The index of [`Topic::Events`] at the time when the queries were last checked.
    events_seen: u64,
    /// The directory's index at the time when the queries were last checked.
    seen: u64,
}

#[derive(Debug)]
struct BlockingQuery {
    until: Time,
    topic: Topic,
    index: u64,
    request: HttpRequest,
    rights: Rights,
}

impl BlockingQueries {
    /// Holds a request until its topic changes or `until` is reached.
    pub(super) fn add(
        &mut self,
        until: Time,
        topic: Topic,
        directory: &Directory,
        exchange: Exchange,
        request: &HttpRequest,
    ) -> Result<(), HttpResponse> {
        if self.requests.len() >= WAITING_MAX {
            let why = format!("too many blocking queries: the limit is {WAITING_MAX}");
            return Err(refused(429, why).with_header("retry-after", "1"));
        }
        let index = index_of(directory, &topic, request);
        // Only the URL and the token's id are needed to compute the response.
        let request = HttpRequest { headers: Vec::new(), body: Bytes::new(), ..request.clone() };
        self.by_time.insert((until, exchange));
        self.by_topic.insert((topic.clone(), index, exchange));
        let rights = directory.rights().clone();
        self.requests.insert(exchange, BlockingQuery { until, topic, index, request, rights });
        Ok(())
    }

    /// Removes and returns the requests that have timed out or whose topic has changed.
    pub(super) fn due(&mut self, now: Time, directory: &Directory) -> Vec<(Exchange, HttpRequest)> {
        let mut due: Vec<Exchange> = Vec::new();
        if directory.index() != self.seen {
            self.seen = directory.index();
            let mut current: Option<(&Topic, u64)> = None;
            let events = directory.index_of(&Topic::Events);
            let has_new_events = std::mem::replace(&mut self.events_seen, events) != events;
            for (topic, index, exchange) in &self.by_topic {
                if *topic == Topic::Events {
                    // The event index depends on the request's filters and rights, so compute it for each.
                    let BlockingQuery { request, rights, .. } = &self.requests[exchange];
                    if has_new_events && *index != index_of(&directory.seen_with(rights), topic, request) {
                        due.push(*exchange);
                    }
                    continue;
                }
                let known = current.filter(|(known, _)| *known == topic).map(|(_, index)| index);
                let latest = known.unwrap_or_else(|| directory.index_of(topic));
                current = Some((topic, latest));
                if *index != latest {
                    due.push(*exchange);
                }
            }
        }
        due.extend(self.by_time.iter().take_while(|(until, _)| *until <= now).map(|(_, exchange)| *exchange));
        due.into_iter().filter_map(|exchange| Some((exchange, self.forget(exchange)?))).collect()
    }

    pub(super) fn deadline(&self) -> Option<Time> {
        self.by_time.first().map(|(until, _)| *until)
    }

    pub(super) fn forget(&mut self, exchange: Exchange) -> Option<HttpRequest> {
        let BlockingQuery { until, topic, index, request, .. } = self.requests.remove(&exchange)?;
        self.by_time.remove(&(until, exchange));
        self.by_topic.remove(&(topic, index, exchange));
        Some(request)
    }
}
