"""A failed test says what its failure needs, and in which lines. It claims only what runs have shown."""

import json
import os
import re
import shlex
import shutil
import unittest

import packages  # noqa: F401
from grading_support import CHECKOUT, InSandbox, WithFolder, grade
from systems import OVID

from ovid_grader.judge import sources
from ovid_grader.judge.cause import Cause
from ovid_grader.judge.experiments import Experiments, Outcome
from ovid_grader.judge.line_logs import Trace
from ovid_grader.judge.shrink import Shrinker
from ovid_grader.judge.traces import MASTER_TRACE
from ovid_grader.lab import patches
from ovid_master.script import labs

STARTS = ["0 start 2 10000", "1 start 2 10001"]
WRONG_CHAIN, TEST = CHECKOUT / "labs/chain/wrong/acks-at-once.patch", "lost-update-is-not-acknowledged"


def cause_of(lines, outcome, runs_max=6, holds=0):
    """The cause of a chat room's script whose runs end as `outcome` says of their text."""
    lines, ran = [*STARTS, *lines, "1 get"], []

    def run(changed):
        ran.append(changed)
        found = outcome("\n".join(changed))
        return {True: Outcome.SAME, False: Outcome.PASSES}.get(found, Outcome.OTHER)

    shrinker = Shrinker(labs.find("chatroom"), lambda _: None, 1, 0)
    cause = Experiments(shrinker, lines, len(lines), holds, run, runs_max, False).needs().cause
    assert cause.runs == len(ran) <= runs_max
    assert cause.passing_script is None or outcome(cause.passing_script.strip()) is False
    return cause


class Claims(unittest.TestCase):
    def test_a_delay_is_needed_and_a_shorter_one_passes(self):
        lines = ["split 0 1", "delay 0 1 80", "0 broadcast a", "merge 1 0"]
        cause = cause_of(lines, lambda text: bool(re.search("delay 0 1 [48]0", text)))
        self.assertEqual(cause.sentence, "the failure needs the delay in line 4, `delay 0 1 80`")
        self.assertEqual(
            cause.conditions[1:],
            ["It also fails if the delay is 40 ms.", "It also passes if the delay is 10 ms."],
        )
        self.assertIn("delay 0 1 10\n", cause.passing_script)

    def test_a_crash_is_removed_with_its_restart_and_is_moved(self):
        lines = ["0 broadcast a", "kill 0 after 2", STARTS[0], "split 0 1"]
        cause = cause_of(lines, lambda text: "after 2" in text and "split" in text)
        self.assertEqual(cause.sentence, "the failure needs the crash in line 4, `kill 0 after 2`")
        self.assertIn("comes one step later.\n  It also passes without the fault in line 6.", cause.text())

    def test_without_a_fault_it_names_the_command(self):
        lines = ["0 broadcast a", "split 0 1", "0 get", "0 broadcast b", "0 broadcast c"]
        cause = cause_of(lines, lambda text: "broadcast b" in text)
        self.assertEqual(
            cause.sentence, "no fault is needed, and the failure is there after line 6, `0 broadcast b`"
        )
        self.assertEqual(cause.passing_script.splitlines()[2:], ["0 broadcast a", "0 get", "1 get"])

    def test_another_failure_is_no_pass(self):
        cause = cause_of(["split 0 1", "0 broadcast a"], lambda text: True if "split" in text else None)
        self.assertEqual((cause.sentence[:9], cause.passing_script), ("not found", None))
        self.assertEqual(cause.conditions, ["Without its faults, the script fails in another way."])

    def test_the_end_of_the_budget_leaves_what_is_known(self):
        lines = [f"delay 0 1 {number}" for number in range(1, 17)]
        cause = cause_of(lines, lambda text: "delay 0 1 6\n" in text, runs_max=3)
        self.assertEqual(cause.sentence, "the failure needs some of the faults in 12 lines from 7 to 18")
        self.assertIn("only what is known so far", cause.text())

    def test_a_hold_counts_only_if_the_script_passes_without_it(self):
        lines = ["preempt 20 1 3", "0 broadcast a"]
        self.assertIn("held up", cause_of(lines, lambda text: "20 1 3" in text, holds=3).sentence)
        self.assertIn("colliding", cause_of(lines, lambda text: "preempt" in text, holds=3).sentence)
        self.assertIn("no fault", cause_of(lines, lambda text: "broadcast" in text, holds=3).sentence)

    def test_the_cause_of_ovid_test_keeps_its_text_but_not_its_seed(self):
        place = {
            "label": "after",
            "host": "n1",
            "line": {"place": "a.py:9", "function": "pay"},
            "action": "GET",
            "stack": [],
        }
        values = {
            "sentence": "n1 was killed",
            "places": [place],
            "conditions": ["It passes."],
            "moment": "2.5",
        }
        cause = Cause.from_json({**values, "passing": "ovid test --seed 7", "runs": 3, "is_cut_short": False})
        self.assertEqual(
            cause.text(), "Cause: n1 was killed\n    after  n1  a.py:9 in pay  GET\n  It passes."
        )


class Functions(WithFolder):
    def test_each_language_has_its_functions(self):
        for expected, text in [
            (
                "f",
                "class A:\n    async def f(\n        self,\n    ) -> None:\n        if g(x):\n            HERE",
            ),
            (None, "def f():\n    pass\nclass A:\n    HERE"),
            (sources.TOP_LEVEL, "while True:\n    HERE"),
            (
                "join",
                "func (s *server) join(a *state) {\n\tgo func() {\n\t\tswitch f(x) {\n\t\tcase 1:\n\t\t\tHERE",
            ),
            ("run", "impl A {\n    pub(crate) fn run<T>(&self) {\n        match f(x) {\n            HERE"),
            (
                "log",
                "class A {\n  List<String> log() throws E {\n    synchronized (a) {\n      f(() -> {\n        HERE",
            ),
            ("main", "static int *main(void)\n{\n    if (f(x)) {\n    } else if (y) {\n        HERE"),
        ]:
            lines = text.split("\n")
            self.assertEqual(sources.function_at(lines, len(lines)), expected, text)

    def test_only_the_submissions_own_files_are_read(self):
        mine, code = self.folder / "mine", "def secret():\n    pass\n"
        for path in (mine / "a/main.py", mine / "b/main.py", self.folder / "hidden.py"):
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(code)
        (mine / "hidden.py").symlink_to(self.folder / "hidden.py")
        found = sources.Sources(str(mine))
        self.assertEqual(str(found.line("/elsewhere/b/main.py", 2)), "b/main.py:2 in secret")
        for file, number in [
            (str(self.folder / "hidden.py"), 2),
            ("../hidden.py", 2),
            ("main.py", 99),
            ("", 1),
        ]:
            self.assertIsNone(found.line(file, number))


class Grades(InSandbox):
    def setUp(self):
        super().setUp()
        self.mine = self.folder / "export/ada"
        patches.read(str(WRONG_CHAIN)).write(self.mine)
        for name in ("first", "second"):
            for suffix in (".input", ".output"):
                shutil.copy(CHECKOUT / f"labs/chain/tests/{TEST}{suffix}", self.tests / f"{name}{suffix}")

    def grade(self, *words, status=1):
        done = grade("--virtual-time", *words, env={**os.environ, "OVID_BIN": OVID})
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout

    def test_the_first_failure_begins_with_its_cause_and_has_a_script_that_passes(self):
        report, runs = self.folder / "out/report.json", self.folder / "runs"
        said = self.grade(
            "--lab=chain",
            self.mine,
            "--tests",
            self.tests,
            "--runs",
            runs,
            f"--report=json={report}",
            "--jobs=2",
        )
        self.assertRegex(said, r"^first wrong .*\n    Cause: the failure needs the crash in line 3")
        self.assertRegex(said, r"said `ack commit`:\n(.* in \w+\n)*? +replica.py:[\d,]+ in on_command")
        first, second = json.loads(report.read_text())["tests"]
        self.assertEqual((first["cause"]["moment"][:10], second["cause"]), ("before@4.6", None))
        self.assertIn("cause: the failure needs the crash", (runs / "latest/first/page.html").read_text())
        command = re.search(r"The nearest script that passes:\n.*grading\.py (.*)", said)[1]
        self.assertRegex(self.grade(*shlex.split(command), status=0), "^passing correct")

    def test_a_class_gets_causes_only_on_request_and_never_for_a_hidden_test(self):
        (self.tests / "points.json").write_text('{"visibility": {"first": "hidden"}}')
        out, page = self.folder / "out", self.folder / "out/feedback/ada.html"
        self.grade("--lab=chain", "--class", self.mine.parent, "--tests", self.tests, "--out", out, status=0)
        self.assertNotIn("Cause", page.read_text())
        before = [(out / name).read_text() for name in ("gradebook.csv", "settings.txt")]
        self.grade("--class", self.mine.parent, "--out", out, "--student=ada", "--explain-all", status=0)
        self.assertEqual(page.read_text().count("<pre>Cause: the failure needs the crash"), 1)
        self.assertEqual([(out / name).read_text() for name in ("gradebook.csv", "settings.txt")], before)
        records = "".join(path.read_text() for path in out.glob("records/**/*.json"))
        self.assertEqual(records.count("Cause: "), 1)


class Answers(WithFolder):
    def test_an_answer_does_not_belong_to_the_next_command_of_the_same_time(self):
        events = [(1, "command", "get"), (2, "answer", "messages b"), (2, "command", "alive")]
        lines = (
            json.dumps({"at_ns": at * 10**9, "server": "3", "event": kind, "text": text}) + "\n"
            for at, kind, text in events
        )
        (self.folder / MASTER_TRACE).write_text("".join(lines))
        trace = Trace(str(self.folder))
        end = trace.answer(3, 2.0, "messages b")
        period = trace.before(3, 2.0, "said `messages b`", end)
        self.assertEqual((period.begin, period.action), (1.0, "got `get` and said `messages b`"))
        self.assertEqual([trace.arrival(word, 3, 0.0, 2.0, end) for word in ("alive", "e")], [None, None])
