"""Recognises a handout, the folder that `ovid lab init` writes for students, and says which lab it belongs to.

A student can edit everything in a handout. The grader's lab_choice.py decides how far to rely on it.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass, field
from pathlib import Path

from ovid_master import VERSION
from ovid_master.script import labs
from ovid_master.script.lab_file import LabMistake
from ovid_master.system.text import plain, printable

FILE = "handout.json"
FORMAT = 1
ASSIGNMENT, TESTS = "ASSIGNMENT.md", "tests"
# The public part of a teacher's own lab.
LAB_FOLDER = "ovid-lab"
INCLUDED_NAME = re.compile(r"[a-z][a-z0-9-]*")
RUNTIME_VERSION = re.compile(r"[0-9]{1,4}(\.[0-9]{1,4})?")
HEAD_BYTES = 4096


@dataclass(frozen=True)
class Handout:
    """A handout, or a submission that began as one."""

    folder: Path
    lab: str
    is_own: bool = False  # whether the lab is a teacher's own, and described in LAB_FOLDER
    version: str = ""  # of the ovid that wrote it; empty if that did not say
    # The course's version of the starter's language, such as {"go": "1.22"}. Earlier versions ignore this key.
    runtimes: dict[str, str] = field(default_factory=dict)

    def lab_argument(self) -> str:
        """The value of `--lab` that selects the lab."""
        return str((self.folder / LAB_FOLDER).absolute()) if self.is_own else self.lab


def contents(lab: str, is_own: bool, runtimes: dict[str, str]) -> bytes:
    """The contents of FILE."""
    entries = {"format": FORMAT, "lab": lab, "own": is_own, "version": VERSION, "runtimes": runtimes}
    return (json.dumps(entries) + "\n").encode()


def find(folder: Path) -> Handout | None:
    """The handout in a folder, None if there is none, or a LabMistake."""
    path = folder / FILE
    if not path.is_file():
        return _by_title(folder)
    remedy = "restore it from the handout, or name the lab with --lab"
    try:
        entries = json.loads(_head(path))
        if entries["format"] != FORMAT:
            raise LabMistake(printable(f"{path} was written by a later version of ovid; update ovid"))
        lab, is_own = entries["lab"], entries["own"]
        version = printable(str(entries.get("version", "")))
    except (OSError, ValueError, LookupError, TypeError, RecursionError) as error:
        raise LabMistake(printable(f"{path} is damaged; {remedy}")) from error
    # The name of an included lab must not be a path.
    if not isinstance(lab, str) or not (is_own is True or INCLUDED_NAME.fullmatch(lab)):
        raise LabMistake(printable(f"{path} names no lab; {remedy}"))
    return Handout(folder, lab, is_own is True, version, _runtimes(entries.get("runtimes")))


def _runtimes(entry: object) -> dict[str, str]:
    """They only lead to a note, so an entry that is not understood must not stop a grade."""
    pairs = entry.items() if isinstance(entry, dict) else ()
    return {name: text for name, text in pairs if isinstance(text, str) and RUNTIME_VERSION.fullmatch(text)}


def _by_title(folder: Path) -> Handout | None:
    """Earlier versions wrote no FILE, but copied the lab's README.md to ASSIGNMENT."""
    try:
        if not (folder / ASSIGNMENT).is_file():
            return None
        title = _head(folder / ASSIGNMENT).splitlines()[:1]
    except OSError:
        return None
    for path in sorted(labs.FOLDER.glob("*/README.md")):
        if _head(path).splitlines()[:1] == title:
            return Handout(folder, path.parent.name)
    return None


def _head(path: Path) -> str:
    with path.open("rb") as file:
        return plain(file.read(HEAD_BYTES))
