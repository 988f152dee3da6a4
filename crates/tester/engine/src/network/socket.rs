//! The state of one socket.

use std::collections::VecDeque;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use ovid_agent::time::Time;
use ovid_stepper::net::{self, Errno, Protocol, Received, Setting, SocketId, State};

use super::packets::Datagram;

/// The fields of the other protocol stay empty.
#[derive(Clone)]
#[expect(clippy::struct_excessive_bools, reason = "they are the independent flags of Linux's socket")]
pub(super) struct Socket {
    pub(super) host: u32,
    pub(super) owner: Owner,
    pub(super) protocol: Protocol,
    pub(super) is_v6: bool,
    pub(super) options: Options,
    pub(super) state: State,
    pub(super) local: SocketAddr,
    /// Whether the program has chosen the address and the port. It then keeps them when a connection ends.
    pub(super) is_address_chosen: bool,
    pub(super) is_port_chosen: bool,
    pub(super) peer: Option<SocketAddr>,
    pub(super) peer_host: u32,
    pub(super) error: Option<Errno>,
    pub(super) is_read_shut: bool,
    pub(super) is_write_shut: bool,
    /// Counts the calls of `connect`, so that the timers of an earlier one are ignored.
    pub(super) attempt: u32,
    pub(super) dialled_at: Time,

    pub(super) phase: Phase,
    /// The other end of the connection.
    pub(super) other: Option<SocketId>,
    /// The number of the connection in the record.
    pub(super) recorded: u64,
    pub(super) pipe: Pipe,
    pub(super) timeouts: Timeouts,
    pub(super) received: VecDeque<u8>,
    pub(super) mark: Option<Mark>,
    pub(super) has_received_fin: bool,
    /// Whether a writer is waiting for room.
    pub(super) is_congested: bool,
    pub(super) expires_at: Time,
    /// For a connection that a listener has answered, that listener.
    pub(super) listener: Option<SocketId>,
    pub(super) backlog: usize,
    pub(super) acceptable: VecDeque<SocketId>,

    pub(super) datagrams: VecDeque<Received>,
    /// The error queue. It shares the buffer with the datagrams.
    pub(super) refused: VecDeque<Received>,
    pub(super) datagram_bytes: usize,
    pub(super) overflows: u32,
    /// The datagram that the next send continues.
    pub(super) corked: Option<Box<Datagram>>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Owner {
    Program,
    Master,
    /// It has not been accepted yet.
    Listener,
    /// It has been closed.
    Nobody,
}

/// What the calls of `connect` have reported so far.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Unconnected,
    Connecting,
    Connected,
    Disconnecting,
}

#[derive(Clone, Copy)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent options")]
pub(super) struct Options {
    pub(super) reuses_address: bool,
    pub(super) reuses_port: bool,
    pub(super) is_v6_only: bool,
    pub(super) linger_seconds: Option<u32>,
    pub(super) send_bytes_max: usize,
    pub(super) receive_bytes_max: usize,
    pub(super) receive_bytes_min: usize,
    pub(super) has_urgent_inline: bool,
    pub(super) keeps_alive: bool,
    pub(super) keepalive_idle: Duration,
    pub(super) keepalive_interval: Duration,
    pub(super) keepalive_probes: u32,
    pub(super) user_timeout: Option<Duration>,
    pub(super) syn_retries: u32,
}

/// The segments on their way from one end of a connection to the other.
#[derive(Clone, Default)]
pub(super) struct Pipe {
    /// Sent in this step.
    pub(super) outgoing: Vec<Segment>,
    /// Each with the time at which it leaves the wire.
    pub(super) on_wire: VecDeque<(Time, Segment)>,
    /// Past the wire, each with the earliest time of its delivery.
    pub(super) held: VecDeque<(Time, Segment)>,
    /// Past the link's other faults, until the link is unparked.
    pub(super) parked: VecDeque<Segment>,
    /// Whether the last held data is the second piece of a write.
    pub(super) ends_with_half: bool,
    /// The data in all four queues.
    pub(super) bytes: usize,
    /// The data that has arrived while the link for its acknowledgement was cut.
    pub(super) unconfirmed_bytes: usize,
}

/// Acknowledgements of data are not simulated: the sender learns of a delivery at once.
#[derive(Clone)]
pub(super) enum Segment {
    SynAck,
    Ack,
    Data(Vec<u8>, Urgency),
    Fin,
    Reset,
}

#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(super) enum Urgency {
    #[default]
    Ordinary,
    LastByte,
}

/// The place of the [urgent](super::urgent) byte among the received ones.
#[derive(Clone, Copy)]
pub(super) struct Mark {
    pub(super) offset: usize,
    /// Whether the program has read it with `MSG_OOB`.
    pub(super) is_taken: bool,
}

/// The state of the [timers](super::timeouts) of one end.
#[derive(Clone, Default)]
pub(super) struct Timeouts {
    /// When the other end last sent or acknowledged something.
    pub(super) heard_at: Time,
    pub(super) stall: Option<Stall>,
    /// The next keepalive probe is not sent before this time.
    pub(super) probe_at: Time,
    pub(super) unanswered_probes: u32,
    /// Since when the other end has had a full buffer without reading.
    pub(super) window_closed_at: Option<Time>,
    /// Whether a FIN waits behind the data that exceeds this end's buffer.
    pub(super) has_held_fin: bool,
    /// Whether the other end has vanished while this end's buffer was full.
    pub(super) owes_window_update: bool,
    /// The key of its entry in the network's timers.
    pub(super) alarm: Option<(Time, u64)>,
}

/// A segment has not been acknowledged.
#[derive(Clone, Copy)]
pub(super) struct Stall {
    pub(super) since: Time,
    pub(super) retransmit_at: Time,
    /// Whether a segment itself is lost, and not only its acknowledgement.
    pub(super) has_gap: bool,
}

impl Socket {
    pub(super) fn new(host: u32, owner: Owner, protocol: Protocol, is_v6: bool) -> Self {
        let options = Options {
            reuses_address: false,
            reuses_port: false,
            is_v6_only: false,
            linger_seconds: None,
            // Linux tunes TCP's buffers up to about these sizes. UDP has `net.core.rmem_default`.
            send_bytes_max: 4 << 20,
            receive_bytes_max: if protocol == Protocol::Tcp { 2 << 20 } else { 212_992 },
            receive_bytes_min: 1,
            has_urgent_inline: false,
            keeps_alive: false,
            keepalive_idle: Duration::from_secs(net::KEEPALIVE_IDLE_SECONDS.into()),
            keepalive_interval: Duration::from_secs(net::KEEPALIVE_INTERVAL_SECONDS.into()),
            keepalive_probes: net::KEEPALIVE_PROBES,
            user_timeout: None,
            syn_retries: net::SYN_RETRIES,
        };
        Self {
            host,
            owner,
            protocol,
            is_v6,
            options,
            state: State::Closed,
            local: (wildcard(is_v6), 0).into(),
            is_address_chosen: false,
            is_port_chosen: false,
            peer: None,
            peer_host: host,
            error: None,
            is_read_shut: false,
            is_write_shut: false,
            attempt: 0,
            dialled_at: Time::ZERO,
            phase: Phase::Unconnected,
            other: None,
            recorded: 0,
            pipe: Pipe::default(),
            timeouts: Timeouts::default(),
            received: VecDeque::new(),
            mark: None,
            has_received_fin: false,
            is_congested: false,
            expires_at: Time::ZERO,
            listener: None,
            backlog: 0,
            acceptable: VecDeque::new(),
            datagrams: VecDeque::new(),
            refused: VecDeque::new(),
            datagram_bytes: 0,
            overflows: 0,
            corked: None,
        }
    }

    /// The link that its packets take.
    pub(super) fn ends(&self) -> (u32, u32) {
        (self.host, self.peer_host)
    }

    /// To its program, a socket in `TIME_WAIT` is closed.
    pub(super) fn is_closed(&self) -> bool {
        matches!(self.state, State::Closed | State::TimeWait)
    }

    /// The received bytes beyond its buffer. On Linux, the sender would still have them.
    pub(super) fn excess_bytes(&self) -> usize {
        self.received.len().saturating_sub(self.options.receive_bytes_max)
    }

    /// Whether the other end believes that its buffer is full.
    pub(super) fn is_full(&self) -> bool {
        self.excess_bytes() > 0 || self.timeouts.owes_window_update
    }

    /// Whether its local address is `ip`, or a wildcard that includes `ip`.
    pub(super) fn covers(&self, ip: IpAddr) -> bool {
        match self.local.ip() {
            IpAddr::V4(Ipv4Addr::UNSPECIFIED) => ip.is_ipv4(),
            IpAddr::V6(Ipv6Addr::UNSPECIFIED) => ip.is_ipv6() || !self.options.is_v6_only,
            own => own == ip,
        }
    }

    pub(super) fn forget_automatic_address(&mut self) {
        if !self.is_address_chosen {
            self.local.set_ip(wildcard(self.is_v6));
        }
    }
}

impl Options {
    pub(super) fn apply(&mut self, setting: Setting) {
        match setting {
            Setting::ReuseAddress(is_on) => self.reuses_address = is_on,
            Setting::ReusePort(is_on) => self.reuses_port = is_on,
            Setting::V6Only(is_on) => self.is_v6_only = is_on,
            Setting::LingerSeconds(seconds) => self.linger_seconds = seconds,
            Setting::SendBuffer(bytes) => self.send_bytes_max = bytes,
            Setting::ReceiveBuffer(bytes) => self.receive_bytes_max = bytes,
            Setting::ReceiveLowWater(bytes) => {
                self.receive_bytes_min = bytes.clamp(1, self.receive_bytes_max / 2);
            }
            Setting::UrgentInline(is_on) => self.has_urgent_inline = is_on,
            Setting::KeepAlive(is_on) => self.keeps_alive = is_on,
            Setting::KeepAliveIdle(idle) => self.keepalive_idle = idle,
            Setting::KeepAliveInterval(interval) => self.keepalive_interval = interval,
            Setting::KeepAliveProbes(count) => self.keepalive_probes = count,
            Setting::UserTimeout(timeout) => self.user_timeout = timeout,
            Setting::SynRetries(count) => self.syn_retries = count,
            Setting::Uncork | Setting::PurgeErrors => {}
        }
    }
}

impl Pipe {
    pub(super) fn is_empty(&self) -> bool {
        self.outgoing.is_empty() && self.on_wire.is_empty() && self.held.is_empty() && self.parked.is_empty()
    }
}

fn wildcard(is_v6: bool) -> IpAddr {
    if is_v6 { Ipv6Addr::UNSPECIFIED.into() } else { Ipv4Addr::UNSPECIFIED.into() }
}
