"""Gives one command a results folder, from before it reads the settings until it has written the gradebook.

Another command waits, so two commands at once have the effect of one after the other. Shards share the lock, because
each writes only its own students' records.
"""

from __future__ import annotations

import contextlib
import fcntl
import glob
import os
import shlex
from collections.abc import Callable, Iterator

from ovid_grader.course import class_records, feedback_page, overrides
from ovid_grader.course.transaction import make_folder
from ovid_grader.lab.cases import UsageError

FILE = ".lock"


@contextlib.contextmanager
def held(folder: str, is_shard: bool, note: Callable[[str], None]) -> Iterator[None]:
    """Creates the folder if necessary. A first command that fails leaves none behind."""
    _check_access(folder)
    path, created = os.path.join(folder, FILE), []
    descriptor = None
    while descriptor is None:
        try:
            created += make_folder(folder)
            descriptor = _acquire(path, fcntl.LOCK_SH if is_shard else fcntl.LOCK_EX, note)
        except OSError as error:
            raise UsageError(f"--out {folder}: {error.strerror}") from error
    try:
        yield
    finally:
        if not os.path.isdir(os.path.join(folder, class_records.FOLDER)):
            with contextlib.suppress(OSError):
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)  # Another shard may still need it.
                os.unlink(path)
                for each in created:
                    os.rmdir(each)
        os.close(descriptor)


def _acquire(path: str, kind: int, note: Callable[[str], None]) -> int | None:
    """The locked file, or None if its holder has removed it meanwhile."""
    with contextlib.ExitStack() as stack:
        descriptor = os.open(path, os.O_RDWR | os.O_CREAT, 0o666)
        stack.callback(os.close, descriptor)
        try:
            fcntl.flock(descriptor, kind | fcntl.LOCK_NB)
        except BlockingIOError:
            note(f"another command is grading into {os.path.dirname(path)}; waiting until it has ended")
            fcntl.flock(descriptor, kind)
        except OSError:
            pass  # Some clusters' file systems have no locks.
        if not os.path.exists(path) or not os.path.samestat(os.stat(path), os.fstat(descriptor)):
            return None
        stack.pop_all()
        return descriptor


def _check_access(folder: str) -> None:
    """Raises UsageError if another user has made a part of the folder that this one cannot write."""
    records = class_records.FOLDER
    parts = ("", FILE, feedback_page.FOLDER, overrides.FOLDER, records, f"{records}/*/", f"{records}/*/*/")
    for path in (path for part in parts for path in glob.glob(os.path.join(glob.escape(folder), part))):
        if not os.access(path, os.R_OK | os.W_OK):
            raise UsageError(
                f"nothing was changed, because you may not write to {path}. To share a class with a group, its "
                f"owner runs `chmod -R g+rwX {shlex.quote(folder)}`, and everyone uses `umask 007`"
            )
