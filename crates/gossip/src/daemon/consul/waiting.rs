//! Requests that wait for a change ("blocking queries").

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use ovid_agent::time::Time;
use ovid_agent::{Exchange, HttpRequest, HttpResponse};

use super::super::directory::{Directory, Topic};
use super::{Outcome, refused};

/// The longest time that a request waits.
pub const WAIT_MAX: Duration = Duration::from_secs(600);
/// How many requests can wait. Further ones are refused.
pub const WAITING_MAX: usize = 4096;
/// How long a request waits that does not say it.
pub(super) const WAIT: Duration = Duration::from_secs(300);

#[derive(Debug, Default)]
pub(super) struct Waiting {
    requests: BTreeMap<Exchange, Waiter>,
    by_time: BTreeSet<(Time, Exchange)>,
    /// With the index that the client knows, so that each topic is looked up once.
    by_topic: BTreeSet<(Topic, u64, Exchange)>,
    /// The directory's index when all of them were last looked at.
    seen: u64,
}

#[derive(Debug)]
struct Waiter {
    until: Time,
    topic: Topic,
    index: u64,
    request: HttpRequest,
}

impl Waiting {
    /// Keeps a request until its topic changes.
    pub(super) fn add(
        &mut self,
        until: Time,
        topic: Topic,
        directory: &Directory,
        exchange: Exchange,
        request: &HttpRequest,
    ) -> Result<Outcome, HttpResponse> {
        if self.requests.len() >= WAITING_MAX {
            let why = format!("{WAITING_MAX} requests wait for changes already");
            return Err(refused(429, why).with_header("retry-after", "1"));
        }
        let index = directory.index_of(&topic);
        // Only the address is needed for the answer.
        let request = HttpRequest { headers: Vec::new(), body: Bytes::new(), ..request.clone() };
        self.by_time.insert((until, exchange));
        self.by_topic.insert((topic.clone(), index, exchange));
        self.requests.insert(exchange, Waiter { until, topic, index, request });
        Ok(Outcome::Wait)
    }

    /// Takes out the requests whose topic has changed or whose time is over.
    pub(super) fn due(&mut self, now: Time, directory: &Directory) -> Vec<(Exchange, HttpRequest)> {
        let mut due: Vec<Exchange> = Vec::new();
        if directory.index() != self.seen {
            self.seen = directory.index();
            let mut current: Option<(&Topic, u64)> = None;
            for (topic, index, exchange) in &self.by_topic {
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
        let Waiter { until, topic, index, request } = self.requests.remove(&exchange)?;
        self.by_time.remove(&(until, exchange));
        self.by_topic.remove(&(topic, index, exchange));
        Some(request)
    }
}
