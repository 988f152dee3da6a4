//! The master's quorum schedule. The master carries out its moves, and it sees the steps here.

use ovid_agent::sorted::SortedMap;
use serde_json::{Value, json};

use crate::quorum::{Move, Schedule, Step};

#[derive(Clone)]
pub(super) struct Quorum {
    schedule: Schedule,
    /// Each server's steps in the current wait, by which a script can name the last one.
    steps: SortedMap<u32, u64>,
}

impl Quorum {
    pub(super) fn new(schedule: Schedule) -> Self {
        Self { schedule, steps: SortedMap::new() }
    }

    /// `answered` is the server whose answer has ended the last wait.
    pub(super) fn next_moves(&mut self, answered: Option<u32>) -> Vec<Value> {
        self.steps.clear();
        if let Some(server) = answered {
            self.schedule.note_answer(server);
        }
        self.schedule.next_moves().into_iter().map(words_of).collect()
    }

    /// If the step ends the wait, returns the server's number of steps in it.
    pub(super) fn observe(
        &mut self,
        server: u32,
        receivers: usize,
        shape: u64,
        uses_disk: bool,
    ) -> Option<u64> {
        let count = self.steps.entry(server).or_default();
        *count += 1;
        self.schedule.observe(Step::new(server, receivers, shape, uses_disk)).then_some(*count)
    }
}

/// A name, and the arguments of the script's command. An empty list stands for all servers.
fn words_of(it: Move) -> Value {
    match it {
        Move::Partition(members) => json!(["partition", members]),
        Move::Delay(milliseconds) => json!(["delay", [], [], milliseconds]),
        Move::Park => json!(["park", [], []]),
        Move::Unpark(senders, receivers) => json!(["unpark", senders, receivers]),
        Move::Reset(one, other) => json!(["reset", one, other]),
        Move::Heal => json!(["heal"]),
        Move::Pause(server) => json!(["pause", server]),
        Move::Resume(server) => json!(["resume", server]),
        Move::Restart(server) => json!(["restart", server]),
        Move::Request(server) => json!(["request", server]),
        Move::Read(server) => json!(["read", server]),
        Move::Sleep(milliseconds) => json!(["sleep", milliseconds]),
        Move::Await(milliseconds) => json!(["await", milliseconds]),
    }
}
