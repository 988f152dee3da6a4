"""A lab's code can import every module of the released grader and master by its old name."""

import subprocess
import sys

from grading_support import CHECKOUT, WithFolder, grade

RELEASED = """
    archives autograder calling capture cargo cases census cgroups chatlog_promises chatlog_scripts
    chatlog_timeline class_entries class_export class_graders class_grades class_options class_overview
    class_queue class_records class_results class_roster class_run clock comparison concealment
    confined_model connection container deadlines duration export_formats failures faults feedback_page
    forkserver framing given_submission gradebook gradescope_metadata grading grid groups handout
    handout_contents handout_file hidden_tests history hosts html_page inside interactive isolation jail
    lab_check lab_choice lab_file lab_folder lab_lines lab_model lab_run labs lines links linux listeners
    logs loopback maelstrom_lab maelstrom_run master message_text network options order ovid_program
    own_program ports process progress promises readiness relay relay_control relay_loop relay_tcp
    relay_udp replay report report_files reports roster_file run runner sandbox script scripts shared
    shrink silence starters stepped_process students submission survey tables text trace_files
    trace_servers trace_traffic traces tracing unpacking uploads verdict view virtual_time work_folder
"""
IMPORT_ALL = f"""
for name in {RELEASED.split()}:
    __import__(name)
from history import *
from run import CORRECT, LAB_PACE, Result, Settings
from shared import called_as, lab_file, labs, printable
from submission import CHECKOUT, find_submission
from lab_lines import LEADER_ID, LabCommand, read_through
[(_, start)] = read_through(b"1 start 2 10001", labs.find("raft"))
assert isinstance(start, LabCommand) and (start.port(), start.verb.does) == (10001, "start")
from grading import ALL_CORRECT, BUILD_FAILED, PROGRAM, Grading, Interrupted, Runner, main
from master import AUTO, READ_BYTES, SIGNALS, dry_run, find_lab, main, make_settings, mechanism, program
assert find_lab("raft").name == "raft" and not hasattr(__import__("master"), "Grading")
import history, ovid_grader.lab.history
assert history is ovid_grader.lab.history and Violation is history.Violation
assert labs.find("raft").name == "raft" and printable("a\\n") == "a\\u2424"
"""


class Aliases(WithFolder):
    def list_tests(self, model):
        (self.folder / "lab.json").write_bytes((CHECKOUT / "labs" / "raft" / "lab.json").read_bytes())
        (self.folder / "model.py").write_text(f"{model}\ncheck = print\ngenerate = lambda random: ['exit']\n")
        return grade("--lab", self.folder, "--tests", self.tests, "--seeds", 1, "--list")

    def test_a_model_imports_all_released_modules(self):
        done = self.list_tests(IMPORT_ALL)
        self.assertEqual((done.stdout, done.stderr), ("generated/seed-1  1\n", ""))

    def test_a_labs_own_module_has_priority(self):
        (self.folder / "promises.py").write_text("MINE = True\n")
        self.assertEqual(self.list_tests("from promises import MINE").returncode, 0)

    def test_an_unknown_module_is_an_error(self):
        done = self.list_tests("import histories")
        self.assertEqual(done.returncode, 2)
        self.assertIn("No module named 'histories'", done.stderr)

    def test_a_program_that_extends_the_master_changes_the_real_modules(self):
        code = (
            "import master, runner, labs; runner.ANSWER_SECONDS = 77; import ovid_master.run.runner as real;"
            "print(real.ANSWER_SECONDS, labs.CHATROOM.name)"
        )
        output = subprocess.check_output([sys.executable, "-c", code], cwd=CHECKOUT / "master", text=True)
        self.assertEqual(output, "77 chatroom\n")
