//! Copies the kernel's pipes. Those of the standard input and of inotify have data, and the others are
//! placeholders.

use std::fs::File;
use std::io::{self, Read as _, Write as _};
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;

use libc::{O_ACCMODE, O_RDONLY, O_WRONLY, c_int};

use super::require;
use crate::sys::{self, Descriptor, path_of};

pub(super) struct Pipe {
    reader: File,
    /// Set if both ends come from `pipe`.
    writer: Option<File>,
}

/// Returns a pipe with the same capacity and contents. `path` is that of a named copy.
pub(super) fn copy(original: &File, path: Option<&Path>) -> io::Result<Pipe> {
    let pipe = if let Some(path) = path {
        Pipe { reader: open(path, O_RDONLY)?, writer: None }
    } else {
        let (reader, writer) = io::pipe()?;
        Pipe { reader: OwnedFd::from(reader).into(), writer: Some(OwnedFd::from(writer).into()) }
    };
    // Another program of the host, or inotify, has already filled it.
    if duplicate(&pipe.reader)?.unread_bytes() > 0 {
        return Ok(pipe);
    }
    let mut writer = open(&path_of(&pipe.reader), O_WRONLY)?;
    // SAFETY: the calls take no pointers.
    unsafe {
        libc::fcntl(
            writer.as_raw_fd(),
            libc::F_SETPIPE_SZ,
            libc::fcntl(original.as_raw_fd(), libc::F_GETPIPE_SZ),
        );
    }
    let length = duplicate(original)?.unread_bytes();
    if length > 0 {
        // A pipe is full by its number of buffers, which `tee` keeps. But a later write could not append to
        // a buffer of `tee`, so the last one is written.
        let source = open(&path_of(original), O_RDONLY)?;
        tee(&source, &writer, length)?;
        let last = drain(&pipe.reader, length)?;
        tee(&source, &writer, length - last.len())?;
        writer.write_all(&last)?;
    }
    Ok(pipe)
}

/// Opens the end of `copy` that `original` is of its own pipe.
pub(super) fn open_end(original: &File, copy: &Pipe) -> io::Result<File> {
    // `open` refuses `O_DIRECT`, and `O_ASYNC` has an effect only if it is set later.
    let flags = sys::status_flags(original) & !(libc::O_NOFOLLOW | libc::O_ASYNC);
    let end = match (&copy.writer, flags & (O_LARGEFILE | O_ACCMODE)) {
        (Some(_), O_RDONLY) => copy.reader.try_clone()?,
        (Some(writer), O_WRONLY) => writer.try_clone()?,
        _ => open(&path_of(&copy.reader), flags & !libc::O_DIRECT)?,
    };
    // SAFETY: the command takes no pointer.
    sys::check(unsafe { libc::fcntl(end.as_raw_fd(), libc::F_SETFL, flags) }.into())?;
    Ok(end)
}

fn tee(from: &File, to: &File, length: usize) -> io::Result<()> {
    // SAFETY: the call takes no pointers.
    let count = unsafe { libc::tee(from.as_raw_fd(), to.as_raw_fd(), length, libc::SPLICE_F_NONBLOCK) };
    require(sys::check(count as i64)? as usize == length, "a pipe cannot be copied")
}

/// Empties a pipe through another that has room for one buffer, and returns the last buffer.
fn drain(pipe: &File, mut length: usize) -> io::Result<Vec<u8>> {
    let (mut reader, writer) = io::pipe()?;
    let mut buffer = Vec::new();
    // SAFETY: the call takes no pointers.
    sys::check(unsafe { libc::fcntl(writer.as_raw_fd(), libc::F_SETPIPE_SZ, 1) }.into())?;
    while length > 0 {
        let none = std::ptr::null_mut();
        // SAFETY: the offsets may be null.
        let count = unsafe {
            libc::splice(pipe.as_raw_fd(), none, writer.as_raw_fd(), none, length, libc::SPLICE_F_NONBLOCK)
        };
        buffer.resize(sys::check(count as i64)? as usize, 0);
        reader.read_exact(&mut buffer)?;
        length -= buffer.len();
    }
    Ok(buffer)
}

fn open(path: &Path, flags: c_int) -> io::Result<File> {
    let mode = flags & O_ACCMODE;
    File::options()
        .read(mode != O_WRONLY)
        .write(mode != O_RDONLY)
        .custom_flags(flags | libc::O_NONBLOCK)
        .open(path)
}

fn duplicate(file: &File) -> io::Result<Descriptor> {
    Ok(Descriptor::new(file.try_clone()?.into()))
}

/// `open` always sets this flag, and `pipe` never does. The C library defines it as 0.
const O_LARGEFILE: c_int = if cfg!(target_arch = "x86_64") { 0o100_000 } else { 0o400_000 };
