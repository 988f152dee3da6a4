"""A lab's code can import the documented modules by their short names."""

from grading_support import CHECKOUT, WithFolder, grade

IMPORT_ALL = """
import chatlog_episodes, chatlog_promises, chatlog_scripts, chatlog_timeline, episodes, linearizability, ranges
import history, ovid_grader.lab.history
from history import *
from text import printable
assert history is ovid_grader.lab.history and Violation is history.Violation
assert printable("a\\n") == "a\\u2424"
"""


class Aliases(WithFolder):
    def list_tests(self, model):
        (self.folder / "lab.json").write_bytes((CHECKOUT / "labs" / "raft" / "lab.json").read_bytes())
        (self.folder / "model.py").write_text(f"{model}\ncheck = print\ngenerate = lambda random: ['exit']\n")
        return grade("--lab", self.folder, "--tests", self.tests, "--seeds", 1, "--list")

    def test_a_model_imports_all_documented_modules(self):
        done = self.list_tests(IMPORT_ALL)
        self.assertEqual((done.stdout, done.stderr), ("generated/seed-1  1\n", ""))

    def test_a_labs_own_module_has_priority(self):
        (self.folder / "ranges.py").write_text("MINE = True\n")
        self.assertEqual(self.list_tests("from ranges import MINE").returncode, 0)

    def test_an_unknown_module_is_an_error(self):
        done = self.list_tests("import histories")
        self.assertEqual(done.returncode, 2)
        self.assertIn("No module named 'histories'", done.stderr)
