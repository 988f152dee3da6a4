"""Helps a teacher to find copies in a class: of the lab's solutions, and with `--unpack` of each other."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

from ovid_grader.commands import handout_contents
from ovid_grader.commands.lab_choice import is_included
from ovid_grader.course.class_entries import Entry, Intake
from ovid_grader.intake.similarity import Solutions
from ovid_grader.lab.cases import UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.report.progress import Progress
from ovid_master import CHECKOUT


def solutions_of(lab: GradedLab) -> Solutions:
    """The solutions that students may have found."""
    return Solutions(_folders(lab), handout_contents.starter_code(lab))


def unpack(entries: list[Entry], intake: Intake, lab: GradedLab, folder: str, progress: Progress) -> str:
    """Writes each upload as it would be graded, and the solutions. Returns what to tell the teacher."""
    # A checker would report the members of a group as copies of each other.
    uploads = {
        tuple(each.attempt.paths): each for each in entries[::-1] if each.attempt and each.submission_hash
    }
    try:
        os.makedirs(folder, 0o700, exist_ok=True)
        if os.listdir(folder):
            raise UsageError(f"--unpack {folder}: the folder is not empty; choose another one")
        for number, entry in enumerate(uploads.values(), 1):
            assert entry.attempt is not None
            progress.show(f"writing {number} of {len(uploads)} uploads")
            with intake.unpacked(entry.attempt) as prepared:
                shutil.copytree(prepared.folder, Path(folder, entry.student.key), symlinks=True)
        # No student's key has an underscore.
        for name, path in _folders(lab).items():
            shutil.copytree(path, Path(folder, "_" + name.replace("/", "-")))
    except OSError as error:
        raise UsageError(f"--unpack {folder}: {error.strerror or error}") from error
    return f"wrote {len(uploads)} uploads and the lab's solutions to {folder}"


def _folders(lab: GradedLab) -> dict[str, Path]:
    found = {name: Path(lab.home(), name) for name in ("solution", "reference")}
    if is_included(lab):
        others = sorted(Path(CHECKOUT).glob(f"tests/python/solutions/*/{lab.name()}"))
        others += [Path(CHECKOUT, "examples/submissions/correct")] * (lab.folder is None)
        found |= {str(path.relative_to(CHECKOUT)): path for path in others}
    return {name: path for name, path in found.items() if path.is_dir()}
