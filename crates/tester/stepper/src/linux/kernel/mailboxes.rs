//! Tells the guest which descriptors lead to which [`mailboxes`](crate::shared::mailboxes), and repeats its
//! calls.

mod connections;

use std::cell::Cell;
use std::os::fd::RawFd;

use super::Kernel;
use super::injection::TAMPERED;
use super::network_stack::Target;
use super::open_files::File;
use super::table::{self, Flag};
use super::threads::{Interest, State, Until, Wait};
use crate::channels::envelopes::Envelope;
use crate::host::ProcessIds as _;
use crate::host::call::Call;
use crate::host::tracee::Tracee;
use crate::net::{Dispatch, SocketId};
use crate::shared::NEVER;
use crate::shared::clock::FOREVER_NS;
use crate::shared::mailboxes::{Entry, LOG_ENTRIES, Operation, Route};

impl Kernel {
    /// Prepares the mailboxes for the running process.
    pub(crate) fn lend_sockets(&mut self) {
        self.update_routes();
        self.net.renew_mailboxes();
        let all = &self.shared.mailboxes;
        all.logged.set(0);
        all.settled.set(0);
        all.sent_bytes.set(0);
        all.written_channel.set(0);
        all.are_files_quiet.set(!self.storage.has_closes_to_report());
        all.may_open.set(
            self.is_server && self.net.try_network().is_some_and(|it| it.spare_sockets() >= LOG_ENTRIES),
        );
        all.may_dial.set(self.redials.are_free(LOG_ENTRIES as u64));
        let process = self.task().tracee;
        all.plain_set.set(match self.descriptors.emulated(process, self.progress.latest_epoll) {
            Some(File::Epoll(epoll)) if epoll.is_plain(process) => epoll.set,
            _ => 0,
        });
    }

    pub(crate) fn update_routes(&mut self) {
        while let Some((process, number)) = self.descriptors.take_changed() {
            self.update_route(process, number);
        }
    }

    /// Repeats the calls of a process that has stopped. A forged entry can only do what a call could.
    pub(super) fn settle_transfers(&mut self, tracee: Tracee) {
        let all = &self.shared.mailboxes;
        let mut logged = all.logged.get().min(LOG_ENTRIES);
        // The guest may still be running on behalf of that thread.
        if self.trailing_wait().is_some() {
            logged -= 1;
        }
        let unsettled = all.settled.replace(logged)..logged;
        let may_wake = !unsettled.is_empty() && all.written_channel.get() != 0;
        for index in unsettled {
            if self.repeat(tracee, self.shared.mailboxes.log[index].get()).is_none() {
                return self.fail(TAMPERED);
            }
        }
        // The next call may take the data away, after the write has woken a thread.
        if may_wake {
            self.update_waits();
        }
    }

    /// Call this when a turn has ended, which a wait in the guest may have caused.
    pub(crate) fn settle_wait(&mut self) {
        let Some(entry) = self.trailing_wait() else { return };
        let all = &self.shared.mailboxes;
        all.logged.set(0);
        all.settled.set(0);
        let tracee = self.tasks.get(&self.current).map(|task| task.tracee);
        if tracee.is_some_and(|tracee| self.begin_wait(tracee, entry).is_none()) {
            self.fail(TAMPERED);
        }
    }

    /// The log's last entry, if it is a new wait of the thread that has run last.
    fn trailing_wait(&self) -> Option<Entry> {
        let all = &self.shared.mailboxes;
        let last = all.log.get(all.settled.get()..all.logged.get())?.last()?.get();
        let is_wait = matches!(last.operation, Operation::AWAIT_INPUT | Operation::AWAIT_FILES);
        (is_wait && last.slot == self.shared.current.get()).then_some(last)
    }

    /// `None` unless the call has the result that the guest has given it. The guest has already updated the
    /// mailbox.
    fn repeat(&mut self, tracee: Tracee, entry: Entry) -> Option<()> {
        match entry.operation {
            Operation::AWAIT_INPUT | Operation::AWAIT_FILES if entry.slot != self.shared.current.get() => {
                self.begin_wait(tracee, entry)
            }
            Operation::OPEN => self.repeat_open(tracee, entry),
            Operation::SET_OPTION => self.repeat_option(tracee, entry),
            Operation::SET_BLOCKING => self.repeat_mode(tracee, entry.file, true),
            Operation::SET_NONBLOCKING => self.repeat_mode(tracee, entry.file, false),
            Operation::REFUSED_DIAL => self.repeat_dial(tracee, entry),
            Operation::REFUSED_SHUTDOWN => self.repeat_shutdown(tracee, entry),
            Operation::CLOSE => self.repeat_close(tracee, entry.file),
            _ => self.repeat_transfer(tracee, entry),
        }
    }

    fn repeat_transfer(&mut self, tracee: Tracee, entry: Entry) -> Option<()> {
        let length = entry.length as usize;
        if entry.operation == Operation::WRITE
            && entry.file == libc::STDERR_FILENO
            && self.program.copies_errors
        {
            self.streams.copy_errors(self.ids.shown(tracee), self.bytes_of(entry)?);
        }
        let count = match (self.descriptors.emulated(tracee, entry.file)?, entry.operation) {
            (File::Socket(it), Operation::READ) => {
                let (bytes, envelope) = self.net.network().receive(it.id, length, false).ok()?;
                if !bytes.is_empty() {
                    self.note_receipt(self.ids.shown(tracee), it, envelope.map(|it| it.source));
                }
                bytes.len()
            }
            (File::Socket(it), Operation::WRITE | Operation::SEND_DATAGRAM) => {
                self.repeat_send(it.id, entry)?
            }
            (File::Channel(it), Operation::READ) => it.table().read_bytes(it.id, length).ok()?.len(),
            (File::Channel(it), Operation::WRITE) => {
                it.table().write(it.id, &self.bytes_of(entry)?, Envelope::default()).ok()?
            }
            _ => return None,
        };
        (count == length).then_some(())
    }

    fn repeat_send(&mut self, id: SocketId, entry: Entry) -> Option<usize> {
        let bytes = self.bytes_of(entry)?;
        self.streams.record_sent(entry.at_ns, &bytes);
        self.storage.files.table().note_message();
        if entry.operation == Operation::WRITE {
            return self.net.network().send(id, &bytes, None).ok();
        }
        let to = match self.net.destination(entry.slot)? {
            Target::Receiver(sender, to) if sender == id => to,
            _ => return None,
        };
        let dispatch = Dispatch { to, sent_ns: entry.time_ns.min(FOREVER_NS), ..Dispatch::default() };
        self.net.network().send_datagram(id, &bytes, dispatch).ok()
    }

    /// Takes over a wait that has begun in the guest.
    fn begin_wait(&mut self, tracee: Tracee, entry: Entry) -> Option<()> {
        self.tasks.get(&entry.slot).filter(|it| it.tracee == tracee && matches!(it.state, State::Free))?;
        let call = Call { tracee, process: tracee, registers: self.saved_registers(entry.slot) };
        let until = if entry.operation == Operation::AWAIT_INPUT {
            INPUT_CALLS.contains(&call.number()).then_some(())?;
            let socket = self.descriptors.socket(tracee, entry.file)?;
            let interest = Interest {
                events: socket.ending_events(libc::POLLIN | libc::POLLPRI),
                file: File::Socket(socket),
            };
            Until::Socket { interest, done: 0, unread_min: 0 }
        } else {
            table::row(call.number()).has(Flag::Polling).then_some(())?;
            let interest = |&bytes| {
                let word = u64::from_le_bytes(bytes);
                Some(Interest {
                    file: self.descriptors.emulated(tracee, word as i32)?.clone(),
                    events: (word >> 32) as i16,
                })
            };
            Until::Files(self.bytes_of(entry)?.as_chunks().0.iter().map(interest).collect::<Option<_>>()?)
        };
        let deadline_ns = (entry.time_ns != NEVER).then(|| entry.time_ns.min(2 * FOREVER_NS));
        let wait = Wait { closes: self.descriptors.closes(), ..Wait::new(&call, until, deadline_ns) };
        self.tasks.get_mut(&entry.slot)?.state = State::Waiting(Box::new(wait));
        Some(())
    }

    fn bytes_of(&self, entry: Entry) -> Option<Vec<u8>> {
        let cells = self.shared.mailboxes.outbox.part(entry.start as usize, entry.length as usize)?;
        Some(cells.iter().map(Cell::get).collect())
    }

    fn update_route(&self, tracee: Tracee, file: RawFd) {
        let process = self.ids.shown(tracee);
        let route = Route { process, file, ..Route::default() };
        self.shared.mailboxes.route(process, file).set(match self.descriptors.emulated(tracee, file) {
            Some(File::Socket(socket)) => Route { socket: socket.mailbox().unwrap_or(0), ..route },
            Some(File::Channel(channel)) => Route { socket: channel.mailbox().unwrap_or(0), ..route },
            Some(File::Epoll(epoll)) => Route { set: epoll.set, ..route },
            _ => Route::default(),
        });
    }
}

const INPUT_CALLS: [i64; 4] = [libc::SYS_read, libc::SYS_readv, libc::SYS_recvfrom, libc::SYS_recvmsg];
