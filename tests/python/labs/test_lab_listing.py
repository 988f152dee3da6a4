"""A lab learns its tests, their weights and their visibility from a run."""

import json
import os
import shutil
import sys
import unittest
import zipfile
from unittest import mock

from grading_support import CHECKOUT, GRADER
from suite_lab_support import CLOCK, CLOCK_TESTS, EARLIER, HALF_CLOCK, LATER, OWN_RUNNER, WithSuiteLab, needs

from labs.test_system_labs import ENVIRONMENT, run, write

PARAMETERS = """import pytest
import clock
@pytest.mark.parametrize("own, after", [(1, 6), (7, 8), pytest.param(0, 0, marks=pytest.mark.skip)])
def test_receive(own, after): assert clock.receive(own, 5) == after
@pytest.mark.skip(reason="not assigned")
def test_reset(): assert clock.reset() == 0
@pytest.mark.slow
def test_deselected(): assert False
"""
GRADESCOPE = CHECKOUT / "target" / "ci-gradescope"
WEIGHTED = {
    **OWN_RUNNER,
    "run_tests.py": """import unittest
from gradescope_utils.autograder_utils.json_test_runner import JSONTestRunner
with open("/autograder/results/results.json", "w") as file:
    JSONTestRunner(visibility="visible", stream=file).run(unittest.defaultTestLoader.discover("tests"))
""",
    "tests/test_clock.py": """import unittest
from gradescope_utils.autograder_utils.decorators import hide_errors, partial_credit, visibility, weight
from gradescope_utils.autograder_utils.files import check_submitted_files
from clock import receive
class T(unittest.TestCase):
    def test_files(self): self.assertEqual(check_submitted_files(["clock.py"]), [])
    @weight(3)
    @hide_errors("think again")
    def test_earlier(self): self.assertEqual(receive(7, 2), 8, "the secret")
    @partial_credit(4)
    @visibility("after_published")
    def test_rows(self, set_score): set_score(sum(receive(own, 5) > own for own in (1, 2, 3, 9)))
""",
}
SCRIPT = """#!/bin/sh
echo '*** Starting'
[ "$(python3 -S add.py 2 3)" = 5 ] && echo '--- small test: PASS' || echo '--- small test: FAIL'
[ "$(python3 -S add.py 20 30)" = 50 ] && echo 'PASS: large' || { echo 'FAIL: large (expected 50)'; exit 1; }
echo '*** PASSED ALL TESTS'
"""
ADD = "import sys\nprint(int(sys.argv[1]) + int(sys.argv[2]))\n"
VERDICTS = {
    "system.toml": 'test.suite = "./check"',
    "lab.json": '{"sources": ["add.py"], "files": ["check"]}',
    "check": SCRIPT,
}
GO_TESTS = """package work
import "testing"
func TestOneA(t *testing.T) { if !ok { t.Fail() } }
func TestLaterA(t *testing.T) { t.Skip("next term") }
func TestOneB(t *testing.T) { t.Fail() }
func BenchmarkA(b *testing.B) {}
"""
CARGO = {
    "system.toml": 'test.suite = "cargo test --offline"',
    "lab.json": '{"sources": ["src/main.rs"]}',
    "Cargo.toml": '[package]\nname = "add"\nversion = "0.1.0"\nedition = "2021"\n',
    "tests/sums.rs": """fn prints(text: &str) {
    let output = std::process::Command::new(env!("CARGO_BIN_EXE_add")).output().unwrap();
    assert_eq!(String::from_utf8_lossy(&output.stdout), text);
}
#[test] fn five() { prints("5") }
#[test] fn six() { prints("6") }
#[test] #[ignore] fn later() {}
""",
}


class Python(WithSuiteLab):
    def test_a_script_of_the_course_has_its_tests_without_any_solution(self):
        self.make(OWN_RUNNER)
        self.assertEqual(self.listed(), {EARLIER: 1, LATER: 1})
        self.expect_virtual({"clock.py": HALF_CLOCK}, ["wrong", "correct"])
        self.expect({"clock.py": "import os; os._exit(0)"}, ["wrong", "wrong"])

    def test_a_name_stands_for_its_parameters_and_what_the_lab_skips_does_not_count(self):
        system = "test.suite = \"python3 -m pytest -m 'not slow' tests\""
        settings = '{"sources": ["clock.py"], "points": {"*reset": 5}}'
        self.make({"system.toml": system, "lab.json": settings, "tests/test_clock.py": PARAMETERS})
        own_settings = {
            "pytest.ini": "[pytest]\naddopts = --absent\n",
            "pyproject.toml": '[tool.pytest.ini_options]\naddopts = "--cov"\n',
            "tests/setup.cfg": "[tool:pytest]\naddopts = --absent\n",
        }
        self.expect_virtual({"clock.py": CLOCK, **own_settings}, ["correct"])
        self.assertEqual(self.report()["max_score"], 1)
        self.assertIn("do not count: tests/test_clock.py::test_reset", self.said)

    def test_a_skip_that_depends_on_the_upload_keeps_its_points(self):
        tests = CLOCK_TESTS.replace(
            "    def test_later", "    @unittest.skipIf(clock.UNDONE, '')\n    def test_later"
        )
        self.make({**OWN_RUNNER, "tests/test_clock.py": tests})
        self.expect({"clock.py": f"{CLOCK}UNDONE = True"}, ["correct", "wrong"])
        self.assertIn("was skipped", self.said)

    def test_a_stand_in_decides_no_skip(self):
        tests = "import pytest\nclock = pytest.importorskip('clock')\ndef test_a(): ...\n"
        tests += "@pytest.mark.skipif('reset' not in dir(clock), reason='')\ndef test_b(): ...\n"
        tests += "@pytest.mark.skip\ndef test_c(): ...\n"
        self.make({"system.toml": 'test.suite = "python3 -m pytest"', "lab.json": "{}", "test_x.py": tests})
        self.assertEqual([*self.listed()], ["test_x.py::test_a", "test_x.py::test_b"])
        write(self.lab, {"solution/clock.py": CLOCK})
        self.assertEqual([*self.listed()], ["test_x.py::test_a"])

    def test_a_module_that_cannot_be_imported_costs_only_its_own_points(self):
        self.make({**OWN_RUNNER, "tests/test_more.py": "from clock import reset\n" + CLOCK_TESTS})
        self.expect_virtual({"clock.py": CLOCK}, ["correct", "wrong"], "-k", "test_later")
        self.assertIn("cannot import name 'reset'", self.said)

    def test_a_test_may_rely_on_the_one_before_it(self):
        tests = "import unittest, clock\nclass T(unittest.TestCase):\n    def test_1(self): clock.now = 1\n"
        self.make({**OWN_RUNNER, "tests/test_clock.py": tests + "    def test_2(self): assert clock.now\n"})
        self.expect_virtual({"clock.py": ""}, ["correct"], "-k", "test_2")
        self.assertIn("relies on the ones before it", self.said)

    def test_a_test_with_a_skipped_subtest_passes(self):
        rows = "    def test_rows(self):\n        for n in (0, 1):\n"
        rows += "            with self.subTest(n): n or self.skipTest('')\n"
        self.make({**OWN_RUNNER, "tests/test_clock.py": CLOCK_TESTS + rows})
        self.expect_virtual({"clock.py": CLOCK}, ["correct"], "-k", "test_rows")

    def test_tests_that_are_made_from_the_code_need_the_solution(self):
        tests = "import clock, unittest\nclass T(unittest.TestCase): pass\n"
        tests += "for kind in clock.KINDS: setattr(T, f'test_{kind}', lambda self: None)\n"
        self.make({**OWN_RUNNER, "tests/test_clock.py": tests})
        self.assertEqual(self.listed(), {"system": 1})
        self.assertRegex(
            self.said, "(?s)could not list the tests.*warning: the whole suite is the one test system"
        )
        write(self.lab, {"solution/clock.py": "KINDS = 'ab'"})
        self.assertEqual(self.listed(), {"test_clock.T.test_a": 1, "test_clock.T.test_b": 1})

    def test_a_handout_has_the_list_without_the_hidden_tests(self):
        secret = CLOCK_TESTS.replace("test_later", "test_secret").replace("test_earlier", "helper")
        self.make({**OWN_RUNNER, "README.md": "", "hidden/tests/test_more.py": secret})
        self.assertEqual([*self.listed()], [EARLIER, LATER, "test_more.Receive.test_secret"])
        description = next(self.handout().glob("*/lab.json"))
        self.assertEqual([*json.loads(description.read_text())["tests"]], [EARLIER, LATER])

    def test_a_lab_with_servers_is_listed_without_them(self):
        system = '[servers]\nrun = "./app"\n[test]\nsuite = "python3 run_tests.py"\n'
        self.make({**OWN_RUNNER, "system.toml": system})
        self.assertEqual(self.listed(), {EARLIER: 1, LATER: 1})


@unittest.skipUnless(GRADESCOPE.is_dir() or os.environ.get("CI"), "needs gradescope-utils")
class Gradescope(WithSuiteLab):
    def setUp(self):
        super().setUp()
        self.make(WEIGHTED)
        modules = shutil.copytree(GRADESCOPE, self.folder / "modules")
        self.words = ["--env=PYTHONPATH", "--show", modules]
        patch = mock.patch.dict(ENVIRONMENT, PYTHONPATH=str(modules))
        patch.start()
        self.addCleanup(patch.stop)

    def test_weights_visibility_and_partial_credit_count(self):
        self.expect_virtual({"clock.py": HALF_CLOCK}, ["wrong", "correct", "wrong"], *self.words)
        rows = [(it["score"], it["max_score"], it["visibility"]) for it in self.report()["tests"]]
        self.assertEqual(rows, [(0, 3, "visible"), (0, 0, "visible"), (3, 4, "after_published")])
        self.assertIn("think again", self.said)
        self.assertNotIn("the secret", self.said)

    def test_a_class_stores_partial_credit_and_takes_new_points_from_the_lab(self):
        uploads = {"ada/clock.py": CLOCK, "bob/clock.py": HALF_CLOCK}
        self.assertEqual(self.grade_class(uploads, *self.words), {"ada": "7", "bob": "3"})
        self.assertEqual(self.record("bob")["outcomes"]["test_clock.T.test_rows"]["credit"], 0.75)
        write(self.lab, {"lab.json": WEIGHTED["lab.json"].replace("}", ', "points": {"*rows": 8}}')})
        self.assertEqual(self.grade_class(uploads, *self.words), {"ada": "11", "bob": "6"})
        self.assertIn("already graded", self.said)

    def test_a_machine_without_the_package_blames_no_student(self):
        self.expect({"clock.py": CLOCK}, ["not run"] * 3)
        self.assertIn("gradescope-utils is not installed", self.said)

    def test_a_lab_that_lists_its_tests_has_their_weights_unless_it_declines(self):
        settings = {**json.loads(WEIGHTED["lab.json"]), "tests": {"rows": "test_clock.T.test_rows"}}
        for more, points in (({}, 4), ({"weights": False}, 1)):
            write(self.lab, {"lab.json": json.dumps(settings | more)})
            self.assertEqual(self.listed(), {"rows": points})

    @unittest.skipUnless(os.uname().machine == "x86_64", "Gradescope runs x86-64")
    def test_the_autograder_has_the_weights_and_installs_the_package(self):
        self.grade("--autograder-zip", self.folder / "a.zip")
        with zipfile.ZipFile(self.folder / "a.zip") as archive:
            self.assertIn(b"pip install gradescope-utils\n", archive.read("setup.sh"))
            self.assertEqual(sorted(json.loads(archive.read("lab/lab.json"))["points"].values()), [0, 3, 4])


class Scripts(WithSuiteLab):
    def test_one_run_of_a_script_decides_all_its_tests(self):
        self.make(VERDICTS)
        self.expect_virtual({"add.py": "print(5)"}, ["correct", "wrong"])
        tests = self.report()["tests"]
        self.assertEqual([test["name"] for test in tests], ["small test", "large"])
        self.assertEqual(len({test["checks"]["hash"] for test in tests}), 1)
        self.assertIn("expected 50", tests[1]["explanation"])

    def test_a_script_that_stops_without_a_verdict_gives_no_full_marks(self):
        self.make(
            {**VERDICTS, "check": "#!/bin/sh\necho 'a: PASS'\n[ -s add.py ] || exit 1\necho 'b: PASS'\n"}
        )
        self.expect_virtual({"add.py": ""}, ["correct", "wrong"])

    @needs("node")
    def test_the_tests_of_a_solution_or_an_upload_are_not_the_labs(self):
        test = 'require("node:test")("adds", () => {});\n'
        files = {"system.toml": 'test.suite = "node --test"', "lab.json": '{"files": ["a.test.js"]}'}
        self.make({**files, "a.test.js": test, "solution/own.test.js": test})
        self.assertEqual([*self.listed()], ["a.test.js > adds"])

    def test_a_pattern_describes_other_lines(self):
        system = "[test]\nsuite = './check'\nverdicts = '^(?<name>\\S+) is (?:(?<passed>good)|bad)$'\n"
        script = '#!/bin/sh\necho "/a is good"\n[ -s add.py ] && echo "b is good" || echo "b is bad"\n'
        self.make({**VERDICTS, "system.toml": system, "check": script, "solution/add.py": ADD})
        self.expect_virtual({"add.py": ""}, ["correct", "wrong"])

    def test_no_student_decides_the_tests_of_a_class(self):
        self.make(
            {**VERDICTS, "check": "#!/bin/sh\n. ./add.py\n" + SCRIPT.replace("python3 -S add.py", "add")}
        )
        right = "add() { echo $(($1 + $2)); }\n"
        uploads = {"ada/add.py": f"{right}echo 'bonus: PASS'", "bob/add.py": right, "eve/add.py": right}
        self.assertEqual(self.grade_class(uploads), dict.fromkeys(["ada", "bob", "eve"], "2"))

    @needs("node")
    def test_a_file_that_exits_early_is_no_test(self):
        command = "node --test --test-reporter=junit --test-reporter-destination=results.xml a.test.js"
        tests = 'const test = require("node:test"), work = require("./work.js");\n'
        tests += 'test("odd", () => work.check(3));\ntest("even", () => work.check(4));\n'
        system = f'[test]\nsuite = "{command}"\nresults = "results.xml"\n'
        settings = '{"sources": ["work.js"], "files": ["a.test.js"]}'
        self.make({"system.toml": system, "lab.json": settings, "a.test.js": tests})
        self.expect({"work.js": "process.exit(0)"}, ["wrong", "wrong"])


class Compiled(WithSuiteLab):
    @needs("go")
    def test_go_has_the_tests_that_its_command_selects_and_the_solution_runs(self):
        files = {
            "system.toml": 'test.suite = "go test -vet=off -run A"',
            "lab.json": '{"sources": ["work.go"]}',
        }
        files |= {"go.mod": "module work\n", "work_test.go": GO_TESTS}
        self.make({**files, "solution/work.go": "package work\nconst ok = true\n"})
        self.assertEqual(self.listed(), {"TestOneA": 1})

    @needs("go")
    def test_a_package_that_does_not_compile_costs_only_its_own_points(self):
        files = {"system.toml": 'test.suite = "go test -vet=off ./..."', "go.mod": "module work\n"}
        files["lab.json"] = '{"files": ["go.mod", "*/*_test.go"], "tests": ["a.TestOneA", "b.TestOneA"]}'
        self.make({**files, "a/a_test.go": GO_TESTS, "b/b_test.go": GO_TESTS})
        upload = {"a/a.go": "package work\nconst ok = true\n", "b/b.go": "package work\n"}
        self.expect_virtual(upload, ["correct", "wrong"])
        self.assertIn("undefined: ok", self.said)

    @needs("cargo")
    def test_cargo_has_the_labs_tests_and_not_those_of_the_upload(self):
        self.make(CARGO)
        main = 'fn main() { print!("5") }\n#[test] fn five() {}\n'
        # The sandbox's user may be unable to reach the installation.
        root = run("rustc", "--print", "sysroot").stdout.strip()
        with mock.patch.dict(ENVIRONMENT, PATH=f"{root}/bin:{os.environ['PATH']}"):
            self.expect_virtual({"src/main.rs": main}, ["correct", "wrong"], "--show", root)
        self.assertEqual([test["name"] for test in self.report()["tests"]], ["sums::five", "sums::six"])


class EarlierVersions(WithSuiteLab):
    def test_points_for_the_whole_suite_keep_it_one_test(self):
        self.make(
            {**OWN_RUNNER, "lab.json": OWN_RUNNER["lab.json"].replace("}", ', "points": {"system": 10}}')}
        )
        self.assertEqual(self.listed(), {"system": 10})
        self.assertIn("warning: the lab keeps the tests that its points name", self.said)

    def test_stored_grades_stay_until_a_regrade_names_the_change(self):
        # This gives the records of a version that did not learn the tests.
        self.make(
            {**OWN_RUNNER, "lab.json": OWN_RUNNER["lab.json"].replace("}", ', "tests": {"system": {}}}')}
        )
        uploads = {"bob/clock.py": HALF_CLOCK}
        self.assertEqual(self.grade_class(uploads), {"bob": "0"})
        code = self.record("bob")["setup"]["code"]
        for path in (*self.folder.glob("*/records/bob.json"), *self.folder.glob("*/ledger.jsonl")):
            path.write_text(path.read_text().replace(code, "earlier"))
        stored = self.record("bob")
        self.make(OWN_RUNNER)
        self.assertEqual(self.grade_class(uploads), {"bob": "0"})
        self.assertEqual(self.record("bob"), stored)
        self.assertEqual(self.grade_class(uploads, "--regrade"), {"bob": "1"})
        for text in (
            "bob: from 0 to 1 points",
            "system: wrong → no longer a test",
            f"{LATER}: not run → correct",
        ):
            self.assertIn(text, self.said)
        self.assertEqual(self.grade_class(uploads), {"bob": "1"})

    def test_a_copy_of_the_whole_lab_runs_nothing(self):
        self.make({**OWN_RUNNER, "README.md": "", "run_tests.py": "while True: pass"})
        done = run(
            sys.executable, GRADER.with_name("handout.py"), self.folder / "a", "--lab", self.lab, "--whole"
        )
        self.assertEqual((done.returncode, done.stderr), (0, ""))
