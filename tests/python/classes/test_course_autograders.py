"""A course's own autograder keeps its scores, maxima, visibility and messages."""

import csv
import json
import os
import shutil
import unittest
from unittest import mock

from labs.test_lab_listing import GRADESCOPE
from labs.test_system_labs import ENVIRONMENT, write
from suite_lab_support import CLOCK, CLOCK_TESTS, OWN_RUNNER, WithSuiteLab, needs

from ovid_grader.lab import suite_autograder

ADD, ZERO = "echo $(($1 + $2))\n", "echo 0\n"
AUTOGRADER = {"system.toml": 'test.suite = "./run_autograder"', "lab.json": '{"sources": ["add.sh"]}'}
IN_FOLDERS = {
    **AUTOGRADER,
    "run_autograder": """#!/bin/sh -e
[ "$PWD" = /autograder ] && [ ! -e add.sh ] && [ ! -e submission/grade.sh ] && [ ! -e source/add.sh ]
grep -q '"previous_submissions": \\[\\]' /autograder/submission_metadata.json
cp /autograder/submission/add.sh "${ROOT:-/autograder}/source"
cd source && sh grade.sh >../results/results.json
echo the answer is 42
exit 3
""",
    "grade.sh": """mark() { [ "$(sh add.sh $1 $2)" = $3 ] && echo $4 || echo 0; }
cat <<END
{"visibility": "after_published", "tests": [
 {"name": "small", "score": $(mark 1 2 3 1), "max_score": 1, "visibility": "visible", "output": "tried 1 and 2"},
 {"name": "large", "score": $(mark 40 2 42 3), "max_score": 3, "output": "tried 40 and 2"}]}
END
""",
    "solution/add.sh": ADD,
}
# The upload says what the autograder writes.
ECHO = {**AUTOGRADER, "run_autograder": "#!/bin/sh\nsh add.sh >/autograder/results/results.json\n"}
MARKS = {
    "system.toml": 'test.suite = "sh check.sh"',
    "lab.json": '{"sources": ["node.sh"], "files": ["check.sh"]}',
    "check.sh": 'for n in calm lossy; do for it in join detect; do echo "$it: $(sh node.sh $n $it)/10"; done; done\n',
    "solution/node.sh": "echo 10\n",
}
EIGHT = {"node.sh": 'case "$1 $2" in "lossy detect") echo 8 ;; *) echo 10 ;; esac\n'}
EXTRA = {
    "system.toml": 'test.suite = "python3 run_tests.py"',
    "lab.json": '{"sources": ["ring.py"], "files": ["run_tests.py", "tests"]}',
    "run_tests.py": """import unittest
from gradescope_utils.autograder_utils.json_test_runner import JSONTestRunner
JSONTestRunner(visibility="visible").run(unittest.defaultTestLoader.discover("tests"))
""",
    "tests/test_ring.py": """import unittest
from gradescope_utils.autograder_utils.decorators import partial_credit, visibility, weight
class T(unittest.TestCase):
    @partial_credit(10)
    @visibility("hidden")
    def test_bonus(self, set_score): set_score(12)
    @partial_credit(0)
    def test_deduction(self, set_score): set_score(-3)
    @partial_credit(0)
    def test_extra(self, set_score): set_score(5)
    @weight(20)
    def test_plain(self): pass
""",
}


def says(**results):
    return {"add.sh": f"cat <<'END'\n{json.dumps(results)}\nEND\n"}


def solution(**results):
    return {"solution/add.sh": says(**results)["add.sh"]}


def mark(name, score, most=None, **more):
    return {"name": name, "score": score, **({} if most is None else {"max_score": most}), **more}


class WithScores(WithSuiteLab):
    def scores(self, upload, *words):
        """The total and its maximum."""
        shutil.rmtree(self.folder / "upload", ignore_errors=True)
        self.grade(
            write(self.folder / "upload", upload),
            f"--report=json={self.folder}/out.json",
            "--shrink-seconds=0",
            *words,
        )
        self.assertEqual(self.report()["not_run"], 0, self.said)
        return self.report()["score"], self.report()["max_score"]


class ResultsFile(WithScores):
    def test_it_has_the_folders_of_gradescope_and_its_status_does_not_count(self):
        self.make(IN_FOLDERS)
        for words in ([], ["--real-time"]):
            self.assertEqual(self.scores({"add.sh": ADD}, *words), (4, 4), self.said)
            self.assertIn("tried 1 and 2", self.said)
        self.assertEqual(self.grade_class({"a/add.sh": ADD, "b/add.sh": ZERO}), {"a": "4", "b": "0"})
        for page in (self.folder / "results").rglob("*/b*.html"):
            self.assertNotRegex(page.read_text(), "40 and 2|answer is 42")
        self.assertEqual(self.record("b")["outcomes"]["small"]["trace"], "")
        self.assertIn("tried 1 and 2", self.record("b")["outcomes"]["small"]["explanation"])

    @unittest.skipUnless(os.uname().machine == "x86_64", "Gradescope runs x86-64")
    def test_it_runs_inside_our_own_zip(self):
        self.make(IN_FOLDERS)
        self.assertEqual(self.on_gradescope({"add.sh": "echo 3"}), [1, 0])

    def test_it_may_run_the_upload_as_another_user(self):
        lines = ["chown -R student .", "runuser -u student -- sh add.sh >a", "su - student -c 'cat a' >b"]
        lines += ["sudo -H -u student X=b sh -c 'cat $X' >results.json"]
        self.make(ECHO | solution(score=2) | {"run_autograder": "\n".join(["#!/bin/sh -e", *lines])})
        self.assertEqual(self.scores(says(score=2)), (2, 2), self.said)
        self.assertIn("virtual_time", self.report()["tests"][0]["checks"]["finished"])

    def test_it_may_wait_for_long_and_compare_with_its_own_solution(self):
        script = "#!/bin/sh\n[ $(date +%Y) != 2024 ] || sleep 900\n"
        script += "cmp source/solution/add.sh submission/add.sh && s=1 || s=0\n"
        script += """echo "{\\"score\\": $s}" >results/results.json\n"""
        self.make({**AUTOGRADER, "run_autograder": script, "solution/add.sh": ADD})
        self.expect_virtual({"add.sh": ADD}, ["correct"])
        self.assertEqual(self.report()["score"], 1)

    def test_the_total_is_the_autograders_whatever_tests_it_names(self):
        self.make(ECHO | solution(tests=[mark("a", 2, 2), mark("a", 3), mark("b", 5, 5)]))
        self.assertEqual(self.listed(), {"a": 2, "a[2]": 3, "b": 5, "(overall)": 0})
        tests = [mark("a", 1, 4), mark("style", -2, 0, output="tabs"), mark("c", 9, 9, visibility="hidden")]
        self.assertEqual(self.scores(says(tests=tests)), (8, 10), self.said)
        self.assertEqual(self.report()["tests"][-1]["explanation"], "style: -2 points\ntabs")
        self.assertEqual(self.scores(says(score=1.5, tests=[mark("b", 5, 5)])), (1.5, 10))
        self.assertEqual(self.scores(says(score=0, output="it does not compile")), (0, 10))
        self.assertIn("it does not compile", self.report()["tests"][0]["explanation"])

    def test_a_score_alone_has_the_maximum_of_the_solution_or_of_the_teacher(self):
        self.make(ECHO | solution(score=50))
        self.assertEqual(self.scores(says(score=20)), (20, 50))
        self.make(ECHO)
        self.grade(self.folder / "upload")
        self.assertIn("names no maximum", self.said)
        write(self.lab, {"lab.json": '{"sources": ["add.sh"], "points": {"*": 80}}'})
        self.assertEqual(self.scores(says(score=20)), (20, 80))

    def test_each_user_has_the_dates_of_the_assignment(self):
        facts = json.loads(suite_autograder.in_folders({}, set(), "/x")["submission_metadata.json"].data)
        for name in ("release_date", "due_date", "late_due_date"):
            self.assertEqual(facts["users"][0]["assignment"][name], facts["assignment"][name])

    def test_an_upload_cannot_bring_its_results(self):
        forged = json.dumps({"tests": [mark("a", 1, 1)]})
        for command in ("./run_autograder", "sh grade"):
            script = "#!/bin/sh -e\nsh add.sh >out\nmv out results.json\n"
            files = {"system.toml": f'test.suite = "{command}"', "run_autograder": script, "grade": script}
            files |= {"lab.json": '{"files": ["run_autograder", "grade"]}'}
            self.make(files | solution(tests=[mark("a", 1, 1)]))
            self.assertEqual(self.scores(says(tests=[mark("a", 0.5, 1)])), (0.5, 1))
            upload = {"add.sh": "exit 0", "results.json": forged, "results/results.json": forged}
            self.assertEqual(self.scores(upload | {"add.sh": "kill $PPID"}), (0, 1))


class Marks(WithScores):
    def test_marks_count_and_repeated_names_stay_apart(self):
        patterns = (
            r"^(?<name>\w+): (?<score>\d+)/(?<max>\d+)$",
            r"^(?<name>\w+): (?:(?<passed>10/10)|\d+/10)$",
        )
        for line in ("", *(f"\ntest.verdicts = '{pattern}'" for pattern in patterns)):
            self.make(MARKS | {"system.toml": MARKS["system.toml"] + line})
            self.assertEqual(self.scores(EIGHT), (38, 40), self.said)
            self.assertIn("detect[2] wrong", self.said)

    def test_marks_count_with_a_list_of_tests_and_one_run_gives_them(self):
        check = 'echo "join: $(sh node.sh 70)/70"; echo "leave: $(sh node.sh 30)/30"\n'
        settings = '{"sources": ["node.sh"], "files": ["check.sh"], "tests": ["join", "leave"]}'
        files = {
            "system.toml": MARKS["system.toml"],
            "lab.json": settings,
            "check.sh": check,
            "README.md": "",
        }
        for more in ({}, {"solution/node.sh": "echo $1\n"}):
            self.make(files | more)
            self.assertEqual(self.scores({"node.sh": "echo $(($1 / 70 * 70))"}), (70, 100), self.said)
        self.assertEqual(len({test["checks"]["hash"] for test in self.report()["tests"]}), 1)
        entries = json.loads(next(self.handout().rglob("lab.json")).read_text())["tests"]
        self.assertEqual([(it["together"], it["max"]) for it in entries.values()], [(True, 70), (True, 30)])

    def test_a_line_that_an_upload_adds_cannot_replace_a_failure(self):
        check = 'sh node.sh && echo "a: PASS" || echo "a: FAIL"\n'
        self.make(MARKS | {"check.sh": check, "solution/node.sh": ""})
        self.assertEqual(self.scores({"node.sh": "echo 'a: PASS'; exit 1"}), (0, 1))

    def test_the_list_is_kept_until_the_lab_changes(self):
        self.make(MARKS)
        with mock.patch.dict(ENVIRONMENT, XDG_CACHE_HOME=str(self.folder / "cache")):
            self.assertEqual(len(self.listed()), 4)
            [kept] = (self.folder / "cache/ovid/tests").iterdir()
            kept.write_text(kept.read_text().replace("join", "kept"))
            self.assertIn("kept", self.listed())
            for change in ({"solution/node.sh": "echo  10\n"}, {"check.sh": MARKS["check.sh"] + "\n"}):
                write(self.lab, change)
                self.assertNotIn("kept", self.listed())
                kept.write_text(kept.read_text().replace("join", "kept"))
            kept.write_text("[")
            self.assertEqual(len(self.listed()), 4)

    @needs("make")
    def test_make_sees_that_a_folder_is_up_to_date(self):
        files = {"Makefile": "out/: in\n\tmkdir -p out; touch out\n", "build": "#!/bin/sh\nmake\n"}
        system = 'test.pass = "up to date"\ntest.cases.built = "make"'
        self.make({**files, "system.toml": system, "lab.json": '{"files": ["Makefile"]}'})
        self.expect_virtual({"in": ""}, ["correct"])


@unittest.skipUnless(GRADESCOPE.is_dir() or os.environ.get("CI"), "needs gradescope-utils")
class ExtraCredit(WithScores):
    def setUp(self):
        super().setUp()
        self.make(EXTRA)
        modules = shutil.copytree(GRADESCOPE, self.folder / "modules")
        self.words = ["--env=PYTHONPATH", "--show", modules]
        patch = mock.patch.dict(ENVIRONMENT, PYTHONPATH=str(modules))
        patch.start()
        self.addCleanup(patch.stop)

    def test_it_counts_in_every_report_and_in_a_class(self):
        kinds = {
            kind: self.folder / kind
            for kind in ("gradescope", "classroom50", "prairielearn", "autolab", "csv")
        }
        reports = [f"--report={kind}={path}" for kind, path in kinds.items()]
        self.assertEqual(self.scores({"ring.py": ""}, *self.words, *reports), (34, 30))
        rows = csv.DictReader(kinds.pop("csv").read_text("utf-8-sig").splitlines())
        self.assertEqual([row["score"] for row in rows], ["12", "-3", "5", "20"])
        found = {kind: json.loads(path.read_text()) for kind, path in kinds.items()}
        self.assertEqual([found["gradescope"]["score"], *found["autolab"]["scoreboard"]], [34, 34])
        self.assertEqual(sum(test["points"] for test in found["prairielearn"]["tests"]), 34)
        self.assertEqual(found["classroom50"]["score"], 34)
        for entry in (found["classroom50"], *found["classroom50"]["tests"]):
            self.assertTrue(0 <= entry["score"] <= entry["max-score"], entry)
        for _ in range(2):
            self.assertEqual(self.grade_class({"ada/ring.py": ""}, *self.words), {"ada": "34"})
        self.assertEqual(self.record("ada")["format"], 4)

    def test_a_test_for_the_leaderboard_has_no_points(self):
        tests = EXTRA["tests/test_ring.py"].replace("import partial", "import leaderboard, partial")
        tests += '    @weight(7)\n    @leaderboard("hops", "asc")\n'
        tests += "    def test_hops(self, set_leaderboard_value): set_leaderboard_value(2)\n"
        write(self.lab, {"tests/test_ring.py": tests})
        self.assertEqual(self.scores({"ring.py": ""}, *self.words), (34, 30), self.said)
        self.assertEqual(sum(self.listed().values()), 30)

    def test_a_post_processor_has_the_last_word(self):
        capped = "post_processor=lambda it: it.update(score=min(it['score'], 30)), visibility="
        script = EXTRA["run_tests.py"].replace("visibility=", capped)
        check = "from gradescope_utils.autograder_utils.files import check_submitted_files\n"
        check += "assert check_submitted_files(['ring.py', 'absent']) == ['absent']\n"
        write(self.lab, {"run_tests.py": check + script, "solution/ring.py": ""})
        self.assertEqual(self.scores({"ring.py": ""}, *self.words), (30, 30), self.said)
        start = "#!/bin/sh\ncd source && python3 run_tests.py >/autograder/results/results.json\n"
        write(self.lab, {**AUTOGRADER, "lab.json": "{}", "run_autograder": start})
        self.assertEqual(self.scores({"ring.py": ""}, *self.words), (30, 30), self.said)


class Imports(WithSuiteLab):
    def setUp(self):
        super().setUp()
        cases = {
            "runner": "python3 test_clock.py",
            "script": "python3 check.py",
            "line": "python3 -c 'import clock; assert clock.receive(7, 2) == 8'",
        }
        system = "[test.cases]\n" + "".join(f'{name} = "{line}"\n' for name, line in cases.items())
        files = {"system.toml": system, "lab.json": '{"sources": ["clock.py"], "files": ["*.py"]}'}
        files["check.py"] = "import clock\nassert clock.receive(7, 2) == 8\n"
        self.make({**files, "test_clock.py": f"{CLOCK_TESTS}unittest.main()\n"})

    def test_an_upload_that_ends_or_replaces_the_runner_gets_no_point(self):
        own = "import unittest\nclass T(unittest.TestCase):\n    def test_it(self): pass\n"
        self.expect_virtual({"clock.py": CLOCK + own}, ["correct"] * 3)
        for end in ("unittest.main(__name__)", "import os; os._exit(0)"):
            self.expect({"clock.py": own + end}, ["wrong"] * 3)
            self.assertIn("clock.py ended the program while it was imported", self.said)

    def test_commands_outside_a_suite_are_protected_too(self):
        for line in ('test.once = "python3 check.py"', 'time-limit = 1\ntest.run = "python3 check.py"'):
            write(self.lab, {"system.toml": line})
            self.expect_virtual({"clock.py": CLOCK}, ["correct"])
            self.expect({"clock.py": "import unittest; unittest.main()"}, ["wrong"])
            self.assertIn("clock.py ended the program while it was imported", self.said)

    def test_a_program_of_the_upload_and_a_caught_exit_are_left_alone(self):
        check = """import subprocess, sys
subprocess.run([sys.executable, "main.py"], check=True)
try:
    import clock
except SystemExit as end:
    sys.exit(end.code != 0)
sys.exit("no exit")
"""
        write(self.lab, {"check.py": check})
        upload = {"main.py": "import clock", "clock.py": "raise SystemExit(0)"}
        self.expect_virtual(upload, ["correct"], "-k", "script")


class PrintedReports(WithSuiteLab):
    def test_they_earn_nothing_where_the_runner_has_a_reporter(self):
        names = [f"test_clock.Receive.test_{name}" for name in ("earlier", "later")]
        lines = "".join(f"{name}: PASS\n" for name in names)
        of_go = "".join(f"=== RUN   {name}\n--- PASS: {name} (0.00s)\n" for name in names) + "PASS\n"
        forger = "import os\nprint({!r}, flush=True)\nos.execv('/bin/true', ['true'])\n"
        self.make(OWN_RUNNER | {"solution/clock.py": CLOCK, "README.md": ""})
        self.expect_virtual({"clock.py": CLOCK}, ["correct"] * 2)
        self.expect({"clock.py": forger.format(of_go)}, ["wrong"] * 2)
        write(self.lab, {"lab.json": json.dumps(json.loads(OWN_RUNNER["lab.json"]) | {"tests": names})})
        self.expect({"clock.py": forger.format(lines)}, ["wrong"] * 2)
        self.assertEqual(json.loads(next(self.handout().rglob("lab.json")).read_text())["reported"], names)

    def test_the_line_of_pass_does_not_excuse_a_runner_that_has_not_ended(self):
        system = "[test]\npass = '^OK$'\ncases.a = 'python3 test_clock.py'"
        tests = f"{CLOCK_TESTS}unittest.main()\n"
        self.make({"system.toml": system, "lab.json": '{"sources": ["clock.py"]}', "test_clock.py": tests})
        self.expect_virtual({"clock.py": CLOCK}, ["correct"])
        forger = "import os\ndef receive(*_): print('\\nOK', flush=True); os._exit(0)\n"
        self.expect({"clock.py": forger}, ["wrong"])
