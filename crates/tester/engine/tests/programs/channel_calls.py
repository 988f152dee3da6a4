"""channel_calls.py FIRST COUNT RELEASE: makes seeded random calls on eventfds, pipes and Unix sockets.

The output must be the same on Linux and in the engine. No call blocks, and no socket's buffer fills up, because
versions of Linux differ in the memory that a message takes. RELEASE is that of the real kernel.
"""

import array
import errno
import fcntl
import os
import random
import re
import select
import socket
import struct
import sys
import termios
import zlib
from socket import AF_UNIX, SCM_RIGHTS, SOL_SOCKET

EVENTS = select.POLLIN | select.POLLPRI | select.POLLOUT | select.POLLRDHUP
PREFIX = os.urandom(8).hex()
SIOCATMARK = 0x8905
SO_PEEK_OFF = 42
STEPS = 70
# The engine follows the later versions.
IS_OLD_KERNEL = tuple(map(int, re.findall(r"\d+", sys.argv[3])[:2])) < (6, 14)


class Run:
    """The calls that all kinds have. Each takes a descriptor."""

    def __init__(self, seed):
        self.seed, self.rng, self.files = seed, random.Random(seed), []
        self.levels, self.edges = select.epoll(), select.epoll()
        # The guest answers more reads if nothing waits for room.
        self.mask = self.rng.choice((EVENTS, select.POLLIN))

    def add(self, *files):
        for file in files:
            os.set_blocking(file, False)
            self.files.append(file)
            self.levels.register(file, self.mask)
            self.edges.register(file, self.mask | select.EPOLLET)
        return files

    def dup(self, file):
        return self.add(os.dup(file))

    def close(self, file):
        self.files.remove(file)
        self.levels.unregister(file)
        self.edges.unregister(file)
        os.close(file)

    def read(self, file):
        data = os.read(file, self.rng.choice(self.sizes))
        return len(data), zlib.crc32(data)

    def write(self, file):
        return os.write(file, self.rng.randbytes(self.rng.choice(self.sizes)))

    def describe(self, file):
        flags = fcntl.fcntl(file, fcntl.F_GETFL)
        return flags, os.fstat(file).st_mode >> 12, fcntl.ioctl(file, termios.FIONREAD, bytes(4))

    def step(self):
        name = self.rng.choice(self.calls.split()) if self.files else "new"
        file = self.rng.choice(self.files or [0])
        try:
            if IS_OLD_KERNEL and isinstance(self, Sockets) and name in ("write", "send", "give"):
                self.require_peer(file)
            result = getattr(self, name)(file)
        except OSError as error:
            result = errno.errorcode[error.errno]
        poll = select.poll()
        for each in self.files:
            poll.register(each, EVENTS)
        line = f"{name} {file}: {result} {poll.poll(0)} {sorted(self.levels.poll(0))}"
        edges = sorted(self.edges.poll(0))
        # An old kernel also wakes the writers of a pipe that stays full.
        if IS_OLD_KERNEL and isinstance(self, Pipes) and name == "read":
            return line
        return f"{line} {edges}"


class Counters(Run):
    calls = "new dup close describe" + " read write" * 5
    sizes = (0, 4, 8, 8, 8, 20)

    def new(self, _):
        return self.add(os.eventfd(self.rng.randrange(3), self.rng.choice((0, os.EFD_SEMAPHORE))))

    def write(self, file):
        return os.eventfd_write(file, self.rng.choice((0, 1, 1, 1, 5, 2**63, 2**64 - 2, 2**64 - 1)))


class Pipes(Run):
    calls = "new named named reopen dup close close close describe resize" + " read write write" * 5
    sizes = (0, 1, 1, 30, 30, 3000, 4096, 5000, 70000)

    def new(self, _):
        return self.add(*os.pipe2(self.rng.choice((0, 0, os.O_DIRECT))))

    def open(self, path):
        return self.add(os.open(path, self.rng.randrange(3) | os.O_NONBLOCK))

    def named(self, _):
        if not os.path.exists(path := f"fifo-{self.seed}"):
            os.mkfifo(path)
        return self.open(path)

    def reopen(self, file):
        return self.open(f"/dev/fd/{file}")

    def resize(self, file):
        return fcntl.fcntl(file, fcntl.F_SETPIPE_SZ, self.rng.choice((0, 5000, 20000)))


def on_socket(method):
    def call(self, file):
        sock = socket.socket(fileno=file)
        try:
            return method(self, sock)
        finally:
            sock.detach()

    return call


class Sockets(Run):
    calls = "new bind listen connect unlink names shutdown error option describe read write sendto give"
    calls += " serve close" * 2 + " dial accept send receive" * 4
    sizes = (0, 1, 5, 30)

    def __init__(self, seed):
        super().__init__(seed)
        self.kind = self.rng.choice((socket.SOCK_STREAM, socket.SOCK_DGRAM, socket.SOCK_SEQPACKET))
        self.listeners = []

    def address(self):
        return self.rng.choice((f"socket-{self.seed}", f"\0{PREFIX}-{self.seed}"))

    def fresh(self):
        kind = self.kind if self.rng.random() < 0.9 else socket.SOCK_STREAM
        return self.add(socket.socket(AF_UNIX, kind).detach())[0]

    def new(self, _):
        return self.add(*(end.detach() for end in socket.socketpair(type=self.kind)))

    def serve(self, _):
        self.bind(file := self.fresh())
        self.listeners.append(file)
        return self.listen(file)

    def dial(self, _):
        return self.connect(self.fresh())

    def unlink(self, _):
        os.unlink(f"socket-{self.seed}")

    def accept(self, file):
        return self.take(self.rng.choice([it for it in self.listeners if it in self.files] or [file]))

    @on_socket
    def take(self, sock):
        accepted, peer = sock.accept()
        return self.add(accepted.detach()), shown(peer)

    @on_socket
    def bind(self, sock):
        sock.bind(self.address() if self.rng.random() < 0.9 else "")

    @on_socket
    def listen(self, sock):
        sock.listen(self.rng.randrange(3))

    @on_socket
    def connect(self, sock):
        sock.connect(self.address())

    @on_socket
    def names(self, sock):
        peer = credentials(sock.getsockopt(SOL_SOCKET, socket.SO_PEERCRED, 12))
        return shown(sock.getsockname()), peer, shown(sock.getpeername())

    @on_socket
    def shutdown(self, sock):
        sock.shutdown(self.rng.randrange(3))

    @on_socket
    def error(self, sock):
        return [
            sock.getsockopt(SOL_SOCKET, it) for it in (socket.SO_ERROR, socket.SO_ACCEPTCONN, SO_PEEK_OFF)
        ]

    @on_socket
    def option(self, sock):
        # Versions of Linux differ in when a connection inherits from its listener.
        if not sock.getsockopt(SOL_SOCKET, socket.SO_ACCEPTCONN):
            sock.setsockopt(SOL_SOCKET, self.rng.choice((socket.SO_PASSCRED, SO_PEEK_OFF)), 1)

    @on_socket
    def require_peer(self, sock):
        """An old kernel looks for a datagram's peer first. A later one may report EPIPE or wake a writer."""
        if sock.type == socket.SOCK_DGRAM:
            sock.getpeername()

    @on_socket
    def send(self, sock):
        return sock.send(b"abcdefgh"[: self.rng.randrange(9)])

    @on_socket
    def sendto(self, sock):
        return sock.sendto(b"datagram", self.address())

    @on_socket
    def give(self, sock):
        """Sends new sockets, whose peers show when they close. Linux would collect cycles at its own time."""
        pairs = [socket.socketpair(type=self.kind) for _ in range(self.rng.randint(1, 2))]
        self.add(*(kept.detach() for kept, _ in pairs))
        return socket.send_fds(sock, [b"files"], [sent.fileno() for _, sent in pairs])

    @on_socket
    def receive(self, sock):
        if self.rng.random() < 0.2:
            return sock.recv(self.rng.randrange(1, 12), socket.MSG_PEEK)
        data, controls, flags, source = sock.recvmsg(
            self.rng.randrange(1, 12), self.rng.choice((0, 20, 99, 99))
        )
        found = [
            self.add(*array.array("i", value)) if kind == SCM_RIGHTS else credentials(value.ljust(12, b"\0"))
            for _, kind, value in controls
        ]
        return data, found, flags, shown(source)


class UrgentStreams(Sockets):
    # It has no `describe`, because recent kernels keep counting a skipped urgent byte as unread.
    calls = "close shutdown inline mark mark" + " urge urge heed send receive receive" * 3

    def __init__(self, seed):
        super().__init__(seed)
        self.kind = socket.SOCK_STREAM

    @on_socket
    def urge(self, sock):
        return sock.send(b"ABCD"[: self.rng.randrange(5)], socket.MSG_OOB)

    @on_socket
    def heed(self, sock):
        return sock.recvmsg(2, 0, socket.MSG_OOB | self.rng.choice((0, 0, socket.MSG_PEEK)))

    @on_socket
    def inline(self, sock):
        sock.setsockopt(SOL_SOCKET, socket.SO_OOBINLINE, self.rng.randrange(2))

    def mark(self, file):
        return fcntl.ioctl(file, SIOCATMARK, bytes(4))


def shown(address):
    return len(address) if isinstance(address, bytes) else address


def credentials(value):
    process, *owners = struct.unpack("iii", value)
    return "own" if process == os.getpid() else process, owners


# An inherited descriptor would shift the numbers.
os.closerange(3, 1024)
first, count = map(int, sys.argv[1:3])
# Older kernels lack urgent data on Unix sockets, or differ in where a read stops.
kinds = [Counters, Pipes, Pipes, Sockets, Sockets, Sockets, Sockets] + [UrgentStreams] * (not IS_OLD_KERNEL)
for seed in range(first, first + count):
    run = kinds[seed % len(kinds)](seed)
    print("\n".join(f"seed {seed}: {run.step()}" for _ in range(STEPS)))
    for each in run.files:
        os.close(each)
    del run
