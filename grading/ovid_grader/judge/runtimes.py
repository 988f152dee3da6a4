"""Finds out which programs a built submission runs, and their versions.

In virtual time, even a folder on the PATH that is never used can change a run. So the servers get the system's folders,
and of the caller's other folders only those that select a program which the submission's scripts name. The lookup
runs in a sandbox, because a sandbox cannot reach every folder that the caller can.
"""

from __future__ import annotations

import contextlib
import itertools
import os
import re
import shlex
import shutil
from collections.abc import Iterable
from pathlib import Path

from ovid_grader.judge.submission import Submission
from ovid_grader.sandbox import redaction
from ovid_grader.sandbox.order import Limits

SYSTEM_PATH = ["/usr/local/sbin", "/usr/local/bin", "/usr/sbin", "/usr/bin", "/sbin", "/bin"]
# The argument that makes each runtime or compiler print its version.
VERSION_ARGUMENTS = {
    **dict.fromkeys(("python", "python2", "python3", "node", "ruby", "rustc", "cargo"), "--version"),
    **dict.fromkeys(("cc", "gcc", "g++", "clang", "dotnet"), "--version"),
    "java": "-version",
    "go": "version",
}
WORD = re.compile(rb"[A-Za-z][\w.+-]{0,63}")
COMMENT = re.compile(rb"^\s*#(?!!).*", re.MULTILINE)
FILES_MAX, SCRIPT_BYTES_MAX = 2000, 1 << 18
SECONDS_MAX = 60.0


def fix_path(submission: Submission) -> None:
    """Gives the tests a PATH that does not depend on the caller's shell."""
    if "PATH" in submission.kept_environment:
        return
    folders = list(filter(os.path.isabs, submission.variables()["PATH"].split(os.pathsep)))
    installed: set[str] = set()
    for folder in set(folders):
        with contextlib.suppress(OSError):
            installed.update(os.listdir(folder))
    words = installed & {"sh", "env", *_words(submission)}
    # The shim of a version manager may call the manager.
    programs = [_which(word, folders) for word in words if _which(word, folders) != _which(word, SYSTEM_PATH)]
    words |= installed & {word for program in programs if program for word in _words_of(Path(program))}
    if any(_which(word, folders) not in (None, _which(word, SYSTEM_PATH)) for word in words):
        tests = (f"! [ -x {shlex.quote(folder)} ] || echo {number}" for number, folder in enumerate(folders))
        reachable = _ask(submission, tests)
        if reachable is None:
            return
        folders = [folder for number, folder in enumerate(folders) if str(number) in reachable]
    submission.path = os.pathsep.join(narrow(folders, words))


def narrow(folders: list[str], words: Iterable[str]) -> list[str]:
    """The system's folders, after as few of `folders` as make each word find the same program as in `folders`."""
    wanted = {word: program for word in sorted(words) if (program := _which(word, folders))}
    kept: list[str] = []
    while lost := [word for word in wanted if _which(word, [*kept, *SYSTEM_PATH]) != wanted[word]]:
        needed = {*kept, next(folder for folder in folders if _which(lost[0], [folder]))}
        kept = [folder for folder in dict.fromkeys(folders) if folder in needed]
    return [*kept, *SYSTEM_PATH]


def describe(submission: Submission) -> dict[str, str]:
    """The versions of the runtimes that the scripts name, and the variables of the servers."""
    names = sorted(VERSION_ARGUMENTS.keys() & _words(submission))
    lines = [
        f'command -v {name} >/dev/null && echo "{name} $({name} {VERSION_ARGUMENTS[name]} 2>&1 | head -n 1)"'
        for name in names
    ]
    answers = [line.partition(" ") for line in (_ask(submission, lines) if lines else None) or []]
    versions = {name: version[:200] for name, _, version in answers if name in names}
    variables = sorted(submission.variables().items())
    return {**versions, **{f"${name}": redaction.recorded(name, value) for name, value in variables}}


def _ask(submission: Submission, commands: Iterable[str]) -> list[str] | None:
    """The lines that shell commands print in a sandbox; None if it fails."""
    script = "".join(f"{command}\n" for command in commands)
    finished = submission.run_program(Limits(SECONDS_MAX), ["/bin/sh", "-c", f"{script}exit 0"], "")
    return finished.stdout.decode(errors="replace").splitlines() if finished.outcome.status == 0 else None


def _which(word: str, folders: list[str]) -> str | None:
    """Links to the folder are resolved. The program's own are not, since a virtual environment consists of one."""
    found = shutil.which(word, path=os.pathsep.join(folders))
    return found and os.path.join(os.path.realpath(os.path.dirname(found)), word)


def _words(submission: Submission) -> set[str]:
    """The words in the submission's scripts, and in those of the folders that it may run."""
    words = {word.decode() for word in WORD.findall(COMMENT.sub(b"", submission.commands.encode()))}
    for root in map(Path, (submission.built, *submission.shown)):
        scripts = [root / name for name in (*submission.programs, "build", "stopall")]
        words.update(word for script in scripts for word in _words_of(script, is_script=True))
        for path in itertools.islice(root.rglob("*"), FILES_MAX):
            if not any(part.startswith(".") for part in path.relative_to(root).parts):
                words.update(_words_of(path, path.suffix == ".sh"))
    return words


def _words_of(path: Path, is_script: bool = False) -> set[str]:
    with contextlib.suppress(OSError):
        if path.is_file() and not path.is_symlink():
            with path.open("rb") as file:
                text = file.read(SCRIPT_BYTES_MAX) if is_script or file.peek(2).startswith(b"#!") else b""
            if b"\0" not in text:
                return {word.decode() for word in WORD.findall(COMMENT.sub(b"", text))}
    return set()
