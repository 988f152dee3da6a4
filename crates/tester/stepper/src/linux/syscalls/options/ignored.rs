//! Finds the options that a socket accepts, but that lack an effect which a program could observe on Linux.
//! An option that this file does not know is one of them.

use libc::{IPPROTO_IP, IPPROTO_IPV6, IPPROTO_TCP, SOL_SOCKET, SOL_UDP, c_int};

use crate::linux::syscalls::control::{TIMESTAMPING, TIMESTAMPS, UDP_CORK};
use crate::net::Protocol;

/// The name of the option, if its value is ignored. The caller has handled those with a
/// [`Setting`](crate::net::Setting).
pub(super) fn name_if_ignored(protocol: Protocol, key: (c_int, c_int), value: &[u8]) -> Option<String> {
    let (level, name) = key;
    let is_off = match key {
        (SOL_SOCKET, libc::SO_PEEK_OFF) => super::number(value, 0).cast_signed() < 0,
        _ => value.iter().all(|&byte| byte == 0),
    };
    let is_listed =
        |table: &[(c_int, &[c_int])]| table.iter().any(|it| it.0 == level && it.1.contains(&name));
    let stamps_arrivals = TIMESTAMPS.iter().any(|it| it.0 == name)
        || TIMESTAMPING.contains(&name) && super::number(value, 0) & STAMPS_DEPARTURES == 0;
    let is_timestamp = protocol == Protocol::Udp && level == SOL_SOCKET && stamps_arrivals;
    if is_off || is_timestamp || is_listed(&EMULATED) || is_listed(&UNOBSERVABLE) {
        return None;
    }
    let known = NAMES.iter().find(|it| (it.0, it.1) == key);
    Some(known.map_or_else(|| format!("{name} of level {level}"), |it| it.2.to_owned()))
}

/// The calls that send and receive look these up.
const EMULATED: [(c_int, &[c_int]); 4] = [
    (SOL_SOCKET, &[libc::SO_RCVTIMEO, libc::SO_SNDTIMEO, libc::SO_RXQ_OVFL]),
    (SOL_UDP, &[UDP_CORK]),
    (
        IPPROTO_IP,
        &[
            libc::IP_TOS,
            libc::IP_TTL,
            libc::IP_PKTINFO,
            libc::IP_MTU_DISCOVER,
            libc::IP_RECVERR,
            libc::IP_RECVTTL,
            libc::IP_RECVTOS,
            libc::IP_RECVORIGDSTADDR,
        ],
    ),
    (
        IPPROTO_IPV6,
        &[
            libc::IPV6_TCLASS,
            libc::IPV6_UNICAST_HOPS,
            libc::IPV6_RECVPKTINFO,
            libc::IPV6_MTU_DISCOVER,
            libc::IPV6_DONTFRAG,
            libc::IPV6_RECVERR,
            libc::IPV6_RECVHOPLIMIT,
            libc::IPV6_RECVTCLASS,
            libc::IPV6_RECVORIGDSTADDR,
        ],
    ),
];

/// These only tune performance, or prepare for a call that fails by itself: broadcast or multicast.
const UNOBSERVABLE: [(c_int, &[c_int]); 4] = [
    (
        SOL_SOCKET,
        &[
            libc::SO_DEBUG,
            libc::SO_DONTROUTE,
            libc::SO_BROADCAST,
            libc::SO_NO_CHECK,
            libc::SO_PRIORITY,
            libc::SO_MARK,
            libc::SO_BUSY_POLL,
            libc::SO_INCOMING_CPU,
            libc::SO_PASSCRED,
        ],
    ),
    (
        IPPROTO_TCP,
        &[
            libc::TCP_NODELAY,
            libc::TCP_MAXSEG,
            libc::TCP_WINDOW_CLAMP,
            libc::TCP_QUICKACK,
            libc::TCP_CONGESTION,
            libc::TCP_FASTOPEN,
        ],
    ),
    (
        IPPROTO_IP,
        &[
            libc::IP_BIND_ADDRESS_NO_PORT,
            libc::IP_MULTICAST_IF,
            libc::IP_MULTICAST_TTL,
            libc::IP_MULTICAST_LOOP,
            libc::IP_MULTICAST_ALL,
        ],
    ),
    (
        IPPROTO_IPV6,
        &[
            libc::IPV6_FLOWINFO_SEND,
            libc::IPV6_MULTICAST_IF,
            libc::IPV6_MULTICAST_HOPS,
            libc::IPV6_MULTICAST_LOOP,
            libc::IPV6_MULTICAST_ALL,
        ],
    ),
];

const NAMES: [(c_int, c_int, &str); 15] = [
    (SOL_SOCKET, libc::SO_BINDTODEVICE, "SO_BINDTODEVICE"),
    (SOL_SOCKET, libc::SO_PEEK_OFF, "SO_PEEK_OFF"),
    (SOL_SOCKET, libc::SO_MAX_PACING_RATE, "SO_MAX_PACING_RATE"),
    (SOL_SOCKET, libc::SO_TIMESTAMP, "SO_TIMESTAMP for TCP"),
    (SOL_SOCKET, libc::SO_TIMESTAMPNS, "SO_TIMESTAMPNS for TCP"),
    (SOL_SOCKET, libc::SO_TIMESTAMPING, "SO_TIMESTAMPING for TCP or for sent datagrams"),
    (IPPROTO_TCP, libc::TCP_CORK, "TCP_CORK"),
    (IPPROTO_TCP, libc::TCP_DEFER_ACCEPT, "TCP_DEFER_ACCEPT"),
    (IPPROTO_TCP, libc::TCP_LINGER2, "TCP_LINGER2"),
    (IPPROTO_TCP, libc::TCP_NOTSENT_LOWAT, "TCP_NOTSENT_LOWAT"),
    (IPPROTO_TCP, libc::TCP_MD5SIG, "TCP_MD5SIG"),
    (IPPROTO_TCP, libc::TCP_INQ, "TCP_INQ"),
    (IPPROTO_IP, libc::IP_FREEBIND, "IP_FREEBIND"),
    (IPPROTO_IP, libc::IP_MINTTL, "IP_MINTTL"),
    (IPPROTO_IPV6, libc::IPV6_MTU, "IPV6_MTU"),
];

const STAMPS_DEPARTURES: u32 = libc::SOF_TIMESTAMPING_TX_SOFTWARE | libc::SOF_TIMESTAMPING_TX_SCHED;
