"""What the tests of labs from suites share."""

import json
import os
import shutil
import unittest

from labs.test_system_labs import WithLab, write

CLOCK = "def receive(own, received):\n    return max(own, received) + 1\n"
HALF_CLOCK = "def receive(own, received):\n    return received + 1\n"
CLOCK_TESTS = """import unittest
import clock
class Receive(unittest.TestCase):
    def test_later(self): self.assertEqual(clock.receive(1, 5), 6)
    def test_earlier(self): self.assertEqual(clock.receive(7, 2), 8)
"""
EARLIER, LATER = "test_clock.Receive.test_earlier", "test_clock.Receive.test_later"
OWN_RUNNER = {
    "system.toml": 'test.suite = "python3 run_tests.py"',
    "lab.json": '{"sources": ["clock.py"], "files": ["run_tests.py", "tests"]}',
    "run_tests.py": 'import unittest\nunittest.TextTestRunner().run(unittest.defaultTestLoader.discover("tests"))\n',
    "tests/test_clock.py": CLOCK_TESTS,
}


def needs(program):
    return unittest.skipUnless(shutil.which(program) or os.environ.get("CI"), f"needs {program}")


class WithSuiteLab(WithLab):
    def make(self, files):
        shutil.rmtree(self.lab, ignore_errors=True)
        write(self.lab, files)

    def listed(self, *words):
        """The points of each test."""
        self.grade("--list", *words)
        self.assertEqual(self.done.returncode, 0, self.said)
        rows = (line.rpartition("  ") for line in self.done.stdout.splitlines())
        return {name: float(points) for name, _, points in rows}

    def expect_virtual(self, upload, verdicts, *words):
        """A second opinion would hide a fault of virtual time."""
        self.expect(upload, verdicts, *words)
        for test in self.report()["tests"]:
            self.assertIn("virtual_time", test["checks"]["finished"], self.said)

    def report(self):
        return json.loads((self.folder / "out.json").read_text())

    def grade_class(self, uploads, *words, status=0):
        """Each student's score."""
        export, out = write(self.folder / "class", uploads), self.folder / "results"
        self.grade("--class", export, "--out", out, *words)
        self.assertEqual(self.done.returncode, status, self.said)
        rows = [line.split(",") for line in (out / "gradebook.csv").read_text("utf-8-sig").splitlines()]
        column = rows[0].index("lab")
        return {row[0]: row[column] for row in rows[1:]}

    def record(self, student):
        return json.loads((self.folder / f"results/records/{student}.json").read_text())
