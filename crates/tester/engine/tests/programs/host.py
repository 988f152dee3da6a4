"""Uses what servers need of a host. It must print the same on Linux and in the engine.

No line may depend on the speed of the machine, so each case waits for a condition, or for a time that can only be too
long. With the argument `virtual`, it instead checks what only a virtual host promises.
"""

import array
import ctypes
import errno
import fcntl
import mmap
import os
import select
import signal
import socket
import struct
import subprocess
import sys
import threading
import time
from pathlib import Path

libc = ctypes.CDLL(None, use_errno=True)
READ, SEMGET, SEMTIMEDOP, SEMCTL, IO_SETUP, IO_DESTROY, IO_GETEVENTS, IO_SUBMIT = {
    "x86_64": (0, 64, 220, 66, 206, 207, 208, 209),
    "aarch64": (63, 190, 192, 191, 0, 1, 4, 2),
}[os.uname().machine]


def call(*words):
    result = libc.syscall(*(ctypes.c_long(word) if isinstance(word, int) else word for word in words))
    return errno.errorcode[ctypes.get_errno()] if result < 0 else result


def attempt(action):
    try:
        return action()
    except OSError as error:
        return errno.errorcode[error.errno]


def in_child(action):
    if not (child := os.fork()):
        os._exit(action() or 0)
    return child


def status(child):
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def pair():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return socket.create_connection(listener.getsockname()), listener.accept()[0]


def case_an_edge_comes_with_each_message_but_not_with_each_read_of_the_peer():
    (near, far), epoll = pair(), select.epoll()
    epoll.register(near, select.EPOLLIN | select.EPOLLOUT | select.EPOLLET)
    yield len(epoll.poll(0)), near.send(b"x"), far.recv(1), epoll.poll(0)
    yield [(far.send(b"x"), epoll.poll()[0][1], epoll.poll(0)) for _ in range(2)]
    epoll.modify(near, select.EPOLLIN | select.EPOLLONESHOT)
    yield len(epoll.poll(0)), far.send(b"x"), epoll.poll(0.05)


def case_an_epoll_set_mixes_sockets_pipes_and_other_sets():
    (near, far), (reader, writer), inner, outer = pair(), os.pipe(), select.epoll(), select.epoll()
    inner.register(near, select.EPOLLIN)
    inner.register(reader, select.EPOLLIN)
    outer.register(inner, select.EPOLLIN)
    yield outer.poll(0), attempt(lambda: inner.register(near)), attempt(lambda: inner.register(outer))
    yield far.send(b"x"), len(outer.poll()), os.write(writer, b"x"), len(inner.poll())
    yield len({inner.poll(0, 1)[0][0] for _ in range(4)})
    copy = near.dup()
    near.close()
    yield len(inner.poll(0)), copy.close(), len(inner.poll(0))


def case_a_send_blocks_when_nobody_reads_and_continues_when_somebody_does():
    near, far = pair()
    near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, struct.pack("ll", 0, 100_000))
    sent = near.send(bytes(48 << 20))
    yield 0 < sent < 48 << 20
    near.setsockopt(socket.SOL_SOCKET, socket.SO_SNDTIMEO, bytes(16))
    writer = in_child(lambda: near.send(b"x" * (20 << 20)) != 20 << 20)
    yield far.recv(sent + (20 << 20), socket.MSG_WAITALL).count(b"x") >> 20, status(writer)


def case_a_full_backlog_leaves_a_connection_unanswered():
    listener = socket.create_server(("127.0.0.1", 0), backlog=1)
    queued = [socket.create_connection(listener.getsockname()) for _ in range(2)]
    late = socket.socket()
    late.setblocking(False)
    yield late.connect_ex(listener.getsockname()), select.select([], [late], [], 0.1)[1]
    yield len([listener.accept() for _ in queued]), len(select.select([], [late], [])[1])


def case_a_port_can_be_shared_and_stays_in_time_wait():
    first = socket.create_server(("127.0.0.1", 0), reuse_port=True)
    address = first.getsockname()
    listeners = [first, socket.create_server(address, reuse_port=True)]
    clients = [socket.create_connection(address) for _ in range(40)]
    yield len(select.select(listeners, [], [])[0])
    first.accept()[0].close()
    closed = select.select(clients, [], [])[0][0]
    for sock in [closed, *listeners, *clients]:
        sock.close()
    yield attempt(lambda: socket.socket().bind(address)), socket.create_server(address).close()


def case_signals_interrupt_and_restart_calls_on_sockets():
    near, far = pair()
    signal.signal(signal.SIGALRM, lambda *_: None)
    for interrupts in (True, False):
        signal.siginterrupt(signal.SIGALRM, interrupts)
        signal.setitimer(signal.ITIMER_REAL, 0.02, 0.02)
        writer = in_child(lambda interrupts=interrupts: interrupts or time.sleep(0.1) or far.send(b"x"))
        yield call(READ, near.fileno(), ctypes.create_string_buffer(9), 9), status(writer)
    signal.signal(signal.SIGPIPE, signal.SIG_DFL)
    near.shutdown(socket.SHUT_WR)
    yield status(in_child(lambda: near.send(b"x")))


def case_a_socket_survives_exec_and_a_unix_socket():
    near, far = pair()
    subprocess.run(["sh", "-c", "echo inherited"], stdout=near.fileno(), check=True)
    yield far.recv(99)
    left, right = socket.socketpair()
    socket.send_fds(left, [b"."], [near.fileno()])
    near.close()
    with socket.socket(fileno=socket.recv_fds(right, 1, 1)[1][0]) as passed:
        yield passed.family.name, passed.send(b"passed")
    yield far.recv(99), far.recv(99)
    near, far = pair()
    socket.send_fds(left, [b"."], [near.fileno()])
    yield near.close(), right.close(), far.recv(99)


def case_sendfile_blocks_until_it_has_sent_everything():
    near, far = pair()
    Path("large").write_bytes(bytes(12 << 20))
    writer = in_child(lambda: os.sendfile(near.fileno(), os.open("large", os.O_RDONLY), 0, 99 << 20) >> 20)
    yield len(far.recv(12 << 20, socket.MSG_WAITALL)), status(writer)


def case_a_child_polls_an_inherited_signalfd():
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    file = libc.signalfd(-1, struct.pack("Q", 1 << signal.SIGUSR1 - 1) + bytes(120), 0)
    child = in_child(lambda: len(select.select([file], [], [])[0]))
    os.kill(child, signal.SIGUSR1)
    yield status(child), select.select([file], [], [], 0)[0]


def case_locks_wait_for_their_holder():
    for lock in (fcntl.flock, fcntl.lockf):
        with open("lock", "w") as held:
            lock(held, fcntl.LOCK_EX)

            def take(lock=lock):
                with open("lock", "a") as file:
                    lock(file, fcntl.LOCK_EX)
                    return os.path.getsize("lock")

            child = in_child(take)
            time.sleep(0.05)
            os.write(held.fileno(), b"abc")
            lock(held, fcntl.LOCK_UN)
        yield status(child)


def case_each_end_of_a_named_pipe_waits_for_the_other():
    os.mkfifo("fifo")
    fifo = Path("fifo")
    signal.signal(signal.SIGCHLD, lambda *_: None)
    for delays in ((0, 0.05), (0.05, 0)):
        child = in_child(lambda delay=delays[0]: time.sleep(delay) or fifo.write_text("text"))
        time.sleep(delays[1])
        yield fifo.read_text(), status(child)
    yield attempt(lambda: os.open(fifo, os.O_WRONLY | os.O_NONBLOCK))


def case_semaphores_block_time_out_and_are_undone():
    ident = call(SEMGET, 0, 2, 0o1600)

    def change(index, amount, flags=0, timeout=None):
        return call(SEMTIMEDOP, ident, struct.pack("Hhh", index, amount, flags), 1, timeout)

    yield change(0, -1, 0o4000), change(0, -1, 0, struct.pack("ll", 0, 10**7)), change(2, 1)
    child = in_child(lambda: change(0, -2) or change(1, 5, 0x1000))
    yield change(0, 1), time.sleep(0.05), change(0, 2), status(child)
    values = (ctypes.c_ushort * 2)()
    yield (
        call(SEMCTL, ident, 0, 13, values),
        list(values),
        call(SEMCTL, ident, 0, 0),
        call(SEMCTL, ident, 0, 12),
    )


def case_asynchronous_writes_syncs_and_reads():
    context, done, file = ctypes.c_ulong(), os.eventfd(0), os.open("aio", os.O_CREAT | os.O_RDWR)
    data, copy, event = (ctypes.create_string_buffer(each) for each in (b"entry", 8, 32))
    call(IO_SETUP, 4, ctypes.byref(context))
    for operation, address, length in (
        (1, ctypes.addressof(data), 5),
        (3, 0, 0),
        (0, ctypes.addressof(copy), 8),
    ):
        fields = struct.pack("QIIHhIQQqQII", 7, 0, 0, operation, 0, file, address, length, 0, 0, 1, done)
        block = ctypes.create_string_buffer(fields)
        yield (
            call(IO_SUBMIT, context, 1, ctypes.byref(ctypes.c_void_p(ctypes.addressof(block)))),
            os.eventfd_read(done),
        )
        yield call(IO_GETEVENTS, context, 1, 1, event, None), struct.unpack("Q8xq8x", event)
    yield (
        copy.value,
        call(IO_GETEVENTS, context, 1, 1, event, struct.pack("ll", 0, 10**7)),
        call(IO_DESTROY, context),
    )


def case_a_timer_measures_cpu_time():
    fired = []
    signal.signal(signal.SIGVTALRM, lambda *_: fired.append(1))
    signal.setitimer(signal.ITIMER_VIRTUAL, 0.05)
    yield time.sleep(0.1), list(fired)
    while not fired:
        time.monotonic()
    yield fired


def case_a_zombie_is_in_proc_until_it_is_reaped():
    child = subprocess.Popen(["false"])
    os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
    folder = Path(f"/proc/{child.pid}")
    fields = (folder / "stat").read_text().split()
    yield str(child.pid) in os.listdir("/proc"), folder.is_dir(), (folder / "cmdline").read_text()
    yield len(fields), fields[1:3], int(fields[3]) == os.getpid(), fields[19], fields[37], fields[51]
    status = os.open("status", os.O_RDONLY, dir_fd=os.open(folder, os.O_DIRECTORY))
    yield b"State:\tZ (zombie)" in os.read(status, 9999)
    child.wait()
    yield str(child.pid) in os.listdir("/proc"), folder.exists()


def case_a_file_is_older_than_the_next_reading_of_the_calendar():
    time.sleep(0.01)
    path = Path("touched")
    path.touch()
    yield path.stat().st_mtime_ns < time.time_ns()
    path.unlink()


def case_proc_lists_processes_threads_and_sockets():
    child = subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=subprocess.PIPE, bufsize=0)
    # `Popen` can return before Linux has renamed the process.
    child.stdin.write(b"x")
    child.stdout.read(1)
    yield str(child.pid) in os.listdir("/proc"), Path(f"/proc/{child.pid}/comm").read_text()
    fields = Path(f"/proc/{child.pid}/stat").read_text().split()
    yield int(fields[0]) == child.pid, int(fields[3]) == os.getpid()
    folder = os.open(f"/proc/{child.pid}", os.O_DIRECTORY)
    yield f"\nPid:\t{child.pid}\n".encode() in os.read(os.open("status", os.O_RDONLY, dir_fd=folder), 9999)
    child.kill()
    thread = threading.Thread(target=time.sleep, args=[99], daemon=True)
    thread.start()
    yield sorted(map(int, os.listdir("/proc/self/task"))) == sorted([os.getpid(), thread.native_id])
    with socket.create_server(("127.0.0.1", 0)) as listener:
        inode = os.readlink(f"/proc/self/fd/{listener.fileno()}")[8:-1]
        rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()]
        yield [
            row[3]
            for row in rows
            if row[9] == inode and row[1] == f"0100007F:{listener.getsockname()[1]:04X}"
        ]
    yield any(line.split()[1] == "/" for line in Path("/proc/mounts").read_text().splitlines())


def case_a_unix_socket_without_a_name_gets_one():
    with socket.create_server("", family=socket.AF_UNIX) as listener, socket.socket(socket.AF_UNIX) as client:
        client.connect(listener.getsockname())
        yield len(listener.getsockname()), client.getpeername() == listener.getsockname()


def case_a_stopped_process_does_nothing_until_it_continues():
    reader, writer = os.pipe()
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE, stdout=writer, bufsize=0) as child:
        child.send_signal(signal.SIGSTOP)
        yield os.waitid(os.P_PID, child.pid, os.WSTOPPED | os.WNOWAIT)[3:]
        yield os.waitpid(child.pid, os.WUNTRACED)[1], os.waitpid(child.pid, os.WUNTRACED | os.WNOHANG)
        child.stdin.write(b"x")
        yield select.select([reader], [], [], 0.05)[0], Path(f"/proc/{child.pid}/stat").read_text().split()[2]
        child.send_signal(signal.SIGCONT)
        yield os.waitpid(child.pid, os.WCONTINUED)[1], os.read(reader, 1)
    for last in signal.SIGCONT, signal.SIGKILL:
        child = in_child(lambda: os.kill(os.getpid(), signal.SIGSTOP))
        yield os.waitpid(child, os.WUNTRACED)[1]
        os.kill(child, signal.SIGTERM)
        os.kill(child, last)
        yield status(child)


def case_shared_memory_is_on_another_device():
    by_statx = subprocess.check_output(["stat", "-c", "%d", "/dev/shm"])
    yield int(by_statx) == os.stat("/dev/shm").st_dev != os.stat(".").st_dev


def virtual_orphans_are_reaped():
    for script in ("sleep 0.1 >/dev/null & echo $!", "true & echo $!; exec sleep 0.1"):
        orphan = int(subprocess.check_output(["sh", "-c", script]))
        time.sleep(1)
        assert attempt(lambda orphan=orphan: os.kill(orphan, 0)) == "ESRCH"
    yield Path("/proc/1/comm").read_text()


def virtual_the_address_is_on_an_interface():
    yield socket.if_nameindex(), subprocess.check_output(["hostname", "-I"]).split()
    with socket.socket(type=socket.SOCK_DGRAM) as sock:
        buffer = array.array("B", bytes(400))
        length = struct.unpack(
            "i", fcntl.ioctl(sock, 0x8912, struct.pack("iP", 400, buffer.buffer_info()[0]))[:4]
        )
        yield [socket.inet_ntoa(buffer[start + 20 : start + 24]) for start in range(0, *length, 40)]


def virtual_the_counters_of_the_machine_stay_at_zero():
    names = ["vmstat", "net/snmp", "net/netstat", "net/sockstat"]
    words = " ".join(Path("/proc", name).read_text() for name in names).split()
    yield "pgfault" in words, {word for word in words if word.isdigit()}
    with mmap.mmap(-1, 8192) as untouched:
        address, pages = (
            ctypes.addressof(ctypes.c_char.from_buffer(untouched)),
            ctypes.create_string_buffer(2),
        )
        yield ctypes.CDLL(None).mincore(ctypes.c_void_p(address), 8192, pages), list(pages.raw)


def virtual_a_user_has_the_default_limits():
    watchers = list(iter(libc.inotify_init, -1))
    error = errno.errorcode[ctypes.get_errno()]
    yield len(watchers), error, Path("/proc/sys/fs/inotify/max_user_instances").read_text().strip()
    os.close(watchers[0])
    yield libc.inotify_init() == watchers[0]
    yield tuple(call(IO_SETUP, 40_000, ctypes.byref(ctypes.c_ulong())) for _ in range(2))


def run(name):
    for result in globals()[name]():
        print(f"{name}: {result}", flush=True)


for each in [name for name in globals() if name.startswith(tuple(sys.argv[1:]) or "case_")]:
    assert status(in_child(lambda each=each: run(each))) == 0, each
