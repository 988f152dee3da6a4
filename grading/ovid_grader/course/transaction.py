"""Changes to the files of a class that take effect together.

Each new file is first written under a temporary name, and `commit` only renames. So a command that fails before it
commits, for example on a full disk, leaves the folder as it was. The renames keep the order of the writes, which
decides what remains if the process is killed between two of them.

A file that is a link is written where the link leads. A replaced file keeps its mode, and a new one follows the umask.
"""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
from collections import defaultdict
from collections.abc import Iterator
from pathlib import Path
from typing import BinaryIO

from ovid_grader.judge import waiting
from ovid_grader.lab.cases import UsageError
from ovid_grader.report.report_files import new_file


class Transaction:
    """The changes since the last commit."""

    def __init__(self) -> None:
        self.scratch: str | None = None  # a dry run writes its files to this folder, and commits nothing
        self._staged: dict[str, str | None] = {}  # the temporary file for each path, or None to remove it
        self._new_names: dict[str, set[str]] = defaultdict(set)  # by their folder

    def source(self, path: str) -> str:
        """The file that has the latest contents of `path`."""
        return self._staged.get(os.path.abspath(path)) or path

    def names(self, folder: str) -> set[str]:
        """The names that a folder will have."""
        folder = os.path.abspath(folder)
        try:
            found = set(os.listdir(folder))
        except (FileNotFoundError, NotADirectoryError):
            found = set()
        return found | self._new_names.get(folder, set())

    def write(self, path: str, data: bytes) -> None:
        """Gives a file these contents, unless it has them."""
        with contextlib.suppress(OSError):
            if Path(self.source(path)).read_bytes() == data:
                return
        with self.opened(path) as file:
            file.write(data)

    @contextlib.contextmanager
    def opened(self, path: str) -> Iterator[BinaryIO]:
        """The new file for `path`, for contents that may not fit in memory."""
        path = os.path.abspath(path)
        self._forget(path)
        with _reported(path):
            # A rename cannot leave its file system.
            folder = next(filter(os.path.isdir, Path(os.path.realpath(path)).parents))
            descriptor, temporary = new_file(self.scratch or str(folder), 0o666)
            self._staged[path] = temporary
            self._new_names[os.path.dirname(path)].add(os.path.basename(path))
            with os.fdopen(descriptor, "wb") as file:
                with contextlib.suppress(FileNotFoundError, NotADirectoryError):
                    shutil.copymode(path, temporary)
                yield file
                file.flush()
                os.fsync(descriptor)

    def remove(self, path: str) -> None:
        """Removes a file, if it exists."""
        self._forget(os.path.abspath(path))
        self._staged[os.path.abspath(path)] = None

    def postpone(self, paths: list[str]) -> None:
        """Commits these files after all that have been written so far."""
        for path in filter(self._staged.__contains__, map(os.path.abspath, paths)):
            self._staged[path] = self._staged.pop(path)

    def commit(self) -> None:
        """Makes all changes. A signal waits until they are made."""
        if self.scratch is not None:
            return
        with waiting.deferred_signals():
            for path, temporary in list(self._staged.items()):
                with _reported(path):
                    if temporary is None:
                        Path(path).unlink(missing_ok=True)
                    else:
                        make_folder(os.path.dirname(path))
                        os.replace(temporary, os.path.realpath(path))
                del self._staged[path]

    def discard(self) -> None:
        """Drops the changes since the last commit."""
        for path in list(self._staged):
            self._forget(path)

    def _forget(self, path: str) -> None:
        self._new_names[os.path.dirname(path)].discard(os.path.basename(path))
        if temporary := self._staged.pop(path, None):
            Path(temporary).unlink(missing_ok=True)


def make_folder(path: str) -> list[str]:
    """Creates a folder and its parents, and returns those that were missing, the innermost first.

    Grades are private, so only the owner can enter it. But inside a folder that a group shares, the umask decides what
    that group may do.
    """
    if os.path.isdir(path):
        return []
    parent = os.path.dirname(os.path.abspath(path))
    created = make_folder(parent)
    is_shared = os.stat(parent).st_mode & (stat.S_IWGRP | stat.S_ISVTX) == stat.S_IWGRP
    Path(path).mkdir(0o770 if is_shared else 0o700, exist_ok=True)
    return [path, *created]


@contextlib.contextmanager
def _reported(path: str) -> Iterator[None]:
    try:
        yield
    except OSError as error:
        raise UsageError(f"cannot write {path}: {error.strerror}") from error
