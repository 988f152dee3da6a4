//! Repeats the calls with which the guest has created, configured, dialled and closed sockets.

use std::os::fd::RawFd;
use std::rc::Rc;

use libc::c_int;

use crate::host::tracee::{Errno, Tracee};
use crate::linux::kernel::Kernel;
use crate::linux::kernel::network_stack::Target;
use crate::linux::kernel::open_files::{Channel, File, Socket};
use crate::net::Protocol;
use crate::shared::clock::FOREVER_NS;
use crate::shared::mailboxes::{Entry, is_routine_option};

impl Kernel {
    pub(super) fn repeat_open(&mut self, tracee: Tracee, entry: Entry) -> Option<()> {
        let [family, kind] = self.integers_of(entry)?;
        if !self.is_server || entry.file < 0 {
            return None;
        }
        let file = match family {
            libc::AF_INET | libc::AF_INET6 => {
                File::Socket(Rc::new(Socket::open(&self.net, family, Protocol::Tcp, kind).ok()?))
            }
            libc::AF_UNIX => {
                let id = self.net.channels().create_socket(libc::SOCK_STREAM);
                let channel = Channel::hold(&self.net, id);
                channel.change_mode(|mode| mode.is_nonblocking = kind & libc::SOCK_NONBLOCK != 0);
                File::Channel(channel)
            }
            _ => return None,
        };
        self.descriptors.set(tracee, entry.file, Some(file));
        Some(())
    }

    pub(super) fn repeat_option(&self, tracee: Tracee, entry: Entry) -> Option<()> {
        let ([level, name, value], socket) =
            (self.integers_of(entry)?, self.descriptors.socket(tracee, entry.file)?);
        if !is_routine_option(level, name, value) && (level, name) != (libc::IPPROTO_IPV6, libc::IPV6_V6ONLY)
        {
            return None;
        }
        socket.options.borrow_mut().insert((level, name), value.to_ne_bytes().to_vec());
        if let Some(setting) = Socket::setting_of((level, name), value as u32) {
            socket.network().set(socket.id, setting);
        }
        Some(())
    }

    pub(super) fn repeat_mode(&mut self, tracee: Tracee, file: RawFd, is_blocking: bool) -> Option<()> {
        self.descriptors.socket(tracee, file)?.is_blocking.set(is_blocking);
        self.descriptors.note_use(tracee, file);
        Some(())
    }

    /// A blocking `connect` asks the network a second time for its result.
    pub(super) fn repeat_dial(&mut self, tracee: Tracee, entry: Entry) -> Option<()> {
        let socket = self.descriptors.socket(tracee, entry.file)?;
        let Target::ClosedPort(given) = self.net.destination(entry.slot)? else { return None };
        let address = (given.ip().to_canonical(), given.port()).into();
        let results = [(); 2].map(|()| socket.network().connect(socket.id, Some(address)));
        let delay_ns = self.redials.refuse(given, entry.at_ns.min(FOREVER_NS));
        (results == [Err(Errno::INPROGRESS), Err(Errno::CONNREFUSED)] && delay_ns == 0).then_some(())
    }

    pub(super) fn repeat_shutdown(&self, tracee: Tracee, entry: Entry) -> Option<()> {
        let ([how], socket) = (self.integers_of(entry)?, self.descriptors.socket(tracee, entry.file)?);
        let result = socket.network().shut_down(socket.id, how != libc::SHUT_WR, how != libc::SHUT_RD);
        (result == Err(Errno::NOTCONN)).then_some(())
    }

    pub(super) fn repeat_close(&mut self, tracee: Tracee, file: RawFd) -> Option<()> {
        self.descriptors
            .emulated(tracee, file)
            .filter(|it| matches!(it, File::Socket(_) | File::Channel(_)))?;
        self.descriptors.set(tracee, file, None);
        self.forget_files(tracee, file as u32..=file as u32);
        Some(())
    }

    fn integers_of<const N: usize>(&self, entry: Entry) -> Option<[c_int; N]> {
        let words: [[u8; 4]; N] = self.bytes_of(entry)?.as_chunks().0.try_into().ok()?;
        Some(words.map(c_int::from_ne_bytes))
    }
}
