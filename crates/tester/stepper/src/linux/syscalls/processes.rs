//! The calls that create, await and describe threads and processes.

use libc::{CLONE_THREAD, CLONE_VFORK, CLONE_VM, EPERM, ESRCH, SIGCHLD, c_int};

use super::{Action, Call, Syscall};
use crate::host::tracee::{Errno, Tracee};
use crate::host::{ProcessIds as _, call};
use crate::linux::kernel::threads::{State, Task, Until};
use crate::linux::kernel::{arch, credentials, robust};
use crate::shared::clock::TICK_NS;
use crate::shared::costs::Price;
use crate::shared::{NEVER, Phase};
use crate::sys;

/// The arguments of `wait4` and `waitid`.
struct ChildWait {
    /// What `id` names. `wait4` has none, and encodes that in the id.
    kind: Option<u32>,
    id: i32,
    options: i32,
    /// The address of the status for `wait4`, and of the `siginfo_t` for `waitid`.
    result: u64,
    usage: u64,
}

impl ChildWait {
    fn of(call: &Call) -> Self {
        match (call.number(), call.arguments()) {
            (libc::SYS_wait4, [id, result, options, usage, ..]) => {
                Self { kind: None, id: id as i32, options: options as i32 | libc::WEXITED, result, usage }
            }
            (libc::SYS_waitid, [kind, id, result, options, usage, _]) => {
                Self { kind: Some(kind as u32), id: id as i32, options: options as i32, result, usage }
            }
            (number, _) => unreachable!("system call {number} awaits no child"),
        }
    }
}

impl Syscall<'_> {
    pub(super) fn clone_task(&mut self) -> Result<Action, Errno> {
        self.create(arch::clone_arguments(self.call.arguments()))
    }

    /// Handles `fork` and `vfork`, which are like a `clone` with these flags.
    pub(super) fn fork_task(&mut self, flags: c_int) -> Result<Action, Errno> {
        self.create([(SIGCHLD | flags) as u64, 0, 0, 0, 0])
    }

    fn create(&mut self, [flags, stack, in_parent, in_child, storage]: [u64; 5]) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let has = |flag: c_int| flags as c_int & flag != 0;
        if has(NAMESPACES) {
            return self.refuse("creates a namespace", EPERM);
        } else if has(CLONE_THREAD) && !(has(CLONE_VM) && has(libc::CLONE_SIGHAND)) {
            return Err(Errno::INVAL);
        } else if self.is_at_thread_limit() {
            return Err(Errno::AGAIN);
        } else if !self.kernel.has_free_slot() {
            return self.refuse("has more than 4,096 threads", libc::EAGAIN);
        }
        self.kernel.process_mut().needs_io_uring = false;
        self.kernel.shared.add_backlog(if has(CLONE_THREAD) { Price::Thread } else { Price::Process });
        let parent = self.kernel.task().process;
        let name = self.kernel.task().name.clone();
        let signal_stack = self.kernel.task().stack;
        let tracee = if has(CLONE_THREAD) {
            self.kernel.count_go_loops(self.call.tracee);
            // It may have died meanwhile.
            self.kernel.process_of(self.call.tracee).map_err(|_| Errno(ESRCH))?;
            self.call.tracee
        } else {
            let kept = flags & (CLONE_VM | libc::CLONE_FS | libc::CLONE_FILES | libc::CLONE_PIDFD) as u64;
            self.kernel.fork(self.call, kept, in_parent)?
        };
        let reuses_id = self.kernel.program.variation.reuses_ids && !has(CLONE_THREAD);
        let reused = self.kernel.ids.latest_freed().find(|&id| reuses_id && !self.kernel.refers_to(id));
        let id = self.kernel.ids.add(tracee, reused);
        let mut task = Task::new(id, parent, tracee);
        task.credentials.clone_from(&self.kernel.task().credentials);
        task.priorities = self.kernel.task().priorities.of_child();
        task.cleared_at_exit = if has(libc::CLONE_CHILD_CLEARTID) { in_child } else { 0 };
        if has(CLONE_THREAD) {
            task.name = name;
        } else {
            task.process = id;
            task.stack = signal_stack;
            self.add_child(tracee, flags as c_int, in_parent);
        }
        let slot = self.kernel.add_task(task, self.kernel.shared.thread().mask.get());
        self.kernel.on_clone(slot);
        if has(CLONE_VM) {
            self.kernel.shared.slot(slot).memory.set(self.kernel.shared.thread().memory.get());
        }
        let mut registers = self.call.returning(0);
        if stack != 0 {
            *call::sp(&mut registers) = stack;
        }
        self.kernel.save_registers(slot, &registers);
        self.kernel.save_vectors(self.call.tracee, slot);
        if has(libc::CLONE_SETTLS) {
            arch::set_thread_storage(self.kernel.shared.context(slot), storage);
        }
        for (flag, owner, address) in [
            (libc::CLONE_PARENT_SETTID, self.call.tracee, in_parent),
            (libc::CLONE_CHILD_SETTID, tracee, in_child),
        ] {
            if has(flag) {
                // Linux ignores a bad address here.
                let _ = owner.write(address, &id.to_ne_bytes());
            }
        }
        if has(CLONE_VFORK) {
            self.kernel.task_mut().state = State::Vforked(id);
        }
        Ok(self.suspend(Phase::RETURNING, id.into(), if has(CLONE_VFORK) { NEVER } else { 0 }))
    }

    fn add_child(&mut self, tracee: Tracee, flags: c_int, pidfd_address: u64) {
        let id = self.kernel.ids.shown(tracee);
        let creator = self.kernel.task().process;
        self.kernel.processes.add_child((creator, self.kernel.task().id), id, tracee, flags);
        self.kernel.signals.add_process(id, Some(creator));
        self.kernel.storage.add_process(id, Some(creator));
        self.kernel.announce_processes();
        self.kernel.descriptors.inherit(self.call.tracee, tracee);
        if flags & libc::CLONE_PIDFD != 0
            && let Ok(number) = self.call.tracee.read_u32(pidfd_address)
        {
            self.kernel.descriptors.add_pidfd(self.call.tracee, number as i32, id);
        }
    }

    pub(super) fn exit_thread(&mut self) -> Action {
        self.kernel.shared.clock.spend(TICK_NS);
        let Task { id, process, cleared_at_exit, robust_list, .. } = *self.kernel.task();
        robust::release(self.call.tracee, robust_list, id);
        if self.kernel.slots_of(process).count() == 1 {
            return Action::Pass;
        }
        // `pthread_join` waits on this word.
        if cleared_at_exit != 0 {
            let _ = self.call.tracee.write(cleared_at_exit, &[0; 4]);
        }
        self.kernel.remove_task(self.kernel.current);
        self.kernel.wake_changed_futexes(process);
        Action::Yield
    }

    pub(super) fn exit_process(&mut self) -> Action {
        let is_go_test = self.kernel.process().executable.extension().is_some_and(|it| it == "test");
        if self.kernel.program.is_users_test
            && is_go_test
            && self.call.arguments()[0] as c_int == 0
            && !std::mem::replace(&mut self.kernel.process_mut().has_announced_exit, true)
        {
            (self.kernel.progress.ending_go_test, self.kernel.progress.step_end_ns) =
                (Some(self.kernel.task().process), 0);
            // No other thread runs before the exit.
            self.kernel.shared.chosen.set(self.kernel.current);
            return self.suspend(Phase::ENTERING, 0, 0);
        }
        self.kernel.release_robust_mutexes(self.kernel.task().process);
        Action::Pass
    }

    pub(super) fn set_robust_list(&mut self, head: u64, length: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if length != robust::HEAD_BYTES {
            return Err(Errno::INVAL);
        }
        self.kernel.task_mut().robust_list = head;
        Ok(Action::Return(0))
    }

    pub(super) fn show_robust_list(&mut self, id: i32, head: u64, length: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let task = match id {
            0 => self.kernel.task(),
            id => self.kernel.tasks.values().find(|task| task.id == id).ok_or(Errno(ESRCH))?,
        };
        self.call.tracee.write(length, &robust::HEAD_BYTES.to_ne_bytes())?;
        self.call.tracee.write(head, &task.robust_list.to_ne_bytes())?;
        Ok(Action::Return(0))
    }

    /// Handles `wait4` and `waitid`.
    pub(super) fn wait_for_child(&mut self) -> Result<Action, Errno> {
        self.kernel.shared.charge_poll();
        let ChildWait { kind, id, options, result, usage } = ChildWait::of(self.call);
        let is_wait4 = kind.is_none();
        let target = match kind {
            Some(_) if options & (libc::WEXITED | libc::WSTOPPED | libc::WCONTINUED) == 0 => {
                return Err(Errno::INVAL);
            }
            None => id,
            Some(libc::P_ALL) => -1,
            Some(libc::P_PID) if id > 0 => id,
            Some(libc::P_PGID) if id >= 0 => -id,
            Some(libc::P_PIDFD) => self.process_behind(id)?,
            Some(_) => return Err(Errno::INVAL),
        };
        let (process, own) = (self.kernel.task().process, self.kernel.task().id);
        // The main thread has the orphans, and the children of the threads that have ended.
        let is_sibling = |id| self.kernel.tasks.values().any(|it| (it.process, it.id) == (process, id));
        let excluded =
            |id| options & libc::__WNOTHREAD != 0 && id != own && (own != process || is_sibling(id));
        let zombie = self.kernel.processes.reap(process, target, options, excluded)?;
        if zombie.is_none() && options & libc::WNOHANG == 0 {
            return Ok(self.call.wait(Until::Exit(self.kernel.processes.exits()), None));
        }
        if !is_wait4 {
            self.call
                .tracee
                .write_words(result, &zombie.map_or([0; 16], |it| it.info(SIGCHLD).words())[..4])?;
        } else if let Some(zombie) = zombie.filter(|_| result != 0) {
            self.call.tracee.write(result, &zombie.status.to_ne_bytes())?;
        }
        self.call.tracee.write_words(usage, &zombie.map_or_default(|it| it.usage).words())?;
        Ok(Action::Return(zombie.filter(|_| is_wait4).map_or(0, |zombie| zombie.id.into())))
    }

    pub(super) fn show_parent(&self) -> Action {
        self.kernel.shared.charge_file_call();
        Action::Return(self.kernel.process().relations().parent.into())
    }

    pub(super) fn show_own_group(&self) -> Action {
        self.kernel.shared.charge_file_call();
        Action::Return(self.kernel.process().relations().group.into())
    }

    pub(super) fn show_group(&self, id: i32) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        Ok(Action::Return(self.kernel.processes.relations(self.named_process(id))?.group.into()))
    }

    pub(super) fn set_group(&mut self, id: i32, group: i32) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let (own, id) = (self.kernel.task().process, self.named_process(id));
        self.kernel.processes.set_group(own, id, if group == 0 { id } else { group })?;
        Ok(Action::Return(0))
    }

    pub(super) fn show_session(&self, id: i32) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        Ok(Action::Return(self.kernel.processes.relations(self.named_process(id))?.session.into()))
    }

    pub(super) fn start_session(&mut self) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let own = self.kernel.task().process;
        self.kernel.processes.start_session(own)?;
        Ok(Action::Return(own.into()))
    }

    /// 0 stands for the caller, and the id of a thread for its process.
    fn named_process(&self, id: i32) -> i32 {
        if id == 0 {
            self.kernel.task().process
        } else {
            self.kernel.ids.real(id).map_or(id, |it| self.kernel.ids.shown(it))
        }
    }

    /// Handles `set_tid_address`.
    pub(super) fn set_cleared_word(&mut self, address: u64) -> Action {
        self.kernel.shared.charge_file_call();
        self.kernel.task_mut().cleared_at_exit = address;
        Action::Return(self.kernel.task().id.into())
    }

    /// Handles the [`OPTIONS`](crate::linux::kernel::table::commands::OPTIONS) of `prctl`.
    pub(super) fn configure(
        &mut self,
        option: c_int,
        arguments @ [value, ..]: [u64; 4],
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let store = |number: i32| self.call.tracee.write(value, &number.to_ne_bytes());
        match option {
            _ if credentials::OPTIONS.contains(&option) => {
                return self.control_credentials(option, arguments);
            }
            // The kernel has the name of the first thread, which is that of the process.
            libc::PR_SET_NAME | libc::PR_GET_NAME if self.kernel.task().id == self.kernel.task().process => {
                return Ok(Action::Pass);
            }
            libc::PR_SET_NAME => {
                let name = self.call.tracee.read_string(value)?;
                self.kernel.note_naming();
                self.kernel.task_mut().name =
                    Some(String::from_utf8_lossy(&name[..name.len().min(15)]).into_owned());
                self.kernel.on_thread_named();
            }
            libc::PR_GET_NAME => {
                self.call
                    .tracee
                    .write(value, &[self.kernel.task().name().as_bytes(), &[0; 16]].concat()[..16])?;
            }
            libc::PR_SET_DUMPABLE if value > 1 => return Err(Errno::INVAL),
            libc::PR_SET_DUMPABLE => {
                self.kernel.process_mut().is_dumpable = value == 1;
                // A change of user makes the real process undumpable, and this undoes it.
                if value == 1 {
                    return Ok(Action::Pass);
                }
            }
            libc::PR_GET_DUMPABLE => return Ok(Action::Return(self.kernel.process().is_dumpable.into())),
            // The counter stays emulated, which looks like being enabled.
            libc::PR_SET_TSC if value == libc::PR_TSC_ENABLE as u64 => {}
            libc::PR_SET_PDEATHSIG if value > 64 => return Err(Errno::INVAL),
            libc::PR_SET_PDEATHSIG => self.kernel.process_mut().orphan_signal = value as c_int,
            libc::PR_GET_PDEATHSIG => store(self.kernel.process().orphan_signal)?,
            libc::PR_SET_CHILD_SUBREAPER => self.kernel.process_mut().adopts_orphans = value != 0,
            libc::PR_GET_CHILD_SUBREAPER => store(self.kernel.process().adopts_orphans.into())?,
            _ => return Err(Errno::INVAL),
        }
        Ok(Action::Return(0))
    }

    /// A pidfd is readable once its process has died. That of a zombie is a readable eventfd.
    pub(super) fn open_pidfd(&mut self, id: i32, flags: u64) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let (number, arguments) = match self.kernel.processes.get(id) {
            Some(process) => (self.call.number(), [process.tracee.0 as u64, flags, 0, 0, 0, 0]),
            None if id <= 0 => return Err(Errno::INVAL),
            None if self.kernel.processes.relations(id).is_err() => return Err(Errno(ESRCH)),
            None => (libc::SYS_eventfd2, [1, libc::EFD_CLOEXEC as u64, 0, 0, 0, 0]),
        };
        if let Some(number @ 0..) = self.kernel.run_instead(self.call, number, arguments) {
            self.kernel.descriptors.add_pidfd(self.call.process, number as i32, id);
        }
        Ok(Action::Resume)
    }

    /// The receiver of `pidfd_send_signal`, which also takes a process's folder in /proc.
    pub(super) fn receiver_behind(&self, number: i32) -> Result<i32, Errno> {
        self.process_behind(number).or_else(|errno| {
            let link = std::fs::read_link(self.kernel.task().tracee.proc_path(&format!("fd/{number}")));
            let real = link.ok().and_then(|path| {
                path.to_str()?.strip_prefix("/proc/")?.trim_end_matches(sys::DELETED).parse().ok()
            });
            let id = self.kernel.ids.shown(Tracee(real.ok_or(errno)?));
            self.kernel.processes.get(id).map(|_| id).ok_or(Errno(ESRCH))
        })
    }

    pub(super) fn process_behind(&self, pidfd: i32) -> Result<i32, Errno> {
        self.kernel.descriptors.pidfd(self.kernel.task().tracee, pidfd).ok_or(Errno(libc::EBADF))
    }
}

const NAMESPACES: c_int = libc::CLONE_NEWNS
    | libc::CLONE_NEWCGROUP
    | libc::CLONE_NEWUTS
    | libc::CLONE_NEWIPC
    | libc::CLONE_NEWUSER
    | libc::CLONE_NEWPID
    | libc::CLONE_NEWNET;
