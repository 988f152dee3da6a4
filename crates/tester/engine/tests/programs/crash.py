"""crash.py SEED [VARIANT]: makes a few seeded changes and syncs in the current folder.

With a variant, it also does at random what the kernel may do at any time: commit the journal, or write a page back.
"""

import contextlib
import ctypes
import os
import random
import sys
import time

PAGE = 4096
libc, pick = ctypes.CDLL(None), random.Random(sys.argv[1]).choice
kernel = random.Random(" ".join(sys.argv[1:]))


def opened(name, flags=os.O_WRONLY):
    return os.open(name, flags, 0o644)


def act_as_kernel():
    if kernel.random() < 0.25:
        page = kernel.randrange(2) * PAGE
        with contextlib.suppress(FileNotFoundError):
            libc.sync_file_range(opened(kernel.choice("ab")), ctypes.c_long(page), ctypes.c_long(PAGE), 7)
    if kernel.random() < 0.25:
        os.fsync(opened("..", os.O_RDONLY))


def change(letter):
    name, other = pick("aabc"), pick("abc")
    return pick(
        [
            lambda: os.pwrite(opened(name), letter * pick([10, PAGE + 10]), pick([0, 4000])),
            lambda: os.pwrite(opened(name), letter * 10, 0),
            lambda: os.write(opened(name, os.O_WRONLY | os.O_APPEND), letter * pick([10, 5000])),
            lambda: os.write(opened(name, os.O_WRONLY | os.O_CREAT | os.O_TRUNC), letter * 10),
            lambda: os.truncate(name, pick([0, PAGE, 3 * PAGE])),
            lambda: os.rename(name, other),
            lambda: os.link(name, other),
            lambda: os.unlink(name),
            lambda: os.fsync(opened(name)),
            lambda: os.fdatasync(opened(name)),
            lambda: os.fsync(opened(".", os.O_RDONLY)),
        ]
    )()


for first in "ab":
    os.write(opened(first, os.O_WRONLY | os.O_CREAT), first.encode() * 2 * PAGE)
libc.syncfs(opened(".", os.O_RDONLY))
for step in range(6):
    # Within one tick of the kernel's clock, a write does not change the file's time.
    time.sleep(0.011)
    with contextlib.suppress(FileNotFoundError, FileExistsError):
        change(b"%d" % step)
    if sys.argv[2:] not in ([], ["0"]):
        act_as_kernel()
