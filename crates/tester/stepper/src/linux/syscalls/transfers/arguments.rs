//! Decodes the sixteen calls that read or write.

use super::{Call, gather_from, total, vector};
use crate::errno::Errno;

/// The arguments of a read or a write.
#[derive(Clone, Copy)]
pub(in crate::linux::syscalls) struct Transfer<'a> {
    pub(in crate::linux::syscalls) call: &'a Call,
    pub(in crate::linux::syscalls) fd: i32,
    pub(in crate::linux::syscalls) writes: bool,
    pub(in crate::linux::syscalls) needs_socket: bool,
    pub(in crate::linux::syscalls) data: Data,
    /// Where in the file it begins, unless it uses the file's position.
    pub(in crate::linux::syscalls) offset: Option<u64>,
    /// The `MSG_` flags.
    pub(in crate::linux::syscalls) flags: i32,
    /// The `RWF_` flags.
    pub(in crate::linux::syscalls) file_flags: i32,
    /// The socket address of `sendto` or `recvfrom`, and the argument for its length. Otherwise zeros.
    pub(in crate::linux::syscalls) peer: [u64; 2],
}

/// Where the bytes are in the program's memory.
#[derive(Clone, Copy)]
pub(in crate::linux::syscalls) enum Data {
    Buffer {
        address: u64,
        length: u64,
    },
    /// An array of `iovec`.
    Vector {
        address: u64,
        count: u64,
    },
    /// A `msghdr`.
    Message {
        header: u64,
    },
    /// An array of `mmsghdr`. Only `recvmmsg` can have a timeout.
    Messages {
        headers: u64,
        count: u32,
        has_timeout: bool,
    },
}

impl<'a> Transfer<'a> {
    pub(in crate::linux::syscalls) fn of(call: &'a Call) -> Self {
        let (number, [fd, address, count, fourth, fifth, sixth]) = (call.number(), call.arguments());
        let plain = Self {
            call,
            fd: fd as i32,
            writes: WRITES.contains(&number),
            needs_socket: false,
            data: Data::Buffer { address, length: count },
            offset: None,
            flags: 0,
            file_flags: 0,
            peer: [0; 2],
        };
        let vectored = Self { data: Data::Vector { address, count }, ..plain };
        let on_socket = Self { needs_socket: true, flags: fourth as i32, ..plain };
        match number {
            libc::SYS_read | libc::SYS_write => plain,
            libc::SYS_pread64 | libc::SYS_pwrite64 => Self { offset: Some(fourth), ..plain },
            libc::SYS_readv | libc::SYS_writev => vectored,
            libc::SYS_preadv | libc::SYS_pwritev => Self { offset: Some(fourth), ..vectored },
            libc::SYS_preadv2 | libc::SYS_pwritev2 => {
                Self { offset: (fourth != u64::MAX).then_some(fourth), file_flags: sixth as i32, ..vectored }
            }
            libc::SYS_recvfrom | libc::SYS_sendto => Self { peer: [fifth, sixth], ..on_socket },
            libc::SYS_recvmsg | libc::SYS_sendmsg => {
                Self { data: Data::Message { header: address }, flags: count as i32, ..on_socket }
            }
            libc::SYS_recvmmsg | libc::SYS_sendmmsg => {
                let count = (count as u32).min(libc::UIO_MAXIOV as u32);
                let has_timeout = !plain.writes && fifth != 0;
                Self { data: Data::Messages { headers: address, count, has_timeout }, ..on_socket }
            }
            _ => unreachable!("system call {number} neither reads nor writes"),
        }
    }

    pub(in crate::linux::syscalls) fn has_flag(&self, flags: i32) -> bool {
        self.flags & flags != 0
    }

    pub(in crate::linux::syscalls) fn has_file_flag(&self, flags: i32) -> bool {
        self.file_flags & flags != 0
    }

    /// Whether it is `recvmmsg` or `sendmmsg`.
    pub(in crate::linux::syscalls) fn is_batch(&self) -> bool {
        matches!(self.data, Data::Messages { .. })
    }

    /// The address and the length of each buffer of a call without a `msghdr`.
    pub(in crate::linux::syscalls) fn buffers(&self) -> Result<Vec<(u64, u64)>, Errno> {
        match self.data {
            Data::Buffer { address, length } => Ok(vec![(address, length)]),
            Data::Vector { address, count } => vector(self.call.tracee, address, count),
            Data::Message { .. } | Data::Messages { .. } => unreachable!("only sockets transfer messages"),
        }
    }

    pub(in crate::linux::syscalls) fn length(&self) -> Result<u64, Errno> {
        Ok(total(&self.buffers()?) as u64)
    }

    /// The first bytes of a write.
    pub(in crate::linux::syscalls) fn gather(&self, length_max: usize) -> Result<Vec<u8>, Errno> {
        gather_from(self.call.tracee, &self.buffers()?, 0, length_max)
    }
}

const WRITES: [i64; 8] = [
    libc::SYS_write,
    libc::SYS_writev,
    libc::SYS_pwrite64,
    libc::SYS_pwritev,
    libc::SYS_pwritev2,
    libc::SYS_sendto,
    libc::SYS_sendmsg,
    libc::SYS_sendmmsg,
];
