"""Traces out of a sandbox: where servers write them, and how they are copied from there.

The submission controls these files, so no link is followed, no pipe is opened, and the total size is limited.
"""

from __future__ import annotations

import os
import stat

VARIABLE = "OVID_TRACE_DIR"
FOLDER = "ovid-trace"  # in the temporary folder of a test
BYTES_MAX = 64 << 20
FILES_MAX = 1000
CAPTURE = "run.capture"
LOG = "log.txt"
CALL_LOG = "syscalls.log"
TRACES, OUTPUTS = (".jsonl",), (".out", ".err", ".log")
# What `--stop-at` writes. Most of a core file is holes.
DUMPS, DUMP_BYTES_MAX = (".core", ".exe", ".txt"), 4 << 30
BLOCK_BYTES = 1 << 16


def collect(source: str, target: str, endings: tuple[str, ...] = TRACES, bytes_max: int = BYTES_MAX) -> None:
    """Copies the files with these endings from `source`, which a submission controls, into the folder `target`."""
    try:
        folder = os.open(source, os.O_RDONLY | os.O_DIRECTORY | os.O_NOFOLLOW)
    except OSError:
        return  # nobody has written any
    try:
        left = bytes_max
        for name in sorted(os.listdir(folder))[:FILES_MAX]:
            if name.endswith(endings):
                left -= _copy(folder, name, os.path.join(target, name), left)
    finally:
        os.close(folder)


def _copy(folder: int, name: str, goal: str, bytes_max: int) -> int:
    """One file, as far as it fits; how many bytes that were."""
    try:
        source = os.open(name, os.O_RDONLY | os.O_NOFOLLOW | os.O_NONBLOCK, dir_fd=folder)
    except OSError:
        return 0
    copied = 0
    with os.fdopen(source, "rb") as file:
        if not stat.S_ISREG(os.fstat(source).st_mode):
            return 0
        with open(goal, "wb") as out:
            while copied < bytes_max:
                data = file.read(min(BLOCK_BYTES, bytes_max - copied))
                if not data:
                    break
                if data.count(0) < len(data):
                    os.pwrite(out.fileno(), data, copied)
                copied += len(data)
            out.truncate(copied)
    return copied
