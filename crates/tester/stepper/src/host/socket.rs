//! Safe wrappers around the calls that the stepper makes on a program's sockets.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::os::fd::AsRawFd as _;

use libc::{c_int, socklen_t};

use super::tracee::{Errno, Tracee};
use crate::sys::{self, Descriptor, check};

/// The bytes of a `sockaddr`.
pub(crate) struct Address(pub(crate) Vec<u8>);

impl Address {
    const BYTES_MAX: usize = size_of::<libc::sockaddr_storage>();

    /// Reads an argument, which may be a null pointer.
    pub(crate) fn read(tracee: Tracee, address: u64, length: u64) -> Result<Option<Self>, Errno> {
        let length = (length as u32 as usize).min(Self::BYTES_MAX);
        (address != 0).then(|| tracee.read(address, length).map(Self)).transpose()
    }

    pub(crate) fn unix(name: &[u8]) -> Self {
        Self([&(libc::AF_UNIX as u16).to_ne_bytes(), name].concat())
    }

    /// For `AF_INET6`, an IPv4 address is mapped.
    pub(crate) fn inet(address: SocketAddr, family: c_int) -> Self {
        let rest = match address.ip() {
            IpAddr::V4(ip) if family == libc::AF_INET => [&ip.octets()[..], &[0; 8]].concat(),
            IpAddr::V4(ip) => [&[0; 4][..], &ip.to_ipv6_mapped().octets(), &[0; 4]].concat(),
            IpAddr::V6(ip) => [&[0; 4][..], &ip.octets(), &[0; 4]].concat(),
        };
        Self([&(family as u16).to_ne_bytes()[..], &address.port().to_be_bytes(), &rest].concat())
    }

    pub(crate) fn family(&self) -> Option<c_int> {
        Some(u16::from_ne_bytes(*self.0.first_chunk()?).into())
    }

    pub(crate) fn to_inet(&self) -> Option<SocketAddr> {
        let port = u16::from_be_bytes(*self.0.get(2..)?.first_chunk()?);
        let ip = match self.family()? {
            libc::AF_INET => IpAddr::from(*self.0.get(4..)?.first_chunk::<4>()?),
            libc::AF_INET6 => IpAddr::from(*self.0.get(8..)?.first_chunk::<16>()?),
            _ => return None,
        };
        Some((ip, port).into())
    }

    /// The path of a Unix socket.
    pub(crate) fn path(&self) -> Option<&[u8]> {
        (self.family()? == libc::AF_UNIX).then(|| &self.0[2..])
    }
}

impl Descriptor {
    /// A new socket of the stepper itself.
    pub(crate) fn socket(family: c_int, kind: c_int) -> Result<Self, Errno> {
        // SAFETY: the call takes no pointers, and returns a new descriptor.
        let socket =
            unsafe { sys::new_descriptor(libc::socket(family, kind | libc::SOCK_CLOEXEC, 0).into()) }?;
        Ok(Self::new(socket))
    }

    pub(crate) fn local_address(&self) -> Result<Address, Errno> {
        let (mut bytes, mut length) = (vec![0_u8; Address::BYTES_MAX], Address::BYTES_MAX as socklen_t);
        // SAFETY: the call writes at most `length` bytes, the size of the buffer.
        errno(unsafe {
            libc::getsockname(self.file.as_raw_fd(), bytes.as_mut_ptr().cast(), &raw mut length)
        })?;
        bytes.truncate(length as usize);
        Ok(Address(bytes))
    }

    pub(crate) fn bind(&self, Address(bytes): &Address) -> Result<(), Errno> {
        // SAFETY: the pointer and the length describe one live slice.
        errno(unsafe { libc::bind(self.file.as_raw_fd(), bytes.as_ptr().cast(), bytes.len() as socklen_t) })
    }

    pub(crate) fn listen(&self, backlog: c_int) -> Result<(), Errno> {
        // SAFETY: the call takes no pointers.
        errno(unsafe { libc::listen(self.file.as_raw_fd(), backlog) })
    }

    pub(crate) fn is_stream_socket(&self) -> bool {
        self.number_option(libc::SO_TYPE) == libc::SOCK_STREAM
    }

    /// The address family, or 0 if this is not a socket.
    pub(crate) fn family(&self) -> c_int {
        *self.known.family.get_or_init(|| self.number_option(libc::SO_DOMAIN))
    }

    pub(crate) fn unread_bytes(&self) -> usize {
        let mut count: c_int = 0;
        // SAFETY: the request writes one `c_int`, which outlives the call.
        unsafe { libc::ioctl(self.file.as_raw_fd(), libc::FIONREAD, &raw mut count) };
        count as usize
    }

    pub(crate) fn option(&self, level: c_int, name: c_int, capacity: usize) -> Result<Vec<u8>, Errno> {
        let (mut value, mut length) = (vec![0_u8; capacity], capacity as socklen_t);
        // SAFETY: the call writes at most `length` bytes, the size of `value`.
        errno(unsafe {
            libc::getsockopt(self.file.as_raw_fd(), level, name, value.as_mut_ptr().cast(), &raw mut length)
        })?;
        value.truncate(length as usize);
        Ok(value)
    }

    pub(crate) fn set_option(&self, level: c_int, name: c_int, value: &[u8]) -> Result<(), Errno> {
        let (socket, length) = (self.file.as_raw_fd(), value.len() as socklen_t);
        // SAFETY: the pointer and the length describe one live slice. Options that contain pointers are only
        // read, and the kernel checks them.
        errno(unsafe { libc::setsockopt(socket, level, name, value.as_ptr().cast(), length) })
    }

    /// The value of an option of `SOL_SOCKET`, or 0 if this is not a socket.
    pub(crate) fn number_option(&self, name: c_int) -> c_int {
        let value = self.option(libc::SOL_SOCKET, name, 4).unwrap_or_default();
        value.first_chunk().map_or(0, |&bytes| c_int::from_ne_bytes(bytes))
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
