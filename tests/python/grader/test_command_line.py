"""The grader's positional argument, and both programs in a pipeline."""

from __future__ import annotations

import os
import subprocess
import sys

from grading_support import (
    CHECKOUT,
    GRADER,
    PATIENCE_SECONDS,
    SERVE,
    InSandbox,
    WithFolder,
    grade,
    write_submission,
    write_tests,
)

MASTER = CHECKOUT / "master" / "master.py"


def run_without_reader(*words: object) -> subprocess.CompletedProcess:
    """Runs a script with buffered standard output on a pipe that nobody reads."""
    environment = {name: value for name, value in os.environ.items() if name != "PYTHONUNBUFFERED"}
    reader, writer = os.pipe()
    os.close(reader)
    with os.fdopen(writer, "wb") as pipe:
        return subprocess.run(
            [sys.executable, *map(str, words)],
            env=environment,
            stdin=subprocess.DEVNULL,
            stdout=pipe,
            stderr=subprocess.PIPE,
            text=True,
            timeout=PATIENCE_SECONDS,
            check=False,
        )


class WithoutServers(WithFolder):
    def test_other_positional_arguments_point_to_the_right_option(self) -> None:
        write_tests(self.tests, ["alive"])
        alice = write_submission(self.folder / "alice", SERVE)
        for words, wanted in (
            (["alive-single"], "use -k NAME"),
            ([self.tests], f"use --tests {self.tests}"),
            ([alice, "--submission", alice], "give only one"),
            ([alice, "--check"], f"use --lab {alice}"),
        ):
            with self.subTest(wanted):
                done = grade(*words)
                self.assertEqual(done.returncode, 2)
                self.assertIn(wanted, done.stderr)

    def test_a_closed_pipe_is_not_reported(self) -> None:
        script = self.folder / "script"
        script.write_text("nonsense\n")
        for words in ((GRADER, "--help"), (GRADER, "--list"), (MASTER, "--help"), (MASTER, script)):
            with self.subTest(words):
                done = run_without_reader(*words)
                status = 1 if script in words else 141  # The script has an error.
                self.assertEqual((done.returncode, done.stderr), (status, ""))


class WithServers(InSandbox):
    def test_a_folder_is_graded_as_the_submission(self) -> None:
        write_tests(self.tests, ["alive", "get"])
        (self.tests / "get.output").write_text("messages b\n")
        alice = write_submission(self.folder / "alice", SERVE)
        # A handout has tests of its own.
        (alice / "tests").mkdir()
        write_tests(alice / "tests", ["alive"])
        done = grade(alice, "--tests", self.tests, "--one-pace")
        self.assertIn("1 of 2 correct", done.stdout)
        self.assertIn(
            f"grading.py --submission {alice} --tests {self.tests} --one-pace --real-time --runs none -k get\n",
            done.stdout,
        )

    def test_a_closed_pipe_stops_grading_quietly(self) -> None:
        write_tests(self.tests, ["alive", "get"])
        done = run_without_reader(
            GRADER, write_submission(self.folder / "alice", SERVE), "--tests", self.tests
        )
        self.assertEqual(done.returncode, 141)
        self.assertNotRegex(done.stderr, "Traceback|Broken pipe|internal error")
