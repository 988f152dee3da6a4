"""The servers that students begin from: each builds in the grader, and passes the lab's tests that start one server."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import unittest
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parent))

from grading_support import CHECKOUT, WithFolder, grade, write_tests

sys.path.insert(0, str(CHECKOUT / "master"))
from script import Command, read_through

from labs import CHATROOM

STARTERS = CHECKOUT / "examples" / "starters"
LAB_TESTS = CHECKOUT / "tests" / "chatroom"
TOOLS = {"go": "go", "java": "javac", "python": "python3", "rust": "rustc"}


def servers_of(script: Path) -> set[int]:
    """The ids of the servers that a script starts."""
    found = read_through(script.read_bytes(), CHATROOM)
    return {line.server for _, line in found if isinstance(line, Command) and line.word == "start"}


def is_out_of_reach(tool: str) -> bool:
    """Whether the tool stands in root's home, where the identity that root's submissions get may not enter."""
    if os.geteuid() != 0 or tool == "python3":  # the grader shows its own Python to every submission
        return False
    path = Path(os.path.realpath(shutil.which(tool) or tool))
    return not all(folder.stat().st_mode & 0o001 for folder in (path, *path.parents))


class Starters(WithFolder):
    def check(self, language: str) -> None:
        tool = TOOLS[language]
        if shutil.which(tool) is None:
            self.skipTest(f"there is no {tool} on this machine")
        done = self.grade(language, tool)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def grade(self, language: str, tool: str) -> subprocess.CompletedProcess:
        names = [path.stem for path in LAB_TESTS.glob("*.input") if len(servers_of(path)) == 1]
        self.assertIn("alive-single", names)
        for name in names:
            for ending in (".input", ".output"):
                shutil.copy(LAB_TESTS / (name + ending), self.tests)
        # The lab has no test that restarts a server which is alone.
        write_tests(self.tests, ["restart"])
        isolation = ["--isolation", "none"] if is_out_of_reach(tool) else []
        return grade("--submission", STARTERS / language, "--tests", self.tests, *isolation)

    def test_go(self) -> None:
        self.check("go")

    def test_java(self) -> None:
        self.check("java")

    def test_python(self) -> None:
        self.check("python")

    def test_rust(self) -> None:
        self.check("rust")

    def test_every_folder_has_a_test(self) -> None:
        self.assertEqual({path.name for path in STARTERS.iterdir() if path.is_dir()}, set(TOOLS))


if __name__ == "__main__":
    unittest.main()
