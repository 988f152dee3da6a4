"""datagrams.py COUNT: sends datagrams on loopback with seeded options and control messages, and prints what arrives.

The output must be the same on Linux and in the engine.
"""

import errno
import os
import random
import select
import socket
import struct
import sys
import time
from socket import AF_INET, AF_INET6, IPPROTO_IP, IPPROTO_IPV6, SOL_SOCKET

IP_PKTINFO, IP_MTU_DISCOVER, IP_RECVERR, IP_RECVTTL, IP_RECVTOS, IP_MTU, IP_ORIGDSTADDR = (
    8,
    10,
    11,
    12,
    13,
    14,
    20,
)
IPV6_MTU_DISCOVER, IPV6_MTU, IPV6_RECVERR, IPV6_ORIGDSTADDR = 23, 24, 25, 74
SO_TIMESTAMP, SO_TIMESTAMPNS, SO_TIMESTAMPING, SO_RXQ_OVFL, UDP_CORK = 29, 35, 37, 40, 1
HOSTS = ("127.0.0.1", "::1", "::ffff:127.0.0.1")
REQUESTS = {
    SOL_SOCKET: (SO_TIMESTAMP, SO_TIMESTAMPNS),
    IPPROTO_IP: (IP_PKTINFO, IP_RECVTTL, IP_RECVTOS, IP_ORIGDSTADDR),
    IPPROTO_IPV6: (
        socket.IPV6_RECVPKTINFO,
        socket.IPV6_RECVHOPLIMIT,
        socket.IPV6_RECVTCLASS,
        IPV6_ORIGDSTADDR,
    ),
}
# The level, the option and the control message of each field of the IP header.
FIELDS = (
    (IPPROTO_IP, socket.IP_TTL, socket.IP_TTL),
    (IPPROTO_IP, socket.IP_TOS, socket.IP_TOS),
    (IPPROTO_IPV6, socket.IPV6_UNICAST_HOPS, socket.IPV6_HOPLIMIT),
    (IPPROTO_IPV6, socket.IPV6_TCLASS, socket.IPV6_TCLASS),
)


def attempt(call, *arguments):
    try:
        return call(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]


def bound(host):
    sock = socket.socket(AF_INET6 if ":" in host else AF_INET, socket.SOCK_DGRAM)
    sock.bind((host, 0))
    return sock


def receive(sock, room=512, flags=0):
    """Leaves out times and ports."""
    data, controls, flags, source = sock.recvmsg(4, room, flags)
    shown = []
    for level, kind, value in controls:
        kept = value[:2] + value[4:] if kind in (IP_ORIGDSTADDR, IPV6_ORIGDSTADDR) else value
        shown.append((level, kind, len(value) if level == SOL_SOCKET else kept.hex()))
    return data, shown, flags, source[0]


def random_control(rng):
    index = struct.pack("i", rng.choice((0, 0, 1, 1, 999_999)))
    if rng.random() < 0.2:
        return IPPROTO_IP, IP_PKTINFO, (index + bytes([127, 0, 0, 9, 0, 0, 0, 0]))[: rng.choice((12, 12, 8))]
    level, _, kind = rng.choice(FIELDS)
    return level, kind, struct.pack("i", rng.choice((0, 2, 46, 255, 256, -2)))[: rng.choice((4, 4, 4, 1))]


def random_exchange(sender, receiver, rng):
    for _ in range(12):
        level = rng.choice(list(REQUESTS))
        yield attempt(receiver.setsockopt, level, rng.choice(REQUESTS[level]), rng.random() < 0.8)
        level, option, _ = rng.choice(FIELDS)
        yield level, option, attempt(sender.setsockopt, level, option, rng.choice((-1, 0, 9, 200, 256)))
        yield attempt(sender.getsockopt, level, option)
        controls = [random_control(rng)] * rng.randrange(3)
        sent = attempt(sender.sendmsg, [b"x" * rng.randrange(7)], controls, 0, receiver.getsockname())
        yield controls, sent
        if isinstance(sent, int):
            yield receive(receiver, rng.randrange(100), socket.MSG_PEEK), receive(receiver)


def reply_with_packet_info(sender, receiver):
    option = (IPPROTO_IP, IP_PKTINFO) if sender.family == AF_INET else (IPPROTO_IPV6, socket.IPV6_RECVPKTINFO)
    receiver.setsockopt(*option, 1)
    sender.sendto(b"a", receiver.getsockname())
    _, controls, _, source = receiver.recvmsg(9, 99)
    yield receiver.sendmsg([b"b"], controls, 0, source), receive(sender)


def timestamps(sender, receiver):
    for option, value, unit_ns in ((SO_TIMESTAMP, 1, 1000), (SO_TIMESTAMPNS, 1, 1), (SO_TIMESTAMPING, 24, 1)):
        receiver.setsockopt(SOL_SOCKET, option, value)
        before = time.time_ns() // unit_ns * unit_ns
        sender.sendto(b"a", receiver.getsockname())
        _, kind, data = receiver.recvmsg(9, 200)[1][-1]
        seconds, fraction = struct.unpack_from("qq", data)
        yield kind, len(data), before <= seconds * 10**9 + fraction * unit_ns <= time.time_ns()


def corking(sender, receiver):
    sender.sendto(b"a", socket.MSG_MORE, receiver.getsockname())
    yield attempt(receiver.recv, 9, socket.MSG_DONTWAIT)
    sender.connect(receiver.getsockname())
    yield sender.send(b"b"), receiver.recv(9)
    sender.setsockopt(socket.SOL_UDP, UDP_CORK, 1)
    yield [attempt(sender.send, data) for data in (bytes(40_000), bytes(40_000), b"c", b"d")]
    sender.setsockopt(socket.SOL_UDP, UDP_CORK, 0)
    yield receiver.recv(9)


def path_mtu(sender, receiver):
    level, mtu, discovery = IPPROTO_IP, IP_MTU, IP_MTU_DISCOVER
    if sender.family == AF_INET6:
        level, mtu, discovery = IPPROTO_IPV6, IPV6_MTU, IPV6_MTU_DISCOVER
    yield attempt(sender.getsockopt, level, mtu), sender.getsockopt(level, discovery)
    sender.connect(receiver.getsockname())
    yield sender.getsockopt(level, mtu)
    for mode in (0, 1, 2, 9):
        yield attempt(sender.setsockopt, level, discovery, mode)
        yield [attempt(sender.send, bytes(size)) for size in (65_488, 65_489, 65_507, 65_508, 65_528)]


def error_queue(sender, receiver):
    sender.setsockopt(IPPROTO_IP, IP_RECVERR, 1)
    attempt(sender.setsockopt, IPPROTO_IPV6, IPV6_RECVERR, 1)
    sender.setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("qq", 0, 10_000))
    # It keeps its port, but takes nothing from the sender.
    receiver.connect(receiver.getsockname())
    poll = select.poll()
    poll.register(sender, select.POLLIN)
    for reads in (0, 2):
        sender.sendto(b"refused", receiver.getsockname())
        yield poll.poll()[0][1], [attempt(sender.recv, 9) for _ in range(reads)], len(poll.poll(0))
        yield [attempt(receive, sender, 512, socket.MSG_ERRQUEUE) for _ in range(2)], poll.poll(0)


def overflow(sender, receiver):
    receiver.setsockopt(SOL_SOCKET, SO_RXQ_OVFL, 1)
    receiver.setsockopt(SOL_SOCKET, socket.SO_RCVBUF, 1)
    for _ in range(30):
        sender.sendto(b"a", receiver.getsockname())
    sender.sendto(b"", sender.getsockname())
    sender.recv(1)
    kept = list(iter(lambda: attempt(receiver.recvmsg, 9, 99, socket.MSG_DONTWAIT), "EAGAIN"))
    sender.sendto(b"b", receiver.getsockname())
    yield kept[0][1], len(kept) + struct.unpack("I", receiver.recvmsg(9, 99)[1][0][2])[0]


def show(name, case, host, *arguments):
    with bound(host) as sender, bound(host) as receiver:
        for result in case(sender, receiver, *arguments):
            print(f"{name} {HOSTS.index(host)}: {result}")


# All loopback packets of one CPU pass through one queue, so they stay in order.
os.sched_setaffinity(0, {min(os.sched_getaffinity(0))})
for each in (reply_with_packet_info, timestamps, corking, path_mtu, error_queue, overflow):
    for address in HOSTS:
        show(each.__name__, each, address)
for seed in range(int(sys.argv[1])):
    show(f"seed {seed}", random_exchange, HOSTS[seed % 3], random.Random(seed))
