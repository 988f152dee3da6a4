"""Blocks on eventfds, pipes and Unix sockets, and prints results that do not depend on the schedule."""

import ctypes
import errno
import fcntl
import os
import resource
import select
import signal
import socket
import struct
import subprocess
import tempfile
import threading
from socket import AF_UNIX, SOCK_DGRAM, SOCK_SEQPACKET, SOCK_STREAM, SOL_SOCKET

DATA = bytes(range(251)) * 4000
SHORT = struct.pack("ll", 0, 10_000)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGPIPE, signal.SIGRTMIN])


def case(steps):
    for result in steps():
        print(f"{steps.__name__}: {result}")


def attempt(work, *arguments):
    try:
        return work(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]


def later(work, *arguments):
    thread = threading.Timer(0.01, work, arguments)
    thread.start()
    return thread


def bound(name, kind=SOCK_STREAM):
    new = socket.socket(AF_UNIX, kind)
    new.bind(name)
    return new


def both_streams():
    return os.pipe(), [end.detach() for end in socket.socketpair()]


@case
def large_writes():
    for reader, writer in both_streams():
        later(lambda writer=writer: (os.writev(writer, [DATA, DATA]), os.close(writer)))
        with open(reader, "rb") as file:
            yield file.read() == DATA * 2


@case
def reader_leaves():
    for reader, writer in both_streams():
        later(lambda reader=reader: (os.read(reader, 1), os.close(reader)))
        yield 0 < os.write(writer, DATA) < len(DATA), bool(signal.sigtimedwait([signal.SIGPIPE], 0))
        yield attempt(os.write, writer, b"x"), bool(signal.sigtimedwait([signal.SIGPIPE], 0))


@case
def full_counter():
    counter = os.eventfd(5)
    later(os.eventfd_read, counter)
    yield os.eventfd_write(counter, 2**64 - 3), os.eventfd_read(counter)
    later(os.eventfd_write, counter, 7)
    yield os.eventfd_read(counter)


@case
def whole_reads():
    one, other = socket.socketpair()
    later(one.sendall, DATA * 2)
    yield other.recv(2 * len(DATA), socket.MSG_WAITALL) == DATA * 2
    other.setsockopt(SOL_SOCKET, socket.SO_RCVLOWAT, 4)
    one.send(b"ab")
    later(one.send, b"cde")
    yield other.recv(9)
    other.setsockopt(SOL_SOCKET, socket.SO_RCVTIMEO, SHORT)
    yield one.send(b"f"), other.recvmsg(9, 99), attempt(other.recv, 9)


@case
def full_buffers():
    for kind in SOCK_STREAM, SOCK_DGRAM, SOCK_SEQPACKET:
        one, other = socket.socketpair(type=kind)
        one.setsockopt(SOL_SOCKET, socket.SO_SNDBUF, 20_000)
        one.setsockopt(SOL_SOCKET, socket.SO_SNDTIMEO, SHORT)
        yield [attempt(one.send, bytes(size)) for size in (15_000, 15_000, 15_000, 15_000, 50_000)]
        yield [(len(other.recv(15_000)), len(select.select([], [one], [], 0)[1])) for _ in range(3)]


@case
def full_queues():
    listener = bound("backlog")
    listener.listen(0)
    thread = later(lambda: [listener.accept() for _ in range(3)])
    yield [socket.socket(AF_UNIX).connect("backlog") for _ in range(3)], thread.join()
    later(listener.shutdown, socket.SHUT_RD)
    yield attempt(listener.accept)
    log, sender = bound("log", SOCK_DGRAM), socket.socket(AF_UNIX, SOCK_DGRAM)
    later(lambda: [sender.sendto(b"x", "log") for _ in range(600)])
    yield sum(len(log.recv(9)) for _ in range(600))
    sender.connect("log")
    while attempt(sender.send, b"x", socket.MSG_DONTWAIT) == 1:
        pass
    poller = select.epoll()
    poller.register(sender, select.EPOLLOUT | select.EPOLLET)
    yield poller.poll(0), log.close(), len(poller.poll())


@case
def named_files():
    with tempfile.TemporaryDirectory() as outside:
        for folder in ".", outside:
            os.mkfifo(path := f"{folder}/fifo")
            thread = later(lambda path=path: (os.close(os.open(path, os.O_WRONLY)), os.unlink(path)))
            reader = os.open(path, os.O_RDONLY)
            yield os.read(reader, 9), os.get_blocking(reader), thread.join()
            own = bound(path, SOCK_DGRAM)
            yield own.sendto(b"x", path), own.recvfrom(9) == (b"x", path), attempt(bound, path)


@case
def interrupted_open():
    os.mkfifo("lonely")
    before = os.listdir("/proc/self/fd")
    signal.signal(signal.SIGALRM, lambda *_: None)
    signal.setitimer(signal.ITIMER_REAL, 0.01, 0.01)
    result = ctypes.CDLL(None).open(b"lonely", os.O_RDONLY)
    signal.setitimer(signal.ITIMER_REAL, 0)
    yield (
        result,
        os.listdir("/proc/self/fd") == before,
        attempt(os.open, "lonely", os.O_WRONLY | os.O_NONBLOCK),
    )


@case
def copies():
    (reader, writer), (near, far) = both_streams()
    file = os.open("given-1", os.O_RDWR)
    yield os.sendfile(writer, file, 0, 9), os.splice(reader, near, 3), os.splice(far, writer, 9)
    yield os.splice(reader, file, 9, None, 4), os.pread(file, 9, 0), attempt(os.splice, writer, near, 1)
    later(os.write, writer, b"late")
    yield os.splice(reader, near, 9), os.read(far, 9)


@case
def failed_copies():
    (reader, writer), (near, far) = both_streams()
    broken = both_streams()
    for end, _ in broken:
        os.close(end)
    for sink in broken[0][1], broken[1][1], socket.socket(AF_UNIX).detach(), socket.socket().detach():
        yield os.write(writer, b"kept"), attempt(os.splice, reader, sink, 9), os.read(reader, 9)
    yield os.write(near, b"kept"), attempt(os.splice, far, broken[0][1], 9), os.read(far, 9)
    with socket.create_server(("127.0.0.1", 0)) as listener:
        client, server = socket.create_connection(listener.getsockname()), listener.accept()[0]
    yield client.send(b"kept"), attempt(os.splice, server.fileno(), broken[0][1], 9)
    yield os.splice(server.fileno(), writer, 2), os.read(reader, 9), server.recv(9)
    signal.sigtimedwait([signal.SIGPIPE], 0)


@case
def not_sockets():
    libc = ctypes.CDLL(None, use_errno=True)
    for file in os.open("given-3", os.O_RDWR), 1, 999:
        for work in libc.send, libc.recv:
            yield work(file, ctypes.create_string_buffer(1), 1, 0), ctypes.get_errno()


@case
def owner_requests():
    own = struct.pack("i", os.getpid())
    for setter, getter in (0x8901, 0x8903), (0x8902, 0x8904):
        for sock in socket.socket(AF_UNIX), socket.socket():
            fcntl.ioctl(sock, setter, own)
            yield fcntl.ioctl(sock, getter, bytes(4)) == own, fcntl.fcntl(sock, fcntl.F_GETOWN) == os.getpid()
        yield attempt(fcntl.ioctl, os.pipe()[0], setter, own)


@case
def pipe_of_another_process():
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE) as child:
        with open(f"/proc/{child.pid}/task/{child.pid}/fd/0", "w") as file:
            file.write("x")
        yield child.communicate()


@case
def number_closed_during_open():
    os.mkfifo("slow")
    os.close(free := os.dup(1))
    files = []

    def disturb():
        attempt(os.close, free)
        files.append(os.open("given-3", os.O_RDONLY))
        with open("slow", "w") as file:
            file.write("fifo")

    thread = later(disturb)
    reader = os.open("slow", os.O_RDONLY)
    yield thread.join(), os.read(reader, 9), os.read(files[0], 9), os.get_inheritable(reader)


@case
def last_descriptor_of_another_user():
    one, other = socket.socketpair()
    socket.send_fds(one, [b"x"], [os.eventfd(0)])
    if (child := os.fork()) == 0:
        attempt(os.setuid, 65534)
        os.close(free := os.dup(1))
        resource.setrlimit(resource.RLIMIT_NOFILE, (free + 1, free + 1))
        os._exit(socket.recv_fds(other, 1, 1)[1:3] != ([free], 0))
    yield os.waitpid(child, 0)[1]


@case
def sigio():
    for reader, writer in both_streams():
        fcntl.fcntl(reader, fcntl.F_SETOWN, os.getpid())
        fcntl.fcntl(reader, fcntl.F_SETSIG, signal.SIGRTMIN)
        fcntl.fcntl(reader, fcntl.F_SETFL, os.O_ASYNC)
        os.write(writer, b"x")
        os.close(writer)
        while info := signal.sigtimedwait([signal.SIGRTMIN], 0):
            yield info.si_code, info.si_band


@case
def urgent_data():
    with socket.create_server(("127.0.0.1", 0)) as server:
        sender, receiver = socket.create_connection(server.getsockname()), server.accept()[0]
    later(sender.send, b"ab!", socket.MSG_OOB)
    yield receiver.recv(9, socket.MSG_WAITALL), receiver.recv(1, socket.MSG_OOB)
    later(sender.send, b"?", socket.MSG_OOB)
    yield len(select.select([], [], [receiver])[2])
    later(sender.send, b"c")
    yield receiver.recv(9, socket.MSG_PEEK), receiver.recv(9), attempt(receiver.recv, 1, socket.MSG_OOB)
    # The handler runs before the blocked read can pass the byte.
    found = []
    signal.signal(signal.SIGURG, lambda *_: found.append(attempt(receiver.recv, 1, socket.MSG_OOB)))
    fcntl.fcntl(receiver, fcntl.F_SETOWN, os.getpid())

    def interrupt():
        signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGURG])
        sender.send(b"#", socket.MSG_OOB)
        sender.send(b"d")

    later(interrupt)
    yield receiver.recv(9), found


@case
def passed_files():
    (one, other), counter, poller = socket.socketpair(), os.eventfd(0), select.epoll()
    poller.register(counter, select.EPOLLIN)
    master, terminal = os.openpty()
    socket.send_fds(one, [b"x"], [counter, poller.fileno(), terminal, os.open("given-2", os.O_RDONLY)])
    os.close(counter)
    counter, poller, terminal, file = socket.recv_fds(other, 1, 4)[1]
    os.eventfd_write(counter, 1)
    yield len(select.epoll.fromfd(poller).poll(0)), os.isatty(terminal), os.read(file, 9)
    socket.send_fds(one, [b"x"], [master, master])
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    os.close(free := os.dup(master))
    resource.setrlimit(resource.RLIMIT_NOFILE, (free + 1, limits[1]))
    yield socket.recv_fds(other, 1, 2)[1:3] == ([free], socket.MSG_CTRUNC)
    resource.setrlimit(resource.RLIMIT_NOFILE, limits)


@case
def cycle_in_flight():
    (one, other), (reader, writer) = socket.socketpair(), os.pipe()
    socket.send_fds(one, [b"x"], [other.fileno(), writer])
    os.close(writer)
    yield select.select([reader], [], [], 0)[0], other.close()
    for _ in range(6000):
        # Linux looks for cycles when a socket closes.
        socket.socket(AF_UNIX).close()
        if select.select([reader], [], [], 0.01)[0]:
            yield os.read(reader, 1)
            break


@case
def shell():
    script = "yes | head -c 300000 | wc -c; cat <(echo a) /dev/stdin <<<b; echo c >/dev/stdout"
    yield subprocess.run(["bash", "-c", script], capture_output=True, check=True).stdout
