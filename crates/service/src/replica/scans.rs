//! The queries whose answers take several turns. A few run at a time, and take turns. Equal queries that wait
//! together share one scan, which starts after the barriers of all of them.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use ovid_agent::Peer;

use crate::machine::{StateMachine, catch};
use crate::message::{OTHER_VERSION, Query, Response};
use crate::slice::{Scan, Slice};
use crate::state::State;

#[derive(Default)]
pub(super) struct Scans<S> {
    /// A client resends a query whose answer is slow, which must not start another scan.
    callers: BTreeSet<Caller>,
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

    pub(super) fn add(&mut self, front: Peer, Query { call, key, json, .. }: Query) {
        if self.callers.insert((front, call)) {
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

/// Each running scan holds its answer so far in memory.
const RUNNING_MAX: usize = 4;
