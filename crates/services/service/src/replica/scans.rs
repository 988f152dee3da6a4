//! The queries whose answers take several turns. A few run at a time, and take turns. Equal queries that wait
//! together share one scan, which starts after the barriers of all of them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use ovid_agent::Peer;
use ovid_agent::time::Time;

use crate::machine::{StateMachine, catch};
use crate::message::{OTHER_VERSION, Query, Response};
use crate::slice::{Scan, Slice};
use crate::state::State;

#[derive(Default)]
pub(super) struct Scans<S> {
    /// A client resends a query whose answer is slow, which must not start another scan.
    /// A caller that has not done so by its time here has given up.
    callers: BTreeMap<Caller, Time>,
    sweep_at: Time,
    /// The callers by key and query. `order` lists the same queries, oldest first.
    waiting: BTreeMap<(Arc<str>, String), Vec<Caller>>,
    order: VecDeque<(Arc<str>, String)>,
    running: VecDeque<Job<S>>,
}

/// A front and its call ID.
type Caller = (Peer, u64);

pub(super) struct Job<S> {
    pub(super) key: Arc<str>,
    pub(super) callers: Vec<Caller>,
    json: String,
    scan: Option<Box<dyn Scan<S>>>,
}

impl<S: StateMachine> Scans<S> {
    pub(super) fn callers(&self) -> usize {
        self.callers.len()
    }

    /// Notes that a caller still waits. Returns whether it has a scan.
    pub(super) fn renew(&mut self, now: Time, front: Peer, query: &Query) -> bool {
        let Some(until) = self.callers.get_mut(&(front, query.call)) else { return false };
        *until = resent_by(now, query.wait_ms);
        true
    }

    pub(super) fn cancel_abandoned(&mut self, now: Time) {
        if now < self.sweep_at {
            return;
        }
        self.sweep_at = now + SWEEP_INTERVAL;
        self.callers.retain(|_, until| now < *until);
        let is_wanted = |callers: &mut Vec<Caller>| {
            callers.retain(|caller| self.callers.contains_key(caller));
            !callers.is_empty()
        };
        self.running.retain_mut(|job| is_wanted(&mut job.callers));
        self.waiting.retain(|_, callers| is_wanted(callers));
        self.order.retain(|query| self.waiting.contains_key(query));
    }

    pub(super) fn add(&mut self, now: Time, front: Peer, Query { call, key, json, wait_ms, .. }: Query) {
        if self.callers.insert((front, call), resent_by(now, wait_ms)).is_none() {
            let callers = self.waiting.entry((key, json)).or_insert_with_key(|query| {
                self.order.push_back(query.clone());
                Vec::new()
            });
            callers.push((front, call));
        }
    }

    /// Does one slice of one scan, and returns its result if that was the last.
    pub(super) fn advance(&mut self, state: &State<S>, bytes_max: usize) -> Option<(Job<S>, Response)> {
        if self.running.len() < RUNNING_MAX
            && let Some(query) = self.order.pop_front()
        {
            let callers = self.waiting.remove(&query).expect("both list the same queries");
            self.running.push_back(Job { key: query.0, callers, json: query.1, scan: None });
        }
        let mut job = self.running.pop_front()?;
        let Some(response) = evaluate(state.get(&job.key), &job.json, &mut job.scan, Slice::TURN, bytes_max)
        else {
            self.running.push_back(job);
            return None;
        };
        for caller in &job.callers {
            self.callers.remove(caller);
        }
        Some((job, response))
    }
}

/// Starts a query or continues its `scan`. Returns `None` if the slice was not enough.
pub(super) fn evaluate<S: StateMachine>(
    state: &S,
    json: &str,
    scan: &mut Option<Box<dyn Scan<S>>>,
    mut slice: Slice,
    bytes_max: usize,
) -> Option<Response> {
    let result = catch(|| {
        if scan.is_none() {
            let query = match serde_json::from_str(json) {
                Ok(query) => query,
                Err(error) => return Some(Response::error(503, format!("{OTHER_VERSION}: {error}"))),
            };
            *scan = S::scan(state, &query);
            if scan.is_none() {
                return Some(Response::of(&state.query(query), bytes_max));
            }
        }
        Some(Response::of_json(Ok(scan.as_mut()?.advance(state, &mut slice)?), bytes_max))
    });
    result.unwrap_or_else(|panic| Some(Response::error(500, format!("`query` panicked: {panic}"))))
}

fn resent_by(now: Time, wait_ms: u64) -> Time {
    now + Duration::from_millis(wait_ms) + SILENCE_MAX
}

/// More than twice the longest [backoff](crate::client::Timing::backoff) of a client.
const SILENCE_MAX: Duration = Duration::from_secs(12);
const SWEEP_INTERVAL: Duration = Duration::from_secs(1);
/// Each running scan holds its answer so far in memory.
const RUNNING_MAX: usize = 4;
