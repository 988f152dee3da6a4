//! Shows the stacks of threads that are blocked on locks.

use std::io;
use std::time::Duration;

use ovid_stepper::StackScope;

use super::Engine;
use super::stacks::{Stacks, brief, grouped};

impl Engine {
    /// The hosts that have such threads, each with their stacks. The run is not affected.
    pub fn deadlocks(&mut self) -> io::Result<Vec<(u32, String)>> {
        let waiting = self.running.iter().filter(|(_, it)| !it.is_paused && it.stepper.endless_waits() > 0);
        let hosts: Vec<u32> = waiting.map(|(&host, _)| host).collect();
        if hosts.is_empty() {
            return Ok(Vec::new());
        }
        let mut copy = self.scratch_copy()?;
        // A lock that is merely in use becomes free meanwhile.
        let end = copy.now + SETTLING_TIME;
        while copy.advance(end) {}
        let mut stacks = copy.stacks(&hosts, StackScope::Deadlock);
        copy.add_dumps(&mut stacks, StackScope::Deadlock);
        let by_host = stacks.chunk_by(|one, other| one.host == other.host);
        Ok(by_host.filter_map(|stacks| Some((stacks[0].host, blocked_threads(stacks)?))).collect())
    }
}

fn blocked_threads(stacks: &[Stacks]) -> Option<String> {
    let threads = stacks.iter().flat_map(|it| &it.process.threads);
    let blocked = threads.filter(|it| it.is_blocked && it.frames.iter().any(|frame| frame.is_own));
    let mut lines = Vec::new();
    for (heading, thread) in grouped(blocked).into_iter().take(STACKS_MAX) {
        lines.push(format!("  {heading}"));
        for frame in thread.frames.iter().filter(|it| it.is_own).take(FRAMES_MAX) {
            lines.push(format!("    {:.200}", brief(frame)));
            let locks = frame.details.iter().take(FRAMES_MAX);
            lines.extend(locks.map(|it| format!("      {it:.200}")));
        }
    }
    (!lines.is_empty())
        .then(|| format!("has threads that are blocked, perhaps in a deadlock:\n{}", lines.join("\n")))
}

const SETTLING_TIME: Duration = Duration::from_millis(150);
const STACKS_MAX: usize = 8;
const FRAMES_MAX: usize = 8;
