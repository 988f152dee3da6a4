"""Recognises source code that was copied from a known solution.

A file is reduced to its fingerprints: the runs of RUN_TOKENS tokens, without comments and layout, and with all
names, strings and numbers alike. Renaming and reformatting therefore change nothing, but rewriting does.
"""

from __future__ import annotations

import mmap
import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path

from ovid_grader.intake import scripts
from ovid_master.system.text import plain, printable

RUN_TOKENS = 24
# The share of a solution's file that makes an upload a copy.
COPIED_SHARE_MIN = 0.5
# Correct solutions share their start scripts and small helpers, so a file counts only if it has this many
# fingerprints, and this share of its solution's.
FINGERPRINTS_MIN, FILE_SHARE_MIN = 24, 0.15
UPLOAD_BYTES_MAX = 8 << 20
TOKEN = re.compile(
    r'''(?P<skip>"""[\s\S]*?(?:"""|\Z)|/\*[\s\S]*?(?:\*/|\Z)|(?:#|//).*)'''
    r"""|(?P<text>"(?:\\.|[^"\\\n])*"?|'(?:\\.|[^'\\\n])*'?)|(?P<word>\w+)|\S"""
)
KEYWORDS = re.compile(r"if|elif|else|for|while|in|not|and|or|return|def|func|fn|class|try|with|switch|case")
# Each ovid that has a solution has one of these paths in its panic messages, depending on its version. They are
# in pieces, because every ovid embeds this file.
OVID_MARKS = [
    b"/".join([folder, b"server", b"src", b"chatroom"]) for folder in (b"crates", b"crates/services")
]


class Solutions:
    """The known solutions of one lab."""

    def __init__(self, folders: dict[str, Path], given: Iterable[bytes]) -> None:
        """`folders` are by name. `given` is the starter code, which everybody may use."""
        common: set[int] = set().union(*map(_fingerprints, given))
        self._files: dict[str, set[int]] = {}
        for name, folder in folders.items():
            files = {path: _fingerprints(scripts.head(str(path))) - common for path in _files(folder)}
            least = max(FINGERPRINTS_MIN, FILE_SHARE_MIN * sum(map(len, files.values())))
            for path, found in files.items():
                if len(found) >= least:
                    self._files[f"{name}/{path.relative_to(folder)}"] = found

    def copied_in(self, folder: str) -> str:
        """What a submission has of these solutions, for the teacher; empty if it is no copy."""
        suffixes = {"", *(Path(name).suffix for name in self._files)}
        found: set[int] = set()
        room = UPLOAD_BYTES_MAX
        # The outer files come first, because libraries are further down.
        for path in sorted(_files(Path(folder)), key=lambda path: len(path.parts)):
            data = scripts.head(str(path))
            if data.startswith(scripts.ELF_MARK) and _is_ovid(path):
                return printable(f"contains the program ovid as {path.relative_to(folder)}")
            if room > 0 and path.suffix in suffixes:
                found |= _fingerprints(data)
                room -= len(data)
        shares = {name: len(wanted & found) / len(wanted) for name, wanted in self._files.items()}
        copied = [
            f"{100 * share:.0f} % of {name}" for name, share in shares.items() if share >= COPIED_SHARE_MIN
        ]
        return f"contains {', '.join(copied)}" if copied else ""


def _files(folder: Path) -> Iterator[Path]:
    for parent, folders, names in os.walk(folder):
        folders.sort()
        paths = (Path(parent, name) for name in sorted(names))
        yield from (
            path for path in paths if not path.is_symlink() and path.is_file() and os.access(path, os.R_OK)
        )


def _fingerprints(data: bytes) -> set[int]:
    text = plain(data)
    tokens = [
        each[0] if not each.lastgroup or KEYWORDS.fullmatch(each[0]) else each.lastgroup
        for each in TOKEN.finditer("" if "\0" in text else text)
        if each.lastgroup != "skip"
    ]
    return {hash(tuple(tokens[start : start + RUN_TOKENS])) for start in range(len(tokens) - RUN_TOKENS + 1)}


def _is_ovid(path: Path) -> bool:
    with path.open("rb") as file, mmap.mmap(file.fileno(), 0, access=mmap.ACCESS_READ) as data:
        return any(data.find(mark) >= 0 for mark in OVID_MARKS)
