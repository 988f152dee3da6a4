//! The open files whose behaviour is emulated: sockets, channels, epoll sets, timerfds, signalfds and
//! terminals.

use std::cell::{Cell, OnceCell, RefCell, RefMut};
use std::io;
use std::net::SocketAddr;
use std::os::fd::RawFd;
use std::rc::{Rc, Weak};
use std::time::Duration;

use libc::{
    AF_INET, AF_INET6, AF_NETLINK, EPOLLET, EPOLLONESHOT, IPPROTO_TCP, POLLIN, SOL_SOCKET, c_int, pollfd,
};
use ovid_sorted::SortedMap;

use super::area::Area;
use super::network_stack::{NetworkStack, Source, Usage};
use super::terminals::End;
use crate::channels::{Channels, Id, Kind, Mode};
use crate::host::socket::Address;
use crate::host::sockets::check_family;
use crate::host::tracee::{Errno, Tracee};
use crate::net::{FAILED, Network, Protocol, Setting, SocketId, Status};
use crate::shared::mailboxes::Mailbox;
use crate::sys::{Descriptor, EpollEvent};

/// An open file of the program.
#[derive(Clone)]
pub(crate) enum File {
    Kernel(Descriptor),
    /// A timerfd, which the stepper makes readable.
    Timer(Rc<Descriptor>),
    Socket(Rc<Socket>),
    Channel(Rc<Channel>),
    Epoll(Rc<Epoll>),
    Signals(Rc<SignalFile>),
    Terminal(Rc<End>),
}

/// Makes the copies for a snapshot. Asking twice for the same open file gives the same copy.
pub(crate) trait Copies {
    fn process(&self, original: Tracee) -> Tracee;
    fn channel(&mut self, original: &Rc<Channel>) -> Rc<Channel>;
    fn kernel_file(&mut self, original: &Descriptor) -> io::Result<Descriptor>;
    fn open_file(&mut self, original: &File) -> io::Result<File>;
    fn timer_file(&self, original: &Weak<Descriptor>) -> Weak<Descriptor>;
}

/// Dropping it closes the socket.
pub(crate) struct Socket {
    pub(crate) id: SocketId,
    pub(crate) stack: Rc<NetworkStack>,
    pub(crate) family: c_int,
    /// A Netlink socket is a UDP socket to the network.
    pub(crate) protocol: Protocol,
    pub(crate) is_blocking: Cell<bool>,
    /// The values that the program has set, by level and name.
    pub(crate) options: RefCell<SortedMap<(c_int, c_int), Vec<u8>>>,
}

/// Keeps an eventfd, an end of a pipe or a Unix socket open.
pub(crate) struct Channel {
    pub(crate) id: Id,
    pub(crate) kind: Kind,
    pub(crate) stack: Rc<NetworkStack>,
}

pub(crate) struct Epoll {
    /// The index of the set that has its sockets, in [`epolls`](crate::shared::epolls).
    pub(crate) set: u32,
    pub(crate) shared: Area,
    pub(crate) stack: Rc<NetworkStack>,
    /// A duplicate of the kernel's set, once that has had a member.
    pub(crate) kernel: OnceCell<Descriptor>,
    /// The value of [`TOUCHES`] when that set was last found without events.
    pub(crate) idle_at: Cell<u64>,
    /// The members that are signalfds, terminals or epoll sets. The last are always level-triggered.
    pub(crate) others: RefCell<SortedMap<RawFd, (Other, EpollEvent)>>,
    /// Alternates, so that neither kind of member can starve the other.
    pub(crate) starts_with_kernel: Cell<bool>,
}

pub(crate) enum Other {
    Epoll(Weak<Epoll>),
    /// With the count of wakes when it was last reported.
    Signals(Weak<SignalFile>, Option<u64>),
    /// With the terminal's count of changes when it was last reported.
    Terminal(Weak<End>, Option<u64>),
}

pub(crate) struct SignalFile {
    pub(crate) mask: Cell<u64>,
    /// The processes for which one of the signals is pending, each with its count of wakes.
    pub(crate) readers: RefCell<SortedMap<Tracee, u64>>,
}

thread_local! {
    /// Counts the calls of all hosts that may have changed the state of one of the kernel's files.
    static TOUCHES: Cell<u64> = const { Cell::new(1) };
}

/// Notes such a call.
pub(super) fn touch() {
    TOUCHES.set(TOUCHES.get() + 1);
}

impl File {
    /// Asks the kernel for its part of the file's events. It ignores an entry without a descriptor.
    pub(crate) fn poll_entry(&self, events: i16) -> pollfd {
        let kernel = match self {
            Self::Kernel(file) => Some(file),
            Self::Timer(file) => Some(&**file),
            Self::Epoll(epoll) => epoll.busy_kernel(),
            Self::Socket(_) | Self::Channel(_) | Self::Signals(_) | Self::Terminal(_) => None,
        };
        kernel.map_or(pollfd { fd: -1, events, revents: 0 }, |file| file.poll_entry(events))
    }

    /// The `struct f_owner_ex` of a socket or a channel, if it has one.
    pub(crate) fn owner(&self) -> Option<[c_int; 2]> {
        match self {
            Self::Socket(socket) => socket.stack.receiver_of(socket.id),
            Self::Channel(channel) => channel.mode().owner.map(|(_, owner)| owner),
            _ => None,
        }
    }

    /// The remaining part of the events, as a thread of `process` sees them.
    pub(super) fn emulated_events(&self, process: Tracee) -> i16 {
        self.socket_events() | self.other_events(process)
    }

    /// The emulated events that the guest can take away.
    pub(crate) fn socket_events(&self) -> i16 {
        match self {
            Self::Socket(socket) => socket.events(),
            Self::Channel(channel) => channel.events(),
            Self::Epoll(epoll) if epoll.has_socket_events() => POLLIN,
            _ => 0,
        }
    }

    pub(super) fn other_events(&self, process: Tracee) -> i16 {
        match self {
            Self::Epoll(epoll) if epoll.has_other_events(process) => POLLIN,
            Self::Terminal(end) => end.events(),
            Self::Signals(signals) if signals.is_readable_by(process) => POLLIN,
            _ => 0,
        }
    }
}

impl Socket {
    /// `kind` is the type that `socket(2)` gets.
    pub(crate) fn open(
        stack: &Rc<NetworkStack>,
        family: c_int,
        protocol: Protocol,
        kind: c_int,
    ) -> Result<Self, Errno> {
        let id = stack.network().open(protocol, family == AF_INET6)?;
        let is_blocking = Cell::new(kind & libc::SOCK_NONBLOCK == 0);
        Ok(Self { id, stack: Rc::clone(stack), family, protocol, is_blocking, options: RefCell::default() })
    }

    /// What an option of a connection that has an integer value means to the network.
    pub(crate) fn setting_of(key: (c_int, c_int), value: u32) -> Option<Setting> {
        let seconds = Duration::from_secs(value.into());
        Some(match key {
            (SOL_SOCKET, libc::SO_REUSEADDR) => Setting::ReuseAddress(value != 0),
            (SOL_SOCKET, libc::SO_REUSEPORT) => Setting::ReusePort(value != 0),
            (SOL_SOCKET, libc::SO_OOBINLINE) => Setting::UrgentInline(value != 0),
            (SOL_SOCKET, libc::SO_KEEPALIVE) => Setting::KeepAlive(value != 0),
            (IPPROTO_TCP, libc::TCP_KEEPIDLE) => Setting::KeepAliveIdle(seconds),
            (IPPROTO_TCP, libc::TCP_KEEPINTVL) => Setting::KeepAliveInterval(seconds),
            (IPPROTO_TCP, libc::TCP_KEEPCNT) => Setting::KeepAliveProbes(value),
            (IPPROTO_TCP, libc::TCP_USER_TIMEOUT) => {
                Setting::UserTimeout((value > 0).then(|| Duration::from_millis(value.into())))
            }
            (IPPROTO_TCP, libc::TCP_SYNCNT) => Setting::SynRetries(value),
            (libc::IPPROTO_IPV6, libc::IPV6_V6ONLY) => Setting::V6Only(value != 0),
            _ => return None,
        })
    }

    /// For an operation that may change the socket.
    pub(crate) fn network(&self) -> &dyn Network {
        self.stack.mark_stale(self.id);
        self.stack.network()
    }

    pub(crate) fn events(&self) -> i16 {
        self.stack.network().events(self.id)
    }

    pub(crate) fn status(&self) -> Status {
        self.stack.network().status(self.id)
    }

    pub(crate) fn mailbox(&self) -> Option<u32> {
        let options = self.options.borrow();
        let is_datagram = self.protocol == Protocol::Udp;
        let is_timed =
            options.get(&(SOL_SOCKET, libc::SO_RCVTIMEO)).is_some_and(|it| it.iter().any(|&byte| byte != 0));
        let flag = |holds, flag| if holds { flag } else { 0 };
        let flags = flag(self.is_blocking.get(), Mailbox::BLOCKING)
            | if is_datagram { Mailbox::DATAGRAMS } else { Mailbox::TCP }
            | flag(is_timed, Mailbox::TIMED);
        let is_plain = !is_datagram
            || self.family != AF_NETLINK && options.iter().all(|(&key, value)| is_plain_option(key, value));
        self.stack.mailbox_of(Source::Socket(self.id), Usage { flags, is_plain, family: self.family })
    }

    /// The events that end a call's wait for `events`.
    pub(crate) fn ending_events(&self, events: i16) -> i16 {
        events | libc::POLLHUP | if self.protocol == Protocol::Udp { FAILED } else { libc::POLLERR }
    }

    /// The form in which the program gets an address. A Netlink message comes from the kernel.
    pub(crate) fn encode(&self, address: Option<SocketAddr>) -> Address {
        match address {
            _ if self.family == AF_NETLINK => netlink_address(0),
            Some(address) => Address::inet(address, self.family),
            None => Address(Vec::new()),
        }
    }

    /// An IPv6 socket may send datagrams to a plain IPv4 address.
    pub(crate) fn decode(&self, given: &Address, is_destination: bool) -> Result<SocketAddr, Errno> {
        let is_known = matches!(given.family(), Some(AF_INET | AF_INET6) | None);
        let mut address =
            given.to_inet().ok_or(Errno(if is_known { libc::EINVAL } else { libc::EAFNOSUPPORT }))?;
        if !(is_destination && self.protocol == Protocol::Udp && self.family == AF_INET6) {
            check_family(self.family, address)?;
        }
        address.set_ip(address.ip().to_canonical());
        Ok(address)
    }
}

impl Drop for Socket {
    fn drop(&mut self) {
        self.stack.close(self.id);
    }
}

impl Channel {
    pub(crate) fn hold(stack: &Rc<NetworkStack>, id: Id) -> Rc<Self> {
        stack.channels().hold(id, stack.program);
        Rc::new(Self { id, kind: stack.channels().kind(id), stack: Rc::clone(stack) })
    }

    pub(crate) fn table(&self) -> RefMut<'_, Channels> {
        self.stack.channels()
    }

    pub(crate) fn events(&self) -> i16 {
        self.table().events(self.id)
    }

    pub(crate) fn mode(&self) -> Mode {
        self.table().mode(self.id)
    }

    pub(crate) fn change_mode(&self, change: impl FnOnce(&mut Mode)) {
        self.table().change_mode(self.id, change);
    }

    pub(crate) fn mailbox(&self) -> Option<u32> {
        self.stack.mailbox_of(Source::Channel(self.id), Usage::default())
    }

    pub(crate) fn mailbox_flags(&self) -> u16 {
        self.stack.flags_of(self.id)
    }
}

impl Drop for Channel {
    fn drop(&mut self) {
        self.table().release(self.id);
    }
}

impl SignalFile {
    fn is_readable_by(&self, process: Tracee) -> bool {
        self.wakes_for(process).is_some()
    }

    /// `None` unless the process can read it.
    fn wakes_for(&self, process: Tracee) -> Option<u64> {
        self.readers.borrow().get(&process).copied()
    }
}

impl Epoll {
    fn has_socket_events(&self) -> bool {
        let stack = &self.stack;
        stack.deliver_wakes();
        let in_nested_set = |(other, event): &(Other, EpollEvent)| {
            event.events & POLLIN as u32 != 0 && other.file().is_some_and(|file| file.socket_events() != 0)
        };
        self.shared.epolls.queued(self.set).any(|(socket, wanted)| stack.events_of(socket) & wanted != 0)
            || self.others.borrow().values().any(in_nested_set)
    }

    fn has_other_events(&self, process: Tracee) -> bool {
        self.others.borrow().values().any(|(other, event)| other.is_ready(*event, process))
    }

    /// The kernel's set, unless it is known to have no events.
    fn busy_kernel(&self) -> Option<&Descriptor> {
        self.kernel.get().filter(|_| self.idle_at.get() != TOUCHES.get())
    }

    /// The kernel's set, if it has events.
    fn ready_kernel(&self) -> Option<&Descriptor> {
        let kernel = self.busy_kernel().filter(|it| it.ready(POLLIN) != 0);
        self.idle_at.set(if kernel.is_none() { TOUCHES.get() } else { 0 });
        kernel
    }

    /// Whether only its sockets can have events until the next stop. This must not poll the kernel's set,
    /// which would reorder its ready list.
    pub(crate) fn is_plain(&self, process: Tracee) -> bool {
        self.others.borrow().values().all(|(other, _)| matches!(other, Other::Signals(..)))
            && !self.has_other_events(process)
            && self.busy_kernel().is_none()
    }

    /// Takes the events that `epoll_wait` returns.
    pub(crate) fn take_events(&self, process: Tracee, count_max: usize) -> Result<Vec<EpollEvent>, Errno> {
        let kernel = self.ready_kernel();
        let from_kernel = |count| kernel.map_or(Ok(Vec::new()), |it| it.epoll_events(count));
        let starts_with_kernel = self.starts_with_kernel.get();
        let mut events = if starts_with_kernel { from_kernel(count_max)? } else { Vec::new() };
        self.stack.deliver_wakes();
        let room = count_max - events.len();
        self.shared.epolls.take_events(
            self.set,
            room,
            |it| self.stack.events_of(it),
            |_, it| events.push(it),
        );
        for (other, event) in self.others.borrow_mut().values_mut() {
            if events.len() < count_max && other.is_ready(*event, process) {
                events.push(EpollEvent { events: other.report(*event, process), ..*event });
                if event.events & EPOLLONESHOT as u32 != 0 {
                    event.events = 0;
                }
            }
        }
        if !starts_with_kernel && events.len() < count_max {
            events.extend(from_kernel(count_max - events.len())?);
        }
        self.starts_with_kernel.set(starts_with_kernel == kernel.is_none());
        Ok(events)
    }

    pub(crate) fn contains(&self, wanted: &Self) -> bool {
        let leads_there = |other: &Other| matches!(other.file(), Some(File::Epoll(it)) if it.set == wanted.set || it.contains(wanted));
        self.others.borrow().values().any(|(other, _)| leads_there(other))
    }
}

impl Drop for Epoll {
    fn drop(&mut self) {
        self.shared.epolls.remove_set(self.set);
    }
}

impl Other {
    pub(crate) fn file(&self) -> Option<File> {
        match self {
            Self::Epoll(epoll) => epoll.upgrade().map(File::Epoll),
            Self::Signals(signals, _) => signals.upgrade().map(File::Signals),
            Self::Terminal(end, _) => end.upgrade().map(File::Terminal),
        }
    }

    /// Takes the events of a member that is ready.
    fn report(&mut self, event: EpollEvent, process: Tracee) -> u32 {
        if let Self::Signals(signals, reported) = self {
            *reported = signals.upgrade().and_then(|it| it.wakes_for(process));
        }
        let Self::Terminal(end, reported) = self else { return POLLIN as u32 };
        let end = end.upgrade().expect("a member that is ready is open");
        *reported = Some(end.terminal().changes);
        end.events() as u32 & event.events
    }

    fn is_ready(&self, event: EpollEvent, process: Tracee) -> bool {
        if let Self::Terminal(end, reported) = self {
            let is_new =
                |end: &End| event.events & EPOLLET as u32 == 0 || *reported != Some(end.terminal().changes);
            return end.upgrade().is_some_and(|end| is_new(&end) && end.events() as u32 & event.events != 0);
        }
        if let Self::Signals(signals, reported) = self
            && event.events & EPOLLET as u32 != 0
            && signals.upgrade().is_some_and(|it| it.wakes_for(process) == *reported)
        {
            return false;
        }
        let has_kernel_events = |file: &File| matches!(file, File::Epoll(it) if it.kernel.get().is_some_and(|it| it.ready(POLLIN) != 0));
        event.events & POLLIN as u32 != 0
            && self.file().is_some_and(|file| file.emulated_events(process) != 0 || has_kernel_events(&file))
    }
}

pub(crate) fn netlink_address(port: i32) -> Address {
    Address([AF_NETLINK, port, 0].map(i32::to_ne_bytes).concat())
}

/// Whether an option of a UDP socket selects no control message, and changes nothing about a datagram that is
/// sent.
fn is_plain_option(key: (c_int, c_int), value: &[u8]) -> bool {
    let is_off = value.iter().all(|&byte| byte == 0) && key != (libc::IPPROTO_IPV6, libc::IPV6_UNICAST_HOPS);
    is_off || PLAIN_OPTIONS.contains(&key)
}

/// These are plain with any value. Java sets the last one on every socket.
const PLAIN_OPTIONS: [(c_int, c_int); 9] = [
    (SOL_SOCKET, libc::SO_REUSEADDR),
    (SOL_SOCKET, libc::SO_REUSEPORT),
    (SOL_SOCKET, libc::SO_BROADCAST),
    (SOL_SOCKET, libc::SO_SNDBUF),
    (SOL_SOCKET, libc::SO_RCVBUF),
    (SOL_SOCKET, libc::SO_SNDTIMEO),
    (SOL_SOCKET, libc::SO_RCVTIMEO),
    (libc::IPPROTO_IPV6, libc::IPV6_V6ONLY),
    (libc::IPPROTO_IPV6, libc::IPV6_MULTICAST_HOPS),
];
