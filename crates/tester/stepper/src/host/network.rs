//! A loopback network for one host in real time, inside the machine's own.
//!
//! The caller has reserved one real port for the host. The host's address `A` with port `P` is the real
//! address `127.slot(A).high(P).low(P)` with the reserved port. Hosts therefore reach neither each other nor
//! the machine's services, and each can use all ports.
//!
//! The relay joins the network through the plan's folder. `master/ovid_master/system/steering.py` implements
//! the same plan, and both change these files:
//!
//! - `slot-N` links to the address that has slot N. Slot 1 is 127.0.0.1, and slot 2 is `::1`.
//! - `tcp-P` and `udp-P` link to `0.0.0.0` or `::`, if that was the last address bound to port P. Such a
//!   wildcard uses slot 1, or slot 2 if it accepts only IPv6.
//! - `log` has a line `process PID` for each process, and a line `tcp|udp ADDRESS PORT PID DESCRIPTOR INODE`
//!   for each port that was opened.

use std::fs::{self, File};
use std::io::{self, Write as _};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::ops::Range;
use std::os::unix::fs::symlink;
use std::path::PathBuf;

use libc::c_int;
use ovid_sorted::SortedMap;

use super::call::Call;
use super::socket::Address;
use super::tracee::{Errno, Tracee};
use crate::NetworkPlan;
use crate::sys::{self, Descriptor};

pub(crate) struct Network {
    plan: NetworkPlan,
    log: File,
    /// The addresses of the slots that are known so far, from slot 1 on.
    slots: Vec<IpAddr>,
    /// A counter that selects the next ephemeral port.
    ports_used: u64,
    /// Some UDP sockets that are known to be bound, by inode, and whether each last addressed an IPv6 peer.
    pub(super) bound: SortedMap<u64, bool>,
}

/// An address of the host.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Place {
    slot: u8,
    pub(crate) port: u16,
}

impl Place {
    /// The source address of a socket at this place that is connected to an IPv6 address.
    pub(super) fn towards_v6(self) -> Self {
        if self.slot == V4_SLOT { Self { slot: V6_SLOT, ..self } } else { self }
    }
}

impl Network {
    pub(super) fn open(plan: &NetworkPlan) -> io::Result<Self> {
        let log = File::options().append(true).create(true).open(plan.folder.join("log"))?;
        let slots = vec![Ipv4Addr::LOCALHOST.into(), Ipv6Addr::LOCALHOST.into()];
        Ok(Self { plan: plan.clone(), log, slots, ports_used: sys::random() >> 1, bound: SortedMap::new() })
    }

    /// Binds a socket as the program asks.
    pub(crate) fn bind(
        &mut self,
        socket: &Descriptor,
        address: SocketAddr,
        is_v6_only: bool,
    ) -> Result<Place, Errno> {
        let ip = address.ip().to_canonical();
        let slot = match ip {
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) if is_v6_only => V6_SLOT,
            _ if ip.is_unspecified() => V4_SLOT,
            _ => self.slot(ip).ok_or(Errno(libc::EADDRNOTAVAIL))?,
        };
        check_privilege(address)?;
        let place = self.bind_place(socket, Place { slot, port: address.port() }, None)?;
        let marker = self.marker(socket.is_stream_socket(), place.port);
        if slot != V6_SLOT || read_address(&marker).is_some_and(|wildcard| wildcard.is_ipv6()) {
            let _ = fs::remove_file(&marker);
        }
        if slot != V6_SLOT && ip.is_unspecified() {
            symlink(ip.to_string(), marker)?;
        }
        Ok(place)
    }

    /// Gives an unbound socket an address of this host, before the kernel picks one of the machine.
    pub(crate) fn ensure_bound(
        &mut self,
        socket: &Descriptor,
        destination: SocketAddr,
    ) -> Result<Place, Errno> {
        if let Some(place) = self.decode(&socket.local_address()?) {
            return Ok(place);
        }
        let slot = match destination.ip().to_canonical() {
            // A UDP socket may send to any address later, so it takes the wildcard's slot.
            IpAddr::V6(_) if socket.is_stream_socket() => V6_SLOT,
            _ => V4_SLOT,
        };
        self.bind_place(socket, Place { slot, port: 0 }, Some(destination.port()))
    }

    /// The place of the socket that receives what is sent to `address`.
    pub(crate) fn destination(&mut self, is_stream: bool, address: SocketAddr) -> Result<Place, Errno> {
        let (ip, port) = (address.ip().to_canonical(), address.port());
        let slot = match ip {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => V4_SLOT,
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => V6_SLOT,
            _ => self.slot(ip).ok_or(Errno(libc::ENETUNREACH))?,
        };
        let covers = |wildcard: IpAddr| wildcard.is_ipv6() || ip.is_ipv4();
        let is_covered = slot != V4_SLOT && read_address(&self.marker(is_stream, port)).is_some_and(covers);
        Ok(Place { slot: if is_covered { V4_SLOT } else { slot }, port })
    }

    /// Tells the relay that the socket in the call's first argument has opened a port.
    pub(crate) fn announce(&mut self, call: &Call, socket: &Descriptor, place: Place) -> Result<(), Errno> {
        let is_stream = socket.is_stream_socket();
        let wildcard = read_address(&self.marker(is_stream, place.port)).filter(|_| place.slot == V4_SLOT);
        let address = wildcard.or_else(|| self.address(place.slot)).ok_or(Errno(libc::EINVAL))?;
        let (process, number) = (call.process.0, call.arguments()[0] as c_int);
        let line =
            format!("{} {address} {} {process} {number} {}\n", kind(is_stream), place.port, socket.inode());
        Ok(self.log.write_all(line.as_bytes())?)
    }

    /// Tells the relay about a process, which may inherit sockets.
    pub(crate) fn announce_process(&mut self, process: Tracee) {
        let _ = self.log.write_all(format!("process {}\n", process.0).as_bytes());
    }

    /// The real address of a place, for a socket of the given family.
    pub(crate) fn encode(&self, place: Place, family: c_int) -> Address {
        let [high, low] = place.port.to_be_bytes();
        Address::inet((Ipv4Addr::new(127, place.slot, high, low), self.plan.port).into(), family)
    }

    /// The place that a real address stands for, if it belongs to this host.
    pub(crate) fn decode(&self, address: &Address) -> Option<Place> {
        let real = address.to_inet().filter(|real| real.port() == self.plan.port)?;
        let IpAddr::V4(ip) = real.ip().to_canonical() else { return None };
        let [_, slot, high, low] = ip.octets();
        (slot != 0).then_some(Place { slot, port: u16::from_be_bytes([high, low]) })
    }

    /// The address that the program sees for a place, on a socket of the given family.
    pub(crate) fn shown(&mut self, place: Place, family: c_int) -> Address {
        let ip = self.address(place.slot).filter(|ip| ip.is_ipv4() || family == libc::AF_INET6);
        Address::inet((ip.unwrap_or(Ipv4Addr::LOCALHOST.into()), place.port).into(), family)
    }

    /// Port 0 stands for any port but `avoided`, with which the socket would connect to itself.
    fn bind_place(
        &mut self,
        socket: &Descriptor,
        place: Place,
        avoided: Option<u16>,
    ) -> Result<Place, Errno> {
        let family = socket.family();
        if family == libc::AF_INET6 {
            // All real addresses are IPv4 addresses. This also gives IPv6 to a container that has none.
            let _ = socket.set_option(libc::IPPROTO_IPV6, libc::IPV6_V6ONLY, &[0; 4]);
        }
        if place.port != 0 {
            return socket.bind(&self.encode(place, family)).map(|()| place);
        }
        for _ in EPHEMERAL_PORTS {
            self.ports_used += 1;
            let port = EPHEMERAL_PORTS.start + (self.ports_used % EPHEMERAL_PORTS.len() as u64) as u16;
            let place = Place { port, ..place };
            match (avoided != Some(port)).then(|| socket.bind(&self.encode(place, family))) {
                None | Some(Err(Errno(libc::EADDRINUSE))) => {}
                Some(result) => return result.map(|()| place),
            }
        }
        Err(Errno(libc::EADDRINUSE))
    }

    /// The slot of a local address. A new address takes the first free slot.
    fn slot(&mut self, ip: IpAddr) -> Option<u8> {
        // A program can list the machine's interfaces, so their addresses must work too.
        let is_unicast = !ip.is_multicast() && ip != Ipv4Addr::BROADCAST;
        let is_local = ip.is_loopback() || is_unicast && UdpSocket::bind((ip, 0)).is_ok();
        (1..=SLOTS_MAX).take_while(|_| is_local).find(|&slot| {
            if usize::from(slot) > self.slots.len() {
                let _ = symlink(ip.to_string(), self.plan.folder.join(format!("slot-{slot}")));
            }
            self.address(slot) == Some(ip)
        })
    }

    fn address(&mut self, slot: u8) -> Option<IpAddr> {
        while self.slots.len() < usize::from(slot) {
            self.slots.push(read_address(&self.plan.folder.join(format!("slot-{}", self.slots.len() + 1)))?);
        }
        self.slots.get(usize::from(slot).checked_sub(1)?).copied()
    }

    fn marker(&self, is_stream: bool, port: u16) -> PathBuf {
        self.plan.folder.join(format!("{}-{port}", kind(is_stream)))
    }
}

fn kind(is_stream: bool) -> &'static str {
    if is_stream { "tcp" } else { "udp" }
}

fn read_address(link: &std::path::Path) -> Option<IpAddr> {
    fs::read_link(link).ok()?.to_str()?.parse().ok()
}

/// Only root may bind the low ports.
pub(crate) fn check_privilege(address: SocketAddr) -> Result<(), Errno> {
    // SAFETY: the call takes no arguments and cannot fail.
    let is_denied = PRIVILEGED_PORTS.contains(&address.port()) && unsafe { libc::geteuid() } != 0;
    if is_denied { Err(Errno(libc::EACCES)) } else { Ok(()) }
}

const V4_SLOT: u8 = 1;
const V6_SLOT: u8 = 2;
const SLOTS_MAX: u8 = 254;
/// Linux's default range.
const EPHEMERAL_PORTS: Range<u16> = 32768..61000;
const PRIVILEGED_PORTS: Range<u16> = 1..1024;
