//! Tells the guest which descriptors lead to which [`mailboxes`](crate::shared::mailboxes), and repeats its
//! transfers.

use std::cell::Cell;
use std::os::fd::RawFd;

use super::Kernel;
use super::injection::TAMPERED;
use super::open_files::File;
use crate::channels::envelopes::Envelope;
use crate::host::ProcessIds as _;
use crate::host::tracee::Tracee;
use crate::shared::mailboxes::{LOG_ENTRIES, Route, Transfer};
use crate::shared::quick::number;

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

    /// Repeats the transfers of a process that has stopped. A forged entry can only do what a call could.
    pub(super) fn settle_transfers(&mut self, tracee: Tracee) {
        let all = &self.shared.mailboxes;
        let logged = all.logged.get().min(LOG_ENTRIES);
        let unsettled = all.settled.replace(logged)..logged;
        let may_wake = !unsettled.is_empty() && all.written_channel.get() != 0;
        for index in unsettled {
            let transfer = self.shared.mailboxes.log[index].get();
            if self.repeat(tracee, transfer) != Some(transfer.length) {
                return self.fail(TAMPERED);
            }
        }
        // The next call may take the data away, after the write has woken a thread.
        if may_wake {
            self.update_waits();
        }
    }

    /// Returns the number of bytes. The guest has already updated the mailbox.
    fn repeat(
        &mut self,
        tracee: Tracee,
        Transfer { call, at_ns, file, start, length }: Transfer,
    ) -> Option<usize> {
        let sent = || {
            Some(
                self.shared
                    .mailboxes
                    .outbox
                    .part(start as usize, length)?
                    .iter()
                    .map(Cell::get)
                    .collect::<Vec<_>>(),
            )
        };
        match (self.descriptors.emulated(tracee, file)?, call) {
            (File::Socket(it), number::READ) => {
                Some(self.net.network().receive(it.id, length, false).ok()?.0.len())
            }
            (File::Socket(it), _) => {
                let bytes = sent()?;
                self.streams.record_sent(at_ns, &bytes);
                self.storage.files.table().note_message();
                self.net.network().send(it.id, &bytes, None).ok()
            }
            (File::Channel(it), number::READ) => Some(it.table().read_bytes(it.id, length).ok()?.len()),
            (File::Channel(it), _) => it.table().write(it.id, &sent()?, Envelope::default()).ok(),
            _ => None,
        }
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
