"""Reads the export of a class: a zip file, a tar file or a folder with every student's uploads.

Every entry ends up in a student's attempt or in `unassigned`. Each student's entries are unpacked within that
student's own limits, so one bad upload cannot stop the class.
"""

from __future__ import annotations

import errno
import os
import re
import shutil
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from ovid_grader.intake import (
    archives,
    class_roster,
    export_formats,
    group_uploads,
    named_groups,
    outputs,
    roster_file,
    scripts,
)
from ovid_grader.intake.archives import Member, Unusable
from ovid_grader.intake.export_formats import Listing
from ovid_grader.intake.roster_file import Roster
from ovid_grader.intake.students import BRIGHTSPACE, GITHUB, MOODLE, Attempt, Student
from ovid_grader.intake.unpacking import DEPTH_MAX, MIB, Budget, Unpacker
from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import printable

__all__ = ["COMMIT_TIMES", "Attempt", "Export", "Student", "check_not_full", "outline", "read"]

EXPORT_BYTES_MAX = 16_384 * MIB
EXPORT_FILES_MAX = 1_000_000
BLOCK_BYTES = 4096
MORE_SPACE = "free some space, or set TMPDIR to a folder on a larger disk"
COMMIT_TIMES = "the submission times in this export are commit dates, which students can set to any time"
# "Red Panda_7_assignsubmission_file" is the folder of participant 7 or of group 7, and nothing says which.
NO_WORKSHEET = (
    "Moodle's export does not say whether its numbers are those of students or of groups, so an import could "
    "give grades to the wrong students. Download the assignment's grading worksheet, and pass it with --roster"
)
# A folder with one of these files is a submission.
SUBMISSION_FILES = {*scripts.SCRIPTS, "node", "server", "client"}


@dataclass(frozen=True)
class Export:
    """A class."""

    system: str
    students: list[Student]  # sorted by key
    unassigned: list[tuple[str, str]]  # the files that belong to no student, each with the cause
    roster: Roster | None = None  # the teacher's file, in which the scores are filled in
    has_commit_times: bool = False  # whether the submission times are commit dates, which students can set
    why_no_gradebook: str = ""  # with the remedy; empty if a gradebook may be written
    has_repositories: bool = False  # whether every upload is a Git clone


def read(
    path: str,
    work: str,
    roster: str | None = None,
    column: str | None = None,
    sheet: str | None = None,
    groups: str | None = None,
    required: Sequence[str] = (),
) -> Export:
    """Read an export, or raise UsageError. `path` is only read; archives are unpacked into the empty folder `work`.

    `sheet`, or else the title `column`, selects one of a workbook's sheets. `groups` is the file of --groups.
    `required` are the lab's paths in a submission.
    """
    rows = given = roster_file.read(roster, column, sheet) if roster is not None else None
    if rows is not None and groups is not None:
        rows = named_groups.assign(rows, groups)
    if not os.path.exists(path):
        raise UsageError(f"{path}: no such file or folder")
    try:
        listing = (
            _list_folder(os.path.abspath(path), required)
            if os.path.isdir(path)
            else _unpack(path, work, required)
        )
        if any(os.path.isfile(listing.paths.get(name, "")) for name in SUBMISSION_FILES):
            raise UsageError(f"{path} is one submission, not a class; grade it with --submission")
        system, students = export_formats.students_in(listing)
    except (Unusable, OSError) as error:
        check_not_full(error, work)
        raise UsageError(f"{path}: {error}") from error
    if not students:
        raise UsageError(
            f"{path}: no submissions found. Pass the download of Canvas, Moodle, Gradescope, Blackboard, "
            "Brightspace or GitHub Classroom, or a folder with one folder or archive per student"
        )
    if rows is None and system == GITHUB and export_formats.CLASSROOM_50_SCORES in listing.paths:
        rows = roster_file.read(listing.paths[export_formats.CLASSROOM_50_SCORES])
    if rows is not None:
        students = class_roster.apply(rows, students, system)
    for key, count in Counter(student.key for student in students).items():
        if count > 1:
            raise UsageError(f"{path}: {count} students are named {key}; does it mix several assignments?")
    unassigned = sorted((printable(name), cause) for name, cause in listing.unassigned)
    students = sorted(map(_printable, students), key=lambda student: student.key)
    students = group_uploads.with_warnings(students)
    # Classroom 50 records the committer date of the graded commit.
    has_commit_times = system == GITHUB and rows is not None and "datetime" in rows.entries[0].cells
    why_no_gradebook = NO_WORKSHEET if system == MOODLE and given is None else ""
    # A student's own upload can contain a repository too, but its dates say nothing about the upload.
    clones = {listing.paths[name] for name in listing.repositories} if os.path.isdir(path) else set()
    uploads = {each for student in students for attempt in student.attempts for each in attempt.paths}
    has_repositories = bool(uploads) and uploads <= clones
    return Export(system, students, unassigned, given, has_commit_times, why_no_gradebook, has_repositories)


def check_not_full(error: Exception, work: str) -> None:
    """Raises UsageError if `error` means that the disk of the temporary folder `work` is full."""
    if isinstance(error, OSError) and error.errno in (errno.ENOSPC, errno.EDQUOT):
        raise UsageError(
            f"the disk of {work} filled up while the export was unpacked; {MORE_SPACE}"
        ) from error


def outline(path: str) -> tuple[str, list[str]]:
    """The system whose naming scheme a folder or archive follows, and the names of its entries."""
    try:
        names = sorted(_list_folder(path).paths if os.path.isdir(path) else _top_level(_contents(path))[1])
    except (Unusable, OSError):
        names = []
    return export_formats.recognize(export_formats.schemes(names)), names


def _printable(student: Student) -> Student:
    """File names may hold bytes that are no text, and characters that control a terminal."""
    ids = {name: printable(value) for name, value in student.ids.items()}
    attempts = [
        replace(each, label=printable(each.label), notes=[*map(printable, each.notes)])
        for each in student.attempts
    ]
    return replace(
        student, name=printable(student.name), ids=ids, attempts=attempts, group=printable(student.group)
    )


def _is_wrapper(names: set[str], inner_files: set[str]) -> bool:
    """Whether the only entry of a folder holds the export, and is not the folder of the only student."""
    is_student = (
        {MOODLE, BRIGHTSPACE} & {*export_formats.schemes(list(names)).values()}
        or any(re.fullmatch(r"submission_\d+", name) for name in names)
        or inner_files & SUBMISSION_FILES
    )
    return len(names) == 1 and not is_student


def _list_folder(folder: str, required: Sequence[str] = ()) -> Listing:
    paths: dict[str, str] = {}
    for _ in range(DEPTH_MAX):
        paths = _entries(folder)
        inner = next(iter(paths.values()), "")
        if len(paths) != 1 or not os.path.isdir(inner):
            break
        files = {name for name, path in _entries(inner).items() if os.path.isfile(path)}
        if not _is_wrapper(set(paths), files) or any(os.path.isfile(f"{inner}/{it}") for it in required):
            break
        folder = inner
    repositories = {name for name, path in paths.items() if os.path.lexists(os.path.join(path, ".git"))}
    return Listing(paths, repositories=repositories, title=os.path.basename(folder))


def _entries(folder: str) -> dict[str, str]:
    entries = {}
    for name in sorted(os.listdir(folder)):
        composed = archives.composed(name)
        while composed in entries:
            composed += " (1)"  # The same name with composed and with decomposed accents.
        # The teacher may have graded one upload in this folder.
        if not archives.is_junk([name]) and not outputs.is_output([name]):
            entries[composed] = os.path.join(folder, name)
    return entries


def _members(path: str) -> Iterator[Member]:
    budget = Budget(EXPORT_BYTES_MAX, EXPORT_FILES_MAX)
    for member in budget.members(path):
        budget.spend(files=1)
        yield member


def _contents(path: str) -> list[tuple[tuple[str, ...], bool, int]]:
    """For each member of an archive that will be unpacked: its path, whether it is a folder, and its size."""
    return [
        (member.parts[:DEPTH_MAX], member.kind == archives.FOLDER, member.size)
        for member in _members(path)
        if not archives.is_junk(member.parts) and ".." not in member.parts[:1]
    ]


def _top_level(
    contents: list[tuple[tuple[str, ...], bool, int]], required: Sequence[str] = ()
) -> tuple[tuple[str, ...], set[str]]:
    """The folders that wrap the entries of an archive, and the names of those entries."""
    members = [(parts, is_folder) for parts, is_folder, _ in contents]
    wrapper: tuple[str, ...] = ()
    while True:
        depth = len(wrapper)
        names = {parts[depth] for parts, _ in members if len(parts) > depth}
        names = {name for name in names if not outputs.is_output([name])}
        files = {parts[-1] for parts, is_folder in members if len(parts) == depth + 2 and not is_folder}
        if not any(len(parts) > depth + 1 for parts, _ in members) or not _is_wrapper(names, files):
            return wrapper, names
        if any("/".join(parts[depth + 1 :]) in required for parts, is_folder in members if not is_folder):
            return wrapper, names
        wrapper += tuple(names)


def _check_space(contents: list[tuple[tuple[str, ...], bool, int]], depth: int, work: str) -> None:
    """Raises Unusable unless the export and a copy of its largest entry fit into `work`."""
    limit = Budget.of_one_upload().bytes_max
    sizes: Counter[tuple[str, ...]] = Counter()
    for parts, _, size in contents:
        # A file above the limit is refused before it is written.
        sizes[parts[: depth + 1]] += BLOCK_BYTES + (size if size <= limit else 0)
    written = [min(size, limit) for size in sizes.values()]
    needed, free = sum(written) + max(written, default=0), shutil.disk_usage(work).free
    if needed > free:
        raise Unusable(
            f"unpacking it needs {needed // MIB + 1} MiB, but the disk of {work} has {free // MIB} MiB free; "
            + MORE_SPACE
        )


def _unpack(path: str, work: str, required: Sequence[str]) -> Listing:
    contents = _contents(path)
    wrapper, names = _top_level(contents, required)
    _check_space(contents, len(wrapper), work)
    schemes = export_formats.schemes(list(names))
    listing = Listing({}, title=wrapper[-1] if wrapper else archives.SUFFIX.sub("", os.path.basename(path)))
    unpackers: dict[str, Unpacker] = {}
    total = Budget(EXPORT_BYTES_MAX, EXPORT_FILES_MAX)
    for member in _members(path):
        parts = member.parts[len(wrapper) :]
        if ".." in member.parts[:1]:
            listing.unassigned.append(("/".join(member.parts), "it points outside the export"))
        if member.parts[: len(wrapper)] != wrapper or not parts or parts[0] not in names:
            continue
        name, owner = parts[0], export_formats.owner(schemes[parts[0]], parts[0])
        if parts[1:2] == (".git",):
            listing.repositories.add(name)
        if owner not in unpackers:
            folder = os.path.join(os.path.abspath(work), str(len(unpackers)))
            os.mkdir(folder)
            unpackers[owner] = Unpacker(folder, Budget.of_one_upload())
        unpacker = unpackers[owner]
        listing.paths[name] = os.path.join(unpacker.folder, name)
        if name in listing.problems or archives.is_junk(parts):
            continue
        before = unpacker.budget.bytes_used
        try:
            link = "/".join(archives.split(member.link)[len(wrapper) :])
            unpacker.add(
                replace(member, parts=parts, link=link if member.kind == archives.HARD_LINK else member.link)
            )
        except Unusable as error:
            listing.problems[name] = f"{name}: {error}"
        total.spend(unpacker.budget.bytes_used - before)
    for unpacker in unpackers.values():
        unpacker.create_links(unpacker.folder)
        listing.unassigned += [(entry, "it was left out for safety") for entry in unpacker.left_out]
    return listing
