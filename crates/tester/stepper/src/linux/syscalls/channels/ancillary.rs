//! The control messages of Unix sockets: descriptors, credentials and times.

use std::os::fd::{AsRawFd as _, RawFd};

use libc::{MSG_CMSG_CLOEXEC, SCM_CREDENTIALS, SCM_RIGHTS, SOCK_STREAM, SOL_SOCKET, c_int};

use crate::Notice;
use crate::capabilities::{SETGID, SETUID, SYS_ADMIN};
use crate::channels::envelopes::Envelope;
use crate::channels::messages::Received;
use crate::channels::parcels::{Contents, Parcel};
use crate::channels::{Id, Kind};
use crate::host::ProcessIds as _;
use crate::host::tracee::Errno;
use crate::linux::kernel::open_files::{Channel, File};
use crate::linux::kernel::trace_error::TraceError;
use crate::linux::syscalls::Syscall;
use crate::linux::syscalls::control::{Control, TIMESTAMPS};
use crate::linux::syscalls::messages::Message;
use crate::linux::syscalls::transfers::Transfer;
use crate::shared::STATE;

impl Syscall<'_> {
    /// Descriptors travel only with the first part of a write.
    pub(super) fn envelope_of(
        &mut self,
        transfer: &Transfer<'_>,
        socket: &Channel,
        message: &Message,
        is_first_part: bool,
    ) -> Result<Envelope, Errno> {
        let controls =
            message.header.map_or(Ok(Vec::new()), |it| Control::read_all(transfer.call.tracee, it))?;
        let mut numbers = Vec::new();
        let mut credentials = None;
        for Control { kind, data, .. } in controls.into_iter().filter(|it| it.level == SOL_SOCKET) {
            match (kind, data.as_chunks()) {
                (SCM_RIGHTS, (words, _)) => numbers.extend(words.iter().copied().map(c_int::from_ne_bytes)),
                (SCM_CREDENTIALS, (&[id, user, group], [])) => {
                    credentials = Some(self.check_claim([id, user, group].map(u32::from_ne_bytes))?);
                }
                _ => return Err(Errno::INVAL),
            }
        }
        if socket.table().socket(socket.id).sends_datagrams() {
            self.bind_for_credentials(socket)?;
        }
        let to = message.destination(transfer)?.map(|given| self.name_at(socket, &given));
        let name = to
            .as_ref()
            .and_then(|it| it.as_ref().ok())
            .filter(|_| socket.kind == Kind::Socket(libc::SOCK_DGRAM));
        if credentials.is_none() && socket.table().needs_credentials(socket.id, name) {
            let own = self.kernel.task().credentials();
            credentials = Some([self.kernel.task().process as u32, own.user.real, own.group.real]);
        }
        let parcels = if is_first_part && !numbers.is_empty() { self.pack(&numbers)? } else { Vec::new() };
        let sent_ns = self.kernel.shared.clock.epoch_ns.get().saturating_add(self.kernel.shared.clock.now());
        Ok(Envelope { to, parcels, credentials, sent_ns, is_urgent: false })
    }

    /// Fills in the control messages and the flags of the `msghdr` at `header`.
    pub(super) fn store_controls(
        &mut self,
        transfer: &Transfer<'_>,
        socket: &Channel,
        header: u64,
        received: &Received,
    ) -> Result<(), Errno> {
        let Envelope { parcels, credentials, sent_ns, .. } = &received.envelope;
        let is_on = |option| socket.table().socket(socket.id).is_on(option);
        let control = |kind, data| Control { level: SOL_SOCKET, kind, data };
        let is_stream = socket.kind == Kind::Socket(SOCK_STREAM);
        let has_message = received.source.is_some();
        let mut controls = Vec::new();
        if let Some((name, layout)) =
            TIMESTAMPS.into_iter().find(|it| !is_stream && has_message && is_on(it.0))
        {
            controls.push(control(name, layout.encode(*sent_ns).map(u64::to_ne_bytes).concat()));
        }
        if is_on(libc::SO_PASSCRED) && (has_message || is_stream && !transfer.has_flag(libc::MSG_OOB)) {
            let credentials = credentials.unwrap_or(if has_message { UNKNOWN_SENDER } else { [0; 3] });
            controls.push(control(SCM_CREDENTIALS, credentials.map(u32::to_ne_bytes).concat()));
        }
        let mut flags = if received.lost_bytes > 0 { libc::MSG_TRUNC } else { 0 };
        flags |= transfer.flags & (MSG_CMSG_CLOEXEC | libc::MSG_OOB);
        if !parcels.is_empty() {
            let count_max =
                Control::room_after(transfer.call.tracee, header, &controls)? / size_of::<c_int>();
            let numbers: Vec<_> =
                parcels.iter().take(count_max).map_while(|&it| self.unpack(transfer, it)).collect();
            if numbers.len() < parcels.len() {
                flags |= libc::MSG_CTRUNC;
            }
            if !numbers.is_empty() {
                controls
                    .push(control(SCM_RIGHTS, numbers.into_iter().flat_map(c_int::to_ne_bytes).collect()));
            }
        }
        Control::write_all(transfer.call.tracee, header, &controls, flags)
    }

    fn check_claim(&self, claim @ [id, user, group]: [u32; 3]) -> Result<[u32; 3], Errno> {
        let own = self.kernel.task().credentials();
        if user == u32::MAX || group == u32::MAX {
            Err(Errno::INVAL)
        } else if id as i32 != self.kernel.task().process && !own.may(SYS_ADMIN)
            || !own.user.three().contains(&user) && !own.may(SETUID)
            || !own.group.three().contains(&group) && !own.may(SETGID)
        {
            Err(Errno::PERM)
        } else if id != 1 && self.kernel.ids.real(id as i32).is_none() {
            Err(Errno(libc::ESRCH))
        } else {
            Ok(claim)
        }
    }

    fn pack(&mut self, numbers: &[c_int]) -> Result<Vec<Id>, Errno> {
        if numbers.len() > RIGHTS_MAX {
            return Err(Errno::INVAL);
        }
        self.kernel.net.channels().check_parcels(self.kernel.process().limits.soft(libc::RLIMIT_NOFILE))?;
        let mut files = Vec::new();
        for &number in numbers {
            // A descriptor in flight could not be replaced.
            self.kernel.unshare(self.call, number)?;
            files.push((self.descriptor(number)?, self.file(number)?));
        }
        let parcels = files.into_iter().map(|(real, file)| {
            let contents = match &file {
                File::Kernel(_) => Contents::Kernel,
                File::Channel(channel) => Contents::Channel(channel.id),
                _ => Contents::Private,
            };
            let parcel =
                self.kernel.net.channels().pack(Parcel { real, contents, sender: self.kernel.net.program });
            if contents == Contents::Private {
                self.kernel.descriptors.send(parcel, file);
            }
            parcel
        });
        Ok(parcels.collect())
    }

    /// Gives the caller a descriptor. If that fails, the message counts as truncated.
    fn unpack(&mut self, transfer: &Transfer<'_>, id: Id) -> Option<c_int> {
        let parcel = self.kernel.net.channels().parcel(id).expect("its message is being read").clone();
        let file = match (parcel.contents, self.kernel.descriptors.in_flight(id)) {
            (Contents::Kernel, _) => None,
            (Contents::Channel(id), _) => Some(File::Channel(Channel::hold(&self.kernel.net, id))),
            (Contents::Private, Some(file)) => Some(file.clone()),
            (Contents::Private, None) => {
                self.kernel.notice(Notice::Refused(FOREIGN_FILE.to_owned()));
                return None;
            }
        };
        let given = self.give_lowest(parcel.real.file.as_raw_fd(), transfer.has_flag(MSG_CMSG_CLOEXEC));
        let number =
            given.inspect_err(|error| log::debug!("stepper: descriptor not received: {error}")).ok()?;
        if matches!(file, Some(File::Terminal(_))) {
            self.kernel.load(self.call).ok()?;
            self.stop_at_ioctl().ok()?;
        }
        self.kernel.descriptors.set(self.call.process, number, file);
        Some(number)
    }

    /// The socket through which a process gets a file has occupied its lowest free number.
    pub(in crate::linux::syscalls) fn give_lowest(
        &mut self,
        file: RawFd,
        closes_on_exec: bool,
    ) -> Result<c_int, TraceError> {
        let limit = self.kernel.process().limits.get(libc::RLIMIT_NOFILE)?;
        self.kernel.set_real_limit(self.call.process, libc::RLIMIT_NOFILE, [u64::MAX; 2])?;
        let given = self.kernel.give_files(self.call.tracee, &[file], STATE);
        self.kernel.set_real_limit(self.call.process, libc::RLIMIT_NOFILE, limit)?;
        let given = given?[0];
        let command = if closes_on_exec { libc::F_DUPFD_CLOEXEC } else { libc::F_DUPFD };
        let number = self.kernel.inject(self.call.tracee, libc::SYS_fcntl, &[given, command as u64]);
        self.kernel.inject(self.call.tracee, libc::SYS_close, &[given])?;
        let number = number? as c_int;
        self.kernel.descriptors.note_new(self.call.process, number);
        Ok(number)
    }
}

const FOREIGN_FILE: &str =
    "receives another program's network socket, epoll set, timerfd, signalfd or terminal";
const NOBODY: u32 = 65_534;
/// The credentials of a message that was sent before anybody asked for them.
const UNKNOWN_SENDER: [u32; 3] = [0, NOBODY, NOBODY];
/// `SCM_MAX_FD`.
const RIGHTS_MAX: usize = 253;
