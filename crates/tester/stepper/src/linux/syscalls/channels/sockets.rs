//! The calls that create, connect and describe Unix sockets.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileTypeExt as _;
use std::path::{Path, PathBuf};
use std::rc::Rc;

use libc::{AF_UNIX, AT_FDCWD, SOL_SOCKET, c_int};

use super::{Action, Call};
use crate::Notice;
use crate::channels::sockets::Identity;
use crate::channels::{Kind, Name, Side};
use crate::files::inode::WRITE;
use crate::host::paths::Target;
use crate::host::socket::Address;
use crate::host::sockets::AddressBuffer;
use crate::host::tracee::Errno;
use crate::host::view::Last;
use crate::linux::kernel::open_files::Channel;
use crate::linux::syscalls::Syscall;
use crate::linux::syscalls::refused_options::{FILTERS, PRIVILEGED};
use crate::linux::syscalls::sockets::{FLAGS, SocketOperation, accept_flags, given_address};
use crate::linux::syscalls::transfers::not_a_socket;
use crate::shared::clock::TICK_NS;
use crate::sys::Descriptor;

impl Syscall<'_> {
    pub(in crate::linux::syscalls) fn create_unix_socket(&mut self, kind: c_int) -> Action {
        if let Some(number @ 0..) = self.kernel.complete(self.call) {
            let id = self.kernel.net.channels().create_socket(kind & !FLAGS);
            self.install(number as c_int, id, kind);
        }
        Action::Resume
    }

    pub(in crate::linux::syscalls) fn create_socket_pair(
        &mut self,
        family: c_int,
        kind: c_int,
        address: u64,
    ) -> Result<Action, Errno> {
        self.kernel.shared.charge_file_call();
        if family != AF_UNIX {
            return Err(Errno::OPNOTSUPP);
        } else if let Some(numbers) = self.complete_pair(address)? {
            let [one, other] = self.kernel.net.channels().create_pair(kind & !FLAGS, &self.identity());
            self.install(numbers[0], one, kind);
            self.install(numbers[1], other, kind);
        }
        Ok(Action::Resume)
    }

    pub(in crate::linux::syscalls) fn control_unix_socket(
        &mut self,
        fd: c_int,
        operation: SocketOperation,
    ) -> Result<Action, Errno> {
        let socket = self.unix_socket_of(fd)?;
        let id = socket.id;
        let store = |path: &[u8]| {
            AddressBuffer::of(self.call)?
                .pop()
                .ok_or(Errno::FAULT)?
                .store(self.call.tracee, &Address::unix(path))
        };
        match operation {
            SocketOperation::Connect => return self.connect_unix(socket),
            SocketOperation::Bind => self.bind_unix(&socket)?,
            SocketOperation::Listen(backlog) => socket.table().listen(id, backlog, self.identity())?,
            SocketOperation::ShowName => store(&socket.table().socket(id).address)?,
            SocketOperation::ShowPeer => store(socket.table().peer_address(id)?)?,
            SocketOperation::ShutDown(how @ libc::SHUT_RD..=libc::SHUT_RDWR) => {
                socket.table().shut_down(id, how != libc::SHUT_WR, how != libc::SHUT_RD);
            }
            SocketOperation::ShutDown(_) => return Err(Errno::INVAL),
        }
        Ok(Action::Return(0))
    }

    pub(in crate::linux::syscalls) fn unix_socket_of(&self, fd: c_int) -> Result<Rc<Channel>, Errno> {
        self.channel_of(fd)
            .filter(|it| matches!(it.kind, Kind::Socket(_)))
            .ok_or_else(|| not_a_socket(self.call, fd))
    }

    pub(in crate::linux::syscalls) fn accept_unix(&mut self, listener: Rc<Channel>) -> Result<Action, Errno> {
        assert!(matches!(listener.kind, Kind::Socket(_)));
        let flags = accept_flags(self.call);
        let checked = if flags & !FLAGS == 0 {
            listener.table().check_acceptance(listener.id)
        } else {
            Err(Errno::INVAL)
        };
        if checked == Err(Errno::AGAIN) && !listener.mode().is_nonblocking {
            self.kernel.shared.clock.spend(TICK_NS);
            return Ok(self.wait_on_channel(listener, Side::Reading, 0));
        }
        checked.inspect_err(|_| self.kernel.shared.charge_poll())?;
        self.kernel.shared.charge_work();
        let buffer = AddressBuffer::of(self.call)?.pop();
        // Without a free descriptor, the connection stays in the queue.
        let Some(number) = self.open_placeholder(flags) else { return Ok(Action::Resume) };
        let id = listener.table().accept(listener.id);
        self.install(number, id, flags);
        if let Some(buffer) = buffer {
            buffer.store(self.call.tracee, &Address::unix(listener.table().peer_address(id)?))?;
        }
        Ok(Action::Resume)
    }

    pub(super) fn connect_unix(&mut self, socket: Rc<Channel>) -> Result<Action, Errno> {
        assert!(matches!(socket.kind, Kind::Socket(_)));
        let given = given_address(self.call)?;
        if given.family() == Some(libc::AF_UNSPEC) && socket.kind == Kind::Socket(libc::SOCK_DGRAM) {
            socket.table().disconnect(socket.id);
            return Ok(Action::Return(0));
        }
        self.bind_for_credentials(&socket)?;
        if socket.kind == Kind::Socket(libc::SOCK_STREAM)
            && let Some(path) = self.machine_socket(path_in(&given)?)
        {
            let identity = self.identity();
            self.kernel.bridges.connect(&mut socket.table(), socket.id, &path, &identity)?;
            return Ok(Action::Return(0));
        }
        let name = self.name_at(&socket, &given)?;
        let result = socket.table().connect(socket.id, &name, self.identity());
        if result == Err(Errno::AGAIN) && !socket.mode().is_nonblocking {
            return Ok(self.wait_on_channel(socket, Side::Writing, 0));
        }
        result?;
        if let Some(listener) = &socket.table().socket(socket.id).peer_identity {
            self.kernel.note_unix_connection(self.kernel.task().process, listener.credentials[0] as i32);
        }
        Ok(Action::Return(0))
    }

    /// With `SO_PASSCRED`, a socket gets an address when it connects or sends a datagram.
    pub(super) fn bind_for_credentials(&self, socket: &Channel) -> Result<(), Errno> {
        let mut table = socket.table();
        if table.socket(socket.id).is_on(libc::SO_PASSCRED) {
            table.autobind(socket.id, self.kernel.net.program)?;
        }
        Ok(())
    }

    /// Resolves a destination.
    pub(super) fn name_at(&mut self, socket: &Channel, given: &Address) -> Result<Name, Errno> {
        let path = path_in(given)?;
        if path[0] == 0 {
            return Ok(self.abstract_name(socket, path));
        } else if socket.kind == Kind::Socket(libc::SOCK_DGRAM)
            && let Some(path) = self.machine_socket(path)
        {
            return self.kernel.bridges.bridge_datagrams(&mut socket.table(), self.kernel.net.program, &path);
        }
        self.kernel.prepare_files();
        let file = self.kernel.interceptor.locate(
            self.call,
            AT_FDCWD,
            path,
            Last::Follow,
            &self.kernel.process_view(),
        )?;
        let Some(entry) = &file.entry else {
            // The error must not tell which daemons the machine has, such as a name service.
            let is_hidden = ["/run", "/var/run", "/dev/log"].iter().any(|it| file.shown.starts_with(it));
            if is_hidden {
                return Err(Errno::NOENT);
            }
            let metadata = file.real.metadata()?;
            let name = Name::on_machine(&metadata);
            if metadata.file_type().is_socket() && socket.table().is_foreign(&name) {
                self.kernel.notice(Notice::of_machine_socket(&file.shown));
            }
            return Ok(name);
        };
        let table = self.kernel.storage.files.table();
        let inode = table.existing(entry)?;
        table.check_access(&self.kernel.interceptor.caller, inode, WRITE).map(|()| Name::Own(inode.0))
    }

    /// The socket at this path, if it is one of the machine that the program may reach.
    fn machine_socket(&mut self, path: &[u8]) -> Option<PathBuf> {
        let path = Path::new(OsStr::from_bytes(path));
        let path = self.kernel.program.machine_sockets.iter().find(|it| *it == path)?.clone();
        self.kernel.notice(Notice::Leak(format!("talks to the machine's socket {}", path.display())));
        Some(path)
    }

    fn bind_unix(&mut self, socket: &Channel) -> Result<(), Errno> {
        let given = given_address(self.call)?;
        if given.path() == Some(&[]) {
            return socket.table().autobind(socket.id, self.kernel.net.program);
        }
        let path = path_in(&given)?;
        if path[0] == 0 {
            let name = self.abstract_name(socket, path);
            return socket.table().bind(socket.id, name, path);
        }
        let bind = |name| socket.table().bind(socket.id, name, &[path, b"\0"].concat());
        let file = self.kernel.interceptor.locate(
            self.call,
            AT_FDCWD,
            path,
            Last::Name,
            &self.kernel.process_view(),
        )?;
        if let Some(entry) = &file.entry {
            return self.kernel.storage.files.table().create_socket(
                &self.kernel.interceptor.caller,
                entry,
                |it| bind(Name::Own(it.0)),
            );
        } else if !socket.table().socket(socket.id).address.is_empty() {
            return Err(Errno::INVAL);
        } else if self.kernel.has_root() {
            return Err(if file.real.exists() { Errno::ADDRINUSE } else { Errno::NOENT });
        } else if self.is_read_only(&file) {
            return Err(self.refuse_binding(&Target { name: path.to_vec(), file }));
        }
        self.kernel.on_file_change(&file.real)?;
        // Binding the placeholder creates the file with the program's rights, and keeps its inode in use.
        self.kernel.interceptor.enter(self.call, &self.kernel.ids);
        let result = self.kernel.complete(self.call).ok_or(Errno(libc::ESRCH))?;
        self.kernel.interceptor.finish(self.call.tracee);
        if result != 0 {
            return Err(Errno(-result as c_int));
        }
        let name = Name::on_machine(&file.real.metadata()?);
        socket.table().note_created(name.clone());
        bind(name)
    }

    pub(in crate::linux::syscalls) fn set_unix_option(
        &mut self,
        socket: &Channel,
        (level, name): (c_int, c_int),
        address: u64,
        length: u32,
    ) -> Result<(), Errno> {
        let value = self.call.tracee.read(address, length.min(OPTION_BYTES_MAX) as usize)?;
        if level == SOL_SOCKET && FILTERS.contains(&name) {
            return self.refuse("attaches a filter to a socket", libc::ENOPROTOOPT);
        } else if self.kernel.has_root() && PRIVILEGED.contains(&(level, name)) {
            return Err(Errno::PERM);
        }
        let mut table = socket.table();
        model(table.socket(socket.id).kind, name)?.set_option(level, name, &value)?;
        table.set_option(socket.id, name, value);
        Ok(())
    }

    fn abstract_name(&self, socket: &Channel, path: &[u8]) -> Name {
        let kind = socket.table().socket(socket.id).kind;
        Name::Abstract { program: self.kernel.net.program, kind, bytes: path.to_vec() }
    }

    fn identity(&self) -> Identity {
        let caller = self.effective_caller();
        let credentials = [self.kernel.task().process as u32, caller.user, caller.group];
        Identity { credentials, groups: Rc::clone(&caller.other_groups) }
    }
}

impl Channel {
    /// `length` is the address of the buffer's capacity.
    pub(in crate::linux::syscalls) fn show_option(
        &self,
        call: &Call,
        (level, name): (c_int, c_int),
        address: u64,
        length: u64,
    ) -> Result<(), Errno> {
        let capacity = usize::try_from(call.tracee.read_u32(length)? as c_int).or(Err(Errno::INVAL))?;
        let store_length = |bytes: usize| call.tracee.write(length, &(bytes as u32).to_ne_bytes());
        let words = |words: &[u32]| words.iter().flat_map(|it| it.to_ne_bytes()).collect::<Vec<_>>();
        let mut table = self.table();
        let socket = table.socket(self.id);
        let peer = socket.peer_identity.as_ref();
        let mut value = match name {
            _ if level != SOL_SOCKET => return Err(Errno::OPNOTSUPP),
            libc::SO_ERROR => words(&[table.take_error(self.id).err().map_or(0, |it| it.0 as u32)]),
            libc::SO_ACCEPTCONN => words(&[socket.is_listening().into()]),
            libc::SO_SNDBUF => words(&[socket.send_buffer_bytes() as u32]),
            libc::SO_RCVBUF => words(&[socket.receive_buffer_bytes() as u32]),
            libc::SO_PEEK_OFF => words(&[socket.peek_offset.map_or(u32::MAX, |it| it as u32)]),
            libc::SO_PEERCRED => words(&peer.map_or([0, u32::MAX, u32::MAX], |it| it.credentials)),
            SO_PEERGROUPS => match words(&peer.ok_or(Errno(libc::ENODATA))?.groups) {
                groups if groups.len() > capacity => {
                    return store_length(groups.len()).and(Err(Errno(libc::ERANGE)));
                }
                groups => groups,
            },
            name => {
                let model = model(socket.kind, name)?;
                socket
                    .options
                    .get(&name)
                    .map_or(Ok(()), |value| model.set_option(SOL_SOCKET, name, value))?;
                model.option(SOL_SOCKET, name, capacity.min(OPTION_BYTES_MAX as usize))?
            }
        };
        value.truncate(capacity);
        call.tracee.write(address, &value)?;
        store_length(value.len())
    }
}

/// An unconnected socket of the kernel, which checks an option and knows its default.
fn model(kind: c_int, option: c_int) -> Result<Descriptor, Errno> {
    if PLAIN_OPTIONS.contains(&option) || TIME_OPTIONS.contains(&option) {
        Descriptor::socket(AF_UNIX, kind)
    } else {
        Err(Errno(libc::ENOPROTOOPT))
    }
}

/// An abstract name with its leading zero, or a path without its final one. It is never empty.
fn path_in(given: &Address) -> Result<&[u8], Errno> {
    match given.path().filter(|_| given.0.len() <= size_of::<libc::sockaddr_un>()) {
        None | Some([]) => Err(Errno::INVAL),
        Some(name @ [0, ..]) => Ok(name),
        Some(path) => Ok(path.split(|&byte| byte == 0).next().unwrap_or(path)),
    }
}

const SO_PEERGROUPS: c_int = 59;
/// The options whose values are neither pointers nor descriptors, and do not describe the machine.
const PLAIN_OPTIONS: &[c_int] = &[
    libc::SO_DEBUG,
    libc::SO_REUSEADDR,
    libc::SO_REUSEPORT,
    libc::SO_TYPE,
    libc::SO_PROTOCOL,
    libc::SO_DOMAIN,
    libc::SO_DONTROUTE,
    libc::SO_BROADCAST,
    libc::SO_SNDBUF,
    libc::SO_RCVBUF,
    libc::SO_SNDBUFFORCE,
    libc::SO_RCVBUFFORCE,
    libc::SO_KEEPALIVE,
    libc::SO_OOBINLINE,
    libc::SO_NO_CHECK,
    libc::SO_PRIORITY,
    libc::SO_LINGER,
    libc::SO_BSDCOMPAT,
    libc::SO_PASSCRED,
    libc::SO_PASSSEC,
    libc::SO_RCVLOWAT,
    libc::SO_SNDLOWAT,
    libc::SO_MARK,
    libc::SO_RXQ_OVFL,
    libc::SO_PEEK_OFF,
];
/// The old and the new numbers of the two timeouts and the three kinds of timestamp.
const TIME_OPTIONS: [c_int; 10] = [20, 21, 29, 35, 37, 63, 64, 65, 66, 67];
/// The longest of their values is a `timeval`.
const OPTION_BYTES_MAX: u32 = 16;
