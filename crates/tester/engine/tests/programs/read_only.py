"""read_only.py FOLDER PAIRS [USER]: tries to change the files in FOLDER, and prints the results. Root becomes USER.

A host cannot write there, so its EROFS counts as a success. On Linux, the files are put back after each one.
"""

import errno
import os
import random
import shutil
import socket
import sys

TOP, PAIRS = sys.argv[1], int(sys.argv[2])
USER = int(sys.argv[3]) if os.getuid() == 0 and sys.argv[3:] else os.getuid()
FOLDERS = {"open": 0o777, "sticky": 0o1777, "closed": 0o555, "hidden": 0o600}
NAMES = ["public", "private", "own", "empty", "full", "link", "dangling", "missing"]
ODD_NAMES = ["public/", "public/x", "missing/", "missing/x", "missing/../public", "empty/", "empty/."]
ODD_NAMES += ["full/x", "empty/..", "link/", "dangling/", "loop", "x" * 256]
PATHS = [f"{folder}/{name}" for folder in FOLDERS for name in NAMES] + [f"open/{name}" for name in ODD_NAMES]


def build(folder):
    top = f"{TOP}/{folder}"
    if os.path.exists(top):
        os.chmod(top, 0o700)
        shutil.rmtree(top)
    os.makedirs(f"{top}/full/x")
    os.mkdir(f"{top}/empty", 0o777)
    for name, mode in ("public", 0o666), ("private", 0o444), ("own", 0o644):
        os.close(os.open(f"{top}/{name}", os.O_CREAT, mode))
    os.chown(f"{top}/own", USER, -1)
    for name, target in ("link", "empty"), ("dangling", "missing"), ("loop", "loop"):
        os.symlink(target, f"{top}/{name}")
    os.chmod(top, FOLDERS[folder])


def opening(flags):
    return lambda path: os.close(os.open(path, flags))


def bind(path):
    with socket.socket(socket.AF_UNIX) as server:
        server.bind(path[:100])


def attempt(name, change, *paths):
    result = "allowed"
    try:
        change(*(f"{TOP}/{path}" for path in paths))
    except OSError as error:
        if error.errno != errno.EROFS:
            result = errno.errorcode[error.errno]
    else:
        if is_writable:
            os.seteuid(os.getuid())
            for folder in {path.split("/")[0] for path in paths}:
                build(folder)
            os.seteuid(USER)
    print(name, *(path[:30] for path in paths), f": {result}")


CHANGES = {
    "write": opening(os.O_WRONLY),
    "create": opening(os.O_RDWR | os.O_CREAT),
    "create anew": opening(os.O_WRONLY | os.O_CREAT | os.O_EXCL),
    "create to read": opening(os.O_CREAT),
    "empty": opening(os.O_TRUNC | os.O_NOFOLLOW),
    "create unnamed": opening(os.O_TMPFILE | os.O_WRONLY),
    "mkdir": os.mkdir,
    "mkfifo": os.mkfifo,
    "symlink": lambda path: os.symlink("x", path),
    "bind": bind,
    "unlink": os.unlink,
    "rmdir": os.rmdir,
    "truncate": lambda path: os.truncate(path, 0),
    "chmod": lambda path: os.chmod(path, 0o700),
    "chown": lambda path: os.lchown(path, 0, -1),
    "touch": os.utime,
    "date": lambda path: os.utime(path, (1, 1)),
    "setxattr": lambda path: os.setxattr(path, "user.a", b"x"),
    "removexattr": lambda path: os.removexattr(path, "user.a"),
}

os.umask(0)
try:
    os.chmod(TOP, 0o755)
    is_writable = True
except OSError:
    is_writable = False
for each in FOLDERS if is_writable else []:
    build(each)
os.seteuid(USER)
for each, function in CHANGES.items():
    for given in PATHS:
        attempt(each, function, given)
pick = random.Random(1).choice
for _ in range(PAIRS):
    attempt("rename", os.rename, pick(PATHS), pick(PATHS))
    attempt("link", lambda old, new: os.link(old, new, follow_symlinks=False), pick(PATHS), pick(PATHS))
for function in os.rename, os.link:
    attempt("into the host's folder", lambda old, change=function: change(old, "new"), "open/missing/x")
    attempt("out of the host's folder", lambda new, change=function: change("given-1", new), "open/missing/x")
