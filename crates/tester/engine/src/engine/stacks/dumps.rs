//! Parses what runtimes print about their stacks.

use ovid_stepper::{Backtrace, Frame, ProcessStacks, Runtime};

/// The stacks that replace those of `process`, or none if the dump is unusable.
pub(super) fn parse(process: &ProcessStacks, dump: &str) -> Vec<Backtrace> {
    match process.runtime {
        Runtime::Go => {
            // Unless the build has trimmed the paths, the standard library is beside the runtime.
            let root = dump.lines().find_map(|line| Some(line.trim().split_once("/src/runtime/")?.0));
            let root = root.map(|it| format!("{it}/src/"));
            dump.split("\n\n").filter_map(|text| of_go(text, root.as_deref())).collect()
        }
        Runtime::Java => dump.split("\n\n").filter_map(|text| of_java(text, &process.threads)).collect(),
        Runtime::Python => of_python(dump, &process.threads).unwrap_or_default(),
        Runtime::Node => of_node(dump, process.threads.clone()),
        Runtime::Native => Vec::new(),
    }
}

/// Whether a dump lacks what its runtime prints after the last stack.
pub(super) fn is_cut(runtime: Runtime, dump: &str) -> bool {
    match runtime {
        Runtime::Go => !dump.contains("\nrip ") && !dump.contains("\npc "),
        Runtime::Java => !dump.contains("\nJNI global ref"),
        Runtime::Python => dump.contains("\ncut\n"),
        Runtime::Node | Runtime::Native => false,
    }
}

fn of_go(text: &str, root: Option<&str>) -> Option<Backtrace> {
    let lines: Vec<_> = text.trim().lines().collect();
    // Number 0 is the stack of a thread's scheduler.
    let (number, rest) =
        lines.first()?.strip_prefix("goroutine ")?.split_once(' ').filter(|it| it.0 != "0")?;
    let state = rest[rest.find('[')?..].trim_end_matches(':');
    let mut stack = Backtrace::new(format!("goroutine {number}"), state);
    stack.is_blocked = ["[chan send", "Mutex).Lock(", "Mutex).RLock("].iter().any(|it| text.contains(it));
    let frames = lines.windows(2).filter_map(|pair| {
        let place = pair[1].strip_prefix('\t')?.split(" +0x").next()?.split(" fp=").next()?;
        let (function, _) = pair[0].strip_suffix(')')?.rsplit_once('(')?;
        let is_own = match root {
            None => function.starts_with("main.") || place.split('/').next()?.contains('.'),
            Some(root) => !place.starts_with(root) && !place.starts_with('<'),
        };
        Some(Frame::new(function.rsplit('/').next()?, place, is_own))
    });
    stack.frames = frames.collect();
    Some(stack)
}

fn of_java(text: &str, threads: &[Backtrace]) -> Option<Backtrace> {
    let (name, rest) = text.strip_prefix('"')?.split_once("\" #")?;
    let id = rest.split_once(" nid=")?.1.split(' ').next()?;
    let id = id.strip_prefix("0x").map_or_else(|| id.parse(), |it| i32::from_str_radix(it, 16)).ok();
    // Java calls a thread runnable even while it waits for a socket.
    let state = threads.iter().find(|it| it.id == id).map_or("has just started", |it| &it.state);
    let mut stack = Backtrace::new(format!("thread `{name}`"), state);
    stack.id = id;
    stack.is_blocked = ["State: BLOCKED", "Lock.lock(", "Queue.put("].iter().any(|it| text.contains(it));
    for line in rest.lines().map(str::trim) {
        if let Some((function, place)) = line.strip_prefix("at ").and_then(|it| it.split_once('(')) {
            let is_standard =
                ["java.", "javax.", "jdk.", "sun.", "com.sun."].iter().any(|it| function.starts_with(it));
            let is_own = !is_standard && !function.contains("$$Lambda");
            stack.frames.push(Frame::new(function, place.trim_end_matches(')'), is_own));
        } else if let Some((lock, frame)) = line.strip_prefix("- ").zip(stack.frames.last_mut()) {
            frame.details.push(lock.to_owned());
        }
    }
    Some(stack)
}

/// The stepper's `dump.py` describes the format.
fn of_python(dump: &str, threads: &[Backtrace]) -> Option<Vec<Backtrace>> {
    let mut stacks: Vec<Backtrace> = Vec::new();
    for line in dump.split_once("\nend\n")?.0.lines() {
        match line.split('\t').collect::<Vec<_>>()[..] {
            ["thread", id, name] => {
                let known = threads.iter().find(|it| it.id == id.parse().ok());
                let mut stack =
                    known.cloned().unwrap_or_else(|| Backtrace::new("a thread", "without a name"));
                if !name.is_empty() {
                    stack.name = format!("thread {id} `{name}`");
                }
                stacks.push(stack);
            }
            ["idle"] => stacks.last_mut()?.is_blocked = false,
            ["task", name] => stacks.push(Backtrace::new(format!("task `{name}`"), "is suspended")),
            ["frame", place, function] => {
                let (stack, is_own) = (stacks.last_mut()?, !Frame::is_standard_python(place));
                // A thread that is idle in a queue, an event or a pool also waits for a lock.
                if stack.frames.is_empty() {
                    stack.is_blocked &=
                        is_own || ["__enter__", "acquire"].iter().any(|it| function.ends_with(it));
                }
                stack.frames.push(Frame::new(function, place, is_own));
            }
            ["variable", text] => stacks.last_mut()?.frames.last_mut()?.details.push(text.to_owned()),
            _ => {}
        }
    }
    stacks.sort_by_key(|it| it.id.unwrap_or(i32::MAX));
    Some(stacks)
}

/// Only the main thread has a dump, and only while it is inside JavaScript.
fn of_node(dump: &str, mut threads: Vec<Backtrace>) -> Vec<Backtrace> {
    for frame in threads.iter_mut().flat_map(|it| &mut it.frames) {
        frame.is_own = false;
    }
    let frames = dump.lines().filter_map(|line| {
        let (_, call) = line.trim().split_once(": ").filter(|it| it.0.parse::<u32>().is_ok())?;
        // Native frames begin with their address.
        let call = Some(call).filter(|it| !it.starts_with("0x"))?;
        let (function, place) = call.trim_end_matches(')').split_once(" (").unwrap_or(("<anonymous>", call));
        Some(Frame::new(function, place, !place.starts_with("node:")))
    });
    if let Some(main) = threads.first_mut() {
        main.frames.extend(frames);
    }
    threads
}
