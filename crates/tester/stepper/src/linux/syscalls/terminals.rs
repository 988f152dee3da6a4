//! The calls on pseudoterminals. The machine's own terminals do not exist for a program.
//!
//! Unlike on Linux, a blocking write waits only until the terminal has some room, and a terminal's owner and
//! mode have no effect.

use std::path::Path;
use std::rc::Rc;

#[cfg_attr(
    not(test),
    expect(clippy::wildcard_imports, reason = "the file names the requests of terminals")
)]
use libc::*;

use super::requests::Request;
use super::transfers::{self, Transfer};
use super::{Action, Syscall, names, proc, status};
use crate::EPOCH_NS;
use crate::files::attributes::Status;
use crate::files::inode::{Attributes, Caller, Kind};
use crate::host::filter::{self, Rule};
use crate::host::paths::Target;
use crate::host::tracee::Errno;
use crate::host::view::{Resolved, bytes};
use crate::linux::kernel::open_files::File;
use crate::linux::kernel::terminals::discipline::Termios;
use crate::linux::kernel::terminals::{Control, End, HAS_INPUT, SLAVE_MAJOR};
use crate::linux::kernel::threads::{Interest, Until};

#[derive(Clone, Copy)]
pub(super) enum Device {
    /// /dev/ptmx.
    Master,
    Slave(u32),
}

impl Syscall<'_> {
    pub(super) fn terminal_of(&self, number: c_int) -> Option<Rc<End>> {
        let File::Terminal(end) = self.kernel.descriptors.emulated(self.call.process, number)? else {
            return None;
        };
        Some(Rc::clone(end))
    }

    /// The device that a path leads to, by its name or through a descriptor's link in /proc.
    pub(super) fn terminal_at(&self, file: &Resolved) -> Option<Device> {
        if matches!(bytes(&file.shown), b"/dev/ptmx" | b"/dev/pts/ptmx") {
            return Some(Device::Master);
        }
        if let Some(name) = bytes(&file.shown).strip_prefix(b"/dev/pts/") {
            return str::from_utf8(name).ok()?.parse().ok().map(Device::Slave);
        }
        let (owner, number) = proc::linked_descriptor(self.call, &file.real)?;
        let File::Terminal(end) = self.kernel.descriptors.emulated(owner, number)? else { return None };
        Some(Device::of(end))
    }

    /// What /dev/tty stands for.
    pub(super) fn controlling_terminal(&self) -> Result<Device, Errno> {
        let (number, _) = self
            .kernel
            .terminals
            .of_session(self.kernel.process().relations().session)
            .ok_or(Errno(ENXIO))?;
        Ok(Device::Slave(number))
    }

    pub(super) fn open_terminal(&mut self, device: Device, flags: c_int) -> Result<Action, Errno> {
        if flags & O_DIRECTORY != 0 {
            return Err(Errno::NOTDIR);
        }
        let end = Rc::new(match device {
            Device::Master => self.kernel.terminals.open_master(flags & O_ACCMODE),
            Device::Slave(number) => self.kernel.terminals.open_slave(number, flags & O_ACCMODE),
        }?);
        self.stop_at_ioctl()?;
        if let Some(number) = self.open_placeholder(flags) {
            if !end.is_master && flags & O_NOCTTY == 0 && end.access != O_WRONLY {
                // The `open` also succeeds for a caller that cannot take control.
                let _ = self.take_control(&end);
            }
            self.kernel.descriptors.set(self.call.process, number, Some(File::Terminal(end)));
        }
        Ok(Action::Resume)
    }

    /// Runtimes ask whether each file is a terminal. Only a process that may have one stops for that.
    pub(super) fn stop_at_ioctl(&mut self) -> Result<(), Errno> {
        if !self.kernel.process().stops_at_ioctl {
            self.kernel.interceptor.add_filter(
                self.call,
                &filter::assemble([(SYS_ioctl, Rule::Stop)].into_iter(), Rule::Allow),
            )?;
            self.kernel.process_mut().stops_at_ioctl = true;
        }
        Ok(())
    }

    /// Answers a call on a name or on attributes if it concerns a terminal.
    pub(super) fn describe_terminal(
        &self,
        request: &Request,
        flags: c_int,
        target: &Target,
    ) -> Option<Result<i64, Errno>> {
        let device = if target.name.is_empty() && flags & AT_EMPTY_PATH != 0 {
            Device::of(&*self.terminal_of(self.call.fd())?)
        } else {
            self.terminal_at(&target.file)?
        };
        let is_link = target.file.shown.starts_with("/proc");
        let (name, mode, number) = match device {
            Device::Master => ("/dev/ptmx".to_owned(), 0o666, (5, 2)),
            Device::Slave(it)
                if target.file.shown.starts_with("/dev")
                    && !self.kernel.terminals.numbers().contains(&it) =>
            {
                return Some(Err(Errno::NOENT));
            }
            Device::Slave(it) => (format!("/dev/pts/{it}"), 0o620, (SLAVE_MAJOR, it)),
        };
        Some(match *request {
            Request::ReadLink(buffer, capacity) if is_link => {
                names::write_link(self.call, name.as_bytes(), buffer, capacity)
            }
            Request::ReadLink(..) => Err(Errno::INVAL),
            Request::Status { .. } if is_link && flags & AT_SYMLINK_NOFOLLOW != 0 => return None,
            Request::Status { buffer, is_extended } => {
                let owner = Caller { now_ns: EPOCH_NS.into(), ..self.kernel.interceptor.caller.clone() };
                let status = Status {
                    device: DEVPTS_DEVICE,
                    inode: proc::generated_inode(Path::new(&name)),
                    kind: Kind::Regular,
                    links: 1,
                    length: 0,
                    pages: 0,
                    attributes: Attributes::new(mode, &owner),
                };
                status::write_device(self.call.tracee, buffer, &status, number, is_extended).map(|()| 0)
            }
            Request::DiskStatus(buffer) => {
                status::write_disk(self.call.tracee, buffer, DEVPTS_SUPER_MAGIC as u64, false).map(|()| 0)
            }
            Request::Access(wanted) if wanted & X_OK as u32 == 0 => Ok(0),
            // Every user of the host may open a terminal, so these have no effect.
            Request::SetMode(_) | Request::SetOwner(..) | Request::SetTimes(_) => Ok(0),
            Request::Attribute(..) | Request::ListAttributes(..) | Request::SetAttribute(..) => {
                Err(Errno::OPNOTSUPP)
            }
            _ => Err(Errno(EACCES)),
        })
    }

    pub(super) fn read_terminal(&mut self, transfer: &Transfer<'_>, end: Rc<End>) -> Result<Action, Errno> {
        self.kernel.shared.charge_poll();
        check_transfer(transfer, end.access != O_WRONLY)?;
        let buffers = transfer.buffers()?;
        let capacity = transfers::total(&buffers);
        if capacity == 0 || end.is_hung_up() {
            return Ok(Action::Return(0));
        }
        let is_blocking = self.file_of(transfer.fd)?.0.is_blocking();
        let settings = end.terminal().discipline.settings();
        let awaited = if is_blocking && capacity >= settings.read_bytes_min() { POLLIN } else { HAS_INPUT };
        if end.events() & awaited != 0 {
            self.kernel.shared.note_progress();
            let bytes = end.read(capacity);
            let mut rest = &bytes[..];
            for (address, length) in buffers {
                let (part, later) = rest.split_at(rest.len().min(length as usize));
                transfer.call.tracee.write(address, part)?;
                rest = later;
            }
            return Ok(Action::Return(bytes.len() as i64));
        }
        match settings.read_timeout_ns().filter(|_| !end.is_master) {
            _ if end.events() & POLLHUP != 0 => Err(Errno(EIO)),
            Some(0) => Ok(Action::Return(0)),
            _ if !is_blocking => Err(Errno::AGAIN),
            timeout_ns => {
                let interest = Interest { file: File::Terminal(end), events: awaited | POLLHUP };
                Ok(transfer
                    .call
                    .wait(Until::Retry(interest), timeout_ns.and_then(|it| self.deadline_after(it))))
            }
        }
    }

    /// A blocking write waits until there is some room, and then writes everything.
    pub(super) fn write_terminal(&mut self, transfer: &Transfer<'_>, end: Rc<End>) -> Result<Action, Errno> {
        self.kernel.shared.charge_poll();
        check_transfer(transfer, end.access != O_RDONLY)?;
        let is_blocking = self.file_of(transfer.fd)?.0.is_blocking();
        let room = end.room_bytes();
        if end.is_hung_up() || room == 0 && end.events() & POLLHUP != 0 {
            return Err(Errno(EIO));
        } else if room == 0 {
            return self.retry_when(File::Terminal(end), POLLOUT, is_blocking);
        }
        self.kernel.shared.note_progress();
        let bytes = transfer.gather(if is_blocking { usize::MAX } else { room })?;
        for signal in end.write(&bytes) {
            self.kernel.signal_foreground(&end, signal);
        }
        Ok(Action::Return(bytes.len() as i64))
    }

    /// Handles `ioctl`.
    pub(super) fn control_terminal(
        &mut self,
        end: &End,
        request: c_int,
        argument: u64,
    ) -> Result<Action, Errno> {
        let request = Ioctl::from(request as u32);
        let store = |value: u32| self.call.tracee.write(argument, &value.to_ne_bytes());
        let mut settings = end.terminal().discipline.settings();
        match request {
            FIONBIO | FIOCLEX | FIONCLEX => return Ok(Action::Pass),
            _ if end.is_hung_up() => return Err(Errno(EIO)),
            TCGETS => self.call.tracee.write(argument, &settings.0[..Termios::SHORT_BYTES])?,
            TCGETS2 => self.call.tracee.write(argument, &settings.0)?,
            TCSETS..=TCSETSF | TCSETS2..=TCSETSF2 => {
                let length = if request <= TCSETSF { Termios::SHORT_BYTES } else { settings.0.len() };
                settings.0[..length].copy_from_slice(&self.call.tracee.read(argument, length)?);
                let mut terminal = end.terminal();
                if matches!(request, TCSETSF | TCSETSF2) {
                    terminal.discipline.discard_input();
                }
                terminal.discipline.configure(settings);
                terminal.changes += 1;
            }
            TIOCGWINSZ => self.call.tracee.write(argument, &end.terminal().size.to_ne_bytes())?,
            TIOCSWINSZ => {
                let [size] = self.call.tracee.read_words(argument)?;
                self.kernel.resize_terminal(end, size);
            }
            FIONREAD => store(end.unread_bytes() as u32)?,
            // Output reaches the other end at once, and the only discipline has the number 0.
            TIOCOUTQ | TIOCGETD => store(0)?,
            TCSBRK | TCSBRKP | TIOCSBRK | TIOCCBRK => {}
            TCFLSH | TCXONC => {
                let mut terminal = end.terminal();
                match (request, argument as c_int) {
                    (TCFLSH, TCIFLUSH | TCIOFLUSH) if end.is_master => terminal.discipline.output.clear(),
                    (TCFLSH, TCIFLUSH | TCIOFLUSH) => terminal.discipline.discard_input(),
                    (TCFLSH, TCOFLUSH) => {}
                    (TCXONC, how @ (TCOOFF | TCOON)) if !end.is_master => {
                        terminal.discipline.is_stopped = how == TCOOFF;
                    }
                    (TCXONC, TCOOFF..=TCION) => return self.refuse("stops a terminal's input", EINVAL),
                    _ => return Err(Errno::INVAL),
                }
                terminal.changes += 1;
            }
            TIOCGPTN if end.is_master => store(end.number)?,
            TIOCSPTLCK if end.is_master => {
                end.terminal().is_unlocked = self.call.tracee.read_u32(argument)? == 0;
            }
            TIOCGPTPEER if end.is_master => {
                return self.open_terminal(Device::Slave(end.number), argument as c_int);
            }
            TIOCSCTTY => self.take_control(end)?,
            TIOCGPGRP | TIOCSPGRP | TIOCGSID | TIOCNOTTY => {
                self.control_jobs(end, request, argument)?;
            }
            TIOCPKT | TIOCSIG | TIOCSTI | TIOCSETD | TIOCEXCL | FIOASYNC => {
                return self.refuse(&format!("uses the ioctl {request:#x} on a terminal"), ENOTTY);
            }
            _ => return Err(Errno(ENOTTY)),
        }
        Ok(Action::Return(0))
    }

    fn take_control(&self, end: &End) -> Result<(), Errno> {
        let own = self.kernel.process().relations();
        let current = self.kernel.terminals.of_session(own.session);
        let mut terminal = end.terminal();
        match current {
            _ if own.session != self.kernel.task().process => return Err(Errno::PERM),
            Some((number, _)) if number == end.number => {}
            None if terminal.control.is_none() => {
                terminal.control = Some(Control { session: own.session, foreground: own.group });
            }
            _ => return Err(Errno::PERM),
        }
        Ok(())
    }

    fn control_jobs(&mut self, end: &End, request: Ioctl, address: u64) -> Result<(), Errno> {
        let store = |id: i32| self.call.tracee.write(address, &id.to_ne_bytes());
        let session = self.kernel.process().relations().session;
        let control = end.terminal().control;
        let is_own = control.is_some_and(|it| it.session == session);
        match request {
            TIOCGPGRP if is_own || end.is_master => store(control.map_or(0, |it| it.foreground))?,
            TIOCGSID if is_own || end.is_master => store(control.ok_or(Errno(ENOTTY))?.session)?,
            TIOCSPGRP if is_own => {
                let foreground =
                    i32::try_from(self.call.tracee.read_u32(address)?).map_err(|_| Errno::INVAL)?;
                let member = self.kernel.processes.members(foreground).next().unwrap_or(foreground);
                if self.kernel.processes.relations(member)?.session != session {
                    return Err(Errno::PERM);
                }
                end.terminal().control = Some(Control { session, foreground });
            }
            // Any other member keeps the terminal until it starts a session of its own.
            TIOCNOTTY if is_own && session != self.kernel.task().process => {}
            TIOCNOTTY if is_own => {
                self.kernel.signal_foreground(end, SIGHUP);
                end.terminal().control = None;
            }
            _ => return Err(Errno(ENOTTY)),
        }
        Ok(())
    }
}

impl Device {
    fn of(end: &End) -> Self {
        if end.is_master { Self::Master } else { Self::Slave(end.number) }
    }
}

fn check_transfer(transfer: &Transfer<'_>, is_permitted: bool) -> Result<(), Errno> {
    if transfer.offset.is_some() {
        Err(Errno(ESPIPE))
    } else if is_permitted {
        Ok(())
    } else {
        Err(Errno(EBADF))
    }
}

const DEVPTS_DEVICE: (u32, u32) = (0, 24);
