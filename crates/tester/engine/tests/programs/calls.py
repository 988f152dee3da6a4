"""calls.py FIRST COUNT [SEED...]: makes seeded random calls on sockets, and prints their results.

The output must be the same on Linux and in the engine. All sockets are on loopback addresses that no other run uses.
"""

import contextlib
import errno
import fcntl
import os
import random
import select
import signal
import socket
import struct
import sys
import termios

EVENTS = select.POLLIN | select.POLLPRI | select.POLLOUT | select.POLLERR | select.POLLHUP | select.POLLRDHUP
PORTS = (21001, 21002)
STEPS = 60
SIOCATMARK = 0x8905
# Later seeds have mostly connections, on which they also use urgent data.
FIRST_URGENT_SEED = 10_000
# Each seed has two addresses of its own, since it leaves connections in TIME_WAIT.
FIRST_HOST = 0x7F14_0000 + int.from_bytes(os.urandom(4), "big") % (200 << 16)


class Run:
    def __init__(self, seed):
        self.rng = random.Random(seed)
        self.hosts = [socket.inet_ntoa(struct.pack("!I", FIRST_HOST + 2 * seed + it)) for it in (0, 1)]
        self.kind = socket.SOCK_DGRAM if seed % 4 == 3 else socket.SOCK_STREAM
        self.is_urgent = seed >= FIRST_URGENT_SEED
        self.sockets, self.count = {}, 0
        self.epoll = select.epoll()
        self.bound, self.has_listened = set(), set()

    def add(self, sock):
        sock.setblocking(False)
        if self.kind == socket.SOCK_STREAM:  # Nagle's algorithm would wait for a real timer.
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.count += 1
        self.sockets[self.count] = sock
        self.epoll.register(sock, EVENTS)
        return self.count

    def address(self):
        return self.hosts[self.rng.random() < 0.1], PORTS[self.rng.random() < 0.2]

    def shown(self, address):
        host, port = address or ("", 0)
        return self.hosts.index(host) if host in self.hosts else host, port if port in (0, *PORTS) else "any"

    def new(self, _):
        return self.add(socket.socket(type=self.kind))

    def serve(self, _):
        sock = self.sockets[self.new(None)]
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, self.rng.random() < 0.6)
        self.bind(sock)
        return self.kind == socket.SOCK_STREAM and self.listen(sock)

    def dial(self, _):
        return self.connect(self.sockets[self.new(None)])

    def bind(self, sock):
        sock.bind(self.address())
        self.bound.add(sock)

    def listen(self, sock):
        # Without an address, it would listen on all interfaces.
        return sock not in self.bound or sock.listen(STEPS) or self.has_listened.add(sock)

    def connect(self, sock):
        address = self.address()
        # Versions of Linux differ in whether a former listener may connect.
        is_skipped = sock in self.has_listened or sock.getsockname() == address
        return is_skipped or sock.connect(address)

    def accept(self, _):
        listening = [
            it for it in self.sockets.values() if it.getsockopt(socket.SOL_SOCKET, socket.SO_ACCEPTCONN)
        ]
        accepted, peer = self.rng.choice(listening or list(self.sockets.values())).accept()
        return self.add(accepted), self.shown(peer)

    def send(self, sock):
        return sock.send(b"abcdefgh"[: self.rng.randrange(9)], socket.MSG_NOSIGNAL)

    def sendto(self, sock):
        return sock in self.bound and sock.sendto(b"datagram", socket.MSG_NOSIGNAL, self.address())

    def receive(self, sock):
        flags = socket.MSG_PEEK if self.rng.random() < 0.2 else 0
        data, _, got, source = sock.recvmsg(self.rng.randrange(1, 12), 0, flags)
        return data, got, self.shown(source)

    def urge(self, sock):
        return sock.send(b"ABCD"[: self.rng.randrange(5)], socket.MSG_NOSIGNAL | socket.MSG_OOB)

    def heed(self, sock):
        flags = socket.MSG_OOB | (socket.MSG_PEEK if self.rng.random() < 0.2 else 0)
        return sock.recvmsg(self.rng.randrange(4), 0, flags)[:3]

    def inline(self, sock):
        return sock.setsockopt(socket.SOL_SOCKET, socket.SO_OOBINLINE, self.rng.randrange(2))

    def own(self, sock):
        return fcntl.fcntl(sock, fcntl.F_SETOWN, os.getpid()), fcntl.fcntl(
            sock, fcntl.F_GETOWN
        ) == os.getpid()

    def mark(self, sock):
        return (
            fcntl.ioctl(sock, SIOCATMARK, bytes(4)),
            self.unread(sock),
            len(select.select([], [], [sock], 0)[2]),
        )

    def shutdown(self, sock):
        # Linux also announces the urgent byte that it refuses with a reset.
        return sock.shutdown(socket.SHUT_WR if self.is_urgent else self.rng.randrange(3))

    def close(self, sock):
        self.sockets = {number: it for number, it in self.sockets.items() if it is not sock}
        return sock.close()

    def linger(self, sock):
        return sock.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0))

    def error(self, sock):
        return sock.getsockopt(socket.SOL_SOCKET, socket.SO_ERROR)

    def peer(self, sock):
        return self.shown(sock.getpeername())

    def unread(self, sock):
        return fcntl.ioctl(sock, termios.FIONREAD, bytes(4))

    def events(self):
        poll = select.poll()
        for sock in self.sockets.values():
            poll.register(sock, EVENTS)
        polled = dict(poll.poll(0))
        assert polled == dict(self.epoll.poll(0)), polled
        return {number: polled.get(sock.fileno(), 0) for number, sock in self.sockets.items()}

    def step(self):
        weights = {
            "new": 1,
            "serve": 2,
            "dial": 5,
            "accept": 5,
            "bind": 1,
            "listen": 1,
            "connect": 2,
            "send": 7,
        }
        weights |= {"sendto": 2, "receive": 7, "shutdown": 2, "close": 3, "linger": 1, "error": 1, "peer": 1}
        name = self.rng.choices([*weights, "unread"], [*weights.values(), 1])[0] if self.sockets else "serve"
        number = self.rng.choice(list(self.sockets) or [0])
        if self.is_urgent and len(self.sockets) < 3:
            name = ("serve", "dial", "accept")[len(self.sockets)]
        elif self.is_urgent and self.rng.random() < 0.85:
            name = self.rng.choice(
                ("urge", "urge", "heed", "receive", "receive", "send", "mark", "inline", "own")
            )
            number = self.rng.choice(list(self.sockets)[-2:]) if self.rng.random() < 0.5 else number
        try:
            result = getattr(self, name)(self.sockets.get(number))
        except OSError as error:
            result = errno.errorcode[error.errno]
        settle(self.sockets.values())
        return f"{name} {number}: {result} {self.events()} {bool(signal.sigtimedwait([signal.SIGURG], 0))}"


def settle(sockets):
    """Sends delayed acknowledgements, and waits until the loopback interface has delivered everything."""
    for _ in range(2):
        for sock in sockets:
            with contextlib.suppress(OSError):
                sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_QUICKACK, 1)
        BARRIER.sendto(b"", BARRIER.getsockname())
        BARRIER.recv(1)


# All loopback packets of one CPU pass through one queue.
os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
BARRIER = socket.socket(type=socket.SOCK_DGRAM)
BARRIER.bind(("127.0.0.1", 0))
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
first, count, *others = map(int, sys.argv[1:])
for seed in sorted({*range(first, first + count), *others}):
    run = Run(seed)
    print("\n".join(f"seed {seed}: {run.step()}" for _ in range(STEPS)))
    for each in run.sockets.values():
        each.close()
