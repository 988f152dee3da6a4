//! The calls that create, await and describe threads and processes.

use libc::{CLONE_PARENT, CLONE_THREAD, CLONE_VFORK, CLONE_VM, EPERM, ESRCH, SIGCHLD, c_int};

use super::machine::RUSAGE_WORDS;
use super::{Action, Call};
use crate::host::ProcessIds as _;
use crate::host::tracee::{Errno, Tracee};
use crate::host::{call, sys};
use crate::linux::Stepper;
use crate::linux::arch::{self, libc};
use crate::linux::processes::Process;
use crate::linux::scheduler::{State, Task, Until};
use crate::shared::clock::TICK_NS;
use crate::shared::{NEVER, Phase};

/// The options of `prctl` that concern a thread or the tree of processes, or that would hide calls from the
/// stepper.
pub(in crate::linux) const OPTIONS: [c_int; 8] = [
    libc::PR_SET_SECCOMP,
    PR_SET_SYSCALL_USER_DISPATCH,
    libc::PR_SET_NAME,
    libc::PR_GET_NAME,
    libc::PR_SET_PDEATHSIG,
    libc::PR_GET_PDEATHSIG,
    libc::PR_SET_CHILD_SUBREAPER,
    libc::PR_GET_CHILD_SUBREAPER,
];

impl Stepper {
    /// Handles `clone`, `fork` and `vfork`.
    pub(super) fn create(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        let [flags, stack, in_parent, in_child, storage] = match call.number() {
            libc::SYS_fork => [SIGCHLD as u64, 0, 0, 0, 0],
            libc::SYS_vfork => [(SIGCHLD | CLONE_VM | CLONE_VFORK) as u64, 0, 0, 0, 0],
            _ => arch::clone_arguments(call.arguments()),
        };
        let has = |flag: c_int| flags as c_int & flag != 0;
        if has(NAMESPACES) {
            return self.refuse("creates a namespace", EPERM);
        } else if has(CLONE_THREAD) && !(has(CLONE_VM) && has(libc::CLONE_SIGHAND)) {
            return Err(Errno::INVAL);
        } else if !self.has_free_slot() {
            return self.refuse("has more than 4,096 threads", libc::EAGAIN);
        }
        let (parent, name, signal_stack) = (self.task().process, self.task().name.clone(), self.task().stack);
        let tracee = if has(CLONE_THREAD) {
            call.tracee
        } else {
            let kept = flags & (CLONE_VM | libc::CLONE_FS | libc::CLONE_FILES | libc::CLONE_PIDFD) as u64;
            self.fork(call, kept, in_parent)?
        };
        let id = self.ids.add(tracee);
        let mut task = Task::new(id, parent, tracee);
        task.cleared_at_exit = if has(libc::CLONE_CHILD_CLEARTID) { in_child } else { 0 };
        if has(CLONE_THREAD) {
            task.name = name;
        } else {
            (task.process, task.stack) = (id, signal_stack);
            self.add_child(call, tracee, flags as c_int, in_parent);
        }
        let slot = self.add_task(task, self.shared.thread().mask.get());
        let mut registers = call.returning(0);
        if stack != 0 {
            *call::sp(&mut registers) = stack;
        }
        self.save_registers(slot, &registers);
        self.save_vectors(call.tracee, slot);
        if has(libc::CLONE_SETTLS) {
            arch::set_thread_storage(self.shared.context(slot), storage);
        }
        for (flag, owner, address) in [
            (libc::CLONE_PARENT_SETTID, call.tracee, in_parent),
            (libc::CLONE_CHILD_SETTID, tracee, in_child),
        ] {
            let _ = has(flag).then(|| owner.write(address, &id.to_ne_bytes()));
        }
        if has(CLONE_VFORK) {
            self.task_mut().state = State::Vforked(id);
        }
        Ok(self.suspend(Phase::RETURNING, id.into(), if has(CLONE_VFORK) { NEVER } else { 0 }))
    }

    /// Replaces a call by one that creates a child of the stepper, and waits until that has stopped.
    pub(in crate::linux) fn fork(
        &mut self,
        call: &Call,
        flags: u64,
        pidfd_address: u64,
    ) -> Result<Tracee, Errno> {
        // The kernel asks for a restart if the watchdog's signal is pending.
        const ERESTARTNOINTR: i64 = 513;
        loop {
            let arguments = [flags | (CLONE_PARENT | SIGCHLD) as u64, 0, pidfd_address, 0, 0, 0];
            self.reach_entry(call.tracee)
                .filter(|()| call.replace(libc::SYS_clone, arguments))
                .ok_or(Errno(ESRCH))?;
            match self.complete(call).ok_or(Errno(ESRCH))? {
                id @ 1.. => return Ok(Tracee(sys::wait(id as i32)?.0)),
                result if result == -ERESTARTNOINTR => {}
                result => return Err(Errno(-result as i32)),
            }
        }
    }

    fn add_child(&mut self, call: &Call, tracee: Tracee, flags: c_int, pidfd_address: u64) {
        let (id, parent) = (self.ids.shown(tracee), self.process().clone());
        let child = Process {
            parent: if flags & CLONE_PARENT == 0 { self.task().process } else { parent.parent },
            group: parent.group,
            session: parent.session,
            exit_signal: flags & 0xff,
            handlers: parent.handlers,
            pidfds: parent.pidfds,
            mapped_bytes: parent.mapped_bytes,
            ..Process::new(tracee, id)
        };
        self.processes.insert(id, child);
        self.emulated.inherit(call.tracee, tracee);
        if let Some(Ok(number)) =
            (flags & libc::CLONE_PIDFD != 0).then(|| call.tracee.read_u32(pidfd_address))
        {
            self.process_mut().pidfds.insert(number as i32, id);
        }
    }

    pub(super) fn exit_thread(&mut self, call: &Call) -> Action {
        self.shared.clock.spend(TICK_NS);
        let Task { process, cleared_at_exit, .. } = *self.task();
        if self.slots_of(process).count() == 1 {
            return Action::Pass;
        }
        // `pthread_join` waits on this word.
        let _ = (cleared_at_exit != 0).then(|| call.tracee.write(cleared_at_exit, &[0; 4]));
        self.remove_task(self.current);
        self.wake_changed_futexes(process);
        Action::Yield
    }

    /// Handles `wait4` and `waitid`.
    pub(super) fn wait_for_child(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_poll();
        let (own, group, is_wait4) =
            (self.task().process, self.process().group, call.number() == libc::SYS_wait4);
        let [first, second, third, fourth, ..] = call.arguments().map(|argument| argument as i32);
        let (target, options) = match first as u32 {
            _ if is_wait4 => (first, third | libc::WEXITED),
            libc::P_ALL => (-1, fourth),
            libc::P_PID if second > 0 => (second, fourth),
            libc::P_PGID if second >= 0 => (-second, fourth),
            libc::P_PIDFD => (self.process_behind(second)?, fourth),
            _ => return Err(Errno::INVAL),
        };
        let is_awaited = |id, parent, its_group: i32| {
            parent == own && [-1, id, -its_group].contains(&if target == 0 { -group } else { target })
        };
        let place = self.zombies.iter().position(|it| is_awaited(it.id, it.parent, it.group));
        let zombie = place.filter(|_| options & libc::WEXITED != 0).map(|place| self.zombies[place]);
        if zombie.is_none() && !self.processes.iter().any(|(&id, it)| is_awaited(id, it.parent, it.group)) {
            return Err(Errno(libc::ECHILD));
        } else if zombie.is_none() && options & libc::WNOHANG == 0 {
            return Ok(call.wait(Until::Exit(self.exits), None));
        }
        self.zombies
            .retain(|it| options & libc::WNOWAIT != 0 || zombie.is_none_or(|found| found.id != it.id));
        let [_, status, info, usage, last, _] = call.arguments();
        if !is_wait4 {
            call.tracee.write_words(info, &zombie.map_or([0; 16], |it| it.info(SIGCHLD).words())[..4])?;
        } else if let Some(zombie) = zombie.filter(|_| status != 0) {
            call.tracee.write(status, &zombie.status.to_ne_bytes())?;
        }
        // A child's real use of resources differs between runs.
        call.tracee.write_words(if is_wait4 { usage } else { last }, &[0; RUSAGE_WORDS])?;
        Ok(Action::Return(zombie.filter(|_| is_wait4).map_or(0, |zombie| zombie.id.into())))
    }

    /// Handles the calls that concern parents, groups and sessions.
    pub(super) fn relate(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        let (own, session) = (self.task().process, self.process().session);
        let [id, group, ..] = call.arguments().map(|argument| argument as i32);
        let takes_id = matches!(call.number(), libc::SYS_getpgid | libc::SYS_getsid | libc::SYS_setpgid);
        let id =
            if takes_id && id != 0 { self.ids.real(id).map_or(id, |it| self.ids.shown(it)) } else { own };
        let group = if call.number() == libc::SYS_setpgid && group != 0 { group } else { id };
        (group >= 0).then_some(()).ok_or(Errno::INVAL)?;
        let members = self.processes.values().map(|it| (it.group, it.session));
        let exists =
            members.chain(self.zombies.iter().map(|it| (it.group, session))).any(|it| it == (group, session));
        let Some(process) = self.processes.get_mut(&id) else {
            // A shell puts a child into a group even if it has already exited.
            let zombie = self.zombies.iter_mut().find(|zombie| zombie.id == id).ok_or(Errno(ESRCH))?;
            return Ok(Action::Return(
                match call.number() {
                    libc::SYS_getpgid => zombie.group,
                    libc::SYS_getsid => session,
                    _ => std::mem::replace(&mut zombie.group, group).min(0),
                }
                .into(),
            ));
        };
        let result = match call.number() {
            libc::SYS_getppid => process.parent,
            libc::SYS_getsid => process.session,
            libc::SYS_setsid if exists => return Err(Errno(EPERM)),
            libc::SYS_setsid => {
                (process.group, process.session) = (id, id);
                id
            }
            libc::SYS_setpgid if id != own && process.parent != own => return Err(Errno(ESRCH)),
            libc::SYS_setpgid if process.session != session || session == id || group != id && !exists => {
                return Err(Errno(EPERM));
            }
            libc::SYS_setpgid => {
                process.group = group;
                0
            }
            _ => process.group,
        };
        Ok(Action::Return(result.into()))
    }

    /// Handles `set_tid_address`, and the [`OPTIONS`] of `prctl`.
    pub(super) fn configure(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        let [option, value, ..] = call.arguments();
        if call.number() == libc::SYS_set_tid_address {
            self.task_mut().cleared_at_exit = option;
            return Ok(Action::Return(self.task().id.into()));
        }
        let store = |number: i32| call.tracee.write(value, &number.to_ne_bytes());
        match option as c_int {
            // The kernel has the name of the first thread, which is that of the process.
            libc::PR_SET_NAME | libc::PR_GET_NAME if self.task().id == self.task().process => {
                return Ok(Action::Pass);
            }
            libc::PR_SET_NAME => {
                let name = call.tracee.read_string(value)?;
                self.task_mut().name =
                    Some(String::from_utf8_lossy(&name[..name.len().min(15)]).into_owned());
            }
            libc::PR_GET_NAME => {
                call.tracee.write(value, &[self.task().name().as_bytes(), &[0; 16]].concat()[..16])?;
            }
            libc::PR_SET_PDEATHSIG if value > 64 => return Err(Errno::INVAL),
            libc::PR_SET_PDEATHSIG => self.process_mut().orphan_signal = value as c_int,
            libc::PR_GET_PDEATHSIG => store(self.process().orphan_signal)?,
            libc::PR_SET_CHILD_SUBREAPER => self.process_mut().adopts_orphans = value != 0,
            libc::PR_GET_CHILD_SUBREAPER => store(self.process().adopts_orphans.into())?,
            _ => return Err(Errno::INVAL),
        }
        Ok(Action::Return(0))
    }

    /// A pidfd is readable once its process has died. That of a zombie is a readable eventfd.
    pub(super) fn open_pidfd(&mut self, call: &Call) -> Result<Action, Errno> {
        self.shared.charge_file_call();
        let [id, flags, ..] = call.arguments();
        let (number, arguments) = match self.processes.get(&(id as i32)) {
            Some(process) => (call.number(), [process.tracee.0 as u64, flags, 0, 0, 0, 0]),
            None if self.zombies.iter().all(|zombie| zombie.id != id as i32) => return Err(Errno(ESRCH)),
            None => (libc::SYS_eventfd2, [1, libc::EFD_CLOEXEC as u64, 0, 0, 0, 0]),
        };
        if let Some(number @ 0..) = self.run_instead(call, number, arguments) {
            self.process_mut().pidfds.insert(number as i32, id as i32);
        }
        Ok(Action::Resume)
    }

    pub(super) fn process_behind(&self, pidfd: i32) -> Result<i32, Errno> {
        self.process().pidfds.get(&pidfd).copied().ok_or(Errno(libc::EBADF))
    }
}

const PR_SET_SYSCALL_USER_DISPATCH: c_int = 59;
const NAMESPACES: c_int = libc::CLONE_NEWNS
    | libc::CLONE_NEWCGROUP
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET;
