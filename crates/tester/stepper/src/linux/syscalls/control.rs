//! The control messages of datagrams, and the options that select them: see `cmsg(3)`, `ip(7)` and `ipv6(7)`.

use std::mem::offset_of;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};

use libc::{AF_INET, AF_INET6, IPPROTO_IP, IPPROTO_IPV6, SOL_SOCKET, c_int, cmsghdr, msghdr};

use super::Syscall;
use crate::host::socket::Address;
use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::open_files::Socket;
use crate::net::{Dispatch, Envelope, HOP_LIMIT};
use crate::shared::clock::{Layout, REALTIME};

/// A control message.
pub(super) struct Control {
    pub(super) level: c_int,
    pub(super) kind: c_int,
    pub(super) data: Vec<u8>,
}

impl Syscall<'_> {
    /// How a datagram is sent, by the socket's options and the call's control messages.
    pub(super) fn dispatch_of(
        &mut self,
        socket: &Socket,
        to: Option<SocketAddr>,
        controls: &[Control],
    ) -> Result<Dispatch, Errno> {
        let is_v6 = to.or_else(|| socket.status().peer).is_some_and(|to| to.is_ipv6());
        let level = if is_v6 { IPPROTO_IPV6 } else { IPPROTO_IP };
        let option = |v4, v6| socket.number(level, if is_v6 { v6 } else { v4 });
        // Except for `IP_TOS`, -1 stands for the default.
        let hop_limit = option(libc::IP_TTL, libc::IPV6_UNICAST_HOPS).filter(|&value| value >= 0);
        let traffic_class = option(libc::IP_TOS, libc::IPV6_TCLASS).filter(|&value| value >= 0 || !is_v6);
        let discovery = option(libc::IP_MTU_DISCOVER, libc::IPV6_MTU_DISCOVER);
        let mut dispatch = Dispatch {
            to,
            source: None,
            hop_limit: hop_limit.map_or(HOP_LIMIT, |value| value as u8),
            traffic_class: traffic_class.unwrap_or(0) as u8,
            may_fragment: !(matches!(discovery, Some(libc::IP_PMTUDISC_DO..=libc::IP_PMTUDISC_INTERFACE))
                || is_v6 && socket.is_on(IPPROTO_IPV6, libc::IPV6_DONTFRAG)),
            has_more: socket.is_on(libc::SOL_UDP, UDP_CORK),
            queues_errors: option(libc::IP_RECVERR, libc::IPV6_RECVERR).is_some_and(|value| value != 0),
            sent_ns: self.kernel.shared.clock.read_calendar(),
        };
        for control in controls {
            // Linux skips the messages of other protocols.
            let is_mapped =
                (socket.family, control.level, control.kind) == (AF_INET6, IPPROTO_IPV6, libc::IPV6_PKTINFO);
            if control.level == level || control.level == SOL_SOCKET || is_mapped {
                self.apply_control(control, &mut dispatch)?;
            } else if control.level == libc::SOL_UDP {
                // As on a kernel without `UDP_SEGMENT`.
                return Err(Errno::INVAL);
            }
        }
        Ok(dispatch)
    }

    /// The messages that a socket has asked for, in the order of Linux.
    pub(super) fn controls_of(&self, socket: &Socket, envelope: &Envelope) -> Result<Vec<Control>, Errno> {
        let mut controls = Vec::new();
        let mut add = |level, option, kind, parts: &[&[u8]]| {
            if socket.is_on(level, option) {
                controls.push(Control { level, kind, data: parts.concat() });
            }
        };
        let time_ns = self.kernel.shared.clock.origin(REALTIME)? + envelope.arrived_ns;
        let time = |layout: Layout| layout.encode(time_ns).map(u64::to_ne_bytes);
        for (name, layout) in TIMESTAMPS {
            add(SOL_SOCKET, name, name, &[time(layout).as_flattened()]);
        }
        for name in TIMESTAMPING {
            if socket.number(SOL_SOCKET, name).is_some_and(|flags| flags & STAMPS_ARRIVALS == STAMPS_ARRIVALS)
            {
                // The other two times would come from hardware.
                add(SOL_SOCKET, name, name, &[time(Layout::Timespec).as_flattened(), &[0; 32]]);
            }
        }
        if envelope.overflows > 0 {
            add(SOL_SOCKET, libc::SO_RXQ_OVFL, libc::SO_RXQ_OVFL, &[&envelope.overflows.to_ne_bytes()]);
        }
        let (to, hops) = (envelope.destination, c_int::from(envelope.hop_limit).to_ne_bytes());
        let place = self.kernel.interfaces.iter().position(|interface| interface.address == to.ip());
        let index = (place.unwrap_or(0) as u32 + 1).to_ne_bytes();
        match to.ip() {
            IpAddr::V4(ip) => {
                add(
                    IPPROTO_IPV6,
                    libc::IPV6_RECVPKTINFO,
                    libc::IPV6_PKTINFO,
                    &[&ip.to_ipv6_mapped().octets(), &index],
                );
                add(IPPROTO_IP, libc::IP_PKTINFO, libc::IP_PKTINFO, &[&index, &ip.octets(), &ip.octets()]);
                add(IPPROTO_IP, libc::IP_RECVTTL, libc::IP_TTL, &[&hops]);
                add(IPPROTO_IP, libc::IP_RECVTOS, libc::IP_TOS, &[&[envelope.traffic_class]]);
                add(
                    IPPROTO_IP,
                    libc::IP_RECVORIGDSTADDR,
                    libc::IP_ORIGDSTADDR,
                    &[&Address::inet(to, AF_INET).0],
                );
            }
            IpAddr::V6(ip) => {
                let class = c_int::from(envelope.traffic_class).to_ne_bytes();
                add(IPPROTO_IPV6, libc::IPV6_RECVPKTINFO, libc::IPV6_PKTINFO, &[&ip.octets(), &index]);
                add(IPPROTO_IPV6, libc::IPV6_RECVHOPLIMIT, libc::IPV6_HOPLIMIT, &[&hops]);
                add(IPPROTO_IPV6, libc::IPV6_RECVTCLASS, libc::IPV6_TCLASS, &[&class]);
                add(
                    IPPROTO_IPV6,
                    libc::IPV6_RECVORIGDSTADDR,
                    libc::IPV6_ORIGDSTADDR,
                    &[&Address::inet(to, AF_INET6).0],
                );
            }
        }
        Ok(controls)
    }

    fn apply_control(&mut self, control: &Control, dispatch: &mut Dispatch) -> Result<(), Errno> {
        let data = &control.data[..];
        let number = data.try_into().map(c_int::from_ne_bytes).or(Err(Errno::INVAL));
        let byte = number.and_then(|number| u8::try_from(number).or(Err(Errno::INVAL)));
        match (control.level, control.kind) {
            (IPPROTO_IP, libc::IP_TTL) if byte? == 0 => return Err(Errno::INVAL),
            (IPPROTO_IP, libc::IP_TOS) if data.len() == 1 => dispatch.traffic_class = data[0],
            (IPPROTO_IPV6, libc::IPV6_HOPLIMIT | libc::IPV6_TCLASS) if number? == -1 => {}
            (IPPROTO_IP, libc::IP_TTL) | (IPPROTO_IPV6, libc::IPV6_HOPLIMIT) => dispatch.hop_limit = byte?,
            (IPPROTO_IP, libc::IP_TOS) | (IPPROTO_IPV6, libc::IPV6_TCLASS) => dispatch.traffic_class = byte?,
            (IPPROTO_IPV6, libc::IPV6_DONTFRAG) => dispatch.may_fragment = byte? == 0,
            (IPPROTO_IP, libc::IP_PKTINFO) => {
                let (&[index, source, _], []) = data.as_chunks() else { return Err(Errno::INVAL) };
                dispatch.source = self.chosen_source(index, Ipv4Addr::from(source).into())?;
            }
            (IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                let (&source, rest) = data.split_first_chunk::<16>().ok_or(Errno::INVAL)?;
                let &index = rest.first_chunk().ok_or(Errno::INVAL)?;
                dispatch.source = self.chosen_source(index, Ipv6Addr::from(source).to_canonical())?;
            }
            (SOL_SOCKET, libc::SCM_RIGHTS | libc::SCM_CREDENTIALS | libc::SO_MARK | libc::SO_PRIORITY) => {}
            (SOL_SOCKET, kind) if TIMESTAMPING.contains(&kind) || kind == libc::SO_TXTIME => {
                self.kernel.notice(crate::Notice::Ignored(
                    "asks for or sets the time at which a datagram leaves".to_owned(),
                ));
            }
            (level, kind) => {
                let what = format!("sends a datagram with the control message {kind} of level {level}");
                return self.refuse(&what, libc::EINVAL);
            }
        }
        Ok(())
    }

    fn chosen_source(&self, interface: [u8; 4], source: IpAddr) -> Result<Option<IpAddr>, Errno> {
        if u32::from_ne_bytes(interface) as usize > self.kernel.interfaces.len() {
            return Err(Errno(libc::ENODEV));
        }
        Ok(Some(source).filter(|source| !source.is_unspecified()))
    }
}

impl Control {
    /// The `sock_extended_err` for a datagram to a closed port of `host`.
    pub(super) fn port_unreachable(socket: &Socket, host: IpAddr) -> Self {
        let origin_type_and_code =
            if host.is_ipv4() { [libc::SO_EE_ORIGIN_ICMP, 3, 3] } else { [libc::SO_EE_ORIGIN_ICMP6, 1, 4] };
        let offender = socket.encode(Some((host, 0).into())).0;
        let data =
            [&libc::ECONNREFUSED.to_ne_bytes()[..], &origin_type_and_code, &[0; 9], &offender].concat();
        if socket.family == AF_INET {
            Self { level: IPPROTO_IP, kind: libc::IP_RECVERR, data }
        } else {
            Self { level: IPPROTO_IPV6, kind: libc::IPV6_RECVERR, data }
        }
    }

    /// The messages of the `msghdr` at `header`.
    pub(super) fn read_all(tracee: Tracee, header: u64) -> Result<Vec<Self>, Errno> {
        let bytes = match buffer(tracee, header)? {
            [_, 0] => return Ok(Vec::new()),
            [address, length @ ..=CONTROL_BYTES_MAX] => tracee.read(address, length as usize)?,
            _ => return Err(Errno(libc::ENOBUFS)),
        };
        let (mut rest, mut controls) = (&bytes[..], Vec::new());
        while let Some((&length, fields)) = rest.split_first_chunk()
            && let &[level, kind, ..] = fields.as_chunks().0
        {
            let length = usize::from_ne_bytes(length);
            let data = rest.get(HEADER_BYTES..length).ok_or(Errno::INVAL)?.to_vec();
            controls.push(Self {
                level: c_int::from_ne_bytes(level),
                kind: c_int::from_ne_bytes(kind),
                data,
            });
            rest = rest.get(length.next_multiple_of(ALIGNMENT)..).unwrap_or_default();
        }
        Ok(controls)
    }

    /// How much data a further message can have in the `msghdr` at `header`.
    pub(super) fn room_after(tracee: Tracee, header: u64, controls: &[Self]) -> Result<usize, Errno> {
        let [1..=u64::MAX, capacity] = buffer(tracee, header)? else { return Ok(0) };
        let used: usize =
            controls.iter().map(|it| HEADER_BYTES + it.data.len().next_multiple_of(ALIGNMENT)).sum();
        Ok((capacity as usize).saturating_sub(used + HEADER_BYTES))
    }

    /// Stores as much of the messages as fits in the `msghdr` at `header`, and the flags of the call's
    /// result.
    pub(super) fn write_all(
        tracee: Tracee,
        header: u64,
        controls: &[Self],
        mut flags: c_int,
    ) -> Result<(), Errno> {
        let [address, capacity] = if controls.is_empty() { [0, 0] } else { buffer(tracee, header)? };
        let capacity = if address == 0 { 0 } else { capacity as usize };
        let mut bytes = Vec::new();
        for Self { level, kind, data } in controls {
            let length = (HEADER_BYTES + data.len()).min(capacity - bytes.len());
            if length < HEADER_BYTES + data.len() {
                flags |= libc::MSG_CTRUNC;
            }
            if length >= HEADER_BYTES {
                bytes.extend(
                    [&length.to_ne_bytes()[..], &level.to_ne_bytes(), &kind.to_ne_bytes(), data].concat(),
                );
                bytes.resize(bytes.len().next_multiple_of(ALIGNMENT).min(capacity), 0);
            }
        }
        if !bytes.is_empty() {
            tracee.write(address, &bytes)?;
        }
        tracee.write_words(
            header + offset_of!(msghdr, msg_controllen) as u64,
            &[bytes.len() as u64, flags as u64],
        )
    }
}

/// The address and the length of the control messages of a `msghdr`.
fn buffer(tracee: Tracee, header: u64) -> Result<[u64; 2], Errno> {
    tracee.read_words(header + offset_of!(msghdr, msg_control) as u64)
}

/// `SO_TIMESTAMP` and `SO_TIMESTAMPNS`, with their old and their new numbers. A socket has at most one.
pub(super) const TIMESTAMPS: [(c_int, Layout); 4] =
    [(29, Layout::Timeval), (35, Layout::Timespec), (63, Layout::Timeval), (64, Layout::Timespec)];
/// The two numbers of `SO_TIMESTAMPING`.
pub(super) const TIMESTAMPING: [c_int; 2] = [37, 65];
pub(super) const UDP_CORK: c_int = 1;
const STAMPS_ARRIVALS: c_int =
    (libc::SOF_TIMESTAMPING_RX_SOFTWARE | libc::SOF_TIMESTAMPING_SOFTWARE) as c_int;
const HEADER_BYTES: usize = size_of::<cmsghdr>();
const ALIGNMENT: usize = size_of::<usize>();
/// The default of `net.core.optmem_max`.
const CONTROL_BYTES_MAX: u64 = 128 << 10;
