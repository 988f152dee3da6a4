//! All that the kernel and the handlers know of the parts that watch or steer a run.

use std::os::fd::RawFd;
use std::path::{Path, PathBuf};

use super::Kernel;
use super::language::Language;
use super::setup::Private;
use super::storage::FileUse;
use super::threads::ThreadTable;
use crate::host::call::Call;
use crate::host::paths::Target;
use crate::host::tracee::Errno;
use crate::host::view::View;
use crate::shared::random::Random;

/// No method gets a mutable kernel, so an observer cannot run a thread or end a process during a call.
pub(crate) trait Observer {
    /// The running thread has created the thread or the process in `slot`.
    fn on_clone(&mut self, threads: ThreadTable<'_>, slot: usize);
    /// The running thread has named itself.
    fn on_thread_named(&mut self, threads: ThreadTable<'_>, entropy: &mut Random);
    /// The thread is still in the table.
    fn on_thread_exits(&mut self, threads: ThreadTable<'_>, slot: usize);
    /// A process has died or executed another program, but still has its threads.
    fn on_program_ends(&mut self, threads: ThreadTable<'_>, process: i32);
    /// It has lost its threads, apart from one that has executed a program.
    fn on_program_ended(&mut self, threads: ThreadTable<'_>, process: i32, entropy: &mut Random);

    /// Whether opening this file shows that the JVM of a process has started, and that is awaited.
    fn awaits_java(&self, process: i32, name: &[u8]) -> bool;
    /// `executable` is the result of [`Kernel::executable_of`].
    fn on_java_started(&mut self, threads: ThreadTable<'_>, view: &View, executable: &(PathBuf, PathBuf));
    /// Returns the real file to open instead of `name`, if any.
    fn on_open(
        &mut self,
        threads: ThreadTable<'_>,
        language: Language,
        private: &Private,
        name: &[u8],
    ) -> Result<Option<PathBuf>, Errno>;
    /// An error makes the running thread's call fail.
    fn on_file_access(&self, kernel: &Kernel, access: FileAccess<'_>) -> Result<(), Errno>;

    /// Whether a thread has been stopped between two instructions, or before its call returns.
    fn delays(&self, slot: usize) -> bool;
    /// Whether the program may open sockets even if it is no server.
    fn need_sockets(&self) -> bool;
    /// Whether the program's code must not be patched.
    fn need_original_code(&self) -> bool;
    /// Whether no time may pass in this step.
    fn freeze_time(&self) -> bool;
    /// Whether a thread works for a debugger, so that its output is no part of the run.
    fn own_thread(&self, slot: usize) -> bool;
    /// The addresses of the functions in which Go polls. The observers already read and cache the symbols.
    #[cfg(all(target_arch = "x86_64", feature = "preemption"))]
    fn polling_functions(&self, threads: ThreadTable<'_>, executable: &(PathBuf, PathBuf)) -> Vec<u64>;
}

/// What the running thread is about to do with a file.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "gdb"), expect(dead_code, reason = "only a replay looks at it"))]
pub(crate) enum FileAccess<'a> {
    Descriptor(RawFd, FileUse),
    /// A call on names or attributes that the real kernel runs.
    Paths(&'a Call, &'a [Target]),
    /// Any other change to a real path.
    Change(&'a Path),
}

impl<O: ?Sized> Kernel<O> {
    /// Borrows the observers together with what they may see.
    pub(crate) fn observed(&mut self) -> (&mut O, ThreadTable<'_>) {
        let (observers, threads, _) = self.observed_with_entropy();
        (observers, threads)
    }

    pub(crate) fn observed_with_entropy(&mut self) -> (&mut O, ThreadTable<'_>, &mut Random) {
        let threads = ThreadTable { shared: &self.shared, tasks: &self.tasks, current: self.current };
        (&mut self.observers, threads, &mut self.entropy)
    }
}

impl Kernel {
    pub(crate) fn on_clone(&mut self, slot: usize) {
        let (observers, threads) = self.observed();
        observers.on_clone(threads, slot);
    }

    pub(crate) fn on_thread_named(&mut self) {
        let (observers, threads, entropy) = self.observed_with_entropy();
        observers.on_thread_named(threads, entropy);
    }

    pub(super) fn on_thread_exits(&mut self, slot: usize) {
        let (observers, threads) = self.observed();
        observers.on_thread_exits(threads, slot);
    }

    pub(super) fn on_program_ends(&mut self, process: i32) {
        let (observers, threads) = self.observed();
        observers.on_program_ends(threads, process);
    }

    pub(super) fn on_program_ended(&mut self, process: i32) {
        let (observers, threads, entropy) = self.observed_with_entropy();
        observers.on_program_ended(threads, process, entropy);
    }

    pub(crate) fn on_open(&mut self, name: &[u8]) -> Result<Option<PathBuf>, Errno> {
        let threads = ThreadTable { shared: &self.shared, tasks: &self.tasks, current: self.current };
        if self.observers.awaits_java(self.task().process, name) {
            let executable = self.executable_of(self.task().tracee);
            self.observers.on_java_started(threads, &self.interceptor.view, &executable);
        }
        let language = self.process().language;
        self.observers.on_open(threads, language, &self.private, name)
    }

    pub(crate) fn on_descriptor_use(&self, number: RawFd, kind: FileUse) -> Result<(), Errno> {
        self.observers.on_file_access(self, FileAccess::Descriptor(number, kind))
    }

    pub(crate) fn on_path_use(&self, call: &Call, targets: &[Target]) -> Result<(), Errno> {
        self.observers.on_file_access(self, FileAccess::Paths(call, targets))
    }

    pub(crate) fn on_file_change(&self, real: &Path) -> Result<(), Errno> {
        self.observers.on_file_access(self, FileAccess::Change(real))
    }
}
