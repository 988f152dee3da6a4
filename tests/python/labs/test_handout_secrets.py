"""A handout never contains a hidden test of a suite."""

import json
import sys

from suite_lab_support import CLOCK, OWN_RUNNER, WithSuiteLab

from labs.test_system_labs import GRADER, run, write

VISIBLE = """import unittest
import clock

START = 1


class Open(unittest.TestCase):
    def test_later(self):
        self.assertEqual(clock.receive(START, 5), 6)
"""
SHARED = (
    VISIBLE
    + """
    # The trap.
    @unittest.skipIf(False, "")
    def test_secret(self):
        self.assertEqual(self.answer(), START + OFFSET)

        # So far, so good.

    def answer(self):
        return int(open("tests/answer.txt").read())


OFFSET = 4710


class Exam(unittest.TestCase):
    def setUp(self):
        self.expected = 4711

    def test_secret(self):
        self.assertEqual(self.expected, 4711)
"""
)
DECORATED = """import unittest
from gradescope_utils.autograder_utils.decorators import visibility
class Exam(unittest.TestCase):
    @visibility("after_due_date")
    def test_secret(self): self.assertEqual(4711, 4711)
"""
GO = 'package work\nimport "testing"\nfunc Test{}(t *testing.T) {{ t.Log({}) }}\n'


def settings(**values):
    return {"README.md": "", "lab.json": json.dumps({**json.loads(OWN_RUNNER["lab.json"]), **values})}


class Handouts(WithSuiteLab):
    def refusal(self):
        done = run(sys.executable, GRADER.with_name("handout.py"), self.folder / "handout", "--lab", self.lab)
        self.assertEqual((done.returncode, (self.folder / "handout").exists()), (2, False), done.stderr)
        return done.stderr

    def clean_handout(self):
        handout = self.handout()
        for path in filter(lambda path: path.is_file(), handout.rglob("*")):
            self.assertNotRegex(path.read_text(), "(?i)secret|471", path)
        return handout

    def test_a_hidden_test_leaves_its_file_with_all_that_only_it_uses(self):
        files = {"tests/test_clock.py": SHARED, "tests/answer.txt": "4711", "tests/test_exam.py": DECORATED}
        starter = {"starters/python/clock.py": CLOCK, "starters/python/tests/test_exam.py": DECORATED}
        self.make(OWN_RUNNER | files | starter | settings(visibility={"test_clock.*secret": "hidden"}))
        handout = self.clean_handout()
        self.assertEqual([path.name for path in (handout / "tests").iterdir()], ["test_clock.py"])
        self.assertEqual((handout / "tests/test_clock.py").read_text(), VISIBLE)
        self.lab = next(handout.glob("*/lab.json")).parent
        self.expect({"clock.py": CLOCK}, ["correct"])

    def test_a_copy_or_an_heir_of_a_hidden_test_is_refused(self):
        self.make(OWN_RUNNER | settings() | {"tests/test_exam.py": DECORATED, "README.md": DECORATED})
        self.assertIn("ASSIGNMENT.md would have a copy", self.refusal())
        heir = {"tests/test_clock.py": VISIBLE + "class Heir(Open): pass\n"}
        for name in ("*Open*", "*Heir*"):
            write(self.lab, heir | settings(visibility={name: "hidden"}))
            self.assertIn("Move the test into hidden/", self.refusal())

    def test_a_hidden_case_needs_the_hidden_folder(self):
        system = 'test.pass = "ok"\ntest.cases.open = "./a"\n'
        secret = system + 'test.cases.secret = "./a 4711"\n'
        self.make(
            {"README.md": "", "system.toml": secret, "lab.json": '{"visibility": {"secret": "hidden"}}'}
        )
        self.assertIn("would contain the hidden test secret", self.refusal())
        write(self.lab, {"system.toml": system, "hidden/system.toml": secret})
        self.clean_handout()

    def test_a_file_of_go_is_left_out_only_as_a_whole(self):
        lab = {"tests": ["TestOpen", "TestSecret"], "visibility": {"TestSecret": "hidden"}}
        files = {"README.md": "", "system.toml": 'test.suite = "go test"', "lab.json": json.dumps(lab)}
        visible, hidden = GO.format("Open", 1), GO.format("Secret", 4711)
        self.make({**files, "a_test.go": visible + hidden.splitlines()[-1]})
        self.assertIn("visible tests need a_test.go", self.refusal())
        write(self.lab, {"a_test.go": visible, "b_test.go": hidden})
        self.assertTrue((self.clean_handout() / "a_test.go").exists())

    def test_an_autograder_is_handed_out_only_on_request_and_without_hidden_tests(self):
        results = '{"tests": [{"name": "secret", "score": 1, "max_score": 1, "visibility": "hidden"}]}'
        files = {"README.md": "", "system.toml": 'test.suite = "./run_autograder"', "solution/a": ""}
        self.make({**files, "run_autograder": f"#!/bin/sh\necho '{results}' >results/results.json\n"})
        self.assertIn("not meant for students", self.refusal())
        write(self.lab, {"lab.json": '{"files": ["run_autograder"]}'})
        self.assertIn("would contain the hidden test secret", self.refusal())
