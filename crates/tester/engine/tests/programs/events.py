"""Prints the events of inotify, signalfd and epoll, and what /proc/cpuinfo says. Linux must print the same."""

import contextlib
import ctypes
import errno
import mmap
import os
import select
import signal
import struct
import threading
import tty
from pathlib import Path

libc = ctypes.CDLL(None, use_errno=True)
ACCESS, MODIFY, ATTRIB, CREATE = 1, 2, 4, 0x100


def watch(mask):
    watcher = libc.inotify_init1(os.O_NONBLOCK)
    libc.inotify_add_watch(watcher, b".", mask)
    return watcher


def records(file, layout, size=4096):
    try:
        return list(struct.iter_unpack(layout, os.read(file, size)))
    except OSError as error:
        return errno.errorcode[error.errno]


def signal_file(*signals, file=-1):
    signal.pthread_sigmask(signal.SIG_BLOCK, signals)
    return libc.signalfd(file, struct.pack("Q120x", sum(1 << each - 1 for each in signals)), os.O_NONBLOCK)


def edges(file, *actions):
    """For each action, the number of events in two polls after it."""
    with select.epoll() as epoll:
        epoll.register(file, select.EPOLLIN | select.EPOLLET)
        return [(action(), len(epoll.poll(0)), len(epoll.poll(0)))[1:] for action in actions]


def set_times(file, *nanoseconds):
    libc.futimens(file, struct.pack("8xl8xl", *nanoseconds))


def case_only_an_effect_is_an_event():
    Path("a").write_text("abc")
    file, writer, sink = os.open("a", os.O_RDWR), os.open("a", os.O_WRONLY), os.pipe()[1]
    copy, omit = os.open("b", os.O_CREAT | os.O_WRONLY), (1 << 30) - 2
    watcher = watch(ACCESS | MODIFY | ATTRIB)
    actions = {
        "read nothing": lambda: os.read(file, 0),
        "read": lambda: os.read(file, 9),
        "read at the end": lambda: os.read(file, 9),
        "pread": lambda: os.pread(file, 9, 2),
        "pread at the end": lambda: os.pread(file, 9, 3),
        "readv at the end": lambda: os.readv(file, [bytearray(9)]),
        "read without access": lambda: os.read(writer, 9),
        "read a folder": lambda: os.read(os.open(".", os.O_RDONLY), 9),
        "write nothing": lambda: os.write(file, b""),
        "writev nothing": lambda: os.writev(file, [b""]),
        "sendfile": lambda: os.sendfile(sink, file, 0, 9),
        "sendfile at the end": lambda: os.sendfile(sink, file, 3, 9),
        "copy": lambda: os.copy_file_range(file, copy, 9, 1),
        "copy at the end": lambda: os.copy_file_range(file, copy, 9, 3),
        "keep the length": lambda: os.ftruncate(file, 3),
        "truncate a new file": lambda: os.open("c", os.O_CREAT | os.O_TRUNC | os.O_WRONLY),
        "keep the name": lambda: os.rename("a", "a"),
        "name no owner": lambda: os.chown("a", -1, -1),
        "keep the owner": lambda: os.chown("a", os.stat("a").st_uid, -1),
        "set no time": lambda: set_times(file, omit, omit),
        "set the time of access": lambda: set_times(file, 0, omit),
        "set the time of modification": lambda: set_times(file, omit, 0),
        "set both times": lambda: set_times(file, 0, 0),
    }
    for name, action in actions.items():
        with contextlib.suppress(OSError):
            action()
        yield name, records(watcher, "4xI8xc15x")


def case_each_event_of_inotify_is_an_edge_unless_it_is_merged():
    watcher = watch(CREATE | ATTRIB)
    yield edges(
        watcher,
        lambda: os.mkdir("a"),
        lambda: os.mkdir("b"),
        lambda: os.chmod("b", 0o700),
        lambda: os.chmod("b", 0o700),
        lambda: os.read(watcher, 32),
        lambda: libc.inotify_rm_watch(watcher, 1),
    )
    yield len(os.read(watcher, 4096)), select.select([watcher], [], [], 0)[0]


def case_each_new_signal_is_an_edge():
    first, second, queued = signal.SIGUSR1, signal.SIGUSR2, signal.SIGRTMIN
    file = signal_file(first, second, queued)
    sends = [lambda each=each: os.kill(os.getpid(), each) for each in (first, first, second, queued, queued)]
    yield edges(file, *sends, lambda: os.read(file, 128), lambda: signal_file(queued, file=file))
    yield edges(file, lambda: None, lambda: os.read(file, 4096), sends[0], sends[-1])


def case_each_write_is_an_edge():
    counter, (master, slave) = os.eventfd(0), os.openpty()
    yield edges(counter, *(lambda each=each: os.eventfd_write(counter, each) for each in (0, 1, 1, 0)))
    tty.setraw(slave)
    for reader, writer in ((master, slave), (slave, master)):
        with select.epoll() as epoll:
            epoll.register(reader, select.EPOLLIN | select.EPOLLET)
            yield [(os.write(writer, b"x"), len(epoll.poll(60))) for _ in range(2)]


def case_a_read_takes_all_signals_that_fit():
    queued = signal.SIGRTMIN
    sent = [queued + 1, signal.SIGTERM, queued, signal.SIGSYS, queued, signal.SIGHUP, signal.SIGHUP]
    file = signal_file(signal.SIGUSR2, *set(sent))
    for sizes in ([4096, 128], [127, 383, 128, 4096]):
        for value, each in enumerate(sent):
            libc.sigqueue(os.getpid(), each, ctypes.c_void_p(value))
        signal.pthread_kill(threading.get_ident(), signal.SIGUSR2)
        yield [records(file, "I4xi32xi80x", size) for size in sizes]
    for each in sent[:3]:
        os.kill(os.getpid(), each)
    buffers = [bytearray(128), bytearray(300)]
    yield os.readv(file, buffers), buffers[0][0], buffers[1][::128]


def reported_features():
    """Whether the CPU or the auxiliary vector reports each of some features."""
    if os.uname().machine == "aarch64":
        bits = {"fp": 0, "asimd": 1, "aes": 3, "crc32": 7, "atomics": 8, "cpuid": 11, "sve": 22}
        return {name: libc.getauxval(16) >> bit & 1 for name, bit in bits.items()}
    code = mmap.mmap(-1, 4096, mmap.MAP_PRIVATE, mmap.PROT_READ | mmap.PROT_WRITE | mmap.PROT_EXEC)
    # push rbx; mov eax, edi; xor ecx, ecx; cpuid; shl rcx, 32; lea rax, [rcx + rbx]; pop rbx; ret
    code.write(bytes.fromhex("53 89f8 31c9 0fa2 48c1e120 488d0419 5b c3"))
    cpuid = ctypes.CFUNCTYPE(ctypes.c_uint64, ctypes.c_uint)(
        ctypes.addressof(ctypes.c_char.from_buffer(code))
    )
    leaves = {1: {"pni": 32, "sse4_2": 52, "aes": 57, "rdrand": 62}, 7: {"avx2": 5, "rtm": 11, "rdpid": 54}}
    return {name: cpuid(leaf) >> bit & 1 for leaf, bits in leaves.items() for name, bit in bits.items()}


def case_cpuinfo_agrees_with_the_cpu():
    paragraphs = Path("/proc/cpuinfo").read_text().strip().split("\n\n")
    fields = dict(map(str.strip, line.split(":", 1)) for line in paragraphs[-1].splitlines())
    flags = (fields.get("flags") or fields["Features"]).split()
    yield len(paragraphs) == os.cpu_count()
    yield [name for name, is_set in reported_features().items() if is_set != (name in flags)]
    yield [fields.get(name) for name in ("vendor_id", "cpu family", "model", "stepping", "cache size")]
    names = ("physical id", "siblings", "core id", "cpu cores", "cpu MHz", "bogomips", "BogoMIPS", "CPU part")
    yield [name for name in names if name in fields]


for title in [name for name in globals() if name.startswith("case_")]:
    if not (child := os.fork()):
        os.mkdir(title)
        os.chdir(title)
        for result in globals()[title]():
            print(f"{title}: {result}", flush=True)
        os._exit(0)
    assert os.waitpid(child, 0)[1] == 0, title
