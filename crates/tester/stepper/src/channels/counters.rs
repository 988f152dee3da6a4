//! `eventfd(2)`.

use libc::{POLLERR, POLLIN, POLLOUT};

use super::{Channels, Id, Kind, Loan, PAGE, events_if};
use crate::errno::Errno;
use crate::shared::mailboxes::LOG_ENTRIES;

#[derive(Clone)]
pub(super) struct Counter {
    count: u64,
    is_semaphore: bool,
    /// Whether a write has found no room since the last read.
    has_refused: bool,
}

impl Counter {
    pub(super) fn events(&self) -> i16 {
        events_if([
            (self.count > 0, POLLIN),
            (self.count < u64::MAX - 1, POLLOUT),
            (self.count == u64::MAX, POLLERR),
        ])
    }

    /// The guest adds only numbers of 32 bits.
    pub(super) fn loan(&self) -> Loan {
        let unread = match self.count {
            count if count > u64::MAX / 2 || self.has_refused => return Loan::default(),
            0 => Some(Vec::new()),
            2.. if self.is_semaphore => None,
            count => Some(count.to_ne_bytes().to_vec()),
        };
        Loan { unread, room_bytes: LOG_ENTRIES * PAGE }
    }
}

impl Channels {
    pub(crate) fn create_counter(&mut self, count: u32, is_semaphore: bool) -> Id {
        let id = self.add(Kind::Counter);
        self.counters.insert(id, Counter { count: count.into(), is_semaphore, has_refused: false });
        id
    }

    /// Reports a finished asynchronous operation. Unlike a write, this can overflow the counter.
    pub(crate) fn increment(&mut self, id: Id) {
        let counter = self.counter(id);
        counter.count = counter.count.saturating_add(1);
        self.wake(id, POLLIN);
    }

    pub(super) fn read_counter(
        &mut self,
        id: Id,
        capacity: usize,
        store: impl FnOnce(&[u8]) -> Result<(), Errno>,
    ) -> Result<usize, Errno> {
        let counter = self.counter(id);
        if capacity < size_of::<u64>() {
            return Err(Errno::INVAL);
        } else if counter.count == 0 {
            return Err(Errno::AGAIN);
        }
        let taken = if counter.is_semaphore { 1 } else { counter.count };
        store(&taken.to_ne_bytes())?;
        counter.count -= taken;
        counter.has_refused = false;
        self.wake(id, POLLOUT);
        Ok(size_of::<u64>())
    }

    pub(super) fn write_counter(&mut self, id: Id, bytes: &[u8]) -> Result<usize, Errno> {
        let added = bytes.try_into().ok().map(u64::from_ne_bytes).filter(|&it| it < u64::MAX);
        let added = added.ok_or(Errno::INVAL)?;
        let counter = self.counter(id);
        if added >= u64::MAX - counter.count {
            counter.has_refused = true;
            return Err(Errno::AGAIN);
        }
        counter.count += added;
        self.wake(id, POLLIN);
        Ok(bytes.len())
    }

    fn counter(&mut self, id: Id) -> &mut Counter {
        self.counters.get_mut(&id).expect("the channel is an eventfd")
    }
}
