"""Builds many kinds of state, and then prints all of it again and again. A snapshot must carry it over."""

import ctypes
import fcntl
import mmap
import os
import random
import select
import signal
import socket
import tempfile
import threading
import time


def attempt(work):
    try:
        return work()
    except OSError as error:
        return error.errno


def child(requests, shared):
    with open("lock", "r+") as lock:
        while os.read(requests, 1):
            shared[0] += 1
            print("child", os.getppid(), attempt(lambda: fcntl.lockf(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)))
    os._exit(7)


def echo(listener):
    connection = listener.accept()[0]
    while data := connection.recv(100):
        connection.sendall(data + os.urandom(2))


def files():
    """Yields what it finds in files that only a mapping, a descriptor or a socket refers to."""
    libc, sealed = ctypes.CDLL(None), os.memfd_create("sealed", os.MFD_ALLOW_SEALING)
    fcntl.fcntl(sealed, fcntl.F_ADD_SEALS, fcntl.F_SEAL_GROW)
    held, gone, closed = (os.open(name, os.O_RDWR | os.O_CREAT) for name in ("held", "gone", "closed"))
    for file in held, gone, closed:
        os.write(file, bytes(8192))
    fcntl.flock(held, fcntl.LOCK_EX)
    libc.mmap(None, 1, mmap.PROT_READ, mmap.MAP_SHARED, held, 0)
    private = mmap.mmap(gone, 0, mmap.MAP_PRIVATE)
    private[4096] = 7
    os.close(held)
    os.close(closed)
    os.unlink("gone")
    os.setxattr("held", "user.count", b"")
    listener = socket.socket(socket.AF_UNIX)
    listener.bind("socket")
    listener.listen()
    while True:
        os.setxattr("held", "user.count", os.getxattr("held", "user.count") + b"x")
        os.pwrite(gone, bytes([private[0] + 1]), 0)
        with socket.socket(socket.AF_UNIX) as client, open("closed") as reader, open("closed", "a") as writer:
            client.connect("socket")
            listener.accept()[0].close()
            print(file=writer, flush=True)
            found = [client.getpeername(), len(reader.read()), os.getxattr("held", "user.count")]
        with open("held") as file:
            found.append(libc.flock(file.fileno(), fcntl.LOCK_SH | fcntl.LOCK_NB))
        yield found, private[0], private[4096], os.fstat(gone), fcntl.fcntl(sealed, fcntl.F_GET_SEALS)


def terminal():
    """Yields the echo, the edges and the lines of a terminal that always has an unfinished line."""
    master, slave = os.openpty()
    edges = select.epoll()
    edges.register(slave, select.EPOLLIN | select.EPOLLET)
    while True:
        stale = edges.poll(0)
        os.write(master, b"\x7fc\nab")
        yield stale, os.ttyname(slave), os.read(master, 5), os.read(slave, 1), edges.poll(0)


def urgent():
    """Yields the urgent byte of the round before, and the signal for that of this round."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        sender, receiver = socket.create_connection(server.getsockname()), server.accept()[0]
    fcntl.fcntl(receiver, fcntl.F_SETOWN, os.getpid())
    while True:
        byte = attempt(lambda: receiver.recv(1, socket.MSG_OOB))
        sender.send(b"ab", socket.MSG_OOB)
        yield byte, receiver.recv(9), signal.sigwait([signal.SIGURG])


def main():
    log, lock = os.open("log", os.O_RDWR | os.O_CREAT), os.open("lock", os.O_RDWR | os.O_CREAT)
    same_log, unnamed = os.dup(log), tempfile.TemporaryFile(dir=".", buffering=0)  # noqa: SIM115
    fcntl.lockf(lock, fcntl.LOCK_EX)
    os.ftruncate(lock, 4096)
    mapped, shared = mmap.mmap(lock, 4096), mmap.mmap(-1, 4096)
    wiped = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE)
    wiped.madvise(18)  # MADV_WIPEONFORK
    os.pwrite(log, b"end", 300_000)
    os.link("log", "link")
    private = mmap.mmap(lock, 4096, mmap.MAP_PRIVATE)
    requests, asking = os.pipe()
    if os.fork() == 0:
        os.close(asking)
        child(requests, shared)
    if os.fork() == 0:
        os._exit(3)
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGURG])
    listener = socket.create_server(("127.0.0.1", 8080))
    threading.Thread(target=echo, args=[listener], daemon=True).start()
    connection = socket.create_connection(listener.getsockname())
    local, (one, other), (unread, filling) = socket.socket(socket.AF_UNIX), socket.socketpair(), os.pipe()
    local.bind("\0local")
    local.listen()
    poller, edges = select.epoll(), os.eventfd(0)
    poller.register(edges, select.EPOLLIN | select.EPOLLET)
    poller.register(connection, select.EPOLLIN)
    signal.signal(signal.SIGALRM, lambda *_: print("alarm", time.monotonic()))
    signal.setitimer(signal.ITIMER_REAL, 0.7, 0.7)
    os.kill(os.getpid(), signal.SIGUSR1)
    for round_, *found in zip(range(8), files(), terminal(), urgent()):
        if round_ % 3 == 0:
            os.eventfd_write(edges, round_ + 1)
        connection.send(b"x")
        for file in log, same_log, unnamed.fileno(), filling, asking, one.fileno():
            os.write(file, b"%d" % round_)
        mapped[round_] = wiped[round_] = 65
        with open(f"file-{random.random()}", "w"):
            print(sorted(poller.poll(0)), other.recv(9), connection.recv(9), os.listdir(), os.stat("log"))
        print(
            poller.poll(0.1), os.pread(log, 99, 0), os.pread(lock, 9, 0), unnamed.tell(), shared[0], wiped[:9]
        )
        print(private[:9], found)
        time.sleep(1)
    with socket.socket(socket.AF_UNIX) as client:
        client.connect("\0local")
    os.close(asking)
    print(os.read(unread, 99), os.eventfd_read(edges), signal.sigpending(), os.wait(), os.wait())


main()
