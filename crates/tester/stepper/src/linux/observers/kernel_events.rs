//! Passes the kernel's events and questions to the observers that they concern.

use std::path::PathBuf;

use super::Observers;
use crate::host::tracee::Errno;
use crate::host::view::View;
use crate::linux::kernel::Kernel;
use crate::linux::kernel::language::Language;
use crate::linux::kernel::observer::{FileAccess, Observer};
use crate::linux::kernel::setup::Private;
use crate::linux::kernel::threads::ThreadTable;
use crate::shared::random::Random;

impl Observer for Observers {
    fn on_clone(&mut self, threads: ThreadTable<'_>, slot: usize) {
        let (parent, child) = (threads.running().process, threads[slot].process);
        if parent == child {
            self.debuggers.add_thread(threads.current, slot);
            self.holds.note_thread(parent);
            self.holds.order_start(threads, slot);
        } else {
            self.holds.inherit_places(parent, child);
            self.probes.inherit(parent, child);
        }
    }

    fn on_thread_named(&mut self, threads: ThreadTable<'_>, entropy: &mut Random) {
        if self.debuggers.recognize_helper(threads) {
            self.debuggers.adopt_role(threads, entropy);
        }
    }

    fn on_thread_exits(&mut self, threads: ThreadTable<'_>, slot: usize) {
        self.holds.end_hold(threads, slot);
        self.debuggers.remove_thread(slot);
        if let Some(log) = &mut self.call_log {
            log.abandon(slot, threads.now_ns());
        }
    }

    fn on_program_ends(&mut self, threads: ThreadTable<'_>, process: i32) {
        for slot in threads.slots_of(process) {
            self.holds.end_hold(threads, slot);
        }
        self.holds.forget_places(process);
        self.probes.forget(process);
    }

    fn on_program_ended(&mut self, threads: ThreadTable<'_>, process: i32, entropy: &mut Random) {
        self.debuggers.forget_program(threads, process);
        self.review_debuggers(threads, entropy);
    }

    fn awaits_java(&self, process: i32, name: &[u8]) -> bool {
        self.probes.awaits(process, name)
    }

    fn on_java_started(&mut self, threads: ThreadTable<'_>, view: &View, executable: &(PathBuf, PathBuf)) {
        let task = threads.running();
        self.probes.start_java(task.process, task.tracee, view, executable);
    }

    fn on_open(
        &mut self,
        threads: ThreadTable<'_>,
        language: Language,
        private: &Private,
        name: &[u8],
    ) -> Result<Option<PathBuf>, Errno> {
        self.debuggers.redirect_import(threads, language, private, name)
    }

    fn on_file_access(&self, kernel: &Kernel, access: FileAccess<'_>) -> Result<(), Errno> {
        self.debugging.screen(kernel, access)
    }

    fn delays(&self, slot: usize) -> bool {
        self.holds.is_held(slot)
    }

    fn need_sockets(&self) -> bool {
        self.debuggers.is_loaded()
    }

    fn need_original_code(&self) -> bool {
        self.debugging.is_tapped() || self.startup.is_recording()
    }

    fn freeze_time(&self) -> bool {
        self.debuggers.is_serving()
    }

    fn own_thread(&self, slot: usize) -> bool {
        self.debuggers.is_helper(slot)
    }

    #[cfg(all(target_arch = "x86_64", feature = "preemption"))]
    fn polling_functions(&self, threads: ThreadTable<'_>, executable: &(PathBuf, PathBuf)) -> Vec<u64> {
        crate::linux::races::places::polling_functions(threads.running().tracee, executable)
    }
}
