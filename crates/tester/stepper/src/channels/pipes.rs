//! `pipe(7)` and `fifo(7)`. As in Linux, a pipe is full by its number of pages, however little they hold.

use std::collections::VecDeque;

use libc::{O_ACCMODE, O_RDONLY, O_WRONLY, POLLERR, POLLHUP, POLLOUT, POLLWRNORM, c_int};

use super::{
    ANY_EVENT, Cause, Channels, Id, Kind, LOAN_BYTES_MAX, Loan, Name, PAGE, READABLE, WRITABLE, events_if,
};
use crate::errno::Errno;

#[derive(Clone, Default)]
pub(super) struct Pipe {
    name: Option<Name>,
    pages: VecDeque<Page>,
    pages_max: usize,
    readers: Vec<Id>,
    writers: Vec<Id>,
    /// How often it has been opened for each purpose.
    read_opens: u64,
    write_opens: u64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) struct End {
    pub(super) pipe: Id,
    pub(crate) reads: bool,
    pub(crate) writes: bool,
    /// If the other end was closed when this one was opened, the number of its opens until then.
    alone_at: Option<u64>,
}

#[derive(Clone)]
struct Page {
    bytes: Vec<u8>,
    read_bytes: usize,
    is_packet: bool,
}

impl Pipe {
    pub(super) fn events(&self, end: End) -> i16 {
        events_if([
            (end.reads && !self.pages.is_empty(), READABLE),
            (end.reads && self.writers.is_empty() && self.has_met(end), POLLHUP),
            (end.writes && self.room_bytes() > 0, POLLOUT | POLLWRNORM),
            (end.writes && self.readers.is_empty(), POLLERR),
        ])
    }

    pub(super) fn ends(&self) -> Vec<Id> {
        [&self.readers[..], &self.writers].concat()
    }

    pub(super) fn room_bytes(&self) -> usize {
        (self.pages_max - self.pages.len()) * PAGE
    }

    pub(super) fn unread_bytes(&self) -> usize {
        self.pages.iter().map(|page| page.unread().len()).sum()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.pages.len() * PAGE + self.pages.capacity() * size_of::<Page>()
    }

    pub(super) fn loan(&self, end: End) -> Loan {
        let is_lent = end.reads
            && self.readers.len() == 1
            && !self.writers.is_empty()
            && self.room_bytes() > 0
            && self.unread_bytes() <= LOAN_BYTES_MAX
            && self.pages.iter().all(|page| !page.is_packet);
        Loan {
            unread: is_lent.then(|| self.peek(LOAN_BYTES_MAX)),
            room_bytes: if end.writes && !self.readers.is_empty() { self.room_bytes() } else { 0 },
        }
    }

    fn has_met(&self, end: End) -> bool {
        end.alone_at != Some(if end.reads { self.write_opens } else { self.read_opens })
    }

    fn peek(&self, capacity: usize) -> Vec<u8> {
        let mut bytes = Vec::new();
        for page in &self.pages {
            bytes.extend_from_slice(&page.unread()[..page.unread().len().min(capacity - bytes.len())]);
            if page.is_packet || bytes.len() == capacity {
                break;
            }
        }
        bytes
    }

    fn consume(&mut self, mut count: usize) {
        while count > 0 {
            let page = &mut self.pages[0];
            let taken = count.min(page.unread().len());
            page.read_bytes += taken;
            count -= taken;
            if page.is_packet || page.unread().is_empty() {
                self.pages.pop_front();
            }
        }
    }

    fn append(&mut self, bytes: &[u8], is_packet: bool) -> usize {
        let odd_bytes = bytes.len() % PAGE;
        let mut count = 0;
        if let Some(last) =
            self.pages.back_mut().filter(|it| !it.is_packet && it.bytes.len() + odd_bytes <= PAGE)
        {
            last.bytes.extend_from_slice(&bytes[..odd_bytes]);
            count = odd_bytes;
        }
        for part in bytes[count..].chunks(PAGE).take(self.room_bytes() / PAGE) {
            self.pages.push_back(Page { bytes: part.to_vec(), read_bytes: 0, is_packet });
            count += part.len();
        }
        count
    }
}

impl Page {
    fn unread(&self) -> &[u8] {
        &self.bytes[self.read_bytes..]
    }
}

impl Channels {
    pub(crate) fn create_pipe(&mut self) -> [Id; 2] {
        let pipe = self.add_pipe(None);
        [O_RDONLY, O_WRONLY].map(|flags| self.add_end(pipe, flags))
    }

    /// Opens a pipe through /proc.
    pub(crate) fn reopen_pipe(&mut self, end: End, flags: c_int) -> Id {
        self.add_end(end.pipe, flags)
    }

    pub(crate) fn has_reader(&self, name: &Name) -> bool {
        self.names.get(name).is_some_and(|pipe| !self.pipes[pipe].readers.is_empty())
    }

    /// The end counts as open at once. A blocking `open` then waits for [`Self::has_met`].
    pub(crate) fn open_fifo(&mut self, name: Name, flags: c_int) -> Id {
        let pipe = self.names.get(&name).copied().unwrap_or_else(|| self.add_pipe(Some(name)));
        self.add_end(pipe, flags)
    }

    /// Whether the other end has been open at any time since this one was opened.
    pub(crate) fn has_met(&self, end: End) -> bool {
        self.pipes[&end.pipe].has_met(end)
    }

    pub(crate) fn capacity(&self, end: End) -> usize {
        self.pipes[&end.pipe].pages_max * PAGE
    }

    pub(crate) fn set_capacity(&mut self, end: End, bytes: u32, is_privileged: bool) -> Result<(), Errno> {
        let pages = (bytes.checked_next_power_of_two().ok_or(Errno::INVAL)? as usize).div_ceil(PAGE);
        let pipe = self.pipe(end.pipe);
        if pages > pipe.pages_max.max(UNPRIVILEGED_PAGES_MAX) && !is_privileged {
            return Err(Errno::PERM);
        } else if pages < pipe.pages.len() {
            return Err(Errno(libc::EBUSY));
        }
        pipe.pages_max = pages;
        for writer in pipe.writers.clone() {
            self.wake(writer, ANY_EVENT);
            self.note_change(writer);
        }
        Ok(())
    }

    pub(super) fn read_pipe(
        &mut self,
        end: End,
        capacity: usize,
        store: impl FnOnce(&[u8]) -> Result<(), Errno>,
    ) -> Result<usize, Errno> {
        let pipe = self.pipe(end.pipe);
        if !end.reads {
            return Err(Errno(libc::EBADF));
        } else if capacity > 0 && pipe.pages.is_empty() && !pipe.writers.is_empty() {
            return Err(Errno::AGAIN);
        }
        let bytes = pipe.peek(capacity);
        store(&bytes)?;
        if bytes.is_empty() {
            return Ok(bytes.len());
        }
        let was_full = pipe.room_bytes() == 0;
        pipe.consume(bytes.len());
        let has_new_room = was_full && pipe.room_bytes() > 0;
        for writer in pipe.writers.clone() {
            if has_new_room {
                self.wake(writer, WRITABLE);
            }
            self.signal(writer, Cause::Room);
        }
        Ok(bytes.len())
    }

    pub(super) fn write_pipe(&mut self, id: Id, end: End, bytes: &[u8]) -> Result<usize, Errno> {
        let is_packet = self.mode(id).is_direct;
        let pipe = self.pipe(end.pipe);
        if !end.writes {
            return Err(Errno(libc::EBADF));
        } else if bytes.is_empty() {
            return Ok(0);
        } else if pipe.readers.is_empty() {
            return Err(Errno::PIPE);
        }
        let count = pipe.append(bytes, is_packet);
        // Linux does this even if nothing has fitted.
        for reader in pipe.readers.clone() {
            self.wake(reader, READABLE);
            self.signal(reader, Cause::Input);
        }
        if count == 0 { Err(Errno::AGAIN) } else { Ok(count) }
    }

    pub(super) fn close_pipe(&mut self, id: Id, end: End) {
        let pipe = self.pipe(end.pipe);
        pipe.readers.retain(|&it| it != id);
        pipe.writers.retain(|&it| it != id);
        let cause = match (pipe.readers.is_empty(), pipe.writers.is_empty()) {
            (false, false) => return,
            (false, true) => Cause::Input,
            (true, false) => Cause::Room,
            (true, true) => {
                if let Some(name) = self.pipes.remove(&end.pipe).and_then(|it| it.name) {
                    self.names.remove(&name);
                }
                return;
            }
        };
        for other in pipe.ends() {
            self.wake(other, ANY_EVENT);
            self.signal(other, cause);
        }
    }

    fn add_pipe(&mut self, name: Option<Name>) -> Id {
        let id = self.new_id();
        self.names.extend(name.clone().map(|name| (name, id)));
        self.pipes.insert(id, Pipe { name, pages_max: DEFAULT_PAGES, ..Pipe::default() });
        id
    }

    fn add_end(&mut self, number: Id, flags: c_int) -> Id {
        let reads = flags & O_ACCMODE != O_WRONLY;
        let writes = flags & O_ACCMODE != O_RDONLY;
        let pipe = &self.pipes[&number];
        let (others, opens) =
            if reads { (&pipe.writers, pipe.write_opens) } else { (&pipe.readers, pipe.read_opens) };
        let alone_at = (pipe.name.is_some() && reads != writes && others.is_empty()).then_some(opens);
        if reads && pipe.readers.is_empty() {
            for writer in pipe.writers.clone() {
                self.wake_threads(writer, ANY_EVENT);
            }
        } else if writes && pipe.writers.is_empty() {
            for reader in pipe.readers.clone() {
                self.wake(reader, ANY_EVENT);
            }
        }
        let id = self.add(Kind::Pipe(End { pipe: number, reads, writes, alone_at }));
        let pipe = self.pipe(number);
        if reads {
            pipe.readers.push(id);
            pipe.read_opens += 1;
        }
        if writes {
            pipe.writers.push(id);
            pipe.write_opens += 1;
        }
        self.note_change(id);
        id
    }

    fn pipe(&mut self, id: Id) -> &mut Pipe {
        self.pipes.get_mut(&id).expect("a pipe lives as long as its ends")
    }
}

const DEFAULT_PAGES: usize = 16;
/// The default of `fs.pipe-max-size`.
const UNPRIVILEGED_PAGES_MAX: usize = 256;
