//! The system calls that take or return a socket address.

use std::ffi::OsStr;
use std::hash::{DefaultHasher, Hasher as _};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

#[cfg_attr(not(test), expect(clippy::wildcard_imports, reason = "the file names all calls on sockets"))]
use libc::*;

use super::call::Call;
use super::filter::Rule;
use super::network::Network;
use super::socket::Address;
use super::tracee::{Errno, Tracee};
use super::view::{Last, bytes};
use super::{After, Interceptor, ProcessIds, Rewrite, paths};

/// Where a call stores an address and its length.
pub(crate) struct AddressBuffer {
    address: u64,
    length: u64,
    capacity: u32,
}

pub(crate) fn is_handled(number: c_long) -> bool {
    rules().any(|(handled, _)| handled == number)
}

pub(crate) fn rules() -> impl Iterator<Item = (c_long, Rule<'static>)> {
    let always = [SYS_bind, SYS_listen, SYS_connect, SYS_getsockname, SYS_getpeername];
    let messages = [SYS_sendmsg, SYS_sendmmsg, SYS_recvmsg, SYS_recvmmsg];
    let optional = [(SYS_accept, 1), (SYS_accept4, 1), (SYS_sendto, 4), (SYS_recvfrom, 4)];
    let always = always.into_iter().chain(messages).map(|number| (number, Rule::Stop));
    always.chain(optional.map(|(number, index)| (number, Rule::StopIfGiven(index))))
}

impl Interceptor {
    /// Returns the call's result if it has been emulated.
    #[expect(non_upper_case_globals, reason = "the constants have their C names")]
    pub(super) fn rewrite_addresses(
        &mut self,
        rewrite: &mut Rewrite,
        ids: &dyn ProcessIds,
    ) -> Result<Option<i64>, Errno> {
        let call = rewrite.call;
        let values = call.arguments();
        match call.number() {
            SYS_listen if self.network.is_some() => return self.listen(&call),
            SYS_bind | SYS_connect | SYS_sendto => {
                let index = if call.number() == SYS_sendto { 4 } else { 1 };
                let Some(given) = Address::read(call.tracee, values[index], values[index + 1])? else {
                    return Ok(None);
                };
                if call.number() == SYS_bind
                    && let (Some(address), Some(_)) = (given.to_inet(), &self.network)
                {
                    return self.bind(&call, address);
                }
                if let Some(Address(real)) = self.real_address(&call, &given, ids)? {
                    rewrite.arguments[index] = self.stash(rewrite, &real)?;
                    rewrite.arguments[index + 1] = real.len() as u64;
                }
            }
            SYS_sendmsg | SYS_sendmmsg => self.rewrite_message(rewrite, ids)?,
            _ if self.socket_prefix.is_some() => {
                let buffers = AddressBuffer::of(&call)?;
                if !buffers.is_empty() {
                    rewrite.after = After::Addresses(buffers);
                }
            }
            _ => {}
        }
        Ok(None)
    }

    /// Replaces the real addresses that a call has stored.
    pub(super) fn translate(&mut self, call: &Call, buffers: &[AddressBuffer], result: i64) {
        let count = if call.number() == SYS_recvmmsg { result as usize } else { 1 };
        // To sort its results, `getaddrinfo` connects one UDP socket to each, and asks for the source.
        let asked =
            (call.number() == SYS_getsockname).then(|| call.tracee.inode(call.arguments()[0] as c_int));
        let is_v6 = asked
            .flatten()
            .is_some_and(|inode| self.network.as_ref().is_some_and(|it| it.bound.get(&inode) == Some(&true)));
        for buffer in buffers.iter().take(count) {
            let Some(real) = buffer.load(call.tracee) else { continue };
            let shown = match (real.path(), &mut self.network, self.socket_prefix) {
                (Some(name @ [b'/', ..]), ..) => {
                    let name = name.split(|&byte| byte == 0).next().unwrap_or_default();
                    let shown = self.view.shown(Path::new(OsStr::from_bytes(name)));
                    Some(Address::unix(&[bytes(&shown), b"\0"].concat()))
                }
                (Some(name), _, Some(prefix)) => {
                    let own = name
                        .strip_prefix(&prefix)
                        .map(|it| self.long_names.get(it).map_or(it, Vec::as_slice));
                    own.map(Address::unix)
                }
                (None, Some(network), _) => {
                    network.decode(&real).zip(real.family()).map(|(place, family)| {
                        network.shown(if is_v6 { place.towards_v6() } else { place }, family)
                    })
                }
                _ => None,
            };
            if let Some(shown) = shown {
                // The real address may have been longer. The kernel has just written there, so this succeeds.
                let _ = call.tracee.write(buffer.address, &vec![0; real.0.len()]);
                let _ = buffer.store(call.tracee, &shown);
            }
        }
    }

    fn network(&mut self) -> Result<&mut Network, Errno> {
        self.network.as_mut().ok_or(Errno(ENETUNREACH))
    }

    fn bind(&mut self, call: &Call, address: SocketAddr) -> Result<Option<i64>, Errno> {
        let socket = self.fetch(call, call.arguments()[0] as c_int)?;
        check_family(socket.family(), address)?;
        let is_v6_only = socket.option(IPPROTO_IPV6, IPV6_V6ONLY, 4).is_ok_and(|value| value != [0; 4]);
        let place = self.network()?.bind(&socket, address, is_v6_only)?;
        if !socket.is_stream_socket() {
            self.network()?.announce(call, &socket, place)?;
        }
        Ok(Some(0))
    }

    fn listen(&mut self, call: &Call) -> Result<Option<i64>, Errno> {
        let [number, backlog, ..] = call.arguments();
        let socket = self.fetch(call, number as c_int)?;
        let Some(any) = wildcard(socket.family()) else { return Ok(None) };
        let network = self.network()?;
        let bound = network.decode(&socket.local_address()?);
        let place = bound.map_or_else(|| network.bind(&socket, any, false), Ok)?;
        socket.listen(backlog as c_int)?;
        network.announce(call, &socket, place).map(|()| Some(0))
    }

    fn rewrite_message(&mut self, rewrite: &mut Rewrite, ids: &dyn ProcessIds) -> Result<(), Errno> {
        let call = rewrite.call;
        let [_, address, count, ..] = call.arguments();
        let is_batch = call.number() == SYS_sendmmsg;
        if is_batch && count as u32 == 0 {
            return Ok(());
        }
        // The call may send fewer messages than it was given, so it is enough to handle the first.
        let mut header: [u64; 7] = call.tracee.read_words(address)?;
        if is_batch && header[0] == 0 {
            let has_name =
                |index: u64| call.tracee.read_words(address + index * MMSGHDR_BYTES).ok() != Some([0]);
            let count = u64::from(count as u32).min(UIO_MAXIOV as u64);
            rewrite.arguments[2] = (1..count).find(|&index| has_name(index)).unwrap_or(count);
        }
        let Some(given) = Address::read(call.tracee, header[0], header[1])? else { return Ok(()) };
        if let Some(Address(real)) = self.real_address(&call, &given, ids)? {
            header[..2].copy_from_slice(&[self.stash(rewrite, &real)?, real.len() as u64]);
        }
        let copy: Vec<u8> = header.into_iter().chain([0]).flat_map(u64::to_ne_bytes).collect();
        rewrite.arguments[1] = self.stash(rewrite, &copy)?;
        if is_batch {
            (rewrite.arguments[2], rewrite.after) = (1, After::SentOne(address));
        }
        Ok(())
    }

    /// The replacement for a destination or for the name of a Unix socket, if it needs one.
    fn real_address(
        &mut self,
        call: &Call,
        given: &Address,
        ids: &dyn ProcessIds,
    ) -> Result<Option<Address>, Errno> {
        match (given.path(), given.to_inet(), &self.network) {
            // The kernel would choose five hexadecimal digits at random, and without the prefix.
            (Some([]), ..) if call.number() == SYS_bind => {
                self.autobinds += 1;
                let name = format!("\0{:05x}", self.autobinds.wrapping_mul(0x9_e377) % (1 << 20));
                Ok(self.socket_prefix.map(|prefix| Address::unix(&[&prefix, name.as_bytes()].concat())))
            }
            (Some(name @ [0, ..]), ..) => {
                let prefix = self.socket_prefix.filter(|prefix| !name.starts_with(prefix));
                prefix.map(|prefix| self.abstract_address(call, &prefix, name)).transpose()
            }
            (Some(name @ [1..=u8::MAX, ..]), ..) => {
                let name = name.split(|&byte| byte == 0).next().unwrap_or_default();
                let last = if call.number() == SYS_bind { Last::Name } else { Last::Follow };
                let file = self.locate(call, AT_FDCWD, name, last, ids)?;
                if call.number() == SYS_bind && !file.is_writable {
                    return Err(Errno(EROFS));
                }
                let is_too_long = bytes(&file.real).len() > SOCKET_PATH_BYTES_MAX;
                let real = if is_too_long { paths::relative(call, &file.real) } else { file.real };
                Ok((!file.is_native).then(|| Address::unix(bytes(&real))))
            }
            (_, Some(destination), Some(_)) => {
                let is_stream = self.prepare_sender(call, destination)?;
                let place = self.network()?.destination(is_stream, destination)?;
                let family = if destination.is_ipv4() { AF_INET } else { AF_INET6 };
                Ok(Some(self.network()?.encode(place, family)))
            }
            // UDP takes an address without a family for an IPv4 address.
            (None, None, Some(_)) if given.family() == Some(AF_UNSPEC) && call.number() != SYS_connect => {
                Err(Errno(EAFNOSUPPORT))
            }
            _ => Ok(None),
        }
    }

    fn abstract_address(&mut self, call: &Call, prefix: &[u8], name: &[u8]) -> Result<Address, Errno> {
        if name.len() > ABSTRACT_BYTES_MAX {
            return Err(Errno(EINVAL));
        } else if prefix.len() + name.len() <= ABSTRACT_BYTES_MAX {
            return Ok(Address::unix(&[prefix, name].concat()));
        }
        let mut hasher = DefaultHasher::new();
        hasher.write(name);
        // Unlike every abstract name, it does not start with a zero.
        let hash = format!("{:016x}", hasher.finish()).into_bytes();
        let address = Address::unix(&[prefix, &hash].concat());
        if call.number() == SYS_bind {
            if self.long_names.len() >= LONG_NAMES_MAX && !self.long_names.contains_key(&hash) {
                return Err(Errno(ENOMEM));
            }
            self.long_names.insert(hash, name.to_vec());
        }
        Ok(address)
    }

    /// Binds the call's socket if necessary. Returns whether it is a stream socket.
    fn prepare_sender(&mut self, call: &Call, destination: SocketAddr) -> Result<bool, Errno> {
        let number = call.arguments()[0] as c_int;
        let inode = call.tracee.inode(number).ok_or(Errno(EBADF))?;
        let is_v6 = destination.ip().to_canonical().is_ipv6();
        if let Some(known) = self.network()?.bound.get_mut(&inode) {
            *known = is_v6;
            return Ok(false);
        }
        let socket = self.fetch(call, number)?;
        wildcard(socket.family()).ok_or(Errno(EAFNOSUPPORT))?;
        let network = self.network()?;
        network.ensure_bound(&socket, destination)?;
        let is_stream = socket.is_stream_socket();
        if network.bound.len() >= BOUND_MAX {
            network.bound.clear();
        }
        network.bound.extend((!is_stream).then_some((inode, is_v6)));
        Ok(is_stream)
    }
}

impl AddressBuffer {
    /// The buffers of a call that has not run yet.
    #[expect(non_upper_case_globals, reason = "the constants have their C names")]
    pub(crate) fn of(call: &Call) -> Result<Vec<Self>, Errno> {
        let [_, second, third, _, fifth, sixth] = call.arguments();
        let in_header = |index: u64| {
            let header = second + index * MMSGHDR_BYTES;
            call.tracee.read_words(header).map(|[address]| (address, header + 8))
        };
        let places = match call.number() {
            SYS_accept | SYS_accept4 | SYS_getsockname | SYS_getpeername => vec![(second, third)],
            SYS_recvfrom => vec![(fifth, sixth)],
            SYS_recvmsg => vec![in_header(0)?],
            SYS_recvmmsg => (0..u64::from(third as u32).min(UIO_MAXIOV as u64))
                .map(in_header)
                .collect::<Result<_, _>>()?,
            _ => Vec::new(),
        };
        if places.iter().all(|&(address, _)| address == 0) {
            return Ok(Vec::new());
        }
        places.into_iter().map(|place| Self::at(call.tracee, place)).collect()
    }

    /// The buffer at the first address, whose capacity is at the second.
    pub(crate) fn at(tracee: Tracee, (address, length): (u64, u64)) -> Result<Self, Errno> {
        Ok(Self { address, length, capacity: tracee.read_u32(length)? })
    }

    pub(crate) fn store(&self, tracee: Tracee, Address(bytes): &Address) -> Result<(), Errno> {
        tracee.write(self.address, &bytes[..bytes.len().min(self.capacity as usize)])?;
        tracee.write(self.length, &(bytes.len() as u32).to_ne_bytes())
    }

    pub(crate) fn load(&self, tracee: Tracee) -> Option<Address> {
        let length = tracee.read_u32(self.length).ok()?.min(self.capacity);
        Address::read(tracee, self.address, length.into()).ok()?
    }
}

/// Copies `msg_len` from one `mmsghdr` to another.
pub(super) fn copy_length(tracee: Tracee, from: u64, to: u64) {
    let offset = size_of::<msghdr>() as u64;
    let _ = tracee.read(from + offset, 4).and_then(|length| tracee.write(to + offset, &length));
}

/// The address of an unbound socket of this family, if it is IPv4 or IPv6.
pub(crate) fn wildcard(family: c_int) -> Option<SocketAddr> {
    match family {
        AF_INET => Some((Ipv4Addr::UNSPECIFIED, 0).into()),
        AF_INET6 => Some((Ipv6Addr::UNSPECIFIED, 0).into()),
        _ => None,
    }
}

/// Fails as the kernel does if a socket of this family cannot use the address.
pub(crate) fn check_family(family: c_int, address: SocketAddr) -> Result<(), Errno> {
    match (family, address) {
        (AF_INET, SocketAddr::V4(_)) | (AF_INET6, SocketAddr::V6(_)) => Ok(()),
        (AF_INET, _) => Err(Errno(EAFNOSUPPORT)),
        _ => Err(Errno(EINVAL)),
    }
}

const MMSGHDR_BYTES: u64 = size_of::<mmsghdr>() as u64;
const ABSTRACT_BYTES_MAX: usize = 108;
const LONG_NAMES_MAX: usize = 100_000;
const BOUND_MAX: usize = 4096;
const SOCKET_PATH_BYTES_MAX: usize = 107;
