//! Collects the stacks of hosts: those of compiled code from the stepper, and the others from the [`dumps`]
//! that their runtimes print in a copy of the run.

mod dumps;

use std::io;

use ovid_stepper::{Backtrace, ProcessStacks, Runtime, StackScope};

use super::Engine;

pub(super) struct Stacks {
    pub(super) host: u32,
    pub(super) process: ProcessStacks,
    /// Whether its runtime has yet to describe them.
    pub(super) lacks_dump: bool,
    /// Why its dump is missing or incomplete, if that is known.
    pub(super) failure: Option<String>,
}

impl Stacks {
    /// Removes the native frames below those of JavaScript. Returns `false` for Node.js in its event loop,
    /// where all stacks look the same.
    pub(super) fn keep_javascript(&mut self) -> bool {
        let is_node = self.process.runtime == Runtime::Node && !self.lacks_dump;
        let Some(main) = self.process.threads.first_mut().filter(|_| is_node) else { return true };
        if main.frames.iter().any(|it| it.is_own) {
            main.frames.retain(|it| it.is_own);
        }
        !main.frames.iter().any(|it| it.function == "uv__io_poll" || it.function.starts_with("epoll_"))
    }
}

impl Engine {
    /// The processes of these hosts, as far as they can be read from outside.
    pub(super) fn stacks(&self, hosts: &[u32], scope: StackScope) -> Vec<Stacks> {
        let mut all = Vec::new();
        for &host in hosts {
            let processes = self.running.get(&host).into_iter().flat_map(|it| it.stepper.stacks(scope));
            all.extend(processes.map(|process| Stacks {
                host,
                lacks_dump: process.runtime != Runtime::Native,
                failure: None,
                process,
            }));
        }
        all
    }

    /// A copy of the run, in which no further thread is held.
    pub(super) fn scratch_copy(&mut self) -> io::Result<Self> {
        let mut copy = self.save()?.restore()?;
        copy.set_preemption(0..0, None);
        Ok(copy)
    }

    /// Completes the stacks, which ruins the programs.
    pub(super) fn add_dumps(mut self, stacks: &mut [Stacks], scope: StackScope) {
        for of_host in stacks.chunk_by_mut(|one, other| one.host == other.host) {
            let is_needed = of_host.iter().any(|it| it.lacks_dump);
            let Some(stepper) = self.stepper(of_host[0].host).filter(|_| is_needed) else { continue };
            let mut dumps = stepper.dump_stacks(scope);
            for Stacks { process, lacks_dump, failure, .. } in of_host.iter_mut().filter(|it| it.lacks_dump) {
                let dump = String::from_utf8_lossy(dumps.texts.get(&process.id).map_or(&[], |it| it));
                let threads = dumps::parse(process, &dump);
                if threads.is_empty() {
                    log::debug!("engine: no stacks process={} output={dump:.2000}", process.id);
                } else {
                    process.threads = threads;
                    *lacks_dump = false;
                    process.is_cut |= dumps::is_cut(process.runtime, &dump);
                }
                *failure = dumps.failures.remove(&process.id).filter(|_| *lacks_dump || process.is_cut);
            }
        }
    }
}

/// The first of each group of stacks with the same state and calls, with a heading for the group.
pub(super) fn grouped<'a>(stacks: impl Iterator<Item = &'a Backtrace>) -> Vec<(String, &'a Backtrace)> {
    let mut groups = std::collections::BTreeMap::new();
    for (index, stack) in stacks.enumerate() {
        let calls: Vec<_> = stack.frames.iter().map(|it| (&it.place, &it.function)).collect();
        groups.entry((&stack.state, calls)).or_insert((index, stack, 0)).2 += 1;
    }
    let mut groups: Vec<_> = groups.into_values().collect();
    groups.sort_by_key(|group| group.0);
    let with_heading = |(_, stack, count): (usize, &'a Backtrace, usize)| {
        let more = if count > 1 { format!(" (and {} more)", count - 1) } else { String::new() };
        (format!("{:.80} {:.100}{more}", stack.name, stack.state), stack)
    };
    groups.into_iter().map(with_heading).collect()
}

/// A frame without the folder of its file.
pub(super) fn brief(frame: &ovid_stepper::Frame) -> String {
    format!("{} in {}", frame.place.rsplit('/').next().unwrap_or_default(), frame.function)
}
