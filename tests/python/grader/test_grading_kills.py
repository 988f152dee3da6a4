"""Submissions whose `stopall` kills by name: nobody else's programs may end by it, nor another grading beside it."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys

from grading_support import EXAMPLES, GRADER, PATIENCE_SECONDS, REAL_TIME, InSandbox, write_tests


class KillingByName(InSandbox):
    """Each example twice at once, beside programs of the names that it kills."""

    def setUp(self) -> None:
        super().setUp()
        write_tests(self.tests, ["alive", "crash", "restart"])
        java = self.folder / "java"
        java.symlink_to(os.path.realpath(sys.executable))
        self.bystanders = [
            self.start(program, "-c", "import sys; sys.stdin.read()") for program in (java, sys.executable)
        ]

    def start(self, *words: object) -> subprocess.Popen:
        process = subprocess.Popen(
            [str(word) for word in words],
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.STDOUT,
            text=True,
        )
        self.addCleanup(process.communicate)
        return process

    def check(self, example: str, tool: str) -> str:
        if shutil.which(tool) is None:
            self.skipTest(f"there is no {tool} to kill by name with")
        words = ["--submission", EXAMPLES / example, "--tests", self.tests, "--one-pace", "--jobs", 2]
        # Never where nothing is between the submission and this user's other programs.
        words += ["--isolation", "namespaces", *REAL_TIME]
        gradings = [self.start(sys.executable, GRADER, *words) for _ in range(2)]
        said = ""
        for grading in gradings:
            said, _ = grading.communicate(timeout=PATIENCE_SECONDS)
            self.assertEqual(grading.returncode, 0, said)
        for bystander in self.bystanders:
            self.assertIsNone(bystander.poll())
        return said

    def test_kills_java(self) -> None:
        self.assertNotIn("master.py", self.check("kills-java", "killall"))

    def test_kills_python(self) -> None:
        self.assertNotIn("master.py", self.check("kills-python", "pkill"))

    def test_kills_by_name(self) -> None:
        self.assertIn(
            "master.py was killed at the end: `stopall` kills", self.check("kills-by-name", "pkill")
        )
