"""Finds out whether an upload has passed a test only by ending it with status 0.

Where the lab's program loads the upload, the status does not say which of them has ended the process. So the test runs
again with a copy of the upload in which every call of `exit` gives another status. If the test's command then ends with
exactly that status, the call was the upload's. Any other outcome leaves the pass alone.

Where a test only runs the upload's own program, the status is the whole check. A silent run is then undecided.
"""

from __future__ import annotations

import os
import re
import threading
from collections.abc import Callable, Iterator
from dataclasses import replace
from itertools import islice
from pathlib import Path
from typing import NamedTuple

from ovid_grader.judge.findings import INVALID, Blame, Finding
from ovid_grader.judge.submission import BuildFailed, Submission
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab import evidence
from ovid_grader.lab.lab_files import File, Files
from ovid_grader.lab.system_lab import SystemCase, SystemLab
from ovid_master.system.text import printable

Runner = Callable[[SystemCase], Attempt]

# No shell, runner or signal gives this status.
STATUS = 86
# As `ovid test` describes the end of a command.
ENDING = re.compile(rf"\bgave exit status {STATUS}\b")
FILES_MAX, FILE_BYTES_MAX = 2000, 1 << 20
# A sum keeps every variable in use, which Go and `-Werror` demand.
CALL = re.compile(
    rb"(?<![\w$])((?:_?[eE]xit(?:Process)?|exit!|quick_exit|halt|quit|SystemExit) *\( *)"
    rb"(?![1-9]|f?[\"']|-[1-9]|EXIT_FAILURE|(?:int|void)\b)(None *(?=\))|(?=\)))?"
)
# Shells and Ruby need no parentheses, and Python needs none to raise.
COMMAND = re.compile(rb"(?m)((?:^|[;&|{]|\b(?:then|else|do)\b)[ \t]*exit!?)(?: +0)?(?=[ \t]*(?:$|[;#&|}]))")
RAISE = re.compile(rb"\braise SystemExit\b(?! *\()")


def with_other_status(source: bytes) -> bytes:
    """The code of any language, in which each exit that may give 0 gives `STATUS`."""
    status = str(STATUS).encode()
    source = CALL.sub(lambda call: call[1] + status + (b" + " if call[2] is None else b""), source)
    source = COMMAND.sub(lambda command: command[1] + b" " + status, source)
    return RAISE.sub(b"raise SystemExit(" + status + b")", source)


class _Copy(NamedTuple):
    edited: list[str]
    run: Runner


class EarlyExits:
    """The experiments on one submission. It is built again only if it has a call that may exit with 0."""

    def __init__(
        self, lab: SystemLab, submission: Submission, runner_of: Callable[[Submission], Runner]
    ) -> None:
        self._lab, self._submission, self._runner_of = lab, submission, runner_of
        self._lock = threading.Lock()
        self._copies: dict[tuple[str, ...], _Copy | None] = {}  # by the endings of their language

    def check(self, case: SystemCase, passed: Attempt, has_printed: bool) -> Attempt:
        """The attempt that counts for a test that has passed."""
        lab = self._lab
        system, files = lab.outline_of(case), lab.files | lab.hidden_files
        if (
            not lab.is_shared
            or system.has_servers()
            or not evidence.has_only_status(case.test, system, files)
        ):
            return passed
        command = system.cases[case.test] if case.test else system.test.get("once", "")
        if not has_printed and (program := evidence.own_program(command, files)):
            why = (
                f"{program} has printed nothing, and the test has no check of its own, so an empty program would "
                "pass too. The lab can require a line with `pass`, or accept the status alone with `pass = ''`"
            )
            return replace(passed, correct=False, credit=0.0, undecided=printable(why))
        endings = evidence.endings_inside(command, files)
        with self._lock:
            if endings not in self._copies:
                self._copies[endings] = self._build(endings) if endings else None
        if (copy := self._copies[endings]) is None:
            return passed
        other = copy.run(case)
        other.drop_traces()
        if other.interrupted:
            return replace(other, traces=passed.traces)
        if other.correct or not ENDING.search(other.came):
            return passed
        text = printable(
            f"a call of exit in {' or '.join(copy.edited)} ended the test's program with status 0 before its "
            "checks were done. Return to the caller instead"
        )
        findings = [Finding(INVALID, text, Blame.SUBMISSION)]
        return replace(passed, correct=False, credit=0.0, findings=findings, came=text, is_unsafe=True)

    def _build(self, endings: tuple[str, ...]) -> _Copy | None:
        submission, files = self._submission, self._lab.files | self._lab.hidden_files
        sources = dict(_sources(Path(submission.folder), endings, files))
        loaded = evidence.loaded(sources, files, self._lab.commands())
        every = {name: file._replace(data=with_other_status(file.data)) for name, file in loaded.items()}
        edited = {name: file for name, file in every.items() if file != sources[name]}
        if not edited:
            return None
        try:
            other = submission.resources.enter_context(submission.rebuilt(submission.supplied, edited))
        except BuildFailed:
            return None  # What looked like a call was something else.
        other.path = submission.path
        return _Copy([*edited], self._runner_of(other))


def _sources(folder: Path, endings: tuple[str, ...], of_lab: Files) -> Iterator[tuple[str, File]]:
    paths = (path for path in folder.rglob("*") if path.name.endswith(endings) and not path.is_symlink())
    for path in sorted(islice(paths, FILES_MAX)):
        name = str(path.relative_to(folder))
        if name not in of_lab and path.is_file() and path.stat().st_size <= FILE_BYTES_MAX:
            yield name, File(path.read_bytes(), os.access(path, os.X_OK))
