"""Runs a teacher's commands in this process. The verdicts are made up, so no sandbox starts."""

import contextlib
import csv
import io
import json
import os
import signal
import time
from dataclasses import replace
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
from class_support import write_files, zip_of
from grading_support import WithFolder, write_tests

from ovid_grader.commands import class_machine, class_setup, main
from ovid_grader.course.class_graders import Graders
from ovid_grader.course.class_records import Outcome, hash_test
from ovid_grader.lab.cases import UsageError

RULES = ("--deadline", "2027-03-01T17:00", "--late-penalty", "10")
STRICT, BROKEN = "# strict\n", "# broken\n"


def passes(program, name, script, is_hurried=False):
    """A program passes the tests that it names. A strict test, or a short limit, needs a `!` after the name.

    The lab's solution passes all tests but a broken one.
    """
    return BROKEN not in script and f" {name}{'!' * (STRICT in script or is_hurried)}" in program


class WithCommands(WithFolder):
    def setUp(self):
        super().setUp()
        write_tests(self.tests, ["alive", "get"])
        self.version, self.ran, self.before_grading = "today", [], lambda: None
        self.addCleanup(time.tzset)
        self.addCleanup(os.chdir, os.getcwd())
        os.chdir(self.folder)
        for patch in (
            mock.patch.dict(os.environ, OVID_BIN="/missing"),
            mock.patch.object(signal, "signal"),
            mock.patch.object(class_setup, "_hash_code", lambda _: self.version),
            mock.patch.object(class_machine.Machine, "check", return_value=1),
            mock.patch.object(Graders, "grade", autospec=True, side_effect=self.made_up_verdicts),
        ):
            patch.start()
            self.addCleanup(patch.stop)

    def made_up_verdicts(self, graders, folder, cases, _jobs, record):
        outcomes, names = dict(record.outcomes), [case.name for case in cases]
        if record.submission_hash:
            self.before_grading()
            program = Path(folder, "process").read_text()
            self.ran.append(names)
        else:
            program = "".join(f" {name}!" for name in names)
            self.proved.append(names)
        for case in cases:
            is_correct = passes(program, case.name, case.script, "--limit" in graders.words)
            outcomes[case.name] = Outcome(hash_test(case), "correct" if is_correct else "wrong", record.setup)
        return replace(record, outcomes=outcomes, graded_at=time.time())

    def command(self, *words):
        """The exit status and all that the command printed. It raises UsageError."""
        output, self.ran, self.proved = io.StringIO(), [], []
        with (
            contextlib.redirect_stdout(output),
            contextlib.redirect_stderr(output),
            mock.patch.dict(os.environ),
        ):
            time.tzset()
            return main.Grading([*map(str, words)]).main(), output.getvalue()


class WithTerm(WithCommands):
    """A Blackboard class of six, whose gradebook is out of 100."""

    FIRST = (
        "--lab",
        "chatroom",
        "--tests",
        "tests",
        "--class",
        "export",
        "--roster",
        "roster.csv",
        "--column",
        "Lab",
    )

    def setUp(self):
        super().setUp()
        self.out = Path("results")
        rows = "".join(f"Student,{number},s{number},\n" for number in range(1, 7))
        Path("roster.csv").write_text(f"Last Name,First Name,Username,Lab [Total Pts: 100 Score] |1\n{rows}")
        Path("groups.csv").write_text("username,group\ns3,A\ns4,A\ns5,B\ns6,B\n")

    def upload(self, key, day, program):
        name = f"export/Lab_{key}_attempt_2027-{day}-09-00-00_lab.zip"
        write_files(self.folder, {name: zip_of({"process": f"#!/bin/sh\n# {program}\n".encode()})})

    def override(self, key, program):
        write_files(self.out, {f"overrides/{key}/process": f"#!/bin/sh\n# {program}\n".encode()})

    def usual_uploads(self):
        self.upload("s1", "03-02", "alive get")
        self.upload("s2", "03-01", "alive")
        self.upload("s3", "03-01", "alive get")
        self.upload("s4", "02-20", "alive")
        self.upload("s5", "03-03", "alive get")

    def grade(self, *words, status=0, out=None):
        found, said = self.command("--out", out or self.out, *words)
        if status is not None:
            self.assertEqual(found, status, said)
        return said

    def start(self, *words):
        """Runs a command in a process of its own, and returns a function that waits for its exit status."""
        if (child := os.fork()) == 0:
            status = 2
            try:
                os.closerange(3, 1024)  # A lock that this test holds must not last as long as the child.
                status = self.command("--out", self.out, *words)[0]
            finally:
                os._exit(status)
        return lambda: os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])

    def mark_test(self, name, mark, is_marked=True):
        """Makes a test STRICT or BROKEN, or takes that back."""
        path = self.tests / f"{name}.input"
        path.write_text((mark if is_marked else "") + path.read_text().replace(mark, ""))

    def refused(self, *words):
        """The error of a command, which must have changed nothing."""
        before = self.files()
        with self.assertRaises(UsageError) as caught:
            self.grade(*words)
        self.assertEqual(self.files(), before)
        return str(caught.exception)

    def files(self):
        paths = (path for path in self.out.rglob("*") if path.is_file() and path.name != ".lock")
        return {str(path): path.read_bytes() for path in paths}

    def scores(self, out=None):
        with open(Path(out or self.out, "gradebook.csv"), encoding="utf-8-sig", newline="") as file:
            rows = list(csv.DictReader(file))
        return {row["Username"]: float(score) for row in rows if (score := [*row.values()][-1])}

    def entries(self):
        path = self.out / "ledger.jsonl"
        return [*map(json.loads, path.read_text().splitlines())] if path.exists() else []

    def page(self, key):
        return (self.out / "feedback" / f"{key}.html").read_text()
