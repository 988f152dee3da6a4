//! The options that are refused on both network sockets and Unix sockets.

use libc::{IPPROTO_IP, IPPROTO_TCP, SOL_SOCKET, c_int};

/// A model would look for their pointers and descriptors in the stepper.
pub(super) const FILTERS: [c_int; 4] = [
    libc::SO_ATTACH_FILTER,
    libc::SO_ATTACH_BPF,
    libc::SO_ATTACH_REUSEPORT_CBPF,
    libc::SO_ATTACH_REUSEPORT_EBPF,
];
/// A container is refused these options, because the kernel would decide by the user who runs ovid.
pub(super) const PRIVILEGED: [(c_int, c_int); 5] = [
    (SOL_SOCKET, libc::SO_SNDBUFFORCE),
    (SOL_SOCKET, libc::SO_RCVBUFFORCE),
    (SOL_SOCKET, libc::SO_MARK),
    (IPPROTO_IP, libc::IP_TRANSPARENT),
    (IPPROTO_TCP, libc::TCP_REPAIR),
];
