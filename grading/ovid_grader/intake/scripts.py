"""The scripts of a submission: where they are, whether they can start here, and what is odd about them.

The kernel answers every mistake in a first line with "no such file", and a shell answers carriage returns with riddles,
so the cause is looked for here, and named.
"""

from __future__ import annotations

import os
import re
import shutil
import stat
from collections.abc import Iterator

from ovid_master.system.text import MARKS, in_utf8, mark_of

BUILD, PROCESS, STOPALL = "build", "process", "stopall"
SCRIPTS = (BUILD, PROCESS, STOPALL)
BYTES_MAX = 1 << 20
FIRST_LINE_BYTES_MAX = 1024
NAMES_SHOWN = 5
ELF_MARK = b"\x7fELF"
# Not Rust's #![attribute].
INTERPRETER_LINE = re.compile(rb"#!(?!\[)")
SHELLS = ("sh", "ash", "bash", "dash", "ksh", "zsh")
# What a shell says of a program that it does not find.
NOT_FOUND = re.compile(r"([\w.+-]+): (?:command )?not found")
FOREIGN_PROGRAMS = {b"MZ": "Windows", b"\xcf\xfa\xed\xfe": "macOS", b"\xca\xfe\xba\xbe": "macOS"}


def locate(tree: str, folder: str, name: str) -> str | None:
    """The file behind a script of `tree`, which appears as `folder` to what runs in it: a link may lead to a neighbour.

    What it finds in `tree` is really there, whatever links the submission has made, and may be changed.
    """
    path = os.path.realpath(os.path.join(tree, name))
    if not is_within(path, tree):
        try:
            path = os.path.realpath(os.path.join(folder, os.readlink(os.path.join(tree, name))))
        except OSError:
            return None
        if is_within(path, folder):
            path = os.path.realpath(os.path.join(tree, os.path.relpath(path, folder)))
            if not is_within(path, tree):
                return None
    return path if os.path.isfile(path) else None


def is_within(path: str, folder: str) -> bool:
    """Whether a real path leads into a folder."""
    return path.startswith(os.path.join(os.path.realpath(folder), ""))


def problem(path: str, tree: str, folder: str, search_path: str) -> str | None:
    """Why a script of `tree`, which appears as `folder`, cannot start with this PATH, if that is certain."""
    data = head(path)
    if mark := mark_of(data):
        if MARKS[mark] != "utf-8":
            return f"it was saved as {MARKS[mark][:6].upper()}; save it as UTF-8"
        return (
            "it begins with a byte order mark, which hides its first line; save it as UTF-8 without one (BOM)"
        )
    for magic, system in FOREIGN_PROGRAMS.items():
        if data.startswith(magic):
            return f"it is a program for {system}; let `build` compile it here"
    if not data.startswith(b"#!"):
        return None
    line = data.split(b"\n", 1)[0]
    if b"\r" in line:
        return "its first line ends in a carriage return (Windows line endings); save it with LF"
    words = os.fsdecode(line[2:]).split()
    if not words:
        return None  # the kernel takes it for a script without such a line
    # The build may have made the interpreter, too.
    interpreter = os.path.relpath(words[0], folder) if is_within(words[0], folder) else words[0]
    if not os.path.exists(os.path.join(tree, interpreter)):
        return f"its #! line names {words[0]}, which does not exist here"
    if os.path.basename(words[0]) != "env":
        return None
    wanted = next((word for word in words[1:] if not word.startswith("-") and "=" not in word), None)
    if wanted is None or "/" in wanted or shutil.which(wanted, path=search_path):
        return None
    text = f"its #! line names {wanted}, which is not installed here"
    if wanted.startswith("python") and wanted != "python3" and shutil.which("python3", path=search_path):
        text += "; use python3"
    return text


def remark(path: str) -> str | None:
    """Invisible characters that may make a script behave differently from how it looks in an editor."""
    data = head(path)
    first = data.split(b"\n", 1)[0]
    words = first[2:].split() if first.startswith(b"#!") else []
    if b"\0" in data or (words and os.path.basename(words[-1]).decode("utf-8", "replace") not in SHELLS):
        return None
    for number, line in enumerate(data.split(b"\n"), 1):
        if line.endswith(b"\r"):
            return (
                f"line {number} ends in a carriage return (Windows line endings), which the shell reads as "
                "part of the last word; save it with LF"
            )
    return None


def calls_ovid(path: str) -> bool:
    """Whether a script seems to start ovid's own server."""
    return re.search(rb"OVID_BIN|\bovid +server\b", head(path)) is not None


def leaves_its_folder(path: str) -> bool:
    """Whether a script seems to use the submission's neighbours."""
    data = head(path)
    return b"../" in data and b"\0" not in data


def unseen_program(output: str) -> str | None:
    """Where the caller has the program that a build did not find."""
    missing = NOT_FOUND.search(output)
    return shutil.which(missing[1]) if missing else None


def repair(folder: str, programs: list[str]) -> list[str]:
    """Convert the scripts in a private copy that were saved on Windows, and return a note if there were any."""
    repaired = []
    for name, path, start in _scripts(folder, programs):
        is_marked = bool(mark_of(start))
        facts = os.stat(path)
        if facts.st_size > BYTES_MAX or not (is_marked or start.partition(b"\n")[0].endswith(b"\r")):
            continue
        data = in_utf8(head(path))
        if b"\0" in data:
            continue  # a program, or a script with a binary payload
        with open(path, "wb") as file:
            file.write(re.sub(rb"(?<!\r)\r+\n", b"\n", data).removesuffix(b"\r"))
        os.utime(path, ns=(facts.st_atime_ns, facts.st_mtime_ns))
        repaired.append(name)
    if not repaired:
        return []
    return [
        f"converted from Windows line endings or encoding for this run: {listed(repaired)} (save as UTF-8 with LF)"
    ]


def restore_helper_modes(folder: str, programs: list[str]) -> None:
    """Make the scripts in a private copy executable, except those that the grader itself starts."""
    for name, path, _ in _scripts(folder, programs):
        if name not in (*SCRIPTS, *programs):
            os.chmod(path, os.stat(path).st_mode | 0o111)


def listed(names: list[str]) -> str:
    """The first few names, for a message."""
    rest = len(names) - NAMES_SHOWN
    return ", ".join(names[:NAMES_SHOWN]) + (f" and {rest} more" if rest > 0 else "")


def head(path: str, size: int = BYTES_MAX) -> bytes:
    """The beginning of a file."""
    with open(path, "rb") as file:
        return file.read(size)


def _scripts(folder: str, programs: list[str]) -> Iterator[tuple[str, str, bytes]]:
    """The name, path and first bytes of each file that is meant to be run. Links are never followed."""
    for parent, folders, files in os.walk(folder):
        folders[:] = sorted(name for name in folders if name != ".git")
        for path in (os.path.join(parent, name) for name in sorted(files)):
            if stat.S_ISREG(os.lstat(path).st_mode):
                name, start = os.path.relpath(path, folder), head(path, FIRST_LINE_BYTES_MAX)
                is_named = name in (*SCRIPTS, *programs) or name.endswith(".sh")
                if is_named or INTERPRETER_LINE.match(in_utf8(start)) or start.startswith(ELF_MARK):
                    yield name, path, start
