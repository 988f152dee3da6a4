//! Shows the stacks of threads that are blocked on locks. Go, Java and Python print their own stacks, which
//! happens in a copy of the run, because most of them exit afterwards.

use std::io;
use std::time::Duration;

use super::{Engine, Event};

impl Engine {
    /// The hosts that have such threads, each with their stacks. The run is not affected.
    pub fn deadlocks(&mut self) -> io::Result<Vec<(u32, String)>> {
        let waiting = self.running.iter().filter(|(_, it)| !it.is_paused && it.stepper.endless_waits() > 0);
        let hosts: Vec<u32> = waiting.map(|(&host, _)| host).collect();
        if hosts.is_empty() {
            return Ok(Vec::new());
        }
        let mut snapshot = self.save()?;
        let mut copy = snapshot.restore()?;
        // A lock that is merely in use becomes free meanwhile.
        copy.set_preemption(0..0, None);
        let end = copy.now + SETTLING_TIME;
        while copy.advance(end) {}
        Ok(hosts.into_iter().filter_map(|host| Some((host, copy.blocked_threads(host)?))).collect())
    }

    fn blocked_threads(&mut self, host: u32) -> Option<String> {
        let stepper = self.stepper(host)?;
        let (waits, mut stacks) = (stepper.endless_waits(), stepper.stacks_at_mutexes());
        self.events.clear();
        self.print_stacks(host);
        let mut dump = Vec::new();
        while let Some((_, _, event)) = self.take_event() {
            if let Event::Output(_, bytes) = event {
                dump.extend(bytes);
            }
        }
        let dump = String::from_utf8_lossy(&dump);
        stacks.extend(dump.split("\n\n").filter_map(|thread| of_go(thread).or_else(|| of_java(thread))));
        stacks.extend(of_python(&dump, waits));
        let mut lines = Vec::new();
        // Those that only queue up behind a deadlock are mostly alike.
        stacks.sort_by(|one, other| one[1..].cmp(&other[1..]));
        for alike in stacks.chunk_by(|one, other| one[1..] == other[1..]).take(STACKS_MAX) {
            let more =
                if alike.len() > 1 { format!(" (and {} more)", alike.len() - 1) } else { String::new() };
            lines.push(format!("  {:.200}{more}", alike[0][0]));
            lines.extend(alike[0][1..].iter().take(FRAMES_MAX).map(|frame| format!("    {frame:.200}")));
        }
        (!lines.is_empty())
            .then(|| format!("has threads that are blocked, perhaps in a deadlock:\n{}", lines.join("\n")))
    }
}

/// A stack is a heading, and then its frames from the innermost on.
fn of_go(thread: &str) -> Option<Vec<String>> {
    let lines: Vec<_> = thread.lines().collect();
    let (number, state) = lines.first()?.strip_prefix("goroutine ")?.split_once(' ')?;
    if !state.contains("[chan send") && !thread.contains("Mutex).Lock(") && !thread.contains("Mutex).RLock(")
    {
        return None;
    }
    let frames = lines[1..].as_chunks().0.iter().filter_map(|[call, place]| {
        let function = call.rsplit_once('(')?.0;
        let is_own = !["runtime.", "sync.", "internal/", "created by"].iter().any(|it| call.starts_with(it));
        let file = place.rsplit_once('/')?.1.split(' ').next()?;
        is_own.then(|| format!("{file} in {function}"))
    });
    let heading = format!("goroutine {number} [{}", state.split_once('[')?.1.trim_end_matches(':'));
    Some([heading].into_iter().chain(frames).collect())
}

fn of_java(thread: &str) -> Option<Vec<String>> {
    let name = thread.strip_prefix('"')?.split_once("\" #")?.0;
    let is_shown =
        |line: &&str| line.starts_with("- ") || line.starts_with("at ") && !line.contains("(java.base");
    let frames = thread.lines().map(str::trim).filter(is_shown).map(str::to_owned);
    ["State: BLOCKED", "Lock.lock(", "Queue.put("]
        .iter()
        .any(|it| thread.contains(it))
        .then(|| [format!("thread `{name}`")].into_iter().chain(frames).collect())
}

/// Python does not say what a thread waits for. But if more threads wait without a timeout than are idle in
/// the standard library, the others are at a lock in the program's own code.
fn of_python(dump: &str, waits: usize) -> Vec<Vec<String>> {
    let frame = |line: &str| {
        let (path, rest) = line.trim().strip_prefix("File \"")?.rsplit_once("\", line ")?;
        Some(format!("{}:{rest}", path.rsplit('/').next()?))
    };
    let threads = dump.split("(most recent call first):").skip(1);
    let stacks = threads.map(|thread| thread.lines().filter_map(frame).collect::<Vec<_>>());
    let is_standard = |frame: &String| ["threading.py:", "thread.py:"].iter().any(|it| frame.starts_with(it));
    let is_idle = |frame: &String| is_standard(frame) && !frame.ends_with("__enter__");
    let (idle, others): (Vec<_>, Vec<_>) = stacks.partition(|stack| stack.first().is_none_or(is_idle));
    let blocked =
        others.into_iter().filter(|stack| waits > idle.len() && !stack[0].starts_with("socket.py:"));
    let with_heading = |stack: Vec<String>| ["a thread".to_owned()].into_iter().chain(stack);
    blocked.map(|stack| with_heading(stack).filter(|it| !is_standard(it)).collect()).collect()
}

const SETTLING_TIME: Duration = Duration::from_millis(150);
const STACKS_MAX: usize = 8;
const FRAMES_MAX: usize = 8;
