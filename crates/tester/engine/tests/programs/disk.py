"""Prints what programs can observe about files, one line per case. The folder has the files `given-*`."""

import ctypes
import errno
import fcntl
import mmap
import os
import select
import shutil
import socket
import struct
import subprocess
import sys
import termios
import time
from pathlib import Path

libc = ctypes.CDLL(None, use_errno=True)


def shell(text):
    return subprocess.run(text, shell=True, capture_output=True, text=True, check=True).stdout.split()


def moved_times(path, action):
    before = os.stat(path)
    time.sleep(0.03)
    action()
    names = ("st_mtime_ns", "st_ctime_ns")
    return [getattr(os.stat(path), name) > getattr(before, name) for name in names]


def case_times():
    yield moved_times(".", lambda: Path("a").write_text("a"))
    born, file = shell("stat -c %w a"), os.open("a", os.O_RDWR)
    yield moved_times("a", lambda: os.utime("a"))
    yield moved_times("a", lambda: os.fchmod(file, 0o600))
    yield moved_times("a", lambda: os.write(file, b"b"))
    yield moved_times("a", lambda: os.ftruncate(file, 0))
    yield moved_times("a", lambda: os.link("a", "b"))
    yield moved_times(".", lambda: os.write(file, b"b"))
    yield moved_times(".", lambda: os.unlink("b"))
    yield shell("stat -c %w a") == born
    yield moved_times(file, lambda: os.unlink("a"))
    yield abs(os.fstat(file).st_mtime - time.time()) < 600


def case_deleted_files():
    file = os.open("a", os.O_RDWR | os.O_CREAT)
    before, folder = os.fstat(file), os.open(".", os.O_RDONLY)
    os.unlink("a")
    for _ in range(600):
        Path("b").touch()
        os.unlink("b")
        os.fsync(folder)
    yield os.path.samestat(before, os.fstat(file)), os.write(file, b"ab")
    yield os.readlink(f"/proc/self/fd/{file}").removeprefix(os.getcwd())
    os.mkdir("c")
    os.chdir("c")
    os.rmdir("../c")
    yield os.listdir(".."), os.listdir()
    yield os.getcwd()


def case_large_links():
    log = os.open("a", os.O_WRONLY | os.O_CREAT)
    os.write(log, bytes(300_000))
    os.link("a", "b")
    os.open("a", os.O_RDWR)
    os.write(log, b"x")
    yield os.path.getsize("a"), os.path.getsize("b"), os.stat("a").st_nlink


def case_space():
    file = os.open("a", os.O_RDWR | os.O_CREAT)
    os.ftruncate(file, 1 << 30)
    yield os.fstat(file).st_blocks
    os.posix_fallocate(file, 0, 8192)
    yield os.fstat(file).st_blocks


def case_a_reader_sees_the_first_write_to_a_given_file():
    reader = os.open("../given-1", os.O_RDONLY)
    twin, (ready, go) = os.dup(reader), os.pipe()
    os.read(reader, 1)
    if not os.fork():
        os.read(ready, 1)
        os._exit(os.read(reader, 1)[0])
    Path("../given-1").write_text("ABCDEFGH")
    os.write(go, b"x")
    yield os.wait()[1] >> 8, os.read(twin, 1), os.lseek(reader, 0, os.SEEK_END), os.get_inheritable(twin)
    memory = mmap.mmap(os.open("../given-2", os.O_RDONLY), 0, prot=mmap.PROT_READ)
    os.write(os.open("../given-2", os.O_WRONLY), b"X")
    yield memory[:]
    fcntl.flock(os.open("../given-3", os.O_RDONLY), fcntl.LOCK_EX)
    yield fcntl.flock(os.open("../given-3", os.O_RDWR), fcntl.LOCK_EX | fcntl.LOCK_NB)


def case_programs():
    shutil.copy("/bin/sh", "my-shell")
    yield shell("./my-shell -c 'cat /proc/$$/comm; basename $(readlink /proc/$$/exe)'")
    yield shell("./my-shell -c 'grep -m 1 -c \"$(stat -c %i my-shell) *$PWD/my-shell\" /proc/$$/maps; :'")
    Path("inner").write_text('#!./my-shell\necho "$0" "$@"; cat /proc/$$/comm; :')
    Path("outer").write_text("#!./inner first\n")
    yield shell("./outer 2>&1 | grep -c denied; chmod +x inner outer; ./outer second")
    yield shell("LD_SHOW_AUXV=1 ./my-shell -c : | grep EXECFN")
    yield shell("mkdir d; cp -a inner d; tar cf t d; rm -r d; tar xf t; mv d e; cmp inner e/inner; find e")


def case_sockets():
    server, name = socket.socket(socket.AF_UNIX), "s" * 107
    server.bind(name)
    server.listen()
    os.rename(name, "a")
    client = socket.socket(socket.AF_UNIX)
    client.connect("a")
    yield client.getpeername() == name
    server.close()
    yield socket.socket(socket.AF_UNIX).connect_ex("a")
    yield socket.socket(socket.AF_UNIX).bind("a")


def case_inotify():
    watcher = libc.inotify_init1(os.O_CLOEXEC)
    Path("a").touch()
    # Everything but opening and reading.
    yield [libc.inotify_add_watch(watcher, name, 0xFCE) for name in (b".", b"a", b".", b"missing")]
    yield select.select([watcher], [], [], 0)[0]
    shell("echo >a; chmod 600 a; mv a b; mkdir c; rmdir c; rm b")
    size = struct.unpack("i", fcntl.ioctl(watcher, termios.FIONREAD, bytes(4)))[0]
    events, found = os.read(watcher, 4096), []
    yield size == len(events)
    while events:
        number, mask, _, length = struct.unpack("iIII", events[:16])
        found.append((number, hex(mask), events[16 : 16 + length].rstrip(b"\0")))
        events = events[16 + length :]
    yield sorted(set(found))
    libc.inotify_add_watch(watcher, b".", 8)
    with subprocess.Popen("sleep 0.1; exec >d", shell=True):
        yield os.read(watcher, 4096)[4:17]
    yield libc.inotify_rm_watch(watcher, 1), os.read(watcher, 4096)


def case_inotify_reports_a_deletion_at_the_last_close():
    watcher, file = libc.inotify_init1(os.O_NONBLOCK), os.open("a", os.O_CREAT)
    libc.inotify_add_watch(watcher, b"a", 0x404)
    os.unlink("a")
    yield os.read(watcher, 4096)
    os.close(file)
    yield os.read(watcher, 4096)


def case_a_program_knows_its_hard_link():
    shutil.copy(shutil.which("readlink"), "a")
    os.link("a", "readlink")
    yield os.path.basename(shell("./readlink /proc/self/exe")[0])


def case_a_folder_cannot_be_mapped():
    yield mmap.mmap(os.open(".", os.O_RDONLY), 4096)


def case_proc():
    for name in ("cgroup", "status", "mounts"):
        path = f"/proc/self/{name}"
        opens = libc.open(path.encode(), 0) >= 0
        yield len({opens, os.path.exists(path), name in os.listdir("/proc/self")})
    file = os.open("/proc/self/status", os.O_RDONLY)
    yield os.readlink(f"/proc/self/fd/{file}") == f"/proc/{os.getpid()}/status"
    yield os.path.samestat(os.fstat(file), os.stat("/proc/self/status"))
    yield os.stat("/proc/self").st_mtime < time.time() + 1


top = os.getcwd()
os.umask(0o22)
for title, case in list(globals().items()):
    if title.startswith("case_") and sys.argv[1:] in ([], [title]):
        os.mkdir(f"{top}/{title}")
        os.chdir(f"{top}/{title}")
        try:
            for result in case():
                print(f"{title}: {result}", flush=True)
        except OSError as error:
            print(f"{title}: {errno.errorcode[error.errno]}", flush=True)
