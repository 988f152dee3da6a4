"""The files that a lab brings, such as its suite or an adapter. They replace an upload's files of the same names."""

from __future__ import annotations

import hashlib
import re
from collections.abc import Iterable, Iterator
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import in_utf8, printable

HIDDEN = "hidden"
# No pattern and no link selects these parts of a lab.
PRIVATE = (
    "lab.json",
    "points.json",
    "points.toml",
    HIDDEN,
    "solution",
    "reference",
    "wrong",
    "variants",
    "starters",
    ".git",
)
SKIPPED = (".git", "__pycache__", ".pytest_cache", ".DS_Store", "ovid-runs")
# Linux cannot start such a script, and the student would be blamed.
SCRIPT_FROM_WINDOWS = re.compile(rb"\xef\xbb\xbf#! ?/|#! ?/[^\n]*\r\n")


class File(NamedTuple):
    """The contents of a file."""

    data: bytes
    is_executable: bool = False

    @property
    def mode(self) -> int:
        """The permissions of a copy."""
        return 0o755 if self.is_executable else 0o644

    @property
    def text(self) -> str:
        """The contents, for searching."""
        return in_utf8(self.data).decode("utf-8", "replace")


Files = dict[str, File]  # by relative path


def read(home: Path, patterns: Iterable[str]) -> Files:
    """The files and folders that match the patterns, or a UsageError."""
    files: Files = {}
    private = [(home / name).resolve() for name in PRIVATE]
    for pattern in patterns:
        try:
            if not is_inside(pattern):
                raise ValueError("it must be a path inside the lab's folder")
            paths = [path for match in sorted(home.glob(pattern)) for path in _walk(match, private)]
            if not paths:
                raise ValueError(f"it matches no file outside of {', '.join(PRIVATE)}")
            files.update({path.relative_to(home).as_posix(): _read(path, home) for path in paths})
        except (OSError, ValueError) as error:
            raise UsageError(printable(f"{home}: cannot take the files {pattern!r}: {error}")) from error
    return files


def is_inside(name: str) -> bool:
    """Whether a path leads to something below the folder that it starts in."""
    path = PurePosixPath(name)
    return bool(path.parts) and not path.is_absolute() and ".." not in path.parts


def digests(files: Files) -> dict[str, str]:
    """A hash of each file, for the records of a class."""
    return {name: hashlib.sha256(file.data).hexdigest() for name, file in sorted(files.items())}


def _walk(path: Path, private: list[Path]) -> Iterator[Path]:
    real = path.resolve()
    if path.name in SKIPPED or any(map(real.is_relative_to, private)):
        return
    if path.is_file():
        yield path
    elif any(real == parent.resolve() for parent in path.parents):
        raise ValueError(f"{path} is a link to a folder that contains it")
    else:
        for child in sorted(path.iterdir()):
            yield from _walk(child, private)


def _read(path: Path, home: Path) -> File:
    data = path.read_bytes()
    # Further down, a file may belong to a dependency with checksums.
    if path.parent == home and SCRIPT_FROM_WINDOWS.match(data):
        data = in_utf8(data).replace(b"\r\n", b"\n")
    if path == home / "build" and data.startswith(b"#!"):
        data = data.replace("\u00a0".encode(), b" ")
    # Archives often lose the executable bit.
    return File(data, data.startswith((b"#!", b"\x7fELF")) or bool(path.stat().st_mode & 0o100))
