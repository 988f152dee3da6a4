"""Programs for the stepper's tests. The first argument names the function to run; each asserts what it expects."""

import contextlib
import os
import select
import signal
import sys
import threading
import time


class Takes:
    """Asserts that a block takes this many virtual seconds."""

    def __init__(self, seconds):
        self.seconds = seconds

    def __enter__(self):
        self.start = time.monotonic()

    def __exit__(self, *_):
        took = time.monotonic() - self.start
        assert self.seconds - 0.01 <= took < self.seconds + 0.01, (took, self.seconds)


def sources():
    import ctypes
    import uuid

    with open("/dev/urandom", "rb") as device, open("/proc/uptime") as uptime:
        print(device.read(8), os.urandom(8), uuid.uuid4(), uptime.read())
    with contextlib.suppress(FileNotFoundError), open("/proc/self/mountinfo") as mounts:
        print(mounts.read())
    with (
        open("new", "w") as new,
        open("/proc/self/stat") as stat,
        open("/proc/sys/kernel/random/uuid") as id_,
    ):
        print(
            os.stat("new"), os.fstat(new.fileno()).st_mtime_ns, os.statvfs("."), stat.read()[:60], id_.read()
        )
    print(hash("text"), id(object()), os.getpid(), os.getcwd(), os.sched_getaffinity(0))
    print(
        time.time_ns(), time.monotonic_ns(), time.process_time_ns(), os.times(), ctypes.CDLL(None).time(None)
    )


def race():
    def write(name):
        for _ in range(20):
            os.write(1, name)

    for name in b"a", b"b", b"c":
        threading.Thread(target=write, args=(name,)).start()


def waits():
    import asyncio

    reader, writer = os.pipe()
    with Takes(86400):
        time.sleep(86400)
    with Takes(5):
        assert not threading.Event().wait(5)
    with Takes(7):
        assert select.select([reader], [], [], 7) == ([], [], [])
    for poller, scale in (select.poll(), 1000), (select.epoll(), 1):
        poller.register(reader, select.POLLIN)
        with Takes(3):
            assert poller.poll(3 * scale) == []
        threading.Timer(2, os.write, (writer, b"x")).start()
        with Takes(2):
            assert poller.poll(9 * scale) == [(reader, select.POLLIN)]
        os.read(reader, 1)

    async def sleep():
        with Takes(60):
            await asyncio.gather(asyncio.sleep(30), asyncio.to_thread(time.sleep, 60))

    asyncio.run(sleep())
    end = time.time() + 0.5
    while time.time() < end:
        pass


def signals():
    def interrupt(*_):
        raise TimeoutError

    signal.signal(signal.SIGALRM, interrupt)
    reader, _ = os.pipe()
    blocking = [
        lambda: time.sleep(100),
        lambda: os.read(reader, 1),
        lambda: select.select([reader], [], [], 100),
        lambda: threading.Event().wait(100),
        threading.Event().wait,
        signal.pause,
    ]
    for block in blocking:
        signal.alarm(4)
        with Takes(4):
            try:
                block()
            except TimeoutError:
                continue
        raise AssertionError("the alarm did not interrupt the call")
    ticks = []
    signal.signal(signal.SIGALRM, lambda *_: ticks.append(1))
    signal.setitimer(signal.ITIMER_REAL, 1, 1)
    with Takes(5.5):
        time.sleep(5.5)
    signal.setitimer(signal.ITIMER_REAL, 0)
    assert len(ticks) == 5, ticks
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1])
    with Takes(2):
        assert signal.sigtimedwait([signal.SIGUSR1], 2) is None
    threading.Timer(3, os.kill, (os.getpid(), signal.SIGUSR1)).start()
    with Takes(3):
        assert signal.sigwait([signal.SIGUSR1]) == signal.SIGUSR1


def timers():
    import ctypes

    libc = ctypes.CDLL(None)
    setting = ctypes.c_long * 4
    timer = libc.timerfd_create(time.CLOCK_MONOTONIC, 0)
    assert libc.timerfd_settime(timer, 0, setting(1, 0, 3, 0), None) == 0
    with Takes(3):
        assert os.read(timer, 8)[0] == 1
    time.sleep(4.5)
    assert os.read(timer, 8)[0] == 4
    poller = select.epoll()
    poller.register(timer, select.POLLIN)
    with Takes(0.5):
        assert poller.poll() == [(timer, select.POLLIN)]
    os.close(timer)
    assert poller.poll(5) == []

    timer, due = libc.timerfd_create(time.CLOCK_REALTIME, 0), int(time.time()) + 10
    assert libc.timerfd_settime(timer, 1, setting(0, 0, due, 0), None) == 0
    os.read(timer, 8)
    assert int(time.time()) == due

    event = libc.eventfd(0, 0)
    threading.Timer(2, os.write, (event, (7).to_bytes(8, "little"))).start()
    with Takes(2):
        assert os.read(event, 8)[0] == 7

    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGALRM])
    posix = ctypes.c_void_p()
    assert libc.timer_create(time.CLOCK_MONOTONIC, None, ctypes.byref(posix)) == 0
    assert libc.timer_settime(posix, 0, setting(0, 0, 6, 0), None) == 0
    with Takes(6):
        signal.sigwait([signal.SIGALRM])


def children():
    import socket
    import subprocess

    large = os.urandom(1_000_000)
    assert subprocess.check_output(["cat"], input=large) == large
    one, other = socket.socketpair()
    threading.Thread(target=lambda: (one.sendall(large), one.close())).start()
    assert other.makefile("rb").read() == large
    with Takes(50):
        assert subprocess.call(["sh", "-c", "sleep 50; exit 3"]) == 3
    for number in signal.SIGTERM, signal.SIGKILL:
        child = subprocess.Popen(["sleep", "100"])
        threading.Timer(1, child.send_signal, (number,)).start()
        with Takes(1):
            assert child.wait() == -number
    # The exit of a child must not interrupt a sleep unless SIGCHLD has a handler.
    child, exits = subprocess.Popen(["sleep", "1"]), []
    with Takes(2):
        time.sleep(2)
    signal.signal(signal.SIGCHLD, lambda *_: exits.append(1))
    child = subprocess.Popen(["sleep", "1"])
    with Takes(1):
        signal.pause()
    assert exits
    threading.Thread(target=os.execvp, args=("echo", ["echo", "replaced"])).start()
    time.sleep(1)


def uncovered():
    import socket

    with contextlib.suppress(OSError):
        socket.socket()
    with contextlib.suppress(OSError):
        open("/no-such-folder/log", "w").close()
    with open("/proc/self/schedstat") as file:
        print(file.read())


def segments():
    import ctypes
    import errno

    libc = ctypes.CDLL(None, use_errno=True)
    libc.shmat.restype = ctypes.c_ssize_t
    exclusive, remove, status = 0o3600, 0, 2

    def error_of(result):
        return ctypes.get_errno() if result == -1 else None

    assert error_of(libc.shmget(7, 56, 0)) == errno.ENOENT
    segment = libc.shmget(7, 56, exclusive)
    assert error_of(libc.shmget(7, 56, exclusive)) == errno.EEXIST and libc.shmget(7, 0, 0) == segment
    address = libc.shmat(segment, None, 0)
    if os.fork() == 0:
        ctypes.memmove(address, b"child", 5)
        os._exit([libc.shmdt(ctypes.c_void_p(address)) for _ in range(2)] != [0, -1])
    assert os.wait()[1] == 0 and ctypes.string_at(address) == b"child"
    # The contents outlast all attachments, and a removed segment lasts while it has one.
    assert libc.shmdt(ctypes.c_void_p(address)) == 0
    first, second = (libc.shmat(segment, None, flags) for flags in (0, 0o10000))
    assert first != second and ctypes.string_at(second) == b"child"
    figures = (ctypes.c_uint64 * 14)()
    assert libc.shmctl(segment, remove, None) == libc.shmctl(segment, status, figures) == 0
    assert (figures[6], figures[11]) == (56, 2)
    assert [libc.shmdt(ctypes.c_void_p(it)) for it in (first, second)] == [0, 0]
    assert error_of(libc.shmctl(segment, status, figures)) == errno.EINVAL
    # A segment of the kernel would make the next run fail.
    assert libc.shmget(7, 56, exclusive) not in (-1, segment)


def wait_in_a_loop(loop):
    """The main thread needs the interpreter's lock, which the other one keeps."""
    done = []
    thread = threading.Thread(target=loop, args=[done])
    thread.start()
    for _ in range(20):
        time.sleep(1)
        print(time.monotonic())
    done.append(True)
    thread.join()


def spins():
    def loop(done):
        while not done:
            pass

    wait_in_a_loop(loop)


def spins_on_a_lock():
    def loop(done, lock=threading.Lock()):  # noqa: B008
        while not done:
            with lock:
                pass

    wait_in_a_loop(loop)


def counts():
    def loop(done, count=0):
        while not done:
            count += 1

    wait_in_a_loop(loop)


globals()[sys.argv[1]]()
