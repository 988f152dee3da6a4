//! Safe wrappers around the calls that the stepper makes on a program's sockets.

use std::io;
use std::os::fd::AsRawFd as _;

use libc::{c_int, socklen_t};

use super::clock::Layout;
use super::sys::{Descriptor, check};
use super::tracee::Errno;

/// The bytes of a `sockaddr`.
pub(super) struct Address(pub(super) Vec<u8>);

impl Address {
    pub(super) const BYTES_MAX: usize = size_of::<libc::sockaddr_storage>();

    fn family(&self) -> Option<c_int> {
        Some(u16::from_ne_bytes(*self.0.first_chunk()?).into())
    }

    /// The port of an IPv4 or IPv6 address.
    pub(super) fn port(&self) -> Option<u16> {
        let port = u16::from_be_bytes(*self.0.get(2..)?.first_chunk()?);
        matches!(self.family()?, libc::AF_INET | libc::AF_INET6).then_some(port)
    }

    /// Sets the port. The address must be an IPv4 or IPv6 address.
    pub(super) fn set_port(&mut self, port: u16) {
        self.0[2..4].copy_from_slice(&port.to_be_bytes());
    }

    /// The path of a Unix socket.
    pub(super) fn path(&self) -> Option<&[u8]> {
        (self.family()? == libc::AF_UNIX).then(|| &self.0[2..])
    }
}

impl Descriptor {
    pub(super) fn local_address(&self) -> Result<Address, Errno> {
        let (mut bytes, mut length) = (vec![0_u8; Address::BYTES_MAX], Address::BYTES_MAX as socklen_t);
        // SAFETY: the call writes at most `length` bytes, the size of the buffer.
        errno(unsafe {
            libc::getsockname(self.file.as_raw_fd(), bytes.as_mut_ptr().cast(), &raw mut length)
        })?;
        bytes.truncate(length as usize);
        Ok(Address(bytes))
    }

    pub(super) fn bind(&self, Address(bytes): &Address) -> Result<(), Errno> {
        // SAFETY: the pointer and the length describe one live slice.
        errno(unsafe { libc::bind(self.file.as_raw_fd(), bytes.as_ptr().cast(), bytes.len() as socklen_t) })
    }

    pub(super) fn listen(&self, backlog: c_int) -> Result<(), Errno> {
        // SAFETY: the call takes no pointers.
        errno(unsafe { libc::listen(self.file.as_raw_fd(), backlog) })
    }

    pub(super) fn is_stream_socket(&self) -> bool {
        self.option(libc::SO_TYPE)[0] == libc::SOCK_STREAM as u64
    }

    /// The value of `SO_RCVTIMEO` or `SO_SNDTIMEO`, if it is set.
    pub(super) fn timeout_ns(&self, option: c_int) -> Option<u64> {
        Layout::Timeval.decode(self.option(option)).ok().filter(|&timeout_ns| timeout_ns > 0)
    }

    pub(super) fn unread_bytes(&self) -> usize {
        let mut count: c_int = 0;
        // SAFETY: the request writes one `c_int`, which outlives the call.
        unsafe { libc::ioctl(self.file.as_raw_fd(), libc::FIONREAD, &raw mut count) };
        count as usize
    }

    /// The value of an option, padded with zeros. It is all zeros if this is not a socket.
    fn option(&self, name: c_int) -> [u64; 2] {
        let mut value = [0_u64; 2];
        let (socket, mut length) = (self.file.as_raw_fd(), size_of_val(&value) as socklen_t);
        // SAFETY: the call writes at most `length` bytes, the size of `value`.
        unsafe {
            libc::getsockopt(socket, libc::SOL_SOCKET, name, value.as_mut_ptr().cast(), &raw mut length)
        };
        value
    }
}

fn errno(result: c_int) -> Result<(), Errno> {
    check(result.into()).map(drop).map_err(Errno::from)
}

impl From<io::Error> for Errno {
    fn from(error: io::Error) -> Self {
        Self(error.raw_os_error().unwrap_or(libc::EIO))
    }
}
