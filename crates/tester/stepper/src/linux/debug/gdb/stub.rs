//! Answers GDB's questions about a scene, and notes its breakpoints and its next request.

use std::convert::Infallible;
use std::fs::File;
use std::os::unix::fs::FileExt as _;

use gdbstub::arch::{Arch, Registers};
use gdbstub::common::{Pid, Signal, Tid};
use gdbstub::target::ext::base::{BaseOps, multithread, reverse_exec};
use gdbstub::target::ext::breakpoints::{self, WatchKind};
use gdbstub::target::ext::host_io::{
    self, HostIoErrno, HostIoError, HostIoOpenFlags, HostIoOpenMode, HostIoResult,
};
use gdbstub::target::ext::{auxv, exec_file, monitor_cmd, thread_extra_info};
use gdbstub::target::{Target, TargetError, TargetResult};
use ovid_sorted::{SortedMap, SortedSet};

use super::machine;
use super::position::Watch;
use super::scene::Scene;
use super::tap::{Arrivals, Wants};
use super::traps::WATCHES_MAX;
use crate::shared::clock::SECOND_NS;

#[derive(Default)]
pub(super) struct Stub {
    /// `None` while the program runs.
    pub(super) scene: Option<Scene>,
    pub(super) request: Request,
    pub(super) breakpoints: SortedSet<u64>,
    /// Watchpoints that overlap can share a piece, which is then here twice.
    watches: Vec<Watch>,
    files: SortedMap<u32, File>,
}

/// How GDB wants the program to go on.
#[derive(Clone, Copy, Default)]
pub(super) struct Request {
    pub(super) is_reverse: bool,
    /// The thread that executes one instruction.
    pub(super) stepping: Option<i32>,
    /// Whether GDB believes that no other thread runs meanwhile.
    pub(super) is_exclusive: bool,
}

pub(super) enum Machine {}

/// The registers in GDB's format.
#[derive(Clone, Debug, Default, PartialEq)]
pub(super) struct Packet(Vec<u8>);

impl Stub {
    pub(super) fn wants(&self) -> Wants {
        Wants {
            breakpoints: self.breakpoints.clone(),
            watches: self.watches.iter().copied().collect(),
            arrivals: self.request.stepping.map_or(Arrivals::None, Arrivals::OfThread),
            turn_ends: self.request.is_exclusive,
        }
    }

    fn scene(&self) -> TargetResult<&Scene, Self> {
        self.scene.as_ref().ok_or(TargetError::NonFatal)
    }
}

impl Arch for Machine {
    type Usize = u64;
    type Registers = Packet;
    type BreakpointKind = usize;
    type RegId = ();

    fn target_description_xml() -> Option<&'static str> {
        Some(machine::DESCRIPTION)
    }
}

impl Registers for Packet {
    type ProgramCounter = u64;

    fn pc(&self) -> u64 {
        self.0.as_chunks().0.get(machine::PC_INDEX).map_or(0, |&it| u64::from_le_bytes(it))
    }

    fn gdb_serialize(&self, write_byte: impl FnMut(Option<u8>)) {
        self.0.iter().copied().map(Some).for_each(write_byte);
    }

    fn gdb_deserialize(&mut self, bytes: &[u8]) -> Result<(), ()> {
        self.0 = bytes.to_vec();
        Ok(())
    }
}

/// Tells the library which of its optional traits the stub implements.
macro_rules! supports {
    ($($method:ident: $operations:ty),* $(,)?) => {
        $(fn $method(&mut self) -> Option<$operations> {
            Some(self)
        })*
    };
}

impl Target for Stub {
    type Arch = Machine;
    type Error = Infallible;

    fn base_ops(&mut self) -> BaseOps<'_, Machine, Infallible> {
        BaseOps::MultiThread(self)
    }

    supports! {
        support_auxv: auxv::AuxvOps<'_, Self>,
        support_breakpoints: breakpoints::BreakpointsOps<'_, Self>,
        support_exec_file: exec_file::ExecFileOps<'_, Self>,
        support_host_io: host_io::HostIoOps<'_, Self>,
        support_monitor_cmd: monitor_cmd::MonitorCmdOps<'_, Self>,
    }
}

impl multithread::MultiThreadBase for Stub {
    fn read_registers(&mut self, packet: &mut Packet, thread: Tid) -> TargetResult<(), Self> {
        packet.0 = self.scene()?.thread(id_of(thread)).ok_or(())?.registers.encode();
        Ok(())
    }

    fn write_registers(&mut self, packet: &Packet, thread: Tid) -> TargetResult<(), Self> {
        let mut threads = self.scene.iter_mut().flat_map(|it| &mut it.threads);
        let thread = threads.find(|it| it.id == id_of(thread)).ok_or(())?;
        thread.registers = thread.registers.with(&packet.0).ok_or(())?;
        Ok(())
    }

    fn read_addrs(&mut self, address: u64, buffer: &mut [u8], thread: Tid) -> TargetResult<usize, Self> {
        match self.scene()?.read(id_of(thread), address, buffer) {
            0 => Err(TargetError::NonFatal),
            count => Ok(count),
        }
    }

    fn write_addrs(&mut self, address: u64, bytes: &[u8], thread: Tid) -> TargetResult<(), Self> {
        let is_written = self.scene.as_mut().is_some_and(|it| it.write(id_of(thread), address, bytes));
        if is_written { Ok(()) } else { Err(TargetError::NonFatal) }
    }

    fn list_active_threads(&mut self, add: &mut dyn FnMut(Tid)) -> Result<(), Infallible> {
        self.scene.iter().flat_map(|it| &it.threads).map(|it| tid_of(it.id)).for_each(add);
        Ok(())
    }

    supports! {
        support_resume: multithread::MultiThreadResumeOps<'_, Self>,
        support_thread_extra_info: thread_extra_info::ThreadExtraInfoOps<'_, Self>,
    }
}

/// The program gets the signals of its run, whichever GDB passes.
impl multithread::MultiThreadResume for Stub {
    fn resume(&mut self) -> Result<(), Infallible> {
        Ok(())
    }

    fn clear_resume_actions(&mut self) -> Result<(), Infallible> {
        self.request = Request::default();
        Ok(())
    }

    fn set_resume_action_continue(&mut self, _: Tid, _: Option<Signal>) -> Result<(), Infallible> {
        Ok(())
    }

    supports! {
        support_reverse_cont: reverse_exec::ReverseContOps<'_, Tid, Self>,
        support_reverse_step: reverse_exec::ReverseStepOps<'_, Tid, Self>,
        support_scheduler_locking: multithread::MultiThreadSchedulerLockingOps<'_, Self>,
        support_single_step: multithread::MultiThreadSingleStepOps<'_, Self>,
    }
}

impl multithread::MultiThreadSingleStep for Stub {
    fn set_resume_action_step(&mut self, thread: Tid, _: Option<Signal>) -> Result<(), Infallible> {
        self.request.stepping = Some(id_of(thread));
        Ok(())
    }
}

impl multithread::MultiThreadSchedulerLocking for Stub {
    fn set_resume_action_scheduler_lock(&mut self) -> Result<(), Infallible> {
        self.request.is_exclusive = self.request.stepping.is_some();
        Ok(())
    }
}

impl reverse_exec::ReverseCont<Tid> for Stub {
    fn reverse_cont(&mut self) -> Result<(), Infallible> {
        self.request = Request { is_reverse: true, ..Request::default() };
        Ok(())
    }
}

impl reverse_exec::ReverseStep<Tid> for Stub {
    fn reverse_step(&mut self, thread: Tid) -> Result<(), Infallible> {
        self.request = Request { is_reverse: true, stepping: Some(id_of(thread)), ..Request::default() };
        Ok(())
    }
}

impl breakpoints::Breakpoints for Stub {
    supports! {
        support_hw_watchpoint: breakpoints::HwWatchpointOps<'_, Self>,
        support_sw_breakpoint: breakpoints::SwBreakpointOps<'_, Self>,
    }
}

impl breakpoints::SwBreakpoint for Stub {
    /// The address need not be mapped, since its library may be loaded later.
    fn add_sw_breakpoint(&mut self, address: u64, _: usize) -> TargetResult<bool, Self> {
        let has_room = self.breakpoints.len() < BREAKPOINTS_MAX;
        self.breakpoints.extend(has_room.then_some(address));
        Ok(has_room)
    }

    fn remove_sw_breakpoint(&mut self, address: u64, _: usize) -> TargetResult<bool, Self> {
        self.breakpoints.remove(&address);
        Ok(true)
    }
}

impl breakpoints::HwWatchpoint for Stub {
    fn add_hw_watchpoint(&mut self, address: u64, bytes: u64, kind: WatchKind) -> TargetResult<bool, Self> {
        let (tracee, new) = (self.scene()?.threads[0].tracee, pieces(address, bytes, kind));
        let is_possible = kind != WatchKind::Read
            && self.watches.len() + new.len() <= WATCHES_MAX
            && new.iter().all(|&it| machine::can_watch(tracee, it));
        if is_possible {
            self.watches.extend(new);
        }
        Ok(is_possible)
    }

    fn remove_hw_watchpoint(
        &mut self,
        address: u64,
        bytes: u64,
        kind: WatchKind,
    ) -> TargetResult<bool, Self> {
        for piece in pieces(address, bytes, kind) {
            let index = self.watches.iter().position(|&it| it == piece).ok_or(())?;
            self.watches.remove(index);
        }
        Ok(true)
    }
}

impl thread_extra_info::ThreadExtraInfo for Stub {
    fn thread_extra_info(&self, thread: Tid, buffer: &mut [u8]) -> Result<usize, Infallible> {
        let thread = self.scene.as_ref().and_then(|it| it.thread(id_of(thread)));
        Ok(thread.map_or(0, |it| copy_part(it.name.as_bytes(), 0, usize::MAX, buffer)))
    }
}

impl auxv::Auxv for Stub {
    fn get_auxv(&self, offset: u64, length: usize, buffer: &mut [u8]) -> TargetResult<usize, Self> {
        Ok(copy_part(&self.scene()?.auxiliary_vector(), offset, length, buffer))
    }
}

impl exec_file::ExecFile for Stub {
    fn get_exec_file(
        &self,
        _: Option<Pid>,
        offset: u64,
        length: usize,
        buffer: &mut [u8],
    ) -> TargetResult<usize, Self> {
        Ok(copy_part(self.scene()?.executable.as_os_str().as_encoded_bytes(), offset, length, buffer))
    }
}

impl monitor_cmd::MonitorCmd for Stub {
    fn handle_monitor_cmd(
        &mut self,
        command: &[u8],
        mut out: monitor_cmd::ConsoleOutput<'_>,
    ) -> Result<(), Infallible> {
        let text = match (command, &self.scene) {
            (b"time", Some(Scene { now_ns, .. })) => {
                format!("{}.{:09} s\n", now_ns / SECOND_NS, now_ns % SECOND_NS)
            }
            _ => "`monitor time` prints the virtual time.\n".to_owned(),
        };
        out.write_raw(text.as_bytes());
        Ok(())
    }
}

impl host_io::HostIo for Stub {
    supports! {
        support_close: host_io::HostIoCloseOps<'_, Self>,
        support_open: host_io::HostIoOpenOps<'_, Self>,
        support_pread: host_io::HostIoPreadOps<'_, Self>,
    }
}

impl host_io::HostIoOpen for Stub {
    fn open(&mut self, name: &[u8], flags: HostIoOpenFlags, _: HostIoOpenMode) -> HostIoResult<u32, Self> {
        if flags != HostIoOpenFlags::O_RDONLY {
            return Err(HostIoError::Errno(HostIoErrno::EROFS));
        }
        let free = (1..FILES_MAX).find(|it| !self.files.contains_key(it));
        let number = free.ok_or(HostIoError::Errno(HostIoErrno::EMFILE))?;
        let scene = self.scene.as_ref().ok_or(HostIoError::Errno(HostIoErrno::EBUSY))?;
        self.files.insert(number, scene.open(name)?);
        Ok(number)
    }
}

impl host_io::HostIoPread for Stub {
    fn pread(
        &mut self,
        number: u32,
        count: usize,
        offset: u64,
        buffer: &mut [u8],
    ) -> HostIoResult<usize, Self> {
        let file = self.files.get(&number).ok_or(HostIoError::Errno(HostIoErrno::EBADF))?;
        let count = count.min(buffer.len());
        Ok(file.read_at(&mut buffer[..count], offset)?)
    }
}

impl host_io::HostIoClose for Stub {
    fn close(&mut self, number: u32) -> HostIoResult<(), Self> {
        self.files.remove(&number).map(drop).ok_or(HostIoError::Errno(HostIoErrno::EBADF))
    }
}

pub(super) fn tid_of(id: i32) -> Tid {
    Tid::new(id as usize).expect("the ids of threads are positive")
}

fn id_of(thread: Tid) -> i32 {
    thread.get() as i32
}

fn pieces(address: u64, bytes: u64, kind: WatchKind) -> Vec<Watch> {
    Watch::pieces(address, bytes, kind != WatchKind::Write).take(WATCHES_MAX + 1).collect()
}

fn copy_part(bytes: &[u8], offset: u64, length: usize, buffer: &mut [u8]) -> usize {
    let rest = bytes.get(offset as usize..).unwrap_or_default();
    let count = rest.len().min(length).min(buffer.len());
    buffer[..count].copy_from_slice(&rest[..count]);
    count
}

const BREAKPOINTS_MAX: usize = 10_000;
const FILES_MAX: u32 = 1000;
