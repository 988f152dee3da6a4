//! The open files that travel over Unix sockets (`SCM_RIGHTS`), and the closing of unreachable channels.

use ovid_sorted::SortedSet;

use super::{Channels, Id};
use crate::errno::Errno;
use crate::sys::Descriptor;

#[derive(Clone)]
pub(crate) struct Parcel {
    /// The kernel's file, which may be a placeholder.
    pub(crate) real: Descriptor,
    pub(crate) contents: Contents,
    /// The program that has sent it.
    pub(crate) sender: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Contents {
    Kernel,
    Channel(Id),
    /// Another emulated file, which only the sender's stepper has.
    Private,
}

impl Channels {
    /// The caller must send or discard the parcel.
    pub(crate) fn pack(&mut self, parcel: Parcel) -> Id {
        let id = self.new_id();
        self.parcels.insert(id, parcel);
        id
    }

    /// As in Linux, the sender's limit on open files also applies to those in flight.
    pub(crate) fn check_parcels(&self, count_max: u64) -> Result<(), Errno> {
        if self.parcels.len() as u64 > count_max { Err(Errno(libc::ETOOMANYREFS)) } else { Ok(()) }
    }

    /// `None` once it has been discarded.
    pub(crate) fn parcel(&self, id: Id) -> Option<&Parcel> {
        self.parcels.get(&id)
    }

    /// Those whose real files a program copies for a snapshot. The oldest one also takes the leftovers of
    /// programs that have ended.
    pub(crate) fn parcels_of(&mut self, program: u64) -> impl Iterator<Item = &mut Parcel> {
        let running = &self.inboxes;
        let is_oldest = running.keys().next() == Some(&program);
        self.parcels
            .values_mut()
            .filter(move |it| it.sender == program || is_oldest && !running.contains_key(&it.sender))
    }

    pub(crate) fn discard(&mut self, parcels: &[Id]) {
        if !parcels.is_empty() {
            let unpacked = parcels.iter().filter_map(|id| self.parcels.remove(id)?.channel()).collect();
            self.close_unreachable(unpacked);
        }
    }

    /// Closes those of the candidates, and of the channels in flight, that no program has or can receive.
    /// Counting references is not enough, because sockets can be in each other's queues.
    pub(super) fn close_unreachable(&mut self, mut candidates: Vec<Id>) {
        candidates.extend(self.parcels.values().filter_map(Parcel::channel));
        candidates.retain(|id| self.open[id].handles == 0);
        let mut unreachable: SortedSet<Id> = candidates.into_iter().collect();
        let doubtful: SortedSet<Id> = unreachable.iter().flat_map(|&id| self.parcels_in(id)).collect();
        let mut receivable: Vec<Id> =
            self.parcels.keys().copied().filter(|it| !doubtful.contains(it)).collect();
        while let Some(parcel) = receivable.pop() {
            if let Some(channel) = self.parcels[&parcel].channel()
                && unreachable.remove(&channel)
            {
                receivable.append(&mut self.parcels_in(channel));
            }
        }
        for id in unreachable {
            for parcel in self.close(id) {
                self.parcels.remove(&parcel);
            }
        }
    }

    fn parcels_in(&self, id: Id) -> Vec<Id> {
        let Some(socket) = self.sockets.get(&id) else { return Vec::new() };
        let queues = socket.unaccepted.iter().map(|it| &self.sockets[it]).chain([socket]);
        queues.flat_map(|it| &it.input).flat_map(|message| &message.envelope.parcels).copied().collect()
    }
}

impl Parcel {
    fn channel(&self) -> Option<Id> {
        if let Contents::Channel(id) = self.contents { Some(id) } else { None }
    }
}
