//! Makes a stopped thread perform system calls for the interceptor.
//!
//! This is also how the interceptor gets a duplicate of a program's descriptor where `pidfd_getfd` fails, as
//! it does in Docker, under gVisor and before Linux 5.6: the thread sends it over a Unix socket.

use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _, OwnedFd, RawFd};
use std::os::linux::net::SocketAddrExt as _;
use std::os::unix::net::{SocketAddr, UnixDatagram};

use libc::c_int;

use super::Interceptor;
use super::call::{self, Call};
use super::socket::Address;
use super::tracee::{Errno, Tracee};
use crate::sys::{self, Descriptor};

/// The status of a stop at the entry or the exit of a call, shifted right by 8.
pub(crate) const BOUNDARY: c_int = libc::SIGTRAP | 0x80;
const SECCOMP_STOP: c_int = libc::SIGTRAP | libc::PTRACE_EVENT_SECCOMP << 8;

pub(super) struct Injector<'a> {
    interceptor: &'a mut Interceptor,
    call: &'a Call,
    is_at_entry: bool,
    is_gone: bool,
}

/// The socket to which threads send their descriptors.
pub(super) struct Inbox {
    socket: UnixDatagram,
    address: Address,
    /// Other programs can send to the socket too, but they do not know this value.
    token: u64,
}

impl Interceptor {
    /// Lets `work` make calls in a thread that is at a seccomp stop. The thread ends up at that stop again.
    pub(super) fn inject<T>(
        &mut self,
        call: &Call,
        work: impl FnOnce(&mut Injector<'_>) -> Result<T, Errno>,
    ) -> Result<T, Errno> {
        call.can_repeat().then_some(()).ok_or(Errno::FAULT)?;
        let mask = call.tracee.swap_signal_mask(u64::MAX);
        let mut injector = Injector { interceptor: self, call, is_at_entry: true, is_gone: false };
        let result = work(&mut injector);
        injector.restore()?;
        call.tracee.swap_signal_mask(mask);
        result
    }

    /// Runs a call with other arguments. The thread ends up at the call's seccomp stop again.
    pub(crate) fn attempt(&mut self, call: &Call, arguments: [u64; 6]) -> Result<u64, Errno> {
        self.inject(call, |injector| injector.call(call.number(), arguments))
    }

    /// Gives a thread that is at a seccomp stop a further filter, which its children inherit.
    pub(crate) fn add_filter(&mut self, call: &Call, filter: &[libc::sock_filter]) -> Result<(), Errno> {
        let mut rewrite = self.rewrite(call);
        let encode = |it: &libc::sock_filter| {
            [&it.code.to_ne_bytes()[..], &[it.jt, it.jf], &it.k.to_ne_bytes()].concat()
        };
        let code = self.stash(&mut rewrite, &filter.iter().flat_map(encode).collect::<Vec<_>>())?;
        let program =
            self.stash(&mut rewrite, &[filter.len() as u64, code].map(u64::to_ne_bytes).concat())?;
        let arguments = [libc::PR_SET_SECCOMP as u64, libc::SECCOMP_MODE_FILTER.into(), program, 0, 0, 0];
        self.inject(call, |injector| injector.call(libc::SYS_prctl, arguments)).map(drop)
    }

    /// Duplicates a descriptor of a thread that is at a seccomp stop.
    pub(crate) fn fetch(&mut self, call: &Call, number: RawFd) -> Result<Descriptor, Errno> {
        // A pidfd gives the descriptors of the first thread, which may have ended or have a table of its own.
        match (call.tracee == call.process).then(|| duplicate_directly(call.process, number)) {
            Some(Ok(file)) => Ok(Descriptor::new(file)),
            Some(Err(error)) if error.raw_os_error() == Some(libc::EBADF) => Err(Errno(libc::EBADF)),
            _ => self.fetch_through_socket(call, number),
        }
    }

    fn fetch_through_socket(&mut self, call: &Call, number: RawFd) -> Result<Descriptor, Errno> {
        let mut rewrite = self.rewrite(call);
        let address = self.inbox.address.0.clone();
        let name = self.stash(&mut rewrite, &address)?;
        let token = self.inbox.token;
        let mut words = |words: &[u64]| {
            self.stash(&mut rewrite, &words.iter().flat_map(|word| word.to_ne_bytes()).collect::<Vec<u8>>())
        };
        let data = words(&[token])?;
        let vector = words(&[data, 8])?;
        let rights = words(&[RIGHTS_BYTES, RIGHTS_KIND, u64::from(number as u32)])?;
        let message = words(&[name, address.len() as u64, vector, 1, rights, 24, 0])?;
        self.inbox.take();
        self.inject(call, |injector| {
            let kind = (libc::SOCK_DGRAM | libc::SOCK_CLOEXEC | libc::SOCK_NONBLOCK) as u64;
            let mut open = || injector.call(libc::SYS_socket, [libc::AF_UNIX as u64, kind, 0, 0, 0, 0]);
            let socket = match open() {
                Err(Errno(libc::EMFILE)) => sys::with_spare_descriptor(call.process.0, open),
                result => result,
            }?;
            // If the new socket has the wanted number, that number was not in use.
            let sent = if socket == number as u64 {
                Err(Errno(libc::EBADF))
            } else {
                let mut send = || injector.call(libc::SYS_sendmsg, [socket, message, 0, 0, 0, 0]);
                // The limit also applies to the descriptors that all the user's processes have in flight.
                match send() {
                    Err(Errno(libc::ETOOMANYREFS)) => sys::with_spare_descriptor(call.process.0, send),
                    result => result,
                }
            };
            injector.call(libc::SYS_close, [socket, 0, 0, 0, 0, 0]).and(sent)
        })?;
        self.inbox.take().map(Descriptor::new).ok_or(Errno(libc::EMFILE))
    }

    /// Waits until `tracee` stops, and returns its status shifted right by 8, or `None` if it is gone. The
    /// death of a process's first thread is reported only after the others, so this must accept any event.
    pub(super) fn next_stop_of(&mut self, tracee: Tracee) -> Option<c_int> {
        loop {
            let (id, status) = sys::wait(-1).ok()?;
            if id == tracee.0 && libc::WIFSTOPPED(status) && status >> 16 != libc::PTRACE_EVENT_EXEC {
                return Some(status >> 8);
            }
            self.events.push_back((Tracee(id), status));
            if id == tracee.0 {
                return None;
            }
        }
    }
}

impl Injector<'_> {
    pub(super) fn call(&mut self, number: i64, arguments: [u64; 6]) -> Result<u64, Errno> {
        let boundaries = if std::mem::take(&mut self.is_at_entry) {
            self.call.replace(number, arguments);
            1 + usize::from(self.interceptor.has_late_entry)
        } else {
            self.call.repeat(number, arguments);
            2
        };
        for _ in 0..boundaries {
            self.run_until(BOUNDARY, Tracee::resume_to_call_boundary)?;
        }
        match call::result(self.call.tracee).ok_or(Errno(libc::ESRCH))? {
            result @ -4095..0 => Err(Errno(-result as i32)),
            result => Ok(result as u64),
        }
    }

    fn restore(&mut self) -> Result<(), Errno> {
        if self.is_at_entry {
            return Ok(());
        }
        self.call.repeat(self.call.number(), self.call.arguments());
        self.run_until(SECCOMP_STOP, |tracee| tracee.resume(0))
    }

    fn run_until(&mut self, wanted: c_int, resume: fn(Tracee)) -> Result<(), Errno> {
        while !self.is_gone {
            resume(self.call.tracee);
            match self.interceptor.next_stop_of(self.call.tracee) {
                Some(stop) if stop == wanted => return Ok(()),
                // The instruction has made no call, so the next call would be one of the program's.
                Some(libc::SIGSEGV | libc::SIGBUS | libc::SIGILL | libc::SIGSYS) => self.call.tracee.kill(),
                stop => self.is_gone = stop.is_none(),
            }
        }
        Err(Errno(libc::ESRCH))
    }
}

impl Inbox {
    pub(super) fn new() -> io::Result<Self> {
        let name = format!("ovid-inbox-{:016x}", sys::random());
        let socket = UnixDatagram::bind_addr(&SocketAddr::from_abstract_name(&name)?)?;
        Ok(Self { socket, address: Address::unix(&[b"\0", name.as_bytes()].concat()), token: sys::random() })
    }

    /// Empties the socket, and returns the last descriptor that came with the token.
    fn take(&self) -> Option<OwnedFd> {
        let mut found = None;
        loop {
            let (mut token, mut rights) = (0_u64, [0_u64; 3]);
            let mut vector = libc::iovec { iov_base: (&raw mut token).cast(), iov_len: 8 };
            // SAFETY: `msghdr` consists of integers and pointers, so zeros are valid. The buffers outlive the
            // call and have the given sizes. The kernel has installed the descriptors that it reports, and
            // the size of the buffer admits only one.
            unsafe {
                let mut message: libc::msghdr = std::mem::zeroed();
                (message.msg_iov, message.msg_iovlen) = (&raw mut vector, 1);
                (message.msg_control, message.msg_controllen) = ((&raw mut rights).cast(), RIGHTS_BYTES as _);
                let flags = libc::MSG_DONTWAIT | libc::MSG_CMSG_CLOEXEC;
                if libc::recvmsg(self.socket.as_raw_fd(), &raw mut message, flags) < 0 {
                    return found;
                }
                let has_one = rights[..2] == [RIGHTS_BYTES, RIGHTS_KIND];
                let file = has_one.then(|| OwnedFd::from_raw_fd(rights[2] as RawFd));
                found = file.filter(|_| token == self.token).or(found);
            }
        }
    }
}

/// Takes no stop. The duplicate is closed by `execve`.
fn duplicate_directly(process: Tracee, number: RawFd) -> io::Result<OwnedFd> {
    // SAFETY: the calls take no pointers, and return new descriptors.
    unsafe {
        let pidfd = sys::new_descriptor(libc::syscall(libc::SYS_pidfd_open, process.0, 0))?;
        sys::new_descriptor(libc::syscall(libc::SYS_pidfd_getfd, pidfd.as_raw_fd(), number, 0))
    }
}

/// The first two words of a `cmsghdr` that carries one descriptor.
const RIGHTS_BYTES: u64 = 20;
const RIGHTS_KIND: u64 = libc::SOL_SOCKET as u64 | (libc::SCM_RIGHTS as u64) << 32;
