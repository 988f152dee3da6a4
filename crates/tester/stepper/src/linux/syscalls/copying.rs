//! `sendfile`, `splice` and `copy_file_range`. The stepper moves the data itself, because it has to see every
//! write. Like the kernel, it may move less than was asked for.

use std::fs::Metadata;
use std::io::{self, Read as _, Seek as _, SeekFrom, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _, MetadataExt as _};
use std::rc::Rc;

use libc::{POLLIN, POLLOUT};

use super::disk::Regular;
use super::{Action, Call, Syscall};
use crate::channels::Kind;
use crate::channels::envelopes::Envelope;
use crate::files::contents::Change;
use crate::host::tracee::Errno;
use crate::linux::kernel::arch::libc;
use crate::linux::kernel::open_files::{Channel, Socket};
use crate::sys::{self, Descriptor};

/// The arguments of the three calls.
struct Copying {
    method: Method,
    /// Each is a descriptor, and the address of the offset that replaces its position, or 0.
    source: (i32, u64),
    sink: (i32, u64),
    count: usize,
    flags: u32,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Method {
    Sendfile,
    Splice,
    FileRange,
}

/// The source or the sink of a copy.
struct End {
    number: i32,
    file: Descriptor,
    metadata: Metadata,
    /// If there is a socket or a channel, `file` is its placeholder.
    socket: Option<Rc<Socket>>,
    channel: Option<Rc<Channel>>,
    /// The address of the offset that replaces the file's position, or 0.
    address: u64,
    /// `None` unless it is a regular file.
    offset: Option<u64>,
}

impl Syscall<'_> {
    /// A `sendfile` that has waited for its socket has already sent `done` bytes.
    pub(super) fn copy(&mut self, done: usize) -> Result<Action, Errno> {
        self.kernel.shared.charge_poll();
        let Copying { method, source, sink, count, flags } = Copying::of(self.call);
        assert!(done == 0 || method == Method::Sendfile && done < count, "only sendfile waits halfway");
        let source = self.end_of_copy(source)?;
        let sink = self.end_of_copy(sink)?;
        check_ends(method, [&source, &sink], count, flags)?;
        let may_wait =
            |end: &End| end.file.is_blocking() && !(end.is_pipe() && flags & libc::SPLICE_F_NONBLOCK != 0);
        for (end, events) in [(&source, POLLIN), (&sink, POLLOUT)] {
            end.check_direction(events)?;
            if !end.is_ready(events) {
                let file = self.file(end.number)?;
                return self.retry_when(file, events, may_wait(end));
            }
        }
        if source.offset.is_some() && source.available().min(count) > 0 {
            self.notify_copied(&source.file);
        }
        if let Some(socket) = &sink.socket {
            let waits = method == Method::Sendfile && may_wait(&sink);
            return self.copy_to_socket(&source, socket, (done, count), waits);
        }
        let take = |room: usize| source.peek(room.min(count));
        let action = if let Some(stream) = self.kernel.streams.output_stream(&sink.metadata) {
            self.print(stream, take(usize::MAX)?)
        } else if self.kernel.streams.is_report_file(&sink.metadata) {
            self.report(take(usize::MAX)?)
        } else if let Some(channel) = &sink.channel {
            let room = channel.table().room_bytes(channel.id).max(1);
            match &take(room)?[..] {
                [] => Action::Return(0),
                bytes => {
                    Action::Return(self.write_bytes(channel, (bytes, Envelope::default()), 0, 0)? as i64)
                }
            }
        } else if let Some(offset) = sink.offset {
            // Files in /proc claim to be empty.
            let is_sized = source.offset.is_none() || source.metadata.len() > 0;
            let length = if is_sized { source.available() } else { take(usize::MAX)?.len() };
            let length = length.min(count).min(COPY_BYTES_MAX);
            let change = Change::Write(offset..offset.saturating_add(length as u64));
            let copy = || {
                let count = sink.file.file.write_at(&take(length)?, offset)? as u64;
                source
                    .consume(self.call, count)
                    .and(sink.advance(self.call, count))
                    .map(|()| Some(count as i64))
            };
            if length > 0 {
                self.kernel.shared.note_progress();
            }
            let target = Regular { number: sink.number, file: &sink.file, metadata: &sink.metadata };
            return self.change_file(target, &change, 0, copy);
        } else {
            // A writable pipe takes this much without blocking.
            let room = if sink.metadata.file_type().is_char_device() { usize::MAX } else { libc::PIPE_BUF };
            Action::Return((&*sink.file.file).write(&take(room)?)? as i64)
        };
        if let Action::Return(count @ 1..) = action {
            self.kernel.shared.note_progress();
            source.consume(self.call, count as u64)?;
            sink.advance(self.call, count as u64)?;
        }
        Ok(action)
    }

    fn copy_to_socket(
        &mut self,
        source: &End,
        socket: &Rc<Socket>,
        (done, count): (usize, usize),
        waits: bool,
    ) -> Result<Action, Errno> {
        let bytes = source.peek(socket.status().room_bytes.max(1).min(count - done))?;
        let sent =
            self.send_bytes(socket, &bytes).or_else(|errno| if done > 0 { Ok(0) } else { Err(errno) })?;
        source.consume(self.call, sent as u64)?;
        if waits && sent > 0 && done + sent < count && sent < source.available() {
            return Ok(self.wait_on_socket(Rc::clone(socket), POLLOUT, done + sent));
        }
        Ok(Action::Return((done + sent) as i64))
    }

    fn end_of_copy(&mut self, (number, address): (i32, u64)) -> Result<End, Errno> {
        let channel = self.kernel.descriptors.channel(self.call.process, number);
        let is_counter = channel.as_ref().is_some_and(|it| it.kind == Kind::Counter);
        if is_counter || self.terminal_of(number).is_some() {
            // Programs then fall back to `read` and `write`.
            return Err(Errno::INVAL);
        }
        let file = self.descriptor(number)?;
        let metadata = file.file.metadata()?;
        let offset = match (metadata.is_file(), address) {
            (true, 0) => Some((&*file.file).stream_position()?),
            (true, _) => Some(self.call.tracee.read_words::<1>(address)?[0]),
            (false, _) if address == 0 || metadata.is_dir() => None,
            (false, _) => return Err(Errno(libc::ESPIPE)),
        };
        Ok(End {
            number,
            file,
            metadata,
            socket: self.kernel.descriptors.socket(self.call.process, number),
            channel,
            address,
            offset,
        })
    }
}

fn check_ends(method: Method, [source, sink]: [&End; 2], count: usize, flags: u32) -> Result<(), Errno> {
    let is_valid = match method {
        Method::Sendfile => source.offset.is_some(),
        Method::Splice => source.is_pipe() || sink.is_pipe(),
        Method::FileRange if source.metadata.is_dir() || sink.metadata.is_dir() => return Err(Errno::ISDIR),
        Method::FileRange if source.offset.is_none() || sink.offset.is_none() || flags != 0 => false,
        Method::FileRange => {
            let mode = |end: &End| end.file.flags() & libc::O_ACCMODE;
            if mode(source) == libc::O_WRONLY || mode(sink) == libc::O_RDONLY {
                return Err(Errno(libc::EBADF));
            }
            !source.overlaps(sink, count)
        }
    };
    let appends = sink.offset.is_some() && sink.file.flags() & libc::O_APPEND != 0;
    if is_valid && !appends { Ok(()) } else { Err(Errno::INVAL) }
}

impl Copying {
    fn of(call: &Call) -> Self {
        let (method, [source, from, sink, to, count, flags]) = match (call.number(), call.arguments()) {
            (libc::SYS_sendfile, [sink, source, from, count, ..]) => {
                (Method::Sendfile, [source, from, sink, 0, count, 0])
            }
            (libc::SYS_splice, arguments) => (Method::Splice, arguments),
            (libc::SYS_copy_file_range, arguments) => (Method::FileRange, arguments),
            (number, _) => unreachable!("system call {number} copies nothing"),
        };
        Self {
            method,
            source: (source as i32, from),
            sink: (sink as i32, to),
            count: count as usize,
            flags: flags as u32,
        }
    }
}

impl End {
    /// Whether a copy from this regular file to `sink` would overwrite its own source.
    fn overlaps(&self, sink: &Self, count: usize) -> bool {
        let identity = |end: &Self| (end.metadata.dev(), end.metadata.ino());
        let distance = self.offset.unwrap_or(0).abs_diff(sink.offset.unwrap_or(0));
        identity(self) == identity(sink) && distance < self.available().min(count) as u64
    }

    fn is_pipe(&self) -> bool {
        self.metadata.file_type().is_fifo()
    }

    /// The wrong end of a pipe would never become ready.
    fn check_direction(&self, events: i16) -> Result<(), Errno> {
        let Some(Kind::Pipe(end)) = self.channel.as_ref().map(|it| it.kind) else { return Ok(()) };
        let is_permitted = if events == POLLIN { end.reads } else { end.writes };
        if is_permitted { Ok(()) } else { Err(Errno(libc::EBADF)) }
    }

    fn is_ready(&self, events: i16) -> bool {
        let found = match (&self.socket, &self.channel) {
            (Some(socket), _) => socket.events(),
            (_, Some(channel)) => channel.events(),
            _ => return self.file.ready(events) != 0,
        };
        found & (events | libc::POLLERR | libc::POLLHUP) != 0
    }

    fn available(&self) -> usize {
        match (self.offset, &self.channel) {
            (Some(offset), _) => self.metadata.len().saturating_sub(offset) as usize,
            (_, Some(channel)) => channel.table().unread_bytes(channel.id).unwrap_or(0),
            _ => self.file.unread_bytes(),
        }
    }

    /// The bytes stay in the source until [`Self::consume`], because the sink may fail. A device loses them.
    fn peek(&self, length_max: usize) -> Result<Vec<u8>, Errno> {
        let bytes = match (&self.socket, &self.channel) {
            (Some(socket), _) => socket.network().receive(socket.id, length_max, true)?.0,
            (_, Some(channel)) => channel.table().peek_bytes(channel.id, length_max)?,
            _ if self.is_pipe() => return Ok(peek_pipe(&self.file, length_max)?),
            _ => return self.read(length_max),
        };
        // An empty datagram would otherwise stay for ever.
        if bytes.is_empty() && length_max > 0 { self.read(length_max) } else { Ok(bytes) }
    }

    fn consume(&self, call: &Call, count: u64) -> Result<(), Errno> {
        if count > 0 && (self.socket.is_some() || self.channel.is_some() || self.is_pipe()) {
            self.read(count as usize)?;
        }
        self.advance(call, count)
    }

    fn read(&self, length_max: usize) -> Result<Vec<u8>, Errno> {
        if let Some(socket) = &self.socket {
            return Ok(socket.network().receive(socket.id, length_max, false)?.0);
        } else if let Some(channel) = &self.channel {
            return channel.table().read_bytes(channel.id, length_max);
        }
        let mut bytes = vec![0; self.available().max(libc::PIPE_BUF).min(length_max).min(COPY_BYTES_MAX)];
        let count = match self.offset {
            Some(offset) => self.file.file.read_at(&mut bytes, offset),
            None => (&*self.file.file).read(&mut bytes),
        }?;
        bytes.truncate(count);
        Ok(bytes)
    }

    fn advance(&self, call: &Call, count: u64) -> Result<(), Errno> {
        match (self.offset, self.address) {
            (Some(offset), 0) => Ok((&*self.file.file).seek(SeekFrom::Start(offset + count)).map(drop)?),
            (Some(offset), address) => call.tracee.write_words(address, &[offset + count]),
            (None, _) => Ok(()),
        }
    }
}

/// The first bytes in one of the kernel's pipes, such as the standard input.
fn peek_pipe(pipe: &Descriptor, length_max: usize) -> io::Result<Vec<u8>> {
    let (mut reader, writer) = io::pipe()?;
    let length = length_max.min(COPY_BYTES_MAX);
    // SAFETY: the call takes no pointers.
    let count =
        unsafe { libc::tee(pipe.file.as_raw_fd(), writer.as_raw_fd(), length, libc::SPLICE_F_NONBLOCK) };
    let mut bytes = vec![0; sys::check(count as i64)? as usize];
    reader.read_exact(&mut bytes).map(|()| bytes)
}

const COPY_BYTES_MAX: usize = 128 << 20;
