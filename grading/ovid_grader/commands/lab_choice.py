"""Chooses the lab and the tests of a run, from the command line or from a handout.

The grader cannot tell a student from a teacher who looks at that student's folder. So it follows these rules:

- With --lab, nothing in the submission affects the choice.
- A handout that is named as an argument may select an included lab. The tests and points are then the installed
  ones, and the tests that the student added are worth no points.
- Inside a handout, its tests run as they are. If they may differ from the lab's, the run is marked as a self-check.
- Code from a handout never runs outside the sandbox, and links in it are not followed.
"""

from __future__ import annotations

import argparse
import os
import stat
from dataclasses import dataclass, field, replace
from pathlib import Path

from ovid_grader.commands import handout_version
from ovid_grader.commands.options import PROGRAM, SCRIPT, needs_virtual_time, seeds_of
from ovid_grader.lab import lab_folder, lab_model, maelstrom_lab, system_lab
from ovid_grader.lab.cases import Case, UsageError, find_cases
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.sandbox.order import MIB
from ovid_master import CHECKOUT
from ovid_master.script import handout_file, lab_file, labs
from ovid_master.system.text import printable

Handout = handout_file.Handout
CHATROOM = labs.CHATROOM.name
ADDED = "added/"
# These reports become grades without a teacher reading them.
GRADE_REPORTS = {"gradescope", "classroom50", "prairielearn", "autolab"}
BYTES_MAX = 256 * MIB


@dataclass
class Choice:
    """A lab with all its tests."""

    lab: GradedLab
    cases: list[Case]
    source: str  # of the tests, for the first line of the output
    caveat: str = ""  # why the result is not a grade
    notes: list[str] = field(default_factory=list)
    # Whether the tests are among the submission's own files, which must not be hidden from it.
    has_public_tests: bool = False
    # Whether the lab's model comes from a handout, and so is not loaded; see confined_model.py.
    is_confined: bool = False
    own_name: str = ""  # as the handout gives it, if the lab's folder has another name
    runtimes: dict[str, str] = field(default_factory=dict)  # the course's, if a handout has selected the lab

    def name(self) -> str:
        """The lab's name."""
        return self.own_name or self.lab.name()

    def describe(self) -> str:
        """Which lab and which tests are used."""
        return f"lab: {self.name()}; tests: {self.source}" + (f"; {self.caveat}" if self.caveat else "")


def choose(options: argparse.Namespace, lister: system_lab.Lister = system_lab.no_listing) -> Choice:
    """The choice for a command line. It sets the options that the lab pins, and `tests` for a handout's tests."""
    try:
        choice = _named(options, lister) if options.has_lab or options.check else _from_handout(options)
    except lab_file.LabMistake as mistake:
        raise UsageError(str(mistake)) from mistake
    if isinstance(choice.lab, lab_folder.ScriptLab) and choice.lab.file is not None:
        _apply_pins(options, choice.lab.file)
    if isinstance(choice.lab, system_lab.SystemLab):
        if options.real_time and any(map(choice.lab.needs_virtual_time, choice.lab.listed)):
            raise UsageError("--real-time: the servers and faults of a system file need virtual time")
        if not options.list:
            choice.lab.images.check_builder(options.builder)
        options.virtual_time = not options.real_time
    if options.check:
        require_solution(choice.lab)
    return choice


def require_solution(lab: GradedLab) -> None:
    """A UsageError if this is ovid for students, whose labs have no solutions."""
    if is_included(lab) and not any(
        os.path.isdir(os.path.join(lab.home(), name)) for name in ("solution", "reference")
    ):
        raise UsageError(f"ovid for students has no solution of {lab.name()}; teachers install ovid-toolkit")


def _apply_pins(options: argparse.Namespace, lab: lab_file.LabFile) -> None:
    """The lab's clock and search apply unless the command line asks for others."""
    if options.real_time:
        return
    if (
        lab.clock == lab_file.REAL
        and not needs_virtual_time(options)
        and not (options.has_search and options.search)
    ):
        options.real_time = True
    elif lab.clock is not None:
        options.virtual_time = True
    if lab.search is not None:
        options.lab_pins_search = True
        options.search = options.search if options.has_search else lab.search


def check_unpacked(options: argparse.Namespace, choice: Choice, folder: str) -> None:
    """A UsageError if an archive or a nested folder turns out to hold the handout of another lab."""
    if options.has_lab or options.submission is None:
        return
    try:
        handout = handout_file.find(Path(folder))
    except lab_file.LabMistake as mistake:
        raise UsageError(str(mistake)) from mistake
    if handout is not None and handout.lab != choice.name():
        raise UsageError(
            f"{options.submission} holds a handout of the lab {handout.lab}; name the lab with --lab"
        )


def find_lab(
    name: str, is_in_submission: bool = False, lister: system_lab.Lister = system_lab.no_listing
) -> GradedLab:
    """The lab that `--lab` names. `is_in_submission` says whether the current folder is a student's."""
    if name in labs.names():
        return lab_folder.find(name)
    if os.sep in name and os.path.isdir(name):
        name = os.path.abspath(name)  # Otherwise `./raft` would be looked up among the included labs first.
    may_be_students = is_in_submission and os.sep not in name and not name.startswith(".")
    other = _without_master(name, system_lab.no_listing if may_be_students else lister)
    if may_be_students and (not is_included(other) if other else os.path.isdir(name)):
        raise UsageError(
            f"--lab {name} would select a folder inside the submission; give the path of the lab, "
            f"or write ./{name} if you trust that folder"
        )
    return other or lab_folder.find(name)


def _without_master(name: str, lister: system_lab.Lister = system_lab.no_listing) -> GradedLab | None:
    return maelstrom_lab.find(name) or system_lab.find(name, lister)


def is_included(lab: GradedLab) -> bool:
    """Whether the lab comes with ovid."""
    return os.path.dirname(lab.home()) == os.path.join(CHECKOUT, "labs")


def public_name(lab: GradedLab, case: Case) -> str:
    """The name that a test of the lab has in a handout."""
    return case.name if lab.folder else case.name.removeprefix(f"{CHATROOM}/")


def _named(options: argparse.Namespace, lister: system_lab.Lister = system_lab.no_listing) -> Choice:
    is_in_submission = _is_within(".", options.submission)
    lab = find_lab(options.lab, is_in_submission, lister)
    is_single = not options.check and getattr(options, "export", None) is None
    if lab.folder is None and is_single and not is_in_submission and _has_local_tests(options):
        options.tests, options.is_handout = handout_file.TESTS, True
    tests = None if options.check else options.tests
    return Choice(lab, lab.cases(tests, seeds_of(options)), tests or "the lab's")


def _has_local_tests(options: argparse.Namespace) -> bool:
    """The chat room's first handouts had only this folder to tell them apart."""
    return PROGRAM != SCRIPT and options.tests is None and os.path.isdir(handout_file.TESTS)


def _from_handout(options: argparse.Namespace) -> Choice:
    submission = options.submission
    is_in_submission = _is_within(".", submission)
    here = handout_file.find(Path()) if PROGRAM != SCRIPT or is_in_submission else None
    there = (
        handout_file.find(Path(submission))
        if submission and Path(submission).resolve() != Path.cwd()
        else None
    )
    is_old = here is None and _has_local_tests(options)
    if is_old:
        here = Handout(Path(), CHATROOM)
    if there is not None and (here is not None or options.tests is not None):
        expected = here.lab if here else CHATROOM
        if there.lab != expected:
            raise UsageError(
                f"{submission} is a handout of the lab {there.lab}, but the tests in "
                f"{options.tests or './tests'} would run as those of {expected}; name the lab with --lab"
            )
        there = None
    handout = here or there
    if handout is None:
        return _named(options)
    choice = _of_handout(options, handout, is_in_submission, there is not None, is_old)
    choice.runtimes = handout.runtimes
    # A folder of tests alone may be a teacher's.
    if (handout.folder / handout_file.ASSIGNMENT).is_file() and (advice := handout_version.advice(handout)):
        choice.notes.append(advice)
    return choice


def _of_handout(
    options: argparse.Namespace, handout: Handout, is_in_submission: bool, is_argument: bool, is_old: bool
) -> Choice:
    is_students = is_in_submission or is_argument
    is_grade = any(report.partition("=")[0] in GRADE_REPORTS for report in options.report)
    if handout.is_own:
        if options.autograder_zip or (is_grade and is_students):
            raise UsageError(
                f"a handout of {handout.lab} has only the public tests, and students can edit it; "
                "to grade, name the teacher's folder with --lab"
            )
        return _own_lab(options, handout, is_students, has_points=not is_argument)
    lab = included_lab(handout)
    options.handout_lab = handout.lab
    if not isinstance(lab, lab_folder.ScriptLab):  # Its tests are not files.
        return Choice(lab, lab.cases(options.tests), "the lab's", own_name=handout.lab)
    if is_argument or (is_grade and is_students and not is_old and options.tests is None):
        return _with_added_tests(options, lab, handout)
    if is_students and not is_old and options.tests is None:
        _check_files(handout.folder / handout_file.TESTS)
    return _local_tests(options, lab, is_students, is_old)


def included_lab(handout: Handout) -> GradedLab:
    """The included lab that a handout names, or a UsageError."""
    lab = lab_folder.find(handout.lab) if handout.lab in labs.names() else _without_master(handout.lab)
    if lab is None or not is_included(lab):
        raise UsageError(
            f"{handout.folder / handout_file.FILE}: this version of ovid has no lab {handout.lab}; "
            "update ovid, or name the lab with --lab"
        )
    return lab


def _local_tests(options: argparse.Namespace, lab: GradedLab, is_students: bool, is_old: bool) -> Choice:
    """An included lab with the tests of the handout in the current folder."""
    if options.tests is None:
        options.tests, options.is_handout = handout_file.TESTS, True
    choice = Choice(lab, lab.cases(options.tests, seeds_of(options)), os.path.join(".", options.tests))
    if is_students and os.path.normpath(options.tests) == handout_file.TESTS:
        choice.has_public_tests = not is_old
        theirs = {case.name: _substance(case) for case in choice.cases}
        ours = {
            public_name(lab, case): case for case in lab.cases(None, seeds_of(options)) if not case.is_hidden
        }
        counts = {
            "added": len(theirs.keys() - ours.keys()),
            "changed": sum(theirs[name] != _substance(ours[name]) for name in theirs.keys() & ours.keys()),
            "missing": len(ours.keys() - theirs.keys()),
        }
        if differences := ", ".join(f"{count} {word}" for word, count in counts.items() if count):
            choice.caveat = f"a self-check, not a grade: these tests differ from the lab's ({differences})"
    return choice


def _substance(case: Case) -> tuple[str, str, float]:
    return case.script, case.expected, case.points


def _with_added_tests(options: argparse.Namespace, lab: lab_folder.ScriptLab, handout: Handout) -> Choice:
    """The installed tests and points of an included lab, and the student's other tests without points."""
    choice = Choice(lab, lab.cases(None, seeds_of(options)), "the lab's")
    folder = handout.folder / handout_file.TESTS
    ours = {public_name(lab, case): case for case in choice.cases if not case.is_hidden}
    try:
        _check_files(folder)
        theirs = find_cases(str(folder)) if folder.is_dir() else []
        lab.check(theirs)
    except UsageError as error:
        # A broken test of the student's must not stop the grading.
        choice.notes.append(f"the tests in {folder} are left out: {error}")
        return choice
    added = [case for case in theirs if case.name not in ours]
    choice.cases += [
        replace(case, name=ADDED + case.name, points=0.0, visibility="visible") for case in added
    ]
    if added:
        choice.source += f", and {len(added)} from {folder} without points"
    if any(case.name in ours and _substance(case)[:2] != _substance(ours[case.name])[:2] for case in theirs):
        choice.notes.append(f"changes to the lab's tests in {folder} are ignored")
    return choice


def _own_lab(options: argparse.Namespace, handout: Handout, is_students: bool, has_points: bool) -> Choice:
    """A teacher's own lab, of which only the handout's copy is available."""
    folder, tests = handout.lab_argument(), handout.folder / handout_file.TESTS
    _check_files(Path(folder))
    if options.seeds:
        raise UsageError(f"--seeds: a handout of {handout.lab} generates no tests; they are in {tests}")
    if other := _without_master(folder):
        choice = Choice(other, other.cases(options.tests), os.path.relpath(folder))
    else:
        lab = lab_folder.find(folder, loads_model=False)
        if options.tests is None:
            _check_files(tests)
        lab.tests = os.path.abspath(options.tests or tests)
        cases = find_cases(lab.tests)
        lab.check(cases, os.path.isfile(os.path.join(folder, lab_model.FILE)))
        is_public = lab.tests == os.path.abspath(tests)
        choice = Choice(lab, cases, options.tests or str(tests), has_public_tests=is_public, is_confined=True)
    choice.own_name = handout.lab
    if is_students:
        choice.caveat = (
            "a self-check, not a grade: the lab and its tests come from the submission (teachers: use --lab)"
        )
    if not has_points:
        choice.cases = [replace(case, points=0.0) for case in choice.cases]
    return choice


def _check_files(folder: Path) -> None:
    """A UsageError unless a folder of a handout holds only regular files. The grader reads them with its own rights."""
    size = 0
    waiting = [folder] if os.path.lexists(folder) else []
    while waiting:
        path = waiting.pop()
        try:
            found = path.lstat()
            if stat.S_ISDIR(found.st_mode):
                waiting += path.iterdir()
            elif not stat.S_ISREG(found.st_mode):
                raise UsageError(printable(f"{path} is a link or a special file; replace it with a copy"))
        except OSError as error:
            raise UsageError(printable(f"{path}: {error.strerror}")) from error
        size += found.st_size
        if size > BYTES_MAX:
            raise UsageError(printable(f"{folder} is larger than {BYTES_MAX // MIB} MiB"))


def _is_within(path: str, folder: str | None) -> bool:
    return folder is not None and Path(path).resolve().is_relative_to(Path(folder).resolve())
