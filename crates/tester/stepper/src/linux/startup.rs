//! Skips the start of a Python process, with a snapshot of an earlier one.
//!
//! Python takes tens of milliseconds to initialise itself and to import a server's modules, and does the same
//! at every start. The *prelude* is the part of that which depends only on [`inputs`] that can be checked or
//! replaced. It begins where Python asks for its hash seed. It ends at the *cut*: the last look-up of a
//! module before the process does anything else, such as using `sys.argv`, the time, its id, a random number,
//! a socket, or a file that the host has written.
//!
//! The first process of a *family*, which has one command line up to numbers, only shows where the cut is. At
//! the cut of later ones, the [`recording`] saves the [`memory`]. A process whose inputs match a snapshot
//! gets that memory, with its own arguments, id and random seeds in the places that [`python`] has found. Its
//! host is charged for the calls that it has skipped, and it continues at the cut.
//!
//! The script that has executed Python runs as usual, and the process keeps its descriptors, its folder and
//! its sandbox. A snapshot is plain data, so the [`cache`] holds no process and no file.
//!
//! **Invariant.** Neither recording nor restoring changes a run. Whenever there is a doubt, the process just
//! runs. Only dead memory, the stack's canary and the interpreter's private copy of its arguments may differ.

mod cache;
mod inputs;
mod memory;
mod python;
mod recording;
mod replay;
mod tripwires;

use std::rc::Rc;

use libc::{c_int, user_regs_struct};

pub use self::cache::StartupCache;
use self::inputs::{Fact, Outset};
use self::memory::Memory;
use self::python::Holes;
use self::recording::{Recording, Verdict};
use self::replay::Replay;
use super::kernel::Kernel;
use super::kernel::signals::{Handler, Stack};
use super::kernel::threads::Action;
use super::kernel::trace_error::TraceError;
use crate::Work;
use crate::host::call::Call;

/// The observer of one host.
#[derive(Default)]
pub(super) struct Startup {
    cache: Option<StartupCache>,
    recording: Option<Box<Recording>>,
}

/// A process at the cut.
struct Snapshot {
    outset: Outset,
    facts: Vec<Fact>,
    replay: Replay,
    memory: Memory,
    holes: Holes,
    /// They make the call at the cut.
    registers: user_regs_struct,
    /// By signal, from 1.
    handlers: Vec<Handler>,
    signal_stack: Stack,
    mapping_ceiling: u64,
}

impl Startup {
    pub(super) fn set_cache(&mut self, cache: StartupCache) {
        self.cache = Some(cache);
    }

    pub(super) fn duplicate(&self) -> Self {
        assert!(self.recording.is_none(), "a recording ends with its step");
        Self { cache: self.cache.clone(), recording: None }
    }

    pub(super) fn is_recording(&self) -> bool {
        self.recording.is_some()
    }

    /// Whether [`Self::note_call`] has anything to do.
    pub(super) fn is_concerned(&self, kernel: &Kernel, call: &Call) -> bool {
        self.is_recording() || self.cache.is_some() && kernel.hash_seed(call).is_some()
    }

    /// Call this before a call is handled. Returns what happens instead, if the prelude is skipped.
    pub(super) fn note_call(&mut self, kernel: &mut Kernel, call: &Call) -> Option<Action> {
        let cache = self.cache.clone()?;
        if let Some(recording) = &mut self.recording {
            let verdict = recording.note_call(kernel, call);
            self.conclude(verdict);
            return None;
        }
        let outset = Outset::of(kernel, call).filter(|_| cache.has_room())?;
        for snapshot in cache.candidates(&outset) {
            if let Some(times) = snapshot.check(kernel, call, &outset) {
                cache.note_use(&snapshot);
                Work::Skip.count();
                return Some(match snapshot.restore(kernel, call, &outset, &times) {
                    Ok(()) => Action::Jump(Box::new(snapshot.registers)),
                    Err(error) => {
                        kernel.fail(format!("cannot restore a snapshot of its start: {error}"));
                        Action::Yield
                    }
                });
            }
        }
        let family = cache.begin_recording(outset.family)?;
        self.recording = Some(Box::new(Recording::new(kernel, outset, family)));
        None
    }

    /// Returns whether only the recording has caused a stop.
    pub(super) fn note_stop(&mut self, status: c_int) -> bool {
        let Some(recording) = &mut self.recording else { return false };
        let (verdict, is_own) = recording.note_stop(status);
        self.conclude(verdict);
        is_own
    }

    /// No tripwire may stay behind, since the process can be copied between two steps.
    pub(super) fn end_step(&mut self) {
        self.recording = None;
    }

    fn conclude(&mut self, verdict: Verdict) {
        if matches!(verdict, Verdict::Continues) {
            return;
        }
        let (Some(cache), Some(recording)) = (&self.cache, self.recording.take()) else { return };
        match verdict {
            Verdict::Cut(cut) => {
                log::debug!("stepper: prelude ends cut={cut}");
                let (key, family) = recording.family_with(cut);
                cache.learn(key, family);
            }
            Verdict::Saved(snapshot) => cache.insert(Rc::from(snapshot)),
            Verdict::Continues | Verdict::Abandoned => {}
        }
    }
}

impl Snapshot {
    /// Whether the process would get the same answers. Returns the modification time of each fact.
    fn check(&self, kernel: &mut Kernel, call: &Call, outset: &Outset) -> Option<Vec<i128>> {
        if !self.holes.suit(&self.outset.arguments, &outset.arguments) || !self.replay.fits_in_step(kernel) {
            return None;
        }
        // A look-up can give a file its inode. But up to the first difference, the process makes the same.
        let times: Vec<_> = self.facts.iter().map(|fact| fact.check(kernel, call)).collect::<Option<_>>()?;
        (self.holes.can_hold(&times) && self.memory.has_same_libraries()).then_some(times)
    }

    fn restore(
        &self,
        kernel: &mut Kernel,
        call: &Call,
        outset: &Outset,
        times: &[i128],
    ) -> Result<(), TraceError> {
        self.memory.restore(kernel, call.tracee)?;
        // The call at which the prelude begins draws first.
        kernel.entropy.bytes(outset.hash_seed.len()).for_each(drop);
        self.holes.fill(kernel, &outset.arguments, times)?;
        self.replay.run(kernel);
        let process = kernel.task().process;
        for (signal, &handler) in (1..).zip(&self.handlers) {
            kernel.signals.set_handler(process, signal, handler);
        }
        kernel.task_mut().stack = self.signal_stack;
        kernel.process_mut().mapping_ceiling = self.mapping_ceiling;
        Ok(())
    }
}
