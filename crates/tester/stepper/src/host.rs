//! Gives a traced program a [`Host`](crate::Host) of its own, without namespaces or privileges.
//!
//! [`launch`] starts the program under ptrace, with a seccomp [`filter`] that stops a thread at each call
//! that takes a path or a socket address. The [`Interceptor`] rewrites these arguments: [`paths`] by the
//! mounts of a [`view`], and [`sockets`] by the address plan of a [`network`]. The [`supervisor`] does no
//! more than that, in real time. The stepper in `linux` adds virtual time.
//!
//! Only [`call`] and the lists of system calls depend on the architecture.
//!
//! The kernel gets only paths that [`view`] has resolved completely. But a program that races against the
//! interceptor can change an argument or a link after it was checked. The caller's Landlock ruleset then
//! still protects the contents of files.

#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_possible_wrap,
    clippy::cast_sign_loss,
    reason = "registers hold C integers of every width and sign, which the kernel truncates in the same way"
)]

pub(crate) mod affinity;
pub(crate) mod call;
pub(crate) mod elf;
pub(crate) mod execution;
pub(crate) mod filter;
pub(crate) mod injection;
pub(crate) mod landlock;
pub(crate) mod launch;
mod links;
pub(crate) mod network;
pub(crate) mod paths;
pub(crate) mod procfs;
pub(crate) mod socket;
pub(crate) mod sockets;
mod supervisor;
pub(crate) mod tracee;
pub(crate) mod view;

use std::collections::VecDeque;
use std::io;

use libc::c_int;
use ovid_sorted::SortedMap;

use self::call::Call;
use self::execution::Execution;
use self::injection::Inbox;
use self::network::Network;
use self::sockets::AddressBuffer;
pub use self::supervisor::supervise;
use self::tracee::{Errno, Tracee};
use self::view::View;
use crate::files::inode::Caller;
use crate::{Files, Host, sys};

/// Rewrites the system calls of one program.
pub(crate) struct Interceptor {
    pub(crate) view: View,
    /// Whose permissions apply to the paths in the host's table of files.
    pub(crate) caller: Caller,
    executed_name: Option<Vec<u8>>,
    /// In a container, what the latest `execve` leaves to the stepper.
    pub(crate) execution: Option<Execution>,
    pub(crate) name: Option<String>,
    pub(crate) network: Option<Network>,
    /// What precedes the names of the host's abstract Unix sockets, if they are private.
    socket_prefix: Option<[u8; 8]>,
    /// The abstract names that leave no room for the prefix, by the hashes that stand for them.
    long_names: SortedMap<Vec<u8>, Vec<u8>>,
    /// How many Unix sockets have been bound without a name.
    autobinds: u32,
    inbox: Inbox,
    /// Events of other threads that arrived while the interceptor was waiting for one thread.
    events: VecDeque<(Tracee, c_int)>,
    /// The address of the memory that holds rewritten arguments, by process. Each running call has a slot.
    scratch: SortedMap<Tracee, u64>,
    /// The rewritten calls that have not returned yet, by thread.
    running: SortedMap<Tracee, Rewrite>,
    /// Whether the kernel reports the entry of a call after its seccomp stop, as gVisor does, and not before.
    pub(crate) has_late_entry: bool,
}

/// The processes that a program may know about.
pub(crate) trait ProcessIds {
    /// The thread that the program means by `id`.
    fn real(&self, id: i32) -> Option<Tracee>;
    /// The id that the program sees for one of its threads.
    fn shown(&self, tracee: Tracee) -> i32;
    /// The id of the thread that makes a call, where one tracee stands for several.
    fn caller(&self, call: &Call) -> i32 {
        self.shown(call.tracee)
    }
    /// The real path of a process's program, if the kernel takes its loader for that.
    fn loaded_program(&self, _: Tracee) -> Option<std::path::PathBuf> {
        None
    }
    /// The real folder that stands for /proc/ID, if that process is a zombie.
    fn zombie_folder(&self, _id: i32) -> Option<std::path::PathBuf> {
        None
    }
    /// Whether the caller may follow a process's links in /proc, as far as the kernel does not decide that.
    fn may_inspect(&self, _: Tracee) -> bool {
        true
    }
}

/// The changes to one call.
pub(crate) struct Rewrite {
    call: Call,
    arguments: [u64; 6],
    slot: Option<u64>,
    slot_bytes_used: u64,
    after: After,
    awaits_entry: bool,
}

/// What to do when a call returns, besides restoring its arguments.
pub(crate) enum After {
    Nothing,
    /// Translate the addresses that the kernel has stored.
    Addresses(Vec<AddressBuffer>),
    /// The call was given a copy of the first `mmsghdr` at this address. Copy its `msg_len` back.
    SentOne(u64),
}

impl Interceptor {
    /// `has_own_sockets` says whether the host's abstract Unix sockets are hidden from other hosts.
    /// Without `files`, all mounts are real folders.
    pub(crate) fn new(host: &Host, has_own_sockets: bool, files: Option<Files>) -> io::Result<Self> {
        let socket_prefix = has_own_sockets.then(|| (sys::random() << 8).to_le_bytes());
        Ok(Self {
            view: View::new(host, files),
            caller: Caller::operator(0),
            executed_name: None,
            execution: None,
            name: host.name.clone(),
            network: host.network.as_ref().map(Network::open).transpose()?,
            socket_prefix,
            long_names: SortedMap::new(),
            autobinds: 0,
            inbox: Inbox::new()?,
            events: VecDeque::new(),
            scratch: SortedMap::new(),
            running: SortedMap::new(),
            has_late_entry: false,
        })
    }

    /// The same host for copies of the processes.
    pub(crate) fn duplicate(&self, files: Files) -> io::Result<Self> {
        let new = Self::new(&Host::default(), false, None)?;
        let (mut view, name) = (self.view.clone(), self.name.clone());
        view.files = Some(files);
        Ok(Self { view, name, has_late_entry: self.has_late_entry, ..new })
    }

    /// Handles a call at its seccomp stop. Afterwards, [`Interceptor::resume`] lets the thread continue.
    pub(crate) fn enter(&mut self, call: &Call, ids: &dyn ProcessIds) {
        let mut rewrite = self.rewrite(call);
        let result = if paths::is_handled(call.number()) {
            self.rewrite_paths(&mut rewrite, ids)
        } else {
            self.rewrite_addresses(&mut rewrite, ids)
        };
        match result {
            Ok(None) => self.run(rewrite),
            Ok(Some(value)) => call.skip(value),
            Err(Errno(errno)) => call.skip(-i64::from(errno)),
        }
    }

    /// Arranges for a call at its seccomp stop to run with other arguments.
    pub(crate) fn change(&mut self, call: &Call, arguments: [u64; 6], after: After) {
        self.run(Rewrite { arguments, after, ..self.rewrite(call) });
    }

    /// Whether the thread must stop again at the end of a rewritten call.
    pub(crate) fn is_in_call(&self, tracee: Tracee) -> bool {
        self.running.contains_key(&tracee)
    }

    /// Resumes a thread, and delivers `signal` unless it is 0.
    pub(crate) fn resume(&self, tracee: Tracee, signal: c_int) {
        if self.is_in_call(tracee) {
            tracee.resume_to_call_boundary();
        } else {
            tracee.resume(signal);
        }
    }

    /// Handles a stop at the boundary of a rewritten call.
    pub(crate) fn leave(&mut self, tracee: Tracee) {
        if self.running.get_mut(&tracee).is_some_and(|rewrite| std::mem::take(&mut rewrite.awaits_entry)) {
            return;
        }
        self.finish(tracee);
    }

    /// Completes the changes to a call, if there are any, when the thread is at its exit.
    pub(crate) fn finish(&mut self, tracee: Tracee) {
        let Some(rewrite) = self.running.remove(&tracee) else { return };
        let Some(result) = call::result(tracee) else { return };
        match rewrite.after {
            After::Addresses(buffers) if result >= 0 => self.translate(&rewrite.call, &buffers, result),
            After::SentOne(header) if result > 0 => {
                sockets::copy_length(tracee, rewrite.arguments[1], header);
            }
            _ => {}
        }
        rewrite.call.finish(result);
    }

    /// The path under which the program sees a real one.
    pub(crate) fn shown(&self, real: &std::path::Path) -> std::path::PathBuf {
        self.view.shown(real)
    }

    /// The real folder that stands for one which the program sees.
    pub(crate) fn real_folder(&self, shown: &std::path::Path) -> io::Result<std::path::PathBuf> {
        self.view.real_folder(shown)
    }

    /// Forgets a thread that has died or has replaced its program.
    pub(crate) fn forget(&mut self, tracee: Tracee) {
        self.running.remove(&tracee);
        self.scratch.remove(&tracee);
    }

    /// Waits until a thread stops or dies, and returns it with its status.
    pub(crate) fn next_event(&mut self) -> io::Result<(Tracee, c_int)> {
        self.next_event_of(None)
    }

    /// The same for one thread, unless an event of another one has already arrived.
    pub(crate) fn next_event_of(&mut self, tracee: Option<Tracee>) -> io::Result<(Tracee, c_int)> {
        let wait = || sys::wait(tracee.map_or(-1, |it| it.0)).map(|(id, status)| (Tracee(id), status));
        self.events.pop_front().map_or_else(wait, Ok)
    }

    fn rewrite(&self, call: &Call) -> Rewrite {
        Rewrite {
            call: *call,
            arguments: call.arguments(),
            slot: None,
            slot_bytes_used: 0,
            after: After::Nothing,
            awaits_entry: self.has_late_entry,
        }
    }

    fn run(&mut self, rewrite: Rewrite) {
        let call = &rewrite.call;
        if rewrite.arguments != call.arguments() {
            call.replace(call.number(), rewrite.arguments);
        } else if matches!(rewrite.after, After::Nothing) {
            return;
        }
        self.running.insert(call.tracee, rewrite);
    }

    /// Copies `bytes` into the program's memory, where they stay until the call returns.
    ///
    /// Arguments are never changed in place, since they may be read-only or shared with other threads. The
    /// stack has no room either: a goroutine's is only 2 KiB.
    fn stash(&mut self, rewrite: &mut Rewrite, bytes: &[u8]) -> Result<u64, Errno> {
        let is_free = |slot: &u64| self.running.values().all(|other| other.slot != Some(*slot));
        let slot = rewrite.slot.or_else(|| (0..SLOTS).find(is_free)).ok_or(Errno(libc::ENOMEM))?;
        let offset = rewrite.slot_bytes_used;
        (rewrite.slot, rewrite.slot_bytes_used) =
            (Some(slot), offset + bytes.len().next_multiple_of(8) as u64);
        // In virtual time, calls run one at a time, so a script's many arguments can take later slots too.
        let slots = if self.view.files.is_some() { SLOTS - slot } else { 1 };
        if rewrite.slot_bytes_used > slots * SLOT_BYTES {
            return Err(Errno(libc::E2BIG));
        }
        let address = self.scratch_of(&rewrite.call)? + slot * SLOT_BYTES + offset;
        rewrite.call.tracee.write(address, bytes)?;
        Ok(address)
    }

    fn scratch_of(&mut self, call: &Call) -> Result<u64, Errno> {
        if let Some(&address) = self.scratch.get(&call.process) {
            return Ok(address);
        }
        // A child inherits its parent's memory. After `vfork` it even shares it, so a new mapping would leak.
        let mut start = SCRATCH_HINT;
        if call.tracee.read_words(start).ok() != Some([SCRATCH_MARK]) {
            let access = (libc::PROT_READ | libc::PROT_WRITE) as u64;
            let flags = (libc::MAP_PRIVATE | libc::MAP_ANONYMOUS | libc::MAP_NORESERVE) as u64;
            let arguments = [SCRATCH_HINT, 8 + SLOTS * SLOT_BYTES, access, flags, u64::MAX, 0];
            start = self.inject(call, |injector| injector.call(libc::SYS_mmap, arguments))?;
            call.tracee.write_words(start, &[SCRATCH_MARK])?;
        }
        self.scratch.insert(call.process, start + 8);
        Ok(start + 8)
    }
}

const SLOTS: u64 = 256;
const SLOT_BYTES: u64 = 64 << 10;
/// Far from other mappings, so that the scratch memory does not move them, and below the sanitizers'
/// shadow memory.
pub(crate) const SCRATCH_HINT: u64 = 0x7800_0000;
/// The first word of the scratch memory.
const SCRATCH_MARK: u64 = u64::from_le_bytes(*b"ovidhost");
