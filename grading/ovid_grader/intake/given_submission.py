"""Finds the submission in what --submission names: a folder, a lab's patch, an archive, or part of an export."""

from __future__ import annotations

import contextlib
import os
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from ovid_grader.intake import archives, scripts, uploads
from ovid_grader.intake.students import PLAIN, Attempt
from ovid_grader.lab import patches
from ovid_grader.lab.cases import UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.sandbox.work_folder import WorkFolder

# A student may upload the same work twice. This many copies, or archives side by side, suggest a class.
CLASS_SIZE_MIN = 3


@dataclass(frozen=True)
class Given:
    """The folder to grade. A `problem` counts as a failed build, so that the reports show it to the student."""

    folder: str
    notes: list[str] = field(default_factory=list)
    problem: str | None = None
    patch: str | None = None  # from which the folder was made
    is_copy: bool = False  # whether the folder is temporary


@contextlib.contextmanager
def opened(path: str, programs: list[str]) -> Iterator[Given]:
    """A folder that has the scripts is graded where it is. Anything else is unpacked to a temporary folder."""
    if patch := patches.find(path):
        with contextlib.closing(WorkFolder()) as work:
            copy = Path(work.path, "patched", Path(patch).stem)
            patches.read(patch).write(copy)
            yield Given(str(copy), patch=patch, is_copy=True)
        return
    folder = None if os.path.isfile(path) else find_submission(path)
    names = [*scripts.SCRIPTS, *uploads.signs(programs)]
    if folder is not None and any(os.path.isfile(os.path.join(folder, name)) for name in names):
        yield Given(folder)
        return
    # The readers of exports and rosters would slow down the start of every grade.
    from ovid_grader.intake import class_export

    system, entries = class_export.outline(path)
    if folder is not None and system == PLAIN and not uploads.may_hold_submission(folder, programs):
        yield Given(folder)  # The build names what is missing.
        return
    with contextlib.closing(WorkFolder()) as work:
        attempt = Attempt(path, [path]) if system == PLAIN else _only_attempt(path, system, work.path)
        yield _prepared(path, attempt, programs, entries, work.path)


def _only_attempt(path: str, system: str, work: str) -> Attempt:
    from ovid_grader.intake import class_export

    unpacked = os.path.join(work, "export")
    os.mkdir(unpacked)
    students = class_export.read(path, unpacked).students
    # The members of a group share their files.
    attempts = {tuple(each.attempts[-1].paths): each.attempts[-1] for each in students if each.attempts}
    if len(attempts) != 1:
        raise UsageError(f"{path} is a {system} export of {len(students)} students; grade it with --class")
    return attempts.popitem()[1]


def _prepared(path: str, attempt: Attempt, programs: list[str], entries: list[str], work: str) -> Given:
    # Failures are saved under this name.
    name = archives.SUFFIX.sub("", os.path.basename(os.path.abspath(path)))[:100].strip(".") or "submission"
    target = os.path.join(work, "upload")
    try:
        prepared = uploads.prepare(attempt, target, programs, name)
    except uploads.Unusable as error:
        os.makedirs(os.path.join(target, name))
        packed = [entry for entry in entries if archives.SUFFIX.search(entry)]
        may_be_class = isinstance(error, uploads.Ambiguous) or len(packed) >= CLASS_SIZE_MIN
        hint = "\n(To grade a whole class, use --class.)" if may_be_class else ""
        return Given(os.path.join(target, name), problem=f"the submission cannot be graded: {error}{hint}")
    if prepared.copies >= CLASS_SIZE_MIN:
        raise UsageError(
            f"{path} holds {prepared.copies} submissions; name one, or grade them all with --class"
        )
    return Given(prepared.folder, prepared.notes, is_copy=True)


def markers(lab: GradedLab) -> list[str]:
    """The `programs` by which `uploads.prepare` finds a submission of a lab."""
    is_compiled = scripts.BUILD in lab.files and bool(lab.programs) and not lab.sources
    return lab.required() + [uploads.BUILT] * is_compiled


def find_submission(folder: str) -> str:
    """The folder with the three scripts: the one given, or the only one in it, as archives often have it."""
    if not os.path.isdir(folder):
        raise UsageError(
            f"{folder}: no such folder or archive (a submission is a folder with build, process and stopall)"
        )
    if not _has_scripts(folder):
        inner = [
            entry.path
            for entry in os.scandir(folder)
            if entry.is_dir(follow_symlinks=False) and not entry.name.startswith((".", "__"))
        ]
        if len(inner) == 1 and _has_scripts(inner[0]):
            return inner[0]
    return folder


def _has_scripts(folder: str) -> bool:
    """Whether this is the submission itself; `process` may still have to be built."""
    return any(os.path.isfile(os.path.join(folder, name)) for name in scripts.SCRIPTS)
