"""Leaves open files in many states, sleeps while snapshots are taken, and prints what it finds.

Each case is a generator, which yields once when its state is ready, and then yields its observations.
"""

import ctypes
import fcntl
import mmap
import os
import random
import resource
import select
import signal
import socket
import threading
import time
from select import EPOLLET, EPOLLIN, EPOLLONESHOT, EPOLLOUT

LIBC = ctypes.CDLL(None)
CASES = []
case = CASES.append


def attempt(work, *arguments):
    try:
        return work(*arguments)
    except OSError as error:
        return error.strerror


def unix(name=None, kind=socket.SOCK_STREAM):
    new = socket.socket(socket.AF_UNIX, kind | socket.SOCK_NONBLOCK)
    if name:
        new.bind(name)
    return new


def events(file):
    poller = select.poll()
    poller.register(file, select.POLLIN | select.POLLOUT | select.POLLRDHUP)
    return poller.poll(0)


def child(work):
    if (process := os.fork()) == 0:
        work()
        os._exit(0)
    return process


@case
def order_of_ready_members():
    poller, files = select.epoll(), [os.eventfd(0) for _ in range(150)]
    for file in files:
        poller.register(file, EPOLLIN | random.choice([0, EPOLLET, EPOLLONESHOT]))
    for _ in range(3):
        poller.poll(0, 20)
        for file in random.sample(files, 50):
            os.eventfd_write(file, 1)
    yield
    yield poller.poll(0, 7), poller.poll(0), poller.poll(0)


@case
def member_without_its_number():
    poller, (reader, writer) = select.epoll(), os.pipe()
    poller.register(reader, EPOLLIN)
    os.dup(reader)
    os.close(reader)
    yield
    yield poller.poll(0), os.write(writer, b"x"), poller.poll(0)


@case
def reported_hang_up():
    poller, (reader, writer), (one, other) = select.epoll(), os.pipe(), socket.socketpair()
    poller.register(reader, EPOLLIN | EPOLLET)
    poller.register(one, EPOLLOUT | EPOLLONESHOT)
    os.close(writer)
    poller.poll(0)
    yield
    other.close()
    yield poller.poll(0)


def connections_of(kind, name):
    listener, ends = unix(name, kind), []
    listener.listen(2)
    for client in unix(None, kind), unix(f"\0{name}", kind), unix(None, kind):
        client.connect(name)
        ends += [client, listener.accept()[0]]
        for end in ends[-2:] * 2:
            end.send(b"from %d" % end.fileno())
    ends[0].shutdown(socket.SHUT_WR)
    ends.pop().close()
    child(lambda: ((own := unix(None, kind)).connect(name), own.send(b"child"), time.sleep(9)))
    select.select([listener], [], [])
    ends.append(listener.accept()[0])
    yield
    for end in ends:
        yield end.getsockname(), end.getpeername(), end.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12)
        yield events(end), [attempt(end.recv, 99, socket.MSG_DONTWAIT) for _ in range(3)]
        yield attempt(end.send, b"late")
    yield [attempt(unix(None, kind).connect, name) for _ in range(5)]


case(lambda: connections_of(socket.SOCK_STREAM, "stream"))
case(lambda: connections_of(socket.SOCK_SEQPACKET, "packets"))


@case
def datagrams():
    log, named, unnamed, gone = (unix(name, socket.SOCK_DGRAM) for name in ("log", "\0named", None, "gone"))
    unnamed.connect("log")
    for sender in named, unnamed, gone, named:
        sender.sendto(b"%d" % sender.fileno(), "log")
    gone.close()
    yield
    unnamed.send(b"late")
    yield [attempt(log.recvfrom, 9) for _ in range(6)]


@case
def unaccepted_connections():
    listener, first, second = unix("backlog"), unix(), socket.socket(socket.AF_UNIX)
    listener.listen(0)
    first.connect("backlog")
    socket.send_fds(first, [b"early"], [os.eventfd(4)])
    thread = threading.Thread(target=second.connect, args=["backlog"])
    thread.start()
    yield
    yield thread.is_alive(), os.eventfd_read(socket.recv_fds(listener.accept()[0], 9, 1)[1][0]), thread.join()


@case
def wait_on_a_closed_socket():
    (one, other), seen = socket.socketpair(type=socket.SOCK_DGRAM), []
    one.send(b"")
    thread = threading.Thread(target=lambda: seen.append(one.recv(9)))
    thread.start()
    time.sleep(0.05)
    one.close()
    yield
    yield other.recv(9), other.send(b"x"), thread.join(), seen


@case
def packets_in_a_pipe():
    reader, writer = os.pipe2(os.O_DIRECT)
    os.write(writer, b"one")
    os.write(writer, b"two")
    yield
    yield os.read(reader, 9), [fcntl.fcntl(it, fcntl.F_GETFL) for it in (reader, writer, 0, 1)]


@case
def room_in_a_socket():
    one, other = socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)
    for _ in range(30):
        one.send(bytes(random.randrange(1, 3000)))
    yield
    yield [attempt(one.send, b"y") for _ in range(500)].count(1), len(other.recv(999_999))


@case
def descriptors_in_flight():
    (one, other), (reader, writer) = socket.socketpair(), os.pipe()
    one.send(b"plain")
    with socket.create_server(("127.0.0.1", 8080)) as listener:
        socket.send_fds(one, [b"files"], [reader, listener.fileno()])
    os.close(reader)
    yield
    yield socket.recv_fds(other, 5, 2)
    reader, listener = socket.recv_fds(other, 5, 2)[1]
    yield os.write(writer, b"x"), os.read(reader, 9), socket.socket(fileno=listener).getsockname()


@case
def sigio():
    (one, other), (reader, writer), seen = socket.socketpair(), os.pipe(), []
    for file, number in (one, signal.SIGIO), (reader, signal.SIGUSR2):
        signal.signal(number, lambda number, _: seen.append(number))
        fcntl.fcntl(file, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(file, fcntl.F_SETSIG, number)
        fcntl.fcntl(file, fcntl.F_SETFL, os.O_ASYNC)
    yield
    yield list(seen), other.send(b"x"), os.write(writer, b"x"), time.sleep(0.01), seen
    for file in one, reader:
        yield fcntl.fcntl(file, fcntl.F_GETOWN), fcntl.fcntl(file, fcntl.F_SETFL, 0)


@case
def named_pipes():
    for name in "fresh", "ended", "awaited":
        os.mkfifo(name)
    readers = [os.open(name, os.O_RDONLY | os.O_NONBLOCK) for name in ("fresh", "ended")]
    with open("ended", "w") as writer:
        writer.write("left")
    threading.Thread(target=lambda: os.write(os.open("awaited", os.O_WRONLY), b"met")).start()
    yield
    yield [(events(reader), os.read(reader, 9)) for reader in [*readers, os.open("awaited", os.O_RDONLY)]]


@case
def child_before_its_program():
    """The child reports its failure through the memory that it shares with its parent."""
    os.mkfifo("gate")
    actions, results = ctypes.create_string_buffer(256), []
    LIBC.posix_spawn_file_actions_addopen(actions, 0, b"gate", os.O_RDONLY, 0)
    words = (ctypes.c_char_p * 2)(b"absent")
    thread = threading.Thread(
        target=lambda: results.append(LIBC.posix_spawn(None, b"absent", actions, None, words, None))
    )
    thread.start()
    yield
    yield os.open("gate", os.O_WRONLY), thread.join(), results


@case
def inotify():
    os.mkdir("watched")
    watcher = LIBC.inotify_init()
    LIBC.inotify_add_watch(watcher, b"watched", 0x100)
    os.mkdir("watched/early")
    yield
    yield events(watcher), os.read(watcher, 99), events(watcher)
    yield os.mkdir("watched/late"), events(watcher), os.read(watcher, 99)


@case
def processes():
    children = [child(lambda: time.sleep(1)), child(lambda: time.sleep(99))]
    handles = list(map(os.pidfd_open, children))
    files = [os.open(f"/proc/{name}", os.O_RDONLY) for name in ("self/comm", "self/limits", "version")]
    os.read(files[2], 3)
    yield
    yield list(map(events, handles)), os.kill(children[1], 9), select.select(handles[1:], [], [], 1)
    LIBC.prctl(15, b"renamed")
    yield [(os.read(file, 20), os.fstat(file).st_ino) for file in files]


@case
def semaphore_file():
    file = os.eventfd(3, os.EFD_SEMAPHORE)
    yield
    yield os.eventfd_read(file)


@case
def unfinished_io():
    """Keeps a sync running at the time of the first snapshot."""
    setup, submit, wait = (206, 209, 208) if os.uname().machine == "x86_64" else (0, 2, 4)
    context, file, counter = ctypes.c_long(), os.open("synced", os.O_RDWR | os.O_CREAT), os.eventfd(0)
    LIBC.syscall(setup, 1, ctypes.byref(context))
    block = ctypes.pointer((ctypes.c_long * 8)(0, 0, 2 | file << 32, 0, 0, 0, 0, 1 | counter << 32))

    def sync():
        time.sleep(2.45 - time.time() % 60)
        while time.time() % 60 < 2.55:
            LIBC.syscall(submit, context, 1, ctypes.byref(block))
            LIBC.syscall(wait, context, 1, 1, ctypes.create_string_buffer(32), None)

    threading.Thread(target=sync).start()
    yield
    yield os.eventfd_read(counter)


@case
def protected_memory():
    memory = mmap.mmap(-1, 4096)
    memory[0] = 7
    address = ctypes.byref(ctypes.c_char.from_buffer(memory))
    LIBC.mprotect(address, 4096, 0)
    yield
    yield LIBC.mprotect(address, 4096, mmap.PROT_READ), memory[0]


@case
def exhausted_limits():
    def limited():
        resource.setrlimit(resource.RLIMIT_NPROC, (0, 0))
        resource.setrlimit(resource.RLIMIT_NOFILE, (3, 3))
        time.sleep(6)
        print(attempt(os.dup, 0), resource.getrlimit(resource.RLIMIT_NPROC))

    process = child(limited)
    yield
    yield os.waitpid(process, 0)


def main():
    running = []
    for each in CASES:
        running.append(each())
        next(running[-1])
    time.sleep(7)
    # Another seed must give another hash, which covers only the network.
    socket.socket(type=socket.SOCK_DGRAM).sendto(os.urandom(4), ("127.0.0.1", 9))
    for steps in running:
        print(f"{steps.__name__}: {list(steps)}")
    for number in range(20):
        with open(f"unsynced-{number}", "w") as file:
            file.write("x")


main()
