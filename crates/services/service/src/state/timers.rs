//! The scheduled commands.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use ovid_agent::codec::encoded;

use crate::tracked::Tracked;

pub(super) struct Timers {
    /// The commands as JSON.
    pub(super) commands: Tracked<TimerKey, String>,
    by_time: BTreeSet<(u64, Arc<str>, u64)>,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct TimerKey {
    key: Arc<str>,
    pub(super) due_ms: u64,
    /// Keeps commands that are due at the same time in the order in which they were scheduled.
    number: u64,
}

encoded! { struct TimerKey { key, due_ms, number } }

impl Timers {
    pub(super) fn new(keeps_rows: bool) -> Self {
        Self { commands: Tracked::new(BTreeMap::new(), keeps_rows), by_time: BTreeSet::new() }
    }

    pub(super) fn len(&self) -> usize {
        self.by_time.len()
    }

    pub(super) fn schedule(&self) -> impl Iterator<Item = (u64, &Arc<str>)> {
        self.by_time.iter().map(|(due_ms, key, _)| (*due_ms, key))
    }

    /// The timers of a key, earliest first.
    pub(super) fn of<'a>(&'a self, key: &'a Arc<str>) -> impl Iterator<Item = (&'a TimerKey, &'a String)> {
        let first = TimerKey { key: Arc::clone(key), due_ms: 0, number: 0 };
        self.commands.range(first..).take_while(move |(timer, _)| timer.key == *key)
    }

    pub(super) fn add(&mut self, key: &Arc<str>, due_ms: u64, command: String) {
        let at = |number| TimerKey { key: Arc::clone(key), due_ms, number };
        let number =
            self.commands.range(at(0)..=at(u64::MAX)).next_back().map_or(0, |(last, _)| last.number + 1);
        self.by_time.insert((due_ms, Arc::clone(key), number));
        self.commands.insert(at(number), command);
    }

    pub(super) fn load(&mut self, timer: TimerKey, command: String) {
        self.by_time.insert((timer.due_ms, Arc::clone(&timer.key), timer.number));
        self.commands.load(timer, command);
    }

    /// Removes and returns the earliest command of `key`, if it is due at `now_ms`.
    pub(super) fn pop_due(&mut self, key: &Arc<str>, now_ms: u64) -> Option<String> {
        let timer = self.of(key).next().filter(|(timer, _)| timer.due_ms <= now_ms)?.0.clone();
        let command = self.commands.remove(&timer);
        self.by_time.remove(&(timer.due_ms, timer.key, timer.number));
        command
    }
}
