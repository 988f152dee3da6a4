"""Makes valid system calls with one argument at a time replaced by a bad one, and prints their results.

With two bad arguments, the error would depend on the version of Linux.
"""

import ctypes
import errno
import os
import platform
import re
import socket
import struct
from pathlib import Path

libc = ctypes.CDLL(None, use_errno=True)
libc.syscall.restype = ctypes.c_long
TABLE = Path(__file__).parents[3] / "stepper/src/linux/kernel/table/rows.rs"
ROWS = re.findall(r'^ +(\w+) +(\d+) +(\d+|_) "', TABLE.read_text(), re.MULTILINE)
NUMBERS = {name: (x86, arm)[platform.machine() == "aarch64"] for name, x86, arm in ROWS}
UNMAPPED, UNKNOWN_FLAG, HERE, MISSING_ID = 8, 1 << 30, -100, 4_000_000
FILE, READER, WRITER, FOLDER, ONLY_PATH, PIPE, SOCKET, WATCHER, EPOLL, TIMER, CLOSED = range(20, 31)
DESCRIPTORS = [-1, CLOSED, READER, WRITER, FOLDER, ONLY_PATH, PIPE, SOCKET]
POINTERS = [0, UNMAPPED]
PATHS = [*POINTERS, b"", b"x" * 256, b"x/" * 2048, b"missing/x", b"file/x", b"loop/x"]
# For each word of a call: the valid argument, and the bad ones.
ARGUMENTS = {
    "file": (FILE, DESCRIPTORS),
    "folder": (FOLDER, DESCRIPTORS),
    "watcher": (WATCHER, DESCRIPTORS),
    "epoll": (EPOLL, DESCRIPTORS),
    "timer": (TIMER, DESCRIPTORS),
    "socket": (SOCKET, [-1, CLOSED, FILE, ONLY_PATH, PIPE]),
    "at": (HERE, [-1, CLOSED, FILE, PIPE]),
    "old": (b"file", PATHS),
    "new": (b"new", PATHS),
    "link": (b"loop", PATHS),
    "installed": (b"/usr", POINTERS),
    "name": (b"user.a", [*POINTERS, b"", b"user." + b"x" * 251]),
    "in": (b"data", POINTERS),
    "out": (bytes(4096), POINTERS),
    "maybe": (bytes(4096), [UNMAPPED]),
    "time": (bytes(32), [UNMAPPED, struct.pack("4q", 0, -1, 0, -1), struct.pack("4q", 0, 10**9, 0, 10**9)]),
    "flags": (0, [UNKNOWN_FLAG]),
    "kind": (0, [77]),
    "sync": (0, [0x6000]),
    "fields": (0, [1 << 31]),
    "clock": (0, [77, ~MISSING_ID << 3 | 2]),
    "size": (4, [0]),
    "room": (4096, [0, 1]),
    "offset": (0, [-1]),
    "length": (1, [-1, 0]),
    "mask": (1, [0, 0x30000001]),
    "id": (0, [MISSING_ID]),
    "set": (8, [0, 4]),
}
CALLS = """
    openat at old 0; openat at new 65 384; newfstatat at old out flags; newfstatat at installed out flags
    statx at old flags 0 out; statx at old sync fields out
    fstat file out; statfs old out; statfs installed out; fstatfs file out; faccessat at old flags
    faccessat2 at old 0 flags; readlinkat at link out size; mkdirat at new 448; mknodat at new 4480 0
    symlinkat old at new; linkat at old at new flags; unlinkat at old flags; renameat2 at old at new flags
    truncate old offset; ftruncate file offset; fchmodat at old 384; fchmod file 384; fchown file -1 -1
    fchownat at old -1 -1 flags; utimensat at old time flags; utimensat file 0 time flags; chdir link
    getxattr old name out room; listxattr old maybe 4096; setxattr old name in size flags; removexattr old name
    fgetxattr file name out room; fsetxattr file name in size flags; fremovexattr file name; fchdir folder
    getcwd out room; getdents64 folder out room; execve new 0 0
    read file out size; write file in size; pread64 file out size offset; pwrite64 file in size offset
    readv file out length; writev file out length; preadv2 file out 1 0 0 flags; pwritev2 file out 1 0 0 flags
    lseek file offset kind; fallocate file flags offset length; fsync file; fdatasync file; syncfs file
    sync_file_range file offset 0 flags; flock file 6; flock 20 77; fcntl file 77; ioctl file 21531 out
    sendfile 22 file maybe size; copy_file_range file 0 22 0 size flags
    close file; dup file; dup3 file 40 flags; dup3 20 20 0; close_range 50 40 0; close_range 40 50 flags
    pipe2 out flags; eventfd2 0 flags; inotify_init1 flags; inotify_add_watch watcher old mask
    inotify_rm_watch watcher 77
    epoll_create1 flags; epoll_ctl epoll 1 25 out; epoll_ctl 28 1 file out
    epoll_pwait epoll out length 0 0 8; ppoll out 1 time maybe 8; pselect6 offset maybe 0 0 time 0
    timerfd_create kind flags; timerfd_settime timer flags time maybe; timerfd_gettime timer out
    signalfd4 -1 out set flags; socketpair 1 1 0 out; getsockname socket 0 0; listen socket 1; shutdown socket kind
    nanosleep time 0; clock_nanosleep kind 0 time 0; clock_gettime clock out; clock_getres clock maybe
    getitimer kind out; setitimer kind time maybe; timer_create kind 0 out; timer_delete 77
    getrandom out size flags; getrandom out 4 6; sysinfo out; getrusage kind out; times maybe; uname out
    prlimit64 id kind 0 maybe; getrlimit kind out; setrlimit 4 out; getpriority kind id; getpgid id; getsid id
    sched_getaffinity id room out; sched_setaffinity id 8 out; sched_getparam id out
    kill 4000000 0; rt_sigaction 10 maybe maybe set; rt_sigaction 9 0 0 8; rt_sigprocmask kind maybe maybe set
    rt_sigpending out 8; rt_sigpending out 16; rt_sigtimedwait out 0 time set; wait4 -1 0 flags 0; waitid kind 0 0 4 0
    waitid 0 0 0 0 0
"""


def prepare(folder):
    os.closerange(3, 60)
    os.mkdir(folder)
    os.chdir(folder)
    Path("file").write_text("contents")
    os.symlink("loop", "loop")
    reader, writer = os.pipe2(os.O_NONBLOCK)
    pair = [it.detach() for it in socket.socketpair(type=socket.SOCK_STREAM | socket.SOCK_NONBLOCK)]
    os.write(writer, bytes(999))
    os.write(pair[1], bytes(999))
    files = [os.open("file", flags) for flags in (os.O_RDWR, os.O_RDONLY, os.O_WRONLY)]
    files += [os.open(".", os.O_RDONLY), os.open("file", os.O_PATH), reader, pair[0]]
    files += [libc.inotify_init1(0), libc.epoll_create1(0), libc.timerfd_create(1, 0)]
    for number, file in enumerate(files, FILE):
        os.dup2(file, number)


def attempt(name, arguments):
    words = [
        ctypes.create_string_buffer(it) if isinstance(it, bytes) else ctypes.c_long(it) for it in arguments
    ]
    result = libc.syscall(ctypes.c_long(int(NUMBERS[name])), *words)
    return errno.errorcode[ctypes.get_errno()] if result < 0 else "ok"


def run(name, *words):
    choices = [ARGUMENTS.get(word) or (int(word), []) for word in words]
    valid = [choice[0] for choice in choices]
    for place, (_, bad_ones) in enumerate(choices):
        for bad in bad_ones:
            result = attempt(name, [*valid[:place], bad, *valid[place + 1 :]])
            print(name, *words, f"with {repr(bad)[:24]} at {place}: {result}")
    print(name, *words, f"itself: {attempt(name, valid)}")


TOP = os.getcwd()
for count, call in enumerate(re.split("[;\n]", CALLS.strip())):
    prepare(f"{TOP}/{count}")
    run(*call.split())
