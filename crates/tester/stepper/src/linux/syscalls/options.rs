//! The options of emulated sockets.
//!
//! Options that do not affect the network are only remembered, and [`ignored`] finds those that deserve a
//! note. An unconnected socket of the kernel checks the options and knows their defaults.

mod ignored;

use std::cell::RefCell;

use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SOL_SOCKET, c_int};
use ovid_sorted::SortedSet;

use super::control::{TIMESTAMPS, UDP_CORK};
use super::refused_options::{FILTERS, PRIVILEGED};
use super::{Action, Syscall};
use crate::Notice;
use crate::host::tracee::Errno;
use crate::linux::kernel::open_files::Socket;
use crate::net::{self, Protocol, Setting, State};
use crate::shared::clock::Layout;
use crate::sys::Descriptor;

impl Socket {
    /// The value that the program has set.
    pub(super) fn option(&self, level: c_int, name: c_int) -> Option<Vec<u8>> {
        self.options.borrow().get(&(level, name)).cloned()
    }

    /// The same for an integer. Those of IPv4 may be given as one byte.
    pub(super) fn number(&self, level: c_int, name: c_int) -> Option<c_int> {
        match self.options.borrow().get(&(level, name))?[..] {
            [byte] => Some(byte.into()),
            ref value => Some(number(value, 0) as c_int),
        }
    }

    pub(super) fn is_on(&self, level: c_int, name: c_int) -> bool {
        self.number(level, name).is_some_and(|value| value != 0)
    }

    pub(super) fn linger_seconds(&self) -> Option<u32> {
        let value = self.option(SOL_SOCKET, libc::SO_LINGER)?;
        (number(&value, 0) != 0).then(|| number(&value, 1))
    }

    fn model(&self, key: (c_int, c_int)) -> Result<Descriptor, Errno> {
        if UNKNOWN.contains(&key) {
            return Err(Errno(libc::ENOPROTOOPT));
        }
        Descriptor::socket(libc::AF_INET, self.kind())
    }

    /// Asks the kernel once for each value. Go, for example, sets the same five options on every connection.
    fn check_option(&self, key @ (level, name): (c_int, c_int), value: &[u8]) -> Result<(), Errno> {
        thread_local! {
            static ACCEPTED: RefCell<SortedSet<([c_int; 3], Vec<u8>)>> = RefCell::default();
        }
        let request = ([self.kind(), level, name], value.to_vec());
        ACCEPTED.with_borrow_mut(|accepted| {
            if accepted.contains(&request) {
                return Ok(());
            }
            self.model(key)?.set_option(level, name, value)?;
            if accepted.len() == ACCEPTED_OPTIONS_MAX {
                accepted.clear();
            }
            accepted.insert(request);
            Ok(())
        })
    }

    fn path_mtu(&self) -> Result<c_int, Errno> {
        self.network().path_mtu(self.id).map(|bytes| bytes as c_int).ok_or(Errno::NOTCONN)
    }

    /// A negative value has restored the default.
    fn v6_option(&self, name: c_int) -> Result<c_int, Errno> {
        let default = match name {
            libc::IPV6_MTU => return self.path_mtu(),
            libc::IPV6_UNICAST_HOPS => net::HOP_LIMIT.into(),
            libc::IPV6_MTU_DISCOVER | libc::IPV6_MULTICAST_HOPS | libc::IPV6_MULTICAST_LOOP => 1,
            _ => 0,
        };
        Ok(self.number(IPPROTO_IPV6, name).filter(|&value| value >= 0).unwrap_or(default))
    }

    fn kind(&self) -> c_int {
        if self.protocol == Protocol::Tcp { libc::SOCK_STREAM } else { libc::SOCK_DGRAM }
    }
}

impl Syscall<'_> {
    pub(super) fn set_option(
        &mut self,
        fd: c_int,
        level: c_int,
        name: c_int,
        address: u64,
        length: u32,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if let Some(socket) = self.socket_of(fd) {
            let value = self.call.tracee.read(address, length.min(OPTION_BYTES_MAX) as usize)?;
            return self.set_network_option(&socket, (level, name), &value);
        }
        let socket = self.unix_socket_of(fd)?;
        self.set_unix_option(&socket, (level, name), address, length).map(|()| Action::Return(0))
    }

    fn set_network_option(
        &mut self,
        socket: &Socket,
        key @ (_, name): (c_int, c_int),
        value: &[u8],
    ) -> Result<Action, Errno> {
        match key {
            (IPPROTO_IP, libc::IP_ADD_MEMBERSHIP | libc::MCAST_JOIN_GROUP)
            | (IPPROTO_IPV6, libc::IPV6_ADD_MEMBERSHIP | libc::MCAST_JOIN_GROUP) => {
                return self.refuse("joins a multicast group", libc::ENODEV);
            }
            // These would be checked against the machine's interfaces, or need its IPv6.
            (libc::SOL_NETLINK, _)
            | (SOL_SOCKET, libc::SO_BINDTODEVICE)
            | (IPPROTO_IP, libc::IP_MULTICAST_IF) => {}
            (IPPROTO_IPV6, _) if socket.family == libc::AF_INET6 => check_v6_option(name, value)?,
            (SOL_SOCKET, _) if FILTERS.contains(&name) => {
                return self.refuse("attaches a filter to a socket", libc::ENOPROTOOPT);
            }
            _ if self.kernel.has_root() && PRIVILEGED.contains(&key) => return Err(Errno::PERM),
            _ => socket.check_option(key, value)?,
        }
        let first = number(value, 0);
        let is_timestamp = |key| TIMESTAMPS.iter().any(|&(name, _)| key == (SOL_SOCKET, name));
        if is_timestamp(key) {
            socket.options.borrow_mut().retain(|&other, _| !is_timestamp(other));
        }
        socket.options.borrow_mut().insert(key, value.to_vec());
        if let Some(setting) = Socket::setting_of(key, first) {
            socket.network().set(socket.id, setting);
            return Ok(Action::Return(0));
        }
        let setting = match key {
            (SOL_SOCKET, libc::SO_LINGER) => Setting::LingerSeconds(socket.linger_seconds()),
            (SOL_SOCKET, libc::SO_SNDBUF) => Setting::SendBuffer(buffer_bytes(first)),
            (SOL_SOCKET, libc::SO_RCVBUF) => Setting::ReceiveBuffer(buffer_bytes(first)),
            (SOL_SOCKET, libc::SO_RCVLOWAT) => Setting::ReceiveLowWater(first as usize),
            (libc::SOL_UDP, UDP_CORK) if first == 0 => Setting::Uncork,
            (IPPROTO_IP, libc::IP_RECVERR) | (IPPROTO_IPV6, libc::IPV6_RECVERR)
                if value.iter().all(|&it| it == 0) =>
            {
                Setting::PurgeErrors
            }
            _ => {
                if socket.family != libc::AF_NETLINK
                    && let Some(name) = ignored::name_if_ignored(socket.protocol, key, value)
                {
                    self.kernel.notice(Notice::Ignored(format!("sets the socket option {name}")));
                }
                return Ok(Action::Return(0));
            }
        };
        socket.network().set(socket.id, setting);
        Ok(Action::Return(0))
    }

    /// `length` is the address of the buffer's capacity.
    pub(super) fn show_option(
        &self,
        fd: c_int,
        level: c_int,
        name: c_int,
        address: u64,
        length: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        let key = (level, name);
        let Some(socket) = self.socket_of(fd) else {
            return self
                .unix_socket_of(fd)?
                .show_option(self.call, key, address, length)
                .map(|()| Action::Return(0));
        };
        let capacity = self.call.tracee.read_u32(length)?.min(OPTION_BYTES_MAX) as usize;
        let given = socket.option(level, name);
        let state = socket.status().state;
        let known = match (key, &given) {
            ((SOL_SOCKET, libc::SO_ERROR), _) => {
                Some(socket.network().take_error(socket.id).map_or(0, |it| it.0))
            }
            ((SOL_SOCKET, libc::SO_TYPE), _) => Some(socket.kind()),
            ((SOL_SOCKET, libc::SO_DOMAIN), _) => Some(socket.family),
            ((SOL_SOCKET, libc::SO_ACCEPTCONN), _) => Some((state == State::Listen).into()),
            ((SOL_SOCKET, libc::SO_SNDBUF | libc::SO_RCVBUF), value) => {
                Some(value.as_ref().map_or(BUFFER_BYTES, |value| buffer_bytes(number(value, 0))) as c_int)
            }
            ((IPPROTO_TCP, _), None) if socket.protocol == Protocol::Tcp => default_of_timer(name),
            ((IPPROTO_IP, libc::IP_MTU), _) => Some(socket.path_mtu()?),
            ((IPPROTO_IP, libc::IP_TTL), None) => Some(net::HOP_LIMIT.into()),
            ((IPPROTO_IPV6, _), _) if socket.family == libc::AF_INET6 => Some(socket.v6_option(name)?),
            _ => None,
        };
        let mut value = if let Some(known) = known {
            known.to_ne_bytes().to_vec()
        } else if key == (SOL_SOCKET, SO_COOKIE) {
            (socket.id.0 + 1).to_ne_bytes().to_vec()
        } else if key == (SOL_SOCKET, SO_NETNS_COOKIE) {
            1_u64.to_ne_bytes().to_vec()
        } else {
            let model = socket.model(key)?;
            given.map_or(Ok(()), |value| model.set_option(level, name, &value))?;
            model.option(level, name, capacity)?
        };
        if let (IPPROTO_TCP, libc::TCP_INFO, Some(first)) = (level, name, value.first_mut()) {
            *first = if state == State::TimeWait { State::Closed } else { state } as u8;
            // The rest has the real times since the model's last packets.
            value.iter_mut().skip(TCP_INFO_TIMES.start).take(TCP_INFO_TIMES.len()).for_each(|byte| *byte = 0);
        }
        value.truncate(capacity);
        self.call.tracee.write(address, &value)?;
        self.call.tracee.write(length, &(value.len() as u32).to_ne_bytes()).map(|()| Action::Return(0))
    }

    /// The deadline for a value of `SO_RCVTIMEO` or `SO_SNDTIMEO`.
    pub(super) fn timeout_deadline(&mut self, value: Option<Vec<u8>>) -> Option<u64> {
        let value = value?;
        let &[seconds, microseconds] = value.as_chunks().0 else { return None };
        let timeout_ns = Layout::Timeval.decode([seconds, microseconds].map(u64::from_ne_bytes)).ok()?;
        (timeout_ns > 0).then(|| self.deadline_after(timeout_ns))?
    }
}

fn check_v6_option(name: c_int, value: &[u8]) -> Result<(), Errno> {
    let range = match name {
        libc::IPV6_UNICAST_HOPS | libc::IPV6_TCLASS => -1..=255,
        libc::IPV6_MTU_DISCOVER => libc::IPV6_PMTUDISC_DONT..=libc::IPV6_PMTUDISC_OMIT,
        _ => return Ok(()),
    };
    let is_valid = value.first_chunk().is_some_and(|&bytes| range.contains(&c_int::from_ne_bytes(bytes)));
    if is_valid { Ok(()) } else { Err(Errno::INVAL) }
}

/// The kernel's socket would show the machine's settings.
fn default_of_timer(name: c_int) -> Option<c_int> {
    let value = match name {
        libc::TCP_KEEPIDLE => net::KEEPALIVE_IDLE_SECONDS,
        libc::TCP_KEEPINTVL => net::KEEPALIVE_INTERVAL_SECONDS,
        libc::TCP_KEEPCNT => net::KEEPALIVE_PROBES,
        libc::TCP_SYNCNT => net::SYN_RETRIES,
        _ => return None,
    };
    Some(value as c_int)
}

fn number(value: &[u8], index: usize) -> u32 {
    value.as_chunks().0.get(index).map_or(0, |&bytes| u32::from_ne_bytes(bytes))
}

/// Linux caps the requested size at `net.core.wmem_max` or `rmem_max`, and doubles it.
fn buffer_bytes(requested: u32) -> usize {
    2 * (requested as usize).clamp(2304, BUFFER_BYTES)
}

/// The options of newer kernels that programs probe for: `UDP_SEGMENT`, `UDP_GRO`, `SO_ZEROCOPY`,
/// `TCP_FASTOPEN_CONNECT` and `TCP_ULP`.
const UNKNOWN: [(c_int, c_int); 5] =
    [(libc::SOL_UDP, 103), (libc::SOL_UDP, 104), (SOL_SOCKET, 60), (IPPROTO_TCP, 30), (IPPROTO_TCP, 31)];
const SO_COOKIE: c_int = 57;
const SO_NETNS_COOKIE: c_int = 71;
const BUFFER_BYTES: usize = 212_992;
const TCP_INFO_TIMES: std::ops::Range<usize> = 44..60;
const OPTION_BYTES_MAX: u32 = 1024;
const ACCEPTED_OPTIONS_MAX: usize = 256;
