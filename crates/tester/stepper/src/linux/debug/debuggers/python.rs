//! Lets Python import `pdb_adapter.py` in place of `pdb`, and answers that module's requests.
//!
//! A request is a call whose first argument is [`MAGIC`], which Linux would reject. Those without data use
//! `setpriority`, during which Python keeps the interpreter's lock, so that no other thread notices them.
//!
//! Loading pdb takes no virtual time, and pdb has its own copies of the modules that the program has not yet
//! imported, so that a breakpoint leaves the run unchanged. That fails if threads are held, if another thread
//! waits for the interpreter's lock, or if a process with several threads later imports a module that pdb has
//! loaded. Rarely, the readings of the clock that begin an import add up to a microsecond.

use std::path::{Path, PathBuf};

use super::{Debuggers, Role, Stage};
use crate::Notice;
use crate::debuggers::EmbeddedDebugger;
use crate::host::call::Call;
use crate::host::tracee::Errno;
use crate::linux::kernel::language::Language;
use crate::linux::kernel::setup::Private;
use crate::linux::kernel::threads::{Action, ThreadTable};
use crate::shared::Phase;

/// How far a thread has come in importing `pdb`. A program that merely reads the source gets the real one.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Import {
    /// It has been told that there is no bytecode, and opens the source next.
    Source,
    /// It has the adapter, which opens the real module's bytecode next.
    Adapter,
    /// It runs the real module, which imports others, or it sets up a debugger.
    Module,
}

pub(crate) enum Answer {
    Final(Action),
    /// The call returns 0, after [`Debuggers::review`].
    Granted(Option<Notice>),
}

pub(crate) fn is_request(call: &Call) -> bool {
    call.arguments()[0] as i32 == MAGIC
        && matches!(call.number(), libc::SYS_setpriority | libc::SYS_read | libc::SYS_write)
}

impl Debuggers {
    /// The real file to open instead of `name`, if any.
    pub(crate) fn redirect_import(
        &mut self,
        threads: ThreadTable<'_>,
        language: Language,
        private: &Private,
        name: &[u8],
    ) -> Result<Option<PathBuf>, Errno> {
        let mut parts = name.rsplit(|&byte| byte == b'/');
        let Some(ending) = parts.next().and_then(|file| file.strip_prefix(b"pdb.")) else { return Ok(None) };
        if !parts.find(|it| it != b"__pycache__").is_some_and(|folder| folder.starts_with(b"python3."))
            || language != Language::Python
        {
            return Ok(None);
        }
        let (slot, imports) = (threads.current, &mut self.imports);
        let is_bytecode = ending.starts_with(b"cpython-");
        match imports.remove(&slot) {
            // The adapter's bytecode must never replace the real module's.
            Some(import) if is_bytecode && !ending.ends_with(b".pyc") => {
                imports.insert(slot, import);
                Err(Errno::ACCES)
            }
            None if is_bytecode && ending.ends_with(b".pyc") => {
                imports.insert(slot, Import::Source);
                Err(Errno::NOENT)
            }
            Some(Import::Source) if ending == b"py" => {
                imports.insert(slot, Import::Adapter);
                self.price_readings(threads);
                Ok(Some(private.generate(Path::new("/proc/pdb.py"), include_str!("pdb_adapter.py"))?))
            }
            Some(Import::Adapter | Import::Module) => {
                imports.insert(slot, Import::Module);
                Ok(None)
            }
            _ => Ok(None),
        }
    }

    /// An attempt to cache bytecode must then not change the schedule.
    pub(crate) fn is_importing_pdb(&self, threads: ThreadTable<'_>) -> bool {
        self.imports.contains_key(&threads.current)
    }

    /// Python reads a clock for each lock, and pdb's imports take so many that time would pass.
    pub(super) fn price_readings(&self, threads: ThreadTable<'_>) {
        threads.shared.clock.are_readings_free.set(self.imports.values().any(|&it| it != Import::Source));
    }

    /// Handles a call for which [`is_request`] holds.
    pub(crate) fn answer(&mut self, threads: ThreadTable<'_>, call: &Call) -> Result<Answer, Errno> {
        let [_, address, length, ..] = call.arguments();
        let length = (length as usize).min(TEXT_BYTES_MAX);
        let terminal = self.terminal.clone().filter(|it| it.is_open()).ok_or(Errno::PERM);
        let request = match call.number() {
            libc::SYS_read => {
                let mut line = terminal?.read_line();
                line.truncate(length);
                return call
                    .tracee
                    .write(address, &line)
                    .map(|()| Answer::Final(Action::Return(line.len() as i64)));
            }
            libc::SYS_write => call.tracee.read(address, length)?,
            _ => vec![address as u8],
        };
        let process = threads.running().process;
        let owner = self.owner.as_mut();
        let debugpy =
            owner.filter(|it| it.process == process && it.loaded.debugger == EmbeddedDebugger::Debugpy);
        match (request.split_first().ok_or(Errno::INVAL)?, debugpy) {
            ((&HAS_TERMINAL, _), _) => drop(terminal?),
            ((&ANNOUNCE, _), _) => terminal?.announce(threads.now_ns()),
            ((&PRINT, text), _) => terminal?.write(text),
            ((&QUIT, _), _) => terminal?.close(),
            ((&SKIPPED, place), _) if self.terminal.is_none() => {
                return Ok(Answer::Granted(Some(Notice::of_breakpoint(&plain(place)))));
            }
            ((&STOP, _), debugpy) if terminal.is_ok() || debugpy.is_some() => self.stop_thread(threads)?,
            ((&IMPORTING, _), _) if !self.imports.contains_key(&threads.current) => {
                self.imports.insert(threads.current, Import::Module);
            }
            ((&IMPORTED, _), _) => drop(self.imports.remove(&threads.current)),
            ((&RESUME, _), _) => self.resume_thread(threads),
            ((&STARTING, _), Some(owner)) => owner.stage = Stage::Starting,
            ((&SERVING, _), Some(owner)) if owner.stage == Stage::Starting => {
                owner.stage = Stage::Serving;
                threads.shared.end_turn(Phase::RETURNING, 0, 0);
                return Ok(Answer::Final(Action::Yield));
            }
            ((&FAILED, why), Some(owner)) => {
                owner.stage = Stage::Requested;
                if let Some(client) = &self.client {
                    client.fail(&plain(why));
                }
            }
            _ => return Err(Errno::PERM),
        }
        Ok(Answer::Granted(None))
    }

    fn stop_thread(&mut self, threads: ThreadTable<'_>) -> Result<(), Errno> {
        if self.role(threads.current) != Role::Program {
            return Err(Errno::ALREADY);
        }
        let thread = threads.shared.thread();
        let role = Role::Stopped {
            polls: thread.polls.get(),
            file_calls: thread.file_calls.get(),
            file_backlog_end_ns: thread.file_backlog_end_ns.get(),
        };
        self.roles.insert(threads.current, role);
        Ok(())
    }

    fn resume_thread(&mut self, threads: ThreadTable<'_>) {
        if let Role::Stopped { polls, file_calls, file_backlog_end_ns } = self.role(threads.current) {
            self.roles.remove(&threads.current);
            threads.shared.thread().polls.set(polls);
            threads.shared.thread().file_calls.set(file_calls);
            threads.shared.thread().file_backlog_end_ns.set(file_backlog_end_ns);
        }
    }
}

fn plain(text: &[u8]) -> String {
    String::from_utf8_lossy(text).chars().filter(|it| !it.is_control()).take(300).collect()
}

const MAGIC: i32 = -0x6f76_6964;
const TEXT_BYTES_MAX: usize = 1 << 16;

// The requests, as in the adapter.
const HAS_TERMINAL: u8 = 0;
const ANNOUNCE: u8 = 1;
const PRINT: u8 = 2;
const QUIT: u8 = 3;
const SKIPPED: u8 = 4;
const STOP: u8 = 5;
const RESUME: u8 = 6;
const STARTING: u8 = 7;
const SERVING: u8 = 8;
const FAILED: u8 = 9;
const IMPORTED: u8 = 10;
const IMPORTING: u8 = 11;
