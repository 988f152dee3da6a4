"""Packs the feedback pages for the bulk upload of Canvas or Moodle, which find the student by the file's name.

The sources are `infer_comment_context_from_filename` in Canvas's assignment model, and Moodle's
mod/assign/feedback/file/importziplib.php.
"""

from __future__ import annotations

import gzip
import io
import os
import re
import tarfile
import zipfile
from pathlib import Path

from ovid_grader.course import feedback_page
from ovid_grader.course.class_grades import NO_SUBMISSION, NOT_GRADED, UNDECIDED, UNMARKED, Grade
from ovid_grader.course.transaction import Transaction
from ovid_grader.intake.export_formats import PATTERNS
from ovid_grader.intake.students import CANVAS, MOODLE, Student
from ovid_master.system.text import printable

FILE, PAGE = "feedback.zip", "feedback.html"


def write(results: str, grades: list[Grade], system: str, files: Transaction) -> bool:
    """Packs the pages of finished students from a results folder. Returns whether there were any."""
    pages = {
        name: Path(files.source(os.path.join(results, feedback_page.path(grade))))
        for grade in grades
        if grade.status not in (NO_SUBMISSION, NOT_GRADED, UNDECIDED, UNMARKED)
        if (name := _canvas_name(grade.entry.student) if system == CANVAS else _moodle_name(grade))
    }
    path = os.path.join(results, FILE)
    if not pages:
        files.remove(path)
        return False
    # The pages of a class may not fit in memory together.
    with files.opened(path) as file, zipfile.ZipFile(file, "w") as archive:
        for name, page in pages.items():
            _add(archive, name, _in_format_of(name, page.read_bytes()))
    return True


def _canvas_name(student: Student) -> str | None:
    """The name of one of the student's uploads, since Canvas needs the upload's id as well as the student's."""
    names = [os.path.basename(path) for attempt in student.attempts[-1:] for path in attempt.paths]
    uploads = [name for name in names if (match := PATTERNS[CANVAS].fullmatch(name)) and match["upload"]]
    # The members of a group share an upload, and Canvas has one place for its feedback.
    uploads = [name for name in uploads if student.ids.get("ID", "") in ("", *name.split("_"))]
    name = max(uploads, key=lambda name: name.lower().endswith((".zip", ".tar.gz", ".tgz")), default=None)
    # Canvas ignores a file if the last part of its name begins with "link".
    return name and re.sub(r"_(?=link[^_]*$)", "_feedback-", printable(name).replace("\\", "-"))


def _moodle_name(grade: Grade) -> str | None:
    """Moodle expects the participant's number after the first underscore, and ignores hidden files."""
    student = grade.entry.student
    # Only the worksheet shows that a number is a participant's and not a group's.
    if student.gradebook != MOODLE or not student.roster_lines:
        return None
    name = re.sub(r"[_/\\]", " ", student.name).lstrip(".~ ")
    return f"{name}_{student.ids['Identifier'].split()[-1]}_assignsubmission_file_{PAGE}"


def _add(archive: zipfile.ZipFile, name: str, data: bytes) -> None:
    """Adds a file with a fixed time, so that the same pages give the same bytes."""
    member = zipfile.ZipInfo(name)
    member.external_attr = 0o600 << 16
    archive.writestr(member, data, zipfile.ZIP_DEFLATED)


def _in_format_of(name: str, page: bytes) -> bytes:
    """Canvas shows the file under the name of the student's upload, so a lab.zip must open as a zip file."""
    output = io.BytesIO()
    if name.lower().endswith(".zip"):
        with zipfile.ZipFile(output, "w") as archive:
            _add(archive, PAGE, page)
    elif name.lower().endswith((".tar.gz", ".tgz")):
        with (
            gzip.GzipFile(fileobj=output, mode="wb", mtime=0) as packed,
            tarfile.open(fileobj=packed, mode="w") as tar,
        ):
            member = tarfile.TarInfo(PAGE)
            member.size = len(page)
            tar.addfile(member, io.BytesIO(page))
    return output.getvalue() or page
