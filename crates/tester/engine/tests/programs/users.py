"""users.py COUNT: changes its users and capabilities at random, and prints what it may then do. It needs root."""

import ctypes
import errno
import os
import random
import re
import shutil
import signal
import socket
import struct
import sys

libc = ctypes.CDLL(None, use_errno=True)
OF_DOCKER = 0xA80425FB
IDS = [0, 0, 7, 8, 9]
MODES = [0o777, 0o755, 0o700, 0o070, 0o666, 0o604, 0o1777, 0o2777, 0o2666, 0o4755, 0o6777, 0]
KEEP_CAPS, READ_BOUND, DROP_BOUND, SET_SECURE_BITS, NO_NEW_PRIVS, AMBIENT = 8, 23, 24, 28, 38, 47
QUERIES = [3, 7, 27, 39]
KERNEL = tuple(map(int, re.findall(r"\d+", os.uname().release)[:2]))
# Older kernels clear other set-id bits, and have other rules for an `execve` with mixed ids.
IS_RECENT = KERNEL >= (6, 17)
# The folder may be on tmpfs, which has had users' attributes since Linux 6.6.
ATTRIBUTES = ["user.a", "trusted.a"] if KERNEL >= (6, 6) else ["trusted.a"]


def call(name, *arguments):
    result = getattr(libc, name)(*(ctypes.c_long(it) if isinstance(it, int) else it for it in arguments))
    if result == -1:
        raise OSError(ctypes.get_errno(), name)
    return result


def prctl(*arguments):
    return call("prctl", *(*arguments, 0, 0, 0, 0)[:5])


def capset(*sets):
    call("capset", struct.pack("Ii", 0x20080522, 0), struct.pack("6I", *sets, 0, 0, 0))


def capget():
    data = ctypes.create_string_buffer(24)
    call("capget", struct.pack("Ii", 0x20080522, 0), data)
    return struct.unpack("6I", data)[:3]


def identity():
    return os.getresuid(), os.getresgid(), os.getgroups(), capget(), [prctl(it) for it in QUERIES]


def stat(path):
    status = os.lstat(path)
    return oct(status.st_mode), status.st_uid, status.st_gid


def use(path, flags, mode):
    with open(os.open(path, flags, mode), "wb" if flags & os.O_WRONLY else "rb", 0) as file:
        if file.writable():
            file.write(b"x")
    return stat(path)


def change(name, path, *arguments):
    getattr(os, name)(path, *arguments)
    return stat(path)


def peer():
    one, other = socket.socketpair()
    with one, other:
        return struct.unpack("3i", one.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, 12))[1:]


def execute(name):
    reader, writer = os.pipe()
    with open(reader, "rb") as output:
        try:
            actions = [(os.POSIX_SPAWN_DUP2, writer, 1)]
            child = os.posix_spawn(name, ["cat", "/proc/self/status"], {}, file_actions=actions)
        finally:
            os.close(writer)
        os.waitpid(child, 0)
        return re.findall(rb"(?m)^(?:Uid|Gid|Groups|Cap|NoNew).*", output.read())


def choose(pick, neighbour, semaphores):
    def kill():
        os.kill(neighbour, 0)

    def inspect():
        return (
            stat(f"/proc/{neighbour}"),
            stat(f"/proc/{neighbour}/stat"),
            os.readlink(f"/proc/{neighbour}/root"),
        )

    def semctl(command):
        return call("semctl", semaphores, 0, command, 1)

    one, two, three = (pick([-1, *IDS]) for _ in range(3))
    path, other = (pick(["a", "b", "c", "a/f", "a/g", "b/f", "b/g"]) for _ in range(2))
    kind, mode, number = pick(["uid", "gid"]), pick(MODES), pick([0, 1, 3, 4, 5, 6, 7, 8, 21, 63])
    permitted = capget()[1]
    fewer = permitted & ~(1 << number)
    of_credentials = [
        (call, f"set{kind}", one),
        (call, f"setre{kind}", one, two),
        *[(call, f"setres{kind}", one, two, three)] * 2,
        (call, f"setfs{kind}", one),
        (os.setgroups, pick([[], [8], [9, 7]])),
        *[(capset, pick([fewer, fewer, 0]), pick([permitted, fewer, OF_DOCKER]), pick([0, fewer]))] * 2,
        (prctl, KEEP_CAPS, pick([0, 1, 1, 2])),
        (prctl, pick([READ_BOUND, DROP_BOUND]), number),
        *[(prctl, AMBIENT, pick([1, 2, 2, 2, 3, 4]), number)] * 2,
        pick([(prctl, SET_SECURE_BITS, pick([1, 3, 4, 32, 64])), (prctl, NO_NEW_PRIVS, 1)]),
    ]
    flags = pick([os.O_RDONLY, os.O_NOATIME, os.O_WRONLY, os.O_WRONLY | os.O_CREAT, os.O_TRUNC])
    return pick(
        [
            *[pick(of_credentials)] * 5,
            *[(identity,)] * 2,
            *[(use, path, flags, mode)] * 3,
            (change, pick(["mkdir", "chmod", "chmod", "truncate"]), path, mode),
            (change, "chown", path, one, two),
            (os.utime, path, pick([None, (1, 1)])),
            (pick([os.unlink, os.rmdir, stat]), path),
            (os.rename, path, other),
            (os.access, path, pick(range(8))),
            (os.setxattr, path, pick(ATTRIBUTES), b""),
            (execute, pick(["../plain", "../as-root", "../as-7", "../in-8"])) if IS_RECENT else (peer,),
            (pick([kill, inspect, peer]),),
            (semctl, pick([12, 16])),
        ]
    )


def run(seed):
    pick = random.Random(seed).choice
    os.mkdir(str(seed))
    os.chdir(str(seed))
    for path in ["a", "b", "a/f", "b/f"]:
        (os.mknod if "/" in path else os.mkdir)(path)
        os.chown(path, pick(IDS), pick(IDS))
        os.chmod(path, pick(MODES))
    semaphores, user, (reader, writer) = call("semget", 0, 1, pick(MODES) & 0o777), pick(IDS), os.pipe()
    if not (neighbour := os.fork()):
        os.setgid(user)
        os.setuid(user)
        prctl(4, 1)
        os.write(writer, b".")
        signal.pause()
    os.read(reader, 1)
    if not (child := os.fork()):
        for _ in range(80):
            function, *arguments = choose(pick, neighbour, semaphores)
            try:
                result = function(*arguments)
            except OSError as error:
                result = errno.errorcode[error.errno]
            print(f"{seed}: {function.__name__}", *arguments, "->", result)
        sys.stdout.flush()
        os._exit(0)
    status = os.waitpid(child, 0)[1]
    os.kill(neighbour, signal.SIGKILL)
    os.waitpid(neighbour, 0)
    call("semctl", semaphores, 0, 0)
    assert status == 0
    os.closerange(3, 100)
    os.chdir("..")


if not IS_RECENT:
    MODES = [mode & 0o1777 for mode in MODES]
for capability in range(41):
    if not OF_DOCKER >> capability & 1:
        prctl(DROP_BOUND, capability)
capset(OF_DOCKER, OF_DOCKER, 0)
os.setgroups([])
os.umask(0o22)
os.chmod(".", 0o755)
for name, owner, bits in [
    ("plain", 0, 0o755),
    ("as-root", 0, 0o4755),
    ("as-7", 7, 0o4750),
    ("in-8", 8, 0o2755),
]:
    shutil.copyfile("/bin/cat", name)
    os.chown(name, owner, owner)
    os.chmod(name, bits)
for count in range(int(sys.argv[1])):
    run(count)
