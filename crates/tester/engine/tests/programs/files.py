"""files.py FIRST END [USER]: makes seeded random calls on files, and prints their results. Root becomes USER."""

import ctypes
import errno
import fcntl
import os
import random
import socket
import stat
import sys

libc = ctypes.CDLL(None, use_errno=True)
FLAGS = [os.O_CREAT] * 4 + [os.O_EXCL, os.O_TRUNC, os.O_APPEND, os.O_NOFOLLOW, os.O_PATH, os.O_DSYNC]
INVALID_RENAME_FLAGS = 3  # RENAME_NOREPLACE | RENAME_EXCHANGE
MODES = [0o777] * 4 + [0o755, 0o700, 0o644, 0o500, 0o300, 0o1777, 0]
OFFSETS = [0, 1, 100, 4095, 4096, 9000]
LONG_AGO = 10**18


class Calls:
    def __init__(self, seed):
        self.random, self.files = random.Random(seed), []
        self.pick = self.random.choice
        os.mkdir(str(seed))
        os.chdir(str(seed))
        os.mkdir("a")
        self.top = os.getcwd()

    def path(self):
        names = [self.pick("aabc") for _ in range(self.pick([1, 1, 1, 2, 2, 3]))]
        return "/".join(names) + self.pick([""] * 16 + ["/", "/", "/.", "/..", "/../b", "/" + "x" * 256])

    def file(self):
        return self.pick(self.files[-4:] or [999])

    def either(self):
        return self.pick([self.path, self.file])()

    def describe(self, status):
        size = None if stat.S_ISDIR(status.st_mode) else status.st_size
        return oct(status.st_mode), status.st_nlink, size, status.st_mtime_ns == LONG_AGO

    def open(self, path, flags, mode):
        self.files.append(os.open(path, flags | os.O_NONBLOCK, mode))
        return self.describe(os.fstat(self.files[-1]))

    def close(self, file):
        os.close(file)
        self.files.remove(file)

    def stat(self, file):
        return self.describe(os.stat(file))

    def lstat(self, path):
        return self.describe(os.lstat(path))

    def stat_at(self, folder, name):
        return self.describe(os.stat(name, dir_fd=folder))

    def same(self, file, path):
        return os.path.samestat(os.stat(file), os.stat(path))

    def list(self, path):
        entries = sorted(os.scandir(path), key=lambda entry: entry.name)
        return [(it.name, it.is_symlink(), it.inode() == os.lstat(it.path).st_ino) for it in entries]

    def read(self, file, offset):
        return os.pread(file, 4, offset)

    def touch(self, file):
        os.utime(file, ns=(LONG_AGO, LONG_AGO))

    def rename2(self, old, new, flags):
        if libc.renameat2(-100, old.encode(), -100, new.encode(), flags):
            raise OSError(ctypes.get_errno(), "")

    def link_open(self, file, path):
        os.link(f"/proc/self/fd/{file}", path, src_dir_fd=0)

    def hard_link(self, old, new):
        os.link(old, new, follow_symlinks=False)

    def bind(self, path):
        with socket.socket(socket.AF_UNIX) as server, socket.socket(socket.AF_UNIX) as client:
            server.bind(path[:99])
            server.listen()
            client.connect(path[:99])
            return client.getpeername()

    def enter(self, path):
        top = os.open(".", os.O_PATH)
        try:
            os.chdir(path)
            return os.getcwd().removeprefix(self.top)
        finally:
            os.fchdir(top)
            os.close(top)

    def names(self, file):
        return sorted(name for name in os.listxattr(file) if name.startswith("user."))

    def choose(self):
        pick, path, file, either = self.pick, self.path(), self.file(), self.either()
        flags = pick([os.O_RDONLY, os.O_WRONLY, os.O_RDWR, os.O_RDWR]) | pick(FLAGS) | pick([0] * 9 + FLAGS)
        name = pick(["user.a", "user.a", "user.b", "other.c"])
        # The seed's own folder must stay usable.
        inner = pick(["a", "b", "c", "a/a", "a/b"])
        return pick(
            [
                *[(self.open, path.removesuffix("/.."), flags, pick(MODES))] * 5,
                (self.open, inner, pick([os.O_DIRECTORY, os.O_TMPFILE | os.O_RDWR]), 0o600),
                (self.open, f"/proc/self/fd/{file}", os.O_RDWR, 0),
                (self.close, file),
                *[(os.mkdir, path, pick(MODES))] * 2,
                (os.rmdir, path),
                *[(os.unlink, path)] * 2,
                *[(os.rename, path, self.path())] * 2,
                (self.rename2, path, self.path(), pick([1, 2, 2, INVALID_RENAME_FLAGS])),
                (self.hard_link, path, self.path()),
                (self.link_open, file, path),
                (os.symlink, inner, path),
                (os.readlink, path),
                pick([(os.mkfifo, path), (self.bind, path)]),
                *[(self.stat, either)] * 2,
                (self.lstat, path),
                (self.stat_at, file, pick([".", "a", "b"])),
                (self.same, either, path),
                (self.list, pick([".", path])),
                (self.enter, path),
                (os.access, path, pick(range(8))),
                (os.chmod, pick([inner, file]), pick(MODES)),
                (os.chown, either, -1, pick([-1, os.getgid()])),
                (os.umask, pick([0, 0o22, 0o77])),
                *[(self.touch, either)] * 2,
                (os.utime, either),
                (os.setxattr, either, name, b"x" * pick([0, 3, 200]), pick([0, 0, 1, 2])),
                (pick([os.getxattr, os.removexattr]), either, name),
                (self.names, either),
                (os.pwrite, file, b"abc" * pick([0, 1, 2000]), pick(OFFSETS)),
                (os.pwrite, file, b"de", 0),
                (self.read, file, pick(OFFSETS)),
                (os.truncate, either, pick(OFFSETS) + self.random.randrange(2, 99)),
                (os.fsync, file),
                (fcntl.flock, file, pick([fcntl.LOCK_EX, fcntl.LOCK_SH]) | fcntl.LOCK_NB),
            ]
        )


def has_stray_slash(old, new):
    """Whether a rename concerns a file that is no folder, although a path ends in a slash."""
    names = [old.rstrip("/"), new.rstrip("/")]
    return names != [old, new] and any(
        os.path.lexists(name) and not stat.S_ISDIR(os.lstat(name).st_mode) for name in names
    )


def run(seed):
    top, calls = os.open(".", os.O_PATH), Calls(seed)
    for _ in range(150):
        function, *arguments = calls.choose()
        try:
            result = function(*arguments)
        except OSError as error:
            result = errno.errorcode[error.errno]
        # If one path also contains the other, Linux 6.18 reports the slash, and later versions the paths.
        is_nested = function.__name__.startswith("rename") and result in ("ENOTEMPTY", "EINVAL")
        if is_nested and arguments[2:] != [INVALID_RENAME_FLAGS] and has_stray_slash(*arguments[:2]):
            result = "ENOTDIR"
        print(f"{seed}: {function.__name__}", *(repr(it)[:30] for it in arguments), "->", result)
    os.fchdir(top)
    os.umask(0o22)
    for file in [*calls.files, top]:
        os.close(file)


os.closerange(3, 1000)
os.umask(0o22)
if os.getuid() == 0 and sys.argv[3:]:
    os.chmod(".", 0o777)
    os.setgid(int(sys.argv[3]))
    os.setuid(int(sys.argv[3]))
for number in range(int(sys.argv[1]), int(sys.argv[2])):
    run(number)
