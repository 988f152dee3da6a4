//! The tree of a host's processes, with their groups, sessions and zombies.
//!
//! To the kernel, each process is a child of the stepper with one thread. The tree exists only here, so a
//! copy of the processes can take their place.
//!
//! **Invariants.** The parent of a process is alive, or is the host's init. Ids can be reused, so their order
//! says nothing about age. The parent of a zombie is alive, because init reaps its children at once. A
//! container's first process can be init itself. It then has to reap orphans, and the parent of a process
//! that starts from outside is 0.

use std::ops::{Index, Range};
use std::os::unix::process::ExitStatusExt as _;
use std::path::Path;
use std::process::ExitStatus;
use std::rc::Rc;

use libc::{EPERM, ESRCH, SIGCHLD, c_int};
use ovid_sorted::SortedMap;

use super::ids::INIT;
use super::language::Language;
use super::limits::Limits;
use super::loops::Loops;
use super::memory_use::MemoryUse;
use super::signals::Info;
use super::usage::{Account, Usage};
use crate::files::Ino;
use crate::host::tracee::{Errno, Tracee};
use crate::shared::{CODE, entry};

#[derive(Clone, Default)]
pub(crate) struct Processes {
    /// By the ids that the program sees.
    alive: SortedMap<i32, Process>,
    /// In the order of their deaths.
    zombies: Vec<Zombie>,
    first: Option<i32>,
    first_status: Option<ExitStatus>,
    command_exits: Vec<(u64, ExitStatus)>,
    exits: u64,
}

/// Only [`Processes`] changes its place in the tree. The other fields concern no other process.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "the flags are independent")]
pub(crate) struct Process {
    relations: Relations,
    /// What its parent gets when it dies, and what it gets when its parent dies. 0 is no signal.
    exit_signal: c_int,
    pub(crate) orphan_signal: c_int,
    pub(crate) adopts_orphans: bool,
    pub(crate) tracee: Tracee,
    /// The number of the command whose first process it is.
    pub(crate) command: Option<u64>,
    /// The user that its signals name.
    pub(crate) user: u32,
    /// Where its program begins, if the stepper has loaded that.
    pub(crate) program_address: Option<u64>,
    /// The path at which it sees its program, and the place of its auxiliary vector on its first stack.
    pub(crate) executable: Rc<Path>,
    pub(crate) auxiliary_vector: Range<u64>,
    pub(crate) language: Language,
    /// In a container, the file of its program.
    pub(crate) program_file: Option<Ino>,
    /// Whether `SIGSTOP` has stopped it, and the status of the latest such change until `wait` reports it.
    pub(crate) is_stopped: bool,
    unreported_status: Option<c_int>,
    /// The signal of which it has died, if the stepper has killed it for one.
    pub(super) fatal_signal: Option<c_int>,
    /// What the program believes. The kernel would hide the files of an undumpable process from the stepper.
    pub(crate) is_dumpable: bool,
    pub(crate) limits: Limits,
    pub(crate) account: Account,
    /// Whether it has the additional filter for terminals.
    pub(crate) stops_at_ioctl: bool,
    /// Whether it has the one for mapped files that may become writable.
    pub(crate) stops_at_mprotect: bool,
    /// Whether it has asked for `io_uring`, and has not turned to an [alternative](super::missing).
    pub(crate) needs_io_uring: bool,
    /// Whether a step has already ended before its exit.
    pub(crate) has_announced_exit: bool,
    /// If it leads a session whose terminal has hung up, the group that gets SIGHUP when it dies.
    pub(super) hung_up_group: Option<i32>,
    /// The slot of the thread whose vector registers are in the CPU instead of its context.
    pub(crate) loaded: Option<usize>,
    /// Otherwise the slot into which the guest has saved them, if it is known.
    pub(crate) saved_last: Option<usize>,
    /// Whether it is at a seccomp stop, and the address of the code that takes it to one.
    pub(crate) is_at_entry: bool,
    pub(crate) trap: u64,
    /// The slot of a waiting thread at whose call it still is.
    pub(crate) at_call_of: Option<usize>,
    /// How often each site has made a call that the guest could take.
    pub(crate) sites: SortedMap<u64, u8>,
    /// The address of each patch, with the code before and after it.
    pub(crate) patches: Vec<(u64, [Vec<u8>; 2])>,
    pub(super) loops: Loops,
    /// Whether its loader has yet to make a call.
    #[cfg_attr(target_arch = "aarch64", expect(dead_code, reason = "only x86-64 traps instructions"))]
    pub(super) is_loader_starting: bool,
    /// The address below which `layout` puts its mappings.
    pub(crate) mapping_ceiling: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Relations {
    pub(crate) parent: i32,
    pub(crate) group: i32,
    pub(crate) session: i32,
    /// The thread that has created it, which may have ended.
    thread: i32,
}

/// A process that has died, and that its parent has not waited for. `wait` reports a stop or a continuation
/// in the same form.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Zombie {
    pub(crate) id: i32,
    pub(crate) status: c_int,
    pub(crate) user: u32,
    pub(crate) relations: Relations,
    pub(crate) started_ns: u64,
    /// With that of the children that it has waited for.
    pub(crate) usage: Usage,
    /// The first bytes of its program's name, padded with zeros.
    name: [u8; 15],
}

impl Processes {
    /// Adds the first process of the program or of a command. It leads a session.
    pub(crate) fn add_leader(&mut self, id: i32, tracee: Tracee, command: Option<u64>) {
        assert_eq!(self.first.is_some(), command.is_some(), "the program starts once, before any command");
        self.first.get_or_insert(id);
        let relations = Relations { parent: self.outsider(), group: id, session: id, thread: 0 };
        // SAFETY: the call takes no arguments and cannot fail.
        let user = unsafe { libc::getuid() };
        self.alive.insert(id, Process { command, user, ..Process::new(tracee, relations) });
    }

    /// The creator is a process and its thread. `flags` are those of `clone`.
    pub(crate) fn add_child(&mut self, (creator, thread): (i32, i32), id: i32, tracee: Tracee, flags: c_int) {
        assert!(self.relations(id).is_err(), "only a free id is used again");
        let Process { mut relations, mapping_ceiling, is_dumpable, limits, .. } = self.alive[&creator];
        if flags & libc::CLONE_PARENT == 0 {
            (relations.parent, relations.thread) = (creator, thread);
        }
        let child = Process {
            exit_signal: flags & 0xff,
            user: self.alive[&creator].user,
            program_address: self.alive[&creator].program_address,
            program_file: self.alive[&creator].program_file,
            executable: Rc::clone(&self.alive[&creator].executable),
            auxiliary_vector: self.alive[&creator].auxiliary_vector.clone(),
            language: self.alive[&creator].language,
            patches: self.alive[&creator].patches.clone(),
            loops: self.alive[&creator].loops.clone(),
            mapping_ceiling,
            stops_at_ioctl: self.alive[&creator].stops_at_ioctl,
            stops_at_mprotect: self.alive[&creator].stops_at_mprotect,
            is_dumpable,
            limits,
            ..Process::new(tracee, relations)
        };
        self.alive.insert(id, child);
    }

    /// Notes a death. Returns the signals that it causes, each with its receiver.
    pub(crate) fn remove(
        &mut self,
        id: i32,
        status: c_int,
        usage: Usage,
        discards_zombies: impl Fn(i32) -> bool,
    ) -> Vec<(i32, Info)> {
        let adopter = self.ancestors(id).find(|it| self.alive[it].adopts_orphans);
        let process = self.alive.remove(&id).expect("a process dies only once");
        let adopter = adopter.unwrap_or(if self.alive.contains_key(&INIT) { INIT } else { self.outsider() });
        let status = process.fatal_signal.map_or(status, |signal| process.status_after(signal));
        self.exits += 1;
        if self.first == Some(id) {
            self.first_status = Some(ExitStatus::from_raw(status));
        }
        self.command_exits.extend(process.command.map(|number| (number, ExitStatus::from_raw(status))));
        let mut dead = Vec::new();
        for mut zombie in self.zombies.extract_if(.., |zombie| zombie.relations.parent == id) {
            zombie.relations.parent = adopter;
            dead.push((zombie, SIGCHLD));
        }
        dead.push((process.report(id, status, usage), process.exit_signal));
        let mut signals = Vec::new();
        for (zombie, signal) in dead {
            let parent = zombie.relations.parent;
            if parent == self.outsider() {
                continue;
            }
            assert!(self.alive.contains_key(&parent), "an orphan is adopted when its parent dies");
            if !discards_zombies(parent) {
                self.zombies.push(zombie);
            }
            if (1..=64).contains(&signal) {
                signals.push((parent, zombie.info(signal)));
            }
        }
        for (&child, orphan) in self.alive.iter_mut().filter(|(_, it)| it.relations.parent == id) {
            orphan.relations.parent = adopter;
            orphan.exit_signal = SIGCHLD;
            if orphan.orphan_signal != 0 {
                signals.push((
                    child,
                    Info::of_process(orphan.orphan_signal, libc::SI_USER, (id, process.user), 0),
                ));
            }
        }
        if let Some(group) = process.hung_up_group {
            signals
                .extend(self.members(group).map(|it| (it, Info::new(libc::SIGHUP, libc::SI_KERNEL, [0; 4]))));
        }
        signals
    }

    /// `status` is what `wait` reports.
    pub(super) fn note_stop_or_continuation(&mut self, id: i32, status: c_int) -> Zombie {
        let process = self.alive.get_mut(&id).expect("only a living process stops");
        process.is_stopped = status != CONTINUED;
        process.unreported_status = Some(status);
        self.exits += 1;
        process.report(id, status, Usage::default())
    }

    pub(crate) fn duplicate(&self, copies: &SortedMap<Tracee, Tracee>) -> Self {
        let mut copy = self.clone();
        for process in copy.alive.values_mut() {
            process.tracee = copies[&process.tracee];
            process.is_at_entry = false;
            process.at_call_of = None;
        }
        copy
    }

    pub(crate) fn get(&self, id: i32) -> Option<&Process> {
        self.alive.get(&id)
    }

    pub(crate) fn get_mut(&mut self, id: i32) -> Option<&mut Process> {
        self.alive.get_mut(&id)
    }

    /// Without the zombies.
    pub(crate) fn ids(&self) -> impl Iterator<Item = i32> {
        self.alive.keys().copied()
    }

    /// The same, with each process after its parent.
    pub(crate) fn parents_first(&self) -> Vec<i32> {
        let mut ids: Vec<i32> = self.ids().collect();
        ids.sort_by_cached_key(|&id| self.ancestors(id).count());
        ids
    }

    pub(crate) fn zombies(&self) -> impl Iterator<Item = Zombie> {
        self.zombies.iter().copied()
    }

    pub(crate) fn tracees(&self) -> impl Iterator<Item = Tracee> {
        self.alive.values().map(|process| process.tracee)
    }

    /// The id of the program's first process, even if it has died.
    pub(crate) fn first(&self) -> Option<i32> {
        self.first
    }

    pub(crate) fn is_running(&self, file: Ino) -> bool {
        self.alive.values().any(|process| process.program_file == Some(file))
    }

    pub(crate) fn take_command_exits(&mut self) -> Vec<(u64, ExitStatus)> {
        std::mem::take(&mut self.command_exits)
    }

    pub(crate) fn first_status(&self) -> Option<ExitStatus> {
        self.first_status
    }

    /// The number of deaths, stops and continuations. A parent that waits for a child tries again when it
    /// changes.
    pub(crate) fn exits(&self) -> u64 {
        self.exits
    }

    /// From the parent upwards, as far as they belong to the program.
    pub(crate) fn ancestors(&self, id: i32) -> impl Iterator<Item = i32> {
        let parent = |id: &i32| Some(self.alive[id].relations.parent).filter(|&it| it != self.outsider());
        std::iter::successors(parent(&id), parent)
    }

    pub(crate) fn children(&self, id: i32) -> impl Iterator<Item = i32> {
        self.all().filter(move |(_, it)| it.parent == id).map(|(child, _)| child)
    }

    /// The living processes of a group.
    pub(crate) fn members(&self, group: i32) -> impl Iterator<Item = i32> {
        self.alive.iter().filter(move |(_, it)| it.relations.group == group).map(|(&id, _)| id)
    }

    /// Whether an id still stands for a process, a zombie, a group, a session or a parent's thread.
    pub(crate) fn mention(&self, id: i32) -> bool {
        self.all().any(|(own, it)| [own, it.group, it.session, it.thread].contains(&id))
            || self.alive.values().any(|it| it.hung_up_group == Some(id))
    }

    /// Of a process or a zombie.
    pub(crate) fn relations(&self, id: i32) -> Result<Relations, Errno> {
        self.all().find(|it| it.0 == id).map(|it| it.1).ok_or(Errno(ESRCH))
    }

    /// `waitpid`, with the options of `waitid`. Returns `None` if the matching children are still alive.
    /// It ignores the children of the threads in `excluded`.
    pub(crate) fn reap(
        &mut self,
        caller: i32,
        target: i32,
        options: c_int,
        excluded: impl Fn(i32) -> bool,
    ) -> Result<Option<Zombie>, Errno> {
        let is_awaited = |id, it: Relations| {
            it.parent == caller && !excluded(it.thread) && self.selects(caller, target, id, it)
        };
        let has_news = |it: &Process| {
            it.unreported_status.is_some()
                && options & if it.is_stopped { libc::WSTOPPED } else { libc::WCONTINUED } != 0
        };
        let changed = self.alive.iter().find(|&(&id, it)| has_news(it) && is_awaited(id, it.relations));
        if let Some((&id, _)) = changed {
            let child = self.alive.get_mut(&id).expect("it has just been found");
            let status = child.unreported_status;
            child.unreported_status.take_if(|_| options & libc::WNOWAIT == 0);
            return Ok(status.map(|status| child.report(id, status, Usage::default())));
        }
        match self
            .zombies
            .iter()
            .position(|it| options & libc::WEXITED != 0 && is_awaited(it.id, it.relations))
        {
            Some(place) if options & libc::WNOWAIT != 0 => Ok(Some(self.zombies[place])),
            Some(place) => {
                let zombie = self.zombies.remove(place);
                let account = &mut self.alive.get_mut(&caller).expect("the caller is alive").account;
                account.children = account.children.plus(zombie.usage);
                Ok(Some(zombie))
            }
            None if self.alive.iter().any(|(&id, it)| is_awaited(id, it.relations)) => Ok(None),
            None => Err(Errno(libc::ECHILD)),
        }
    }

    /// The processes that `kill` reaches. It succeeds for init and for zombies, which ignore signals.
    pub(crate) fn receivers(&self, caller: i32, target: i32) -> Result<Vec<i32>, Errno> {
        let selected = self.all().filter(|&(id, it)| self.selects(caller, target, id, it));
        let mut ids: Vec<i32> = selected.map(|(id, _)| id).collect();
        if ids.is_empty() && target != INIT {
            return Err(Errno(ESRCH));
        }
        ids.retain(|id| self.alive.contains_key(id));
        Ok(ids)
    }

    /// `setsid`.
    pub(crate) fn start_session(&mut self, caller: i32) -> Result<(), Errno> {
        if self.all().any(|(_, it)| it.group == caller) {
            return Err(Errno(EPERM));
        }
        let process = self.alive.get_mut(&caller).expect("the caller is alive");
        process.relations.group = caller;
        process.relations.session = caller;
        Ok(())
    }

    /// `setpgid`.
    pub(crate) fn set_group(&mut self, caller: i32, id: i32, group: i32) -> Result<(), Errno> {
        if group < 0 {
            return Err(Errno::INVAL);
        }
        // A shell puts a child into a group even if it has already exited.
        if let Some(zombie) = self.zombies.iter_mut().find(|zombie| zombie.id == id) {
            zombie.relations.group = group;
            return Ok(());
        }
        let session = self.alive[&caller].relations.session;
        let can_join = group == id || self.all().any(|(_, it)| it.group == group && it.session == session);
        let relations = &mut self.alive.get_mut(&id).ok_or(Errno(ESRCH))?.relations;
        if id != caller && relations.parent != caller {
            return Err(Errno(ESRCH));
        }
        if relations.session != session || session == id || !can_join {
            return Err(Errno(EPERM));
        }
        relations.group = group;
        Ok(())
    }

    /// Whether `target`, the first argument of `kill` or `waitpid`, covers a process.
    fn selects(&self, caller: i32, target: i32, id: i32, relations: Relations) -> bool {
        match target {
            -1 => id != caller && id != INIT,
            0 => relations.group == self.alive[&caller].relations.group,
            ..0 => relations.group == target.wrapping_neg(),
            _ => id == target,
        }
    }

    /// The parent of the processes that have none in the program.
    fn outsider(&self) -> i32 {
        if self.first == Some(INIT) { 0 } else { INIT }
    }

    fn all(&self) -> impl Iterator<Item = (i32, Relations)> {
        let alive = self.alive.iter().map(|(&id, it)| (id, it.relations));
        alive.chain(self.zombies.iter().map(|it| (it.id, it.relations)))
    }
}

impl Index<&i32> for Processes {
    type Output = Process;

    fn index(&self, id: &i32) -> &Process {
        &self.alive[id]
    }
}

impl Process {
    fn new(tracee: Tracee, relations: Relations) -> Self {
        Self {
            relations,
            exit_signal: SIGCHLD,
            orphan_signal: 0,
            adopts_orphans: false,
            tracee,
            command: None,
            user: 0,
            program_address: None,
            program_file: None,
            executable: Path::new("").into(),
            auxiliary_vector: 0..0,
            language: Language::Compiled,
            patches: Vec::new(),
            loops: Loops::default(),
            is_loader_starting: false,
            is_stopped: false,
            unreported_status: None,
            fatal_signal: None,
            is_dumpable: true,
            limits: Limits::default(),
            account: Account::default(),
            stops_at_ioctl: false,
            stops_at_mprotect: false,
            needs_io_uring: false,
            has_announced_exit: false,
            hung_up_group: None,
            loaded: None,
            saved_last: None,
            is_at_entry: false,
            trap: CODE + entry::TRAP,
            at_call_of: None,
            sites: SortedMap::new(),
            mapping_ceiling: 0,
        }
    }

    /// What `wait` reports if a signal has killed it. There is no core file, as if a collector had it.
    fn status_after(&self, signal: c_int) -> c_int {
        let dumps =
            DUMPING_SIGNALS.contains(&signal) && self.is_dumpable && self.limits.soft(libc::RLIMIT_CORE) > 0;
        if dumps { signal | CORE_DUMPED } else { signal }
    }

    pub(crate) fn relations(&self) -> Relations {
        self.relations
    }

    pub(crate) fn measure_memory(&self) -> MemoryUse {
        self.account.measure_memory(self.tracee)
    }

    fn report(&self, id: i32, status: c_int, usage: Usage) -> Zombie {
        let program = self.executable.file_name().unwrap_or_default().as_encoded_bytes();
        Zombie {
            id,
            status,
            user: self.user,
            relations: self.relations,
            started_ns: self.account.started_ns,
            usage: usage.plus(self.account.children),
            name: std::array::from_fn(|place| program.get(place).copied().unwrap_or(0)),
        }
    }

    /// Forgets what `execve` has replaced.
    pub(crate) fn executed(&mut self) {
        self.needs_io_uring = false;
        self.sites.clear();
        self.patches.clear();
        self.loops = Loops::default();
        self.program_address = None;
        self.is_dumpable = true;
        self.account.forget_memory();
    }
}

impl Zombie {
    pub(crate) fn name(self) -> String {
        String::from_utf8_lossy(&self.name).trim_end_matches('\0').to_owned()
    }

    pub(crate) fn info(self, signal: c_int) -> Info {
        let (code, status) = match libc::WTERMSIG(self.status) {
            _ if self.status == CONTINUED => (libc::CLD_CONTINUED, libc::SIGCONT),
            _ if libc::WIFSTOPPED(self.status) => (libc::CLD_STOPPED, libc::WSTOPSIG(self.status)),
            0 => (libc::CLD_EXITED, libc::WEXITSTATUS(self.status)),
            signal if libc::WCOREDUMP(self.status) => (libc::CLD_DUMPED, signal),
            signal => (libc::CLD_KILLED, signal),
        };
        Info::of_process(signal, code, (self.id, self.user), status)
    }
}

#[rustfmt::skip]
const DUMPING_SIGNALS: [c_int; 10] = [
    libc::SIGQUIT, libc::SIGILL, libc::SIGTRAP, libc::SIGABRT, libc::SIGBUS, libc::SIGFPE, libc::SIGSEGV,
    libc::SIGXCPU, libc::SIGXFSZ, libc::SIGSYS,
];
/// The bit of `WCOREDUMP`.
const CORE_DUMPED: c_int = 0x80;
/// The status of `WIFCONTINUED`.
pub(super) const CONTINUED: c_int = 0xffff;

#[cfg(test)]
mod tests;
