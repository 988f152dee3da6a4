"""Keeps the copies of large folders, such as node_modules, from one round of `--watch` to the next.

No run changes the tree from which its sandbox starts. So a folder of an old tree can move into the next one, if its
files still have the names, sizes, modes and times of the originals.
"""

from __future__ import annotations

import contextlib
import os
import stat
from collections.abc import Iterable
from dataclasses import dataclass
from urllib.parse import quote, unquote_to_bytes

from ovid_grader.sandbox.work_folder import remove_tree


@dataclass(frozen=True)
class Spares:
    """The folders of one kind of tree. Names are relative to the tree."""

    path: str  # on the trees' file system

    def keep(self, tree: str, names: Iterable[str]) -> None:
        """Takes some folders out of a tree that is about to be removed."""
        remove_tree(self.path)
        os.makedirs(self.path)
        for name in names:
            # A folder that cannot be moved is only copied again.
            with contextlib.suppress(OSError):
                os.rename(os.path.join(tree, name), self._path_of(name))

    def unchanged(self, source: str) -> list[str]:
        """The folders that need not be copied from `source`."""
        names = (
            [os.fsdecode(unquote_to_bytes(it)) for it in os.listdir(self.path)]
            if os.path.isdir(self.path)
            else []
        )
        real = os.path.realpath(source)
        # A link on the way may lead out of the submission.
        own = (
            name for name in names if os.path.realpath(os.path.join(source, name)) == os.path.join(real, name)
        )
        return [name for name in own if _is_copy(os.path.join(source, name), self._path_of(name))]

    def add_to(self, tree: str, names: list[str]) -> None:
        """Completes a copy that has left these folders out."""
        for name in names:
            os.rename(self._path_of(name), os.path.join(tree, name))

    def _path_of(self, name: str) -> str:
        return os.path.join(self.path, quote(os.fsencode(name), safe=""))


def _is_copy(original: str, copy: str) -> bool:
    waiting = [""]
    try:
        while waiting:
            name = waiting.pop()
            listing = _listing(os.path.join(original, name))
            if listing != _listing(os.path.join(copy, name)):
                return False
            waiting += [os.path.join(name, inner) for inner, facts in listing.items() if facts is None]
    except OSError:
        return False
    return True


def _listing(folder: str) -> dict[str, object]:
    """What a copy keeps of each entry, or None for a folder."""
    with os.scandir(folder) as entries:
        return {
            entry.name: None if entry.is_dir(follow_symlinks=False) else _facts(entry) for entry in entries
        }


def _facts(entry: os.DirEntry[str]) -> object:
    if entry.is_symlink():
        return os.readlink(entry.path)
    found = entry.stat()
    return found.st_size, found.st_mtime_ns, stat.S_IMODE(found.st_mode) & 0o777 | 0o600
