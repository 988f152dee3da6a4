"""Two of these exchange random messages, read them in several ways, and print what each call has returned."""

import fcntl
import os
import random
import select
import socket
import sys
import threading
import time
from functools import partial

me, rng = int(sys.argv[1]), random.Random(int(sys.argv[1]))
listener = socket.create_server(("0.0.0.0", 7000))
time.sleep(1)
outgoing = [socket.create_connection((f"10.0.10.{3 - me}", 7000)) for _ in range(6)]
incoming = [listener.accept()[0] for _ in outgoing]
# A small buffer fills up, and two descriptors share one socket.
outgoing[0].setsockopt(socket.SOL_SOCKET, socket.SO_SNDBUF, 2000)
twins = {each.fileno(): os.dup(each.fileno()) for each in incoming}
lines = []


def say(*words):
    """Output stops the thread, so most lines wait. The guest then takes several calls in a row."""
    lines.append(" ".join(map(str, words)) + "\n")
    if rng.random() < 0.2:
        text, lines[:] = "".join(lines), []
        sys.stdout.write(text)


def attempt(name, action):
    try:
        result = action()
    except BlockingIOError:
        result = "again"
    except OSError as error:
        result = error.strerror
    say(name, result if not isinstance(result, bytes) else (len(result), sum(result)), time.monotonic_ns())


def write():
    for _ in range(1800):
        link, data = rng.choice(outgoing), rng.randbytes(rng.choice((1, 9, 300, 5000)))
        flags = socket.MSG_DONTWAIT | (socket.MSG_OOB if sum(data) % 32 == 0 else 0)
        attempt("send", partial(link.send, data, flags))
        if rng.random() < 0.3:
            time.sleep(rng.random() / 500)


def poll(links, flags):
    epoll = select.epoll()
    for link in links:
        link.setblocking(False)
        epoll.register(link, flags)
    while events := epoll.poll(0) or epoll.poll(0.5):
        say("ready", events)
        for number, _ in events:
            for each in (number, twins[number], number)[: rng.randint(1, 3)]:
                attempt("read", lambda each=each: os.read(each, rng.choice((4, 200, 9000))))


def block(link):
    def receive():
        data = link.recv(150)
        # The guest must choose a thread before the next stop, when the other reader may no longer be ready.
        os.sched_yield()
        return data

    while True:
        attempt("recv", receive)


def juggle(links, epoll):
    """Makes random calls. Other threads do the same with these sockets and this set."""
    masks = [select.EPOLLIN | extra for extra in (0, select.EPOLLOUT, select.EPOLLET, select.EPOLLONESHOT)]
    poller = select.poll()
    for link in links:
        poller.register(link, select.POLLIN)
    actions = {
        "add": lambda link: epoll.register(link, rng.choice(masks)),
        "modify": lambda link: epoll.modify(link, rng.choice(masks)),
        "delete": epoll.unregister,
        "wait": lambda _: epoll.poll(rng.choice((0, 0.001)), rng.randint(1, 4)),
        "poll": lambda _: poller.poll(rng.randint(0, 1)),
        "writev": lambda link: os.writev(link, [b"ab", b"", bytes(rng.choice((1, 70, 70, 20000)))]),
        "take": lambda link: os.read(link, rng.choice((5, 90000, 90000))),
    }
    for _ in range(1500):
        name = rng.choice(list(actions))
        attempt(name, lambda name=name: actions[name](rng.choice(links)))


def wake(pairs, epoll):
    """Uses eventfds, pipes and Unix sockets as event loops do."""
    masks = [select.EPOLLIN | extra for extra in (0, select.EPOLLET, select.EPOLLET | select.EPOLLOUT)]
    for _ in range(300):
        reader, writer = rng.choice(pairs)
        data = (1).to_bytes(8 if reader == writer else rng.choice((1, 8, 8, 8, 9000)), "little")
        for _ in range(rng.randrange(3)):
            attempt("signal", partial(os.write, writer, data))
        if rng.random() < 0.5:
            attempt("woken", partial(epoll.poll, rng.choice((0, 0.002))))
        for _ in range(0 if os.get_blocking(reader) else rng.randrange(4)):
            attempt("drain", partial(os.read, reader, rng.choice((8, 90000))))
        if rng.random() < 0.2:
            epoll.modify(rng.choice((reader, writer)), rng.choice(masks))
            time.sleep(0.005)


def consume(reader):
    while True:
        attempt("await", partial(os.read, reader, 5000))


def gossip(own, addresses):
    """Sends datagrams to the other host, to this one and to closed ports, and waits for them in several ways."""
    poller = select.poll()
    for each in own:
        poller.register(each, select.POLLIN)

    def data():
        return rng.randbytes(rng.choice((0, 1, 1, 30, 30, 30, 9000)))

    def summary(received):
        return len(received[0]), sum(received[0]), *received[1:]

    def selected(timeout):
        ready = select.select(own, own[: rng.randrange(9) // 8], own[:1], timeout)
        return [[each.fileno() for each in part] for part in ready]

    def scattered(each):
        buffers = [bytearray(3), bytearray(0), bytearray(rng.choice((5, 99)))]
        return each.recvmsg_into(buffers, 64), sum(map(sum, buffers))

    actions = {
        "sendto": lambda each: each.sendto(data(), rng.choice(addresses)),
        "sendmsg": lambda each: each.sendmsg([b"a", b"", data()], [], 0, rng.choice(addresses)),
        "to peer": lambda _: own[1].send(data()),
        "recvfrom": lambda each: summary(each.recvfrom(rng.choice((5, 9999)))),
        "recvmsg": scattered,
        "readv": lambda each: os.readv(each.fileno(), [bytearray(2), bytearray(40)]),
        "select": lambda _: selected(rng.choice((0, 0.001))),
        "datagram poll": lambda _: poller.poll(rng.randint(0, 1)),
    }
    for _ in range(700):
        name = rng.choice(list(actions))
        attempt(name, lambda name=name: actions[name](rng.choice(own)))


def visit():
    """Opens and closes a port, so that the datagrams to it sometimes reach a socket of their own host."""
    while True:
        with new_datagram_socket(7105) as visitor:
            visitor.setblocking(True)
            for _ in range(2):
                attempt("visit", lambda: visitor.recv(99))
        time.sleep(0.02)


def dial():
    """Dials a port of this host that is sometimes open, and ports of the other host, and uses what it gets."""
    options = [
        (socket.IPPROTO_TCP, name) for name in (socket.TCP_NODELAY, socket.TCP_KEEPIDLE, socket.TCP_KEEPCNT)
    ]
    addresses = [("127.0.0.1", port) for port in (7200, 7200, 7200, 7201)] + [
        (f"10.0.10.{3 - me}", port) for port in (7200, 7201)
    ]
    for _ in range(200):
        (host, port), family = rng.choice(addresses), rng.choice((socket.AF_INET, socket.AF_INET6))
        with socket.socket(family, socket.SOCK_STREAM | rng.choice((0, 0, 0, socket.SOCK_NONBLOCK))) as link:
            option, twin = rng.choice(options), link.dup() if rng.random() < 0.1 else link
            link.setsockopt(*option, rng.randint(1, 9))
            if family == socket.AF_INET6:
                host = f"::ffff:{host}"
                link.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 0)
            if rng.random() < 0.3:
                link.setblocking(rng.random() < 0.5)
            if rng.random() < 0.3:
                fcntl.fcntl(link, fcntl.F_SETFL, rng.choice((0, os.O_NONBLOCK, os.O_APPEND)))
            say("flags", fcntl.fcntl(link, fcntl.F_GETFL))
            for _ in range(rng.choice((1, 1, 2))):
                attempt("dial", partial(link.connect_ex, (host, port)))
            if rng.random() < 0.3:
                attempt(
                    "dialled", lambda link=link: [len(it) for it in select.select([link], [link], [], 0.001)]
                )
                attempt(
                    "socket",
                    lambda it=link, option=option: (it.fileno(), it.getsockname(), it.getsockopt(*option)),
                )
            if rng.random() < 0.3:
                attempt("linger", partial(link.getsockopt, socket.SOL_SOCKET, socket.SO_LINGER, 8))
                attempt("shutdown", partial(link.shutdown, rng.randrange(3)))
                attempt("dial", partial(link.connect_ex, (host, port)))
            if rng.random() < 0.1:
                attempt("watch", partial(common.register, link))
        twin.close()


def probe():
    """Creates Unix sockets, most of which never get a name or a peer."""
    for _ in range(100):
        with socket.socket(
            socket.AF_UNIX, socket.SOCK_STREAM | rng.choice((0, socket.SOCK_NONBLOCK))
        ) as link:
            if rng.random() < 0.3:
                attempt("name", partial(link.bind, "\0probe"))
                attempt("listen", link.listen)
            elif rng.random() < 0.3:
                attempt("reach", partial(link.connect, "\0probe"))
            if rng.random() < 0.3:
                attempt("probed", lambda it=link: len(select.select([it], [], [], 0.001)[0]))


def serve():
    while True:
        with socket.create_server(("0.0.0.0", 7200)) as server:
            for _ in range(5):
                with server.accept()[0] as link:
                    link.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                    for _ in range(rng.randrange(3)):
                        link.setblocking(rng.random() < 0.5)
                        attempt("served", partial(link.recv, 1))
        time.sleep(0.03)


def new_datagram_socket(port, family=socket.AF_INET):
    created = socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK)
    created.bind(("", port))
    return created


def new_channels():
    counters = [[os.eventfd(0, flags)] * 2 for flags in (0, os.EFD_SEMAPHORE)]
    return [*counters, os.pipe(), [end.detach() for end in socket.socketpair()]]


polled, awaited, wakers = new_channels(), new_channels(), select.epoll()
for pair in polled + awaited:
    for each in set(pair):
        os.set_blocking(each, pair in awaited)
        wakers.register(each, select.EPOLLIN | select.EPOLLET)
for reader, _ in awaited:
    threading.Thread(target=consume, args=[reader], daemon=True).start()
for part in (polled, polled + awaited):
    threading.Thread(target=wake, args=[part, wakers], daemon=True).start()
# Connections between the hosts, one within this host, and a Unix socket pair.
mixed = [outgoing.pop(), outgoing.pop(), incoming.pop(), incoming.pop(), *socket.socketpair()]
mixed += [socket.create_connection(("127.0.0.1", 7000)), listener.accept()[0]]
for each in mixed:
    each.setblocking(False)
common = select.epoll()
for part in (mixed, mixed[:4], mixed[:4] + mixed[6:]):
    threading.Thread(target=juggle, args=[[each.fileno() for each in part], common], daemon=True).start()
# One socket is connected to a port that is often closed, and one wants control messages.
datagrams = [new_datagram_socket(port) for port in (7100, 7101, 7102)]
datagrams[1].connect(("10.0.10.1", 7105))
datagrams[2].setsockopt(socket.IPPROTO_IP, socket.IP_RECVTOS, 1)
targets = [(f"10.0.10.{host}", port) for host in (1, 2) for port in (7100, 7102, 7103, 7105)]
threading.Thread(target=gossip, args=[datagrams, targets], daemon=True).start()
mapped = [(f"::ffff:{host}", port) for host, port in targets]
datagrams = [new_datagram_socket(port, socket.AF_INET6) for port in (7103, 7104)]
datagrams[0].setsockopt(socket.IPPROTO_IPV6, socket.IPV6_RECVPKTINFO, 0)
datagrams[1].connect(mapped[0])
threading.Thread(target=gossip, args=[datagrams, mapped], daemon=True).start()
for task in (visit, dial, serve, probe, probe):
    threading.Thread(target=task, daemon=True).start()
for _ in range(2):
    threading.Thread(target=block, args=[incoming[3]], daemon=True).start()
threading.Thread(target=poll, args=[incoming[:2], select.EPOLLIN], daemon=True).start()
threading.Thread(target=poll, args=[incoming[2:3], select.EPOLLIN | select.EPOLLET], daemon=True).start()
write()
time.sleep(99)
