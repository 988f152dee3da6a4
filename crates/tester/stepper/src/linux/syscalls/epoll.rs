//! Epoll sets. The kernel's set holds the kernel's files, and the stepper keeps the emulated ones beside it.

use std::cell::{Cell, OnceCell, RefCell};
use std::os::fd::RawFd;
use std::rc::Rc;

use super::{Action, Syscall};
use crate::host::tracee::Errno;
use crate::linux::kernel::open_files::{Epoll, File, Other};
use crate::shared::epolls::{Control, Member};
use crate::sys::EpollEvent;

impl Syscall<'_> {
    pub(super) fn create_epoll(&mut self) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        self.kernel.process_mut().needs_io_uring = false;
        let Some(set) = self.kernel.shared.epolls.create_set() else {
            return self.refuse("has more than 16,383 epoll sets", libc::EMFILE);
        };
        let epoll = Epoll {
            set,
            shared: self.kernel.shared.clone(),
            stack: Rc::clone(&self.kernel.net),
            kernel: OnceCell::new(),
            idle_at: Cell::new(0),
            others: RefCell::default(),
            starts_with_kernel: Cell::new(false),
        };
        if let Some(number @ 0..) = self.kernel.complete(self.call) {
            self.kernel.descriptors.set(
                self.call.process,
                number as RawFd,
                Some(File::Epoll(Rc::new(epoll))),
            );
        }
        Ok(Action::Resume)
    }

    pub(super) fn control_epoll(
        &mut self,
        set: RawFd,
        operation: i32,
        number: RawFd,
        event: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let Some(File::Epoll(epoll)) = self.kernel.descriptors.emulated(self.call.process, set).cloned()
        else {
            return Ok(Action::Pass);
        };
        let member = self
            .kernel
            .descriptors
            .emulated(self.call.process, number)
            .filter(|it| !matches!(it, File::Timer(_)));
        let Some(member) = member.cloned() else {
            if epoll.kernel.get().is_none() {
                let _ = epoll.kernel.set(self.descriptor(set)?);
            }
            return Ok(Action::Pass);
        };
        let read = || self.call.tracee.read(event, EpollEvent::BYTES).map(|it| EpollEvent::decode(&it));
        let control = Control::decode(operation, read)?;
        self.kernel.net.deliver_wakes();
        self.kernel.net.note_news();
        let control_mailbox = |mailbox: Option<u32>| {
            let member = Member { set: epoll.set, socket: mailbox.ok_or(Errno::NOSPC)?, file: number };
            self.kernel.shared.epolls.control(member, control, self.kernel.net.events_of(member.socket))?;
            Ok(Action::Return(0))
        };
        let other = match member {
            File::Socket(socket) => return control_mailbox(socket.mailbox()),
            File::Channel(channel) => {
                channel.table().note_change(channel.id);
                return control_mailbox(channel.mailbox());
            }
            File::Epoll(inner) if inner.set == epoll.set => return Err(Errno::INVAL),
            File::Epoll(inner) if inner.contains(&epoll) => return Err(Errno(libc::ELOOP)),
            File::Epoll(inner) => Other::Epoll(Rc::downgrade(&inner)),
            File::Signals(signals) => Other::Signals(Rc::downgrade(&signals), None),
            File::Terminal(end) => Other::Terminal(Rc::downgrade(&end), None),
            File::Kernel(_) | File::Timer(_) => return Ok(Action::Pass),
        };
        let mut others = epoll.others.borrow_mut();
        // Closing a file removes it from every set.
        others.retain(|_, (member, _)| member.file().is_some());
        match (control, others.contains_key(&number)) {
            (Control::Add(_), true) => return Err(Errno::EXIST),
            (Control::Modify(_) | Control::Delete, false) => return Err(Errno::NOENT),
            (Control::Add(event) | Control::Modify(event), _) => others.insert(number, (other, event)),
            (Control::Delete, true) => others.remove(&number),
        };
        Ok(Action::Return(0))
    }
}
