"""`--class` from the export to the gradebook and the pages, with real submissions."""

import base64
import csv
import gzip
import json
import os
import re
import shutil
import signal
import subprocess
import sys

import class_support
import tiers
from grading_support import EXAMPLES, GRADER, SERVE, InSandbox, grade, wait_for, write_submission, write_tests

# Renders the traces.
OVID = os.environ.get("OVID_BIN") or GRADER.parents[1] / "target" / "debug" / "ovid"
# Serves correctly, except that its log is always empty.
FORGETFUL = """exec python3 -c '
import socket, sys
connection, _ = socket.create_server(("127.0.0.1", int(sys.argv[3]))).accept()
for line in connection.makefile():
    print("read", line, file=sys.stderr, flush=True)
    connection.sendall({"alive": b"alive 0\\n", "get": b"messages \\n"}.get(line.strip(), b""))
' "$@" """


class WithClass(InSandbox):
    # Grading the lab's solution would add a third to the time of these tests.
    without_proof = ("--accept-failures",)

    def setUp(self):
        super().setUp()
        self.export, self.out = self.folder / "export", self.folder / "results"
        write_tests(self.tests, ["alive"])

    def words(self, *more, out=None):
        base = ["--lab", "chatroom", "--tests", self.tests, "--class", self.export]
        return [*base, *self.without_proof, "--out", out or self.out, *more]

    def run_class(self, *more, status=0, out=None):
        done = grade(*self.words(*more, out=out), env={**os.environ, "OVID_BIN": str(OVID)})
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done

    def submit(self, *names, process=SERVE, **scripts):
        for name in names:
            write_submission(self.export / name, process, **scripts)

    def folder_outside_tmp(self):
        """A sandbox has its own /tmp, which would hide a folder there whatever the grader does."""
        folder = GRADER.parents[1] / "target" / f"class-{self.folder.name}"
        folder.mkdir(0o755, parents=True)
        self.addCleanup(shutil.rmtree, folder, ignore_errors=True)
        return folder

    def scores(self):
        with open(self.out / "gradebook.csv", encoding="utf-8-sig", newline="") as file:
            return {row["Student"]: row["chatroom"] for row in csv.DictReader(file)}

    def graded(self, done):
        """The students for whom a run started a grader."""
        return sorted(re.findall(r"^ *\d+/\d+  (.*?): ", done.stdout, re.MULTILINE))

    def page(self, key):
        return (self.out / "feedback" / f"{key}.html").read_text()

    def record(self, key):
        return json.loads((self.out / "records" / f"{key}.json").read_text())


class Verdicts(WithClass):
    def test_everyone_gets_a_row_and_only_real_results_get_a_score(self):
        write_tests(self.tests, ["get"])
        self.submit("top-student")
        self.submit("forgetful", process=FORGETFUL)
        self.submit("broken", build="echo 'main.go:3: <undefined>'; exit 1")
        self.submit("two/first")
        self.submit("two/second", process=FORGETFUL)
        (self.export / "stray.txt").write_text("?")
        done = self.run_class(status=1)
        self.assertEqual(self.scores(), {"top-student": "2", "forgetful": "1", "broken": "0", "two": ""})
        overview = (self.out / "index.html").read_text()
        for text in (done.stdout, overview):
            for concern in ("stray.txt", "build failed", "unusable"):
                self.assertIn(concern, text)
        self.assertIn("1 of 2", overview)
        self.assertIn("main.go:3: &lt;undefined&gt;", self.page("broken"))
        page = self.page("forgetful")
        self.assertIn("expected: messages·a", page)
        self.assertNotRegex(page, "ovid-grader-|top-student|broken<")
        trace = gzip.decompress(base64.b64decode(re.search(r'data-trace="(.*?)"', page)[1])).decode()
        self.assertIn("broadcast a", trace)
        self.assertEqual(self.out.stat().st_mode & 0o077, 0)

    def test_whose_fault_a_failed_build_is_does_not_depend_on_its_message(self):
        self.submit("sly")
        (self.export / "sly" / "build").write_text("#!/missing/(--run-limit)\n")
        self.submit("slow", build="sleep 600")
        self.run_class("--run-limit", 2, status=1)
        self.assertEqual(self.scores(), {"sly": "0", "slow": ""})
        self.assertIn("(--run-limit)", self.record("sly")["build_failure"].partition("\n")[0])
        self.run_class("--build-limit", 1)
        self.assertEqual(self.scores(), {"sly": "0", "slow": "0"})

    def test_the_json_report_has_findings_and_the_page_only_those_for_students(self):
        write_tests(self.tests, ["get"])
        self.submit("forgetful", process=f"echo 'script line 1' >&2; {FORGETFUL}")
        report = self.folder / "report.json"
        grade(self.export / "forgetful", "--tests", self.tests, "-k", "get", "--report", f"json={report}")
        test = json.loads(report.read_text())["tests"][0]
        self.assertEqual(
            [(each["kind"], each["line"], each["blame"], each["audience"]) for each in test["findings"]],
            [
                ("wrong_output", 3, "submission", "student"),
                ("broken_promise", 3, "submission", "student"),
                ("stderr", None, "nobody", "student"),
                ("repeat", None, "nobody", "operator"),
            ],
        )
        self.assertEqual(test["explanation"], "\n".join(each["text"] for each in test["findings"]))
        self.run_class()
        self.assertIn("script line 1", self.page("forgetful"))
        self.assertNotIn("to repeat just this test", self.page("forgetful"))

    def test_a_hidden_test_counts_but_leaves_nothing_on_the_feedback_page(self):
        (self.tests / "canary-name.input").write_text("0 start 1 10000\n0 broadcast canary-word\n0 get\n")
        (self.tests / "canary-name.output").write_text("messages canary-word\n")
        points = {"points": {"canary-name": 3}, "visibility": {"canary-name": "after_due_date"}}
        (self.tests / "points.json").write_text(json.dumps(points))
        self.submit("forgetful", process=FORGETFUL)
        self.run_class()
        page = self.page("forgetful")
        self.assertIn("0 of 1 passed, for 0 of 3 points", page)
        self.assertNotRegex(page, "canary|data-trace=")
        self.assertIn("canary-word", (self.out / "index.html").read_text())

    def test_a_submission_finds_neither_other_submissions_nor_results(self):
        visible = self.folder_outside_tmp()
        self.export, self.out = visible / "export", visible / "results"
        self.out.mkdir(0o755)
        (visible / "bait").write_text("canary-bait")
        self.submit("alice", build="# canary-alice")
        self.run_class()
        look = f"grep -rhoE 'canary-[a-z]+|submission_[h]ash' {visible} ../.. 2>/dev/null; exit 1"
        self.submit("mallory", build=look)
        self.run_class("--show", visible)
        self.assertEqual(self.record("mallory")["build_failure"].split("\n")[1:], ["canary-bait"])

    def test_a_submission_that_matches_no_roster_row_needs_attention(self):
        self.submit("alice", "bobb")
        (self.folder / "roster.csv").write_text("name,username\nAlice A,alice\nBob B,bob\n")
        done = self.run_class("--roster", self.folder / "roster.csv", status=1)
        self.assertIn("bobb: this submission matches no single student", done.stdout)

    def test_tests_that_cannot_run_are_refused_instead_of_scoring_nothing(self):
        (self.tests / "slow.input").write_text("0 start 2 10000\n1 start 2 10001\ndelay * * 50\n0 alive\n")
        (self.tests / "slow.output").write_text("alive 0,1\n")
        self.submit("alice")
        self.assertIn("--no-relay", self.run_class("--relay", "off", status=2).stderr)


class Proof(WithClass):
    without_proof = ()

    def test_a_typo_in_a_test_changes_no_score(self):
        self.submit("alice")
        self.run_class()
        (self.tests / "alive.output").write_text("alive 1\n")
        said = self.run_class(status=2).stderr
        self.assertRegex(said, "(?s)own solution does not get full points.*expected: alive·1")
        self.assertEqual(self.scores(), {"alice": "1"})


class MessyExport(WithClass):
    @tiers.sampled
    def test_each_submission_gives_a_correct_row(self):
        count = tiers.size(len(class_support.SHAPES), 30)
        built = class_support.blackboard(EXAMPLES / "correct", self.folder, count)
        self.export = built.path
        self.run_class(
            "--roster", built.roster, "--column=new", "--jobs=8", "--deadline=2026-10-05", "--late-penalty=25"
        )
        with open(self.out / "gradebook.csv", encoding="utf-8-sig", newline="") as file:
            scores = {row["Username"]: row["chatroom"] for row in csv.DictReader(file)}
        expected = {person.login: "0.75" if person.is_late else "1" for person in built.people}
        self.assertEqual(scores, expected)
        self.assertEqual(len(list((self.out / "feedback").iterdir())), count + 1)


class Reruns(WithClass):
    def test_only_what_changed_is_graded_again(self):
        self.submit("alice", "bob")
        self.assertEqual(self.graded(self.run_class()), ["alice", "bob"])
        (self.tests / "points.json").write_text('{"points": {"alive": 5}}')
        self.assertEqual(self.graded(self.run_class()), [])
        self.assertEqual(self.scores(), {"alice": "5", "bob": "5"})

        self.submit("bob", process=FORGETFUL)
        self.assertEqual(self.graded(self.run_class()), ["bob"])

        # A verdict that the rerun must not touch, marked so that a new one would show.
        record = self.record("alice")
        record["outcomes"]["alive"]["seconds"] = 1234
        (self.out / "records" / "alice.json").write_text(json.dumps(record))
        write_tests(self.tests, ["get"])
        self.run_class()
        self.assertEqual(self.scores(), {"alice": "6", "bob": "5"})
        self.assertEqual(self.record("alice")["outcomes"]["alive"]["seconds"], 1234)

        (self.tests / "get.input").write_text("0 start 1 10000\n0 get\n")
        (self.tests / "get.output").write_text("messages \n")
        shutil.rmtree(self.export / "alice")
        self.submit("carol")
        self.run_class()
        self.assertEqual(self.scores(), {"bob": "6", "carol": "6"})
        self.assertFalse((self.out / "feedback" / "alice.html").exists())

    def test_verdicts_with_other_limits_count_until_they_are_replaced(self):
        self.submit("alice", "bob")
        self.run_class()
        done = self.run_class("--limit", "100", "--student", "Alice")
        self.assertEqual((self.graded(done), self.scores()), (["alice"], {"alice": "1", "bob": "1"}))
        self.assertIn("1 of 2 students keep their verdicts from", done.stdout)
        self.assertEqual(self.graded(self.run_class("--limit", "100")), ["bob"])

    def test_a_regrade_that_changes_a_verdict_is_reported_as_flaky(self):
        self.submit("alice", "bob")
        self.run_class()
        record = self.record("bob")
        record["outcomes"]["alive"]["verdict"] = "wrong"
        (self.out / "records" / "bob.json").write_text(json.dumps(record))
        self.assertEqual(self.graded(self.run_class("--student", "bob")), ["bob"])
        self.assertEqual(self.scores(), {"alice": "1", "bob": "1"})
        self.assertIn("was wrong when the same submission", (self.out / "index.html").read_text())

    def test_a_regrade_that_fails_keeps_no_old_verdict_and_is_repeated(self):
        gate = self.folder_outside_tmp()
        (gate / "open").touch()
        self.submit("alice", "bob", build=f"test -e {gate}/open")
        (self.tests / "alive.input").rename(self.tests / "alive[1].input")
        (self.tests / "alive.output").rename(self.tests / "alive[1].output")
        self.run_class()
        self.assertEqual(self.scores(), {"alice": "0", "bob": "0"})
        self.run_class("--show", gate)
        (gate / "open").unlink()
        self.run_class("--show", gate, "--student", "bob")
        self.assertEqual(self.scores(), {"alice": "1", "bob": "0"})
        (gate / "open").touch()
        self.assertEqual(self.graded(self.run_class("--show", gate)), ["bob"])
        self.assertEqual(self.scores(), {"alice": "1", "bob": "1"})

    def test_a_build_that_the_run_limit_cuts_off_is_not_a_zero(self):
        self.submit("alice", "bob", build="sleep 100")
        self.run_class("--run-limit", "1", status=1)
        self.assertEqual(self.scores(), {"alice": "", "bob": ""})

    def test_an_override_replaces_an_ambiguous_upload(self):
        self.submit("alice", "bob/second")
        self.submit("bob/first", process=FORGETFUL)
        self.run_class(status=1)
        shutil.copytree(self.export / "bob" / "second", self.out / "overrides" / "bobb")
        self.assertIn("overrides/bobb", self.run_class(status=2).stderr)
        (self.out / "overrides" / "bobb").rename(self.out / "overrides" / "bob")
        self.assertIn("overrides/bob was graded instead", self.run_class().stdout)
        self.assertEqual(self.scores(), {"alice": "1", "bob": "1"})

    def interrupt(self, number):
        """Ends a run while the second student's build waits for a file."""
        gate = self.folder_outside_tmp()
        self.submit("alice")
        self.submit("bob", build=f"until [ -e {gate}/open ]; do sleep 0.1; done")
        more = ["--real-time", "--jobs", "1", "--show", gate]
        command = [sys.executable, str(GRADER), *map(str, self.words(*more))]
        with subprocess.Popen(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as process:
            has_begun = wait_for((self.out / "records" / "alice.json").exists, 120)
            process.send_signal(number)
        self.assertTrue(has_begun)
        scores = self.scores()
        (gate / "open").touch()
        self.assertEqual(self.graded(self.run_class(*more)), ["bob"])
        self.assertEqual(self.scores(), {"alice": "1", "bob": "1"})
        return process.returncode, scores

    def test_an_interrupted_run_resumes(self):
        self.assertEqual(self.interrupt(signal.SIGINT), (130, {"alice": "1", "bob": ""}))

    def test_a_killed_run_resumes(self):
        status, scores = self.interrupt(signal.SIGKILL)
        self.assertEqual((status, scores["bob"]), (-signal.SIGKILL, ""))

    def test_records_that_cannot_be_trusted_are_refused(self):
        self.submit("alice", "bob")
        (self.out / "records").mkdir(parents=True)
        record = {"format": 1, "lab": "paxos", "setup_hash": "", "submission_hash": "", "outcomes": {}}
        for text, error in (
            (json.dumps(record), "results of the lab paxos"),
            (json.dumps({**record, "format": 5}), "later version"),
            ("{", "damaged"),
        ):
            (self.out / "records" / "bob.json").write_text(text)
            self.assertIn(error, self.run_class(status=2).stderr)
            self.assertEqual((self.out / "records" / "bob.json").read_text(), text)


class Shards(WithClass):
    def test_a_merge_has_every_student_and_names_what_is_missing_or_stale(self):
        self.submit("alice", "bob", "carol")
        first, second = self.folder / "first", self.folder / "second"
        self.assertEqual(self.graded(self.run_class("--shard", "1/2", out=first)), ["alice", "carol"])
        self.assertFalse((first / "gradebook.csv").exists())
        self.assertIn("bob: not graded", self.run_class("--merge", first, status=1).stdout)
        self.assertEqual(self.graded(self.run_class("--shard", "2/2", out=second)), ["bob"])
        self.assertEqual(self.graded(self.run_class("--merge", first, second)), [])
        self.assertEqual(self.scores(), {"alice": "1", "bob": "1", "carol": "1"})
        self.submit("carol", process=FORGETFUL)
        self.assertIn("a different upload", self.run_class("--merge", first, second, status=1).stdout)
        self.assertEqual(self.scores()["carol"], "")


class Lateness(WithClass):
    def write_gradescope(self, *submissions):
        lines = ["---"]
        for number, (names, time) in enumerate(submissions):
            self.submit(f"submission_{number}")
            lines += [f"submission_{number}:", "  :submitters:"]
            lines += [f"  - :name: {name}\n    :email: {name}@example.edu" for name in names]
            lines.append(f"  :created_at: {time}")
        (self.export / "submission_metadata.yml").write_text("\n".join(lines) + "\n")

    def test_penalties_follow_the_deadline_without_regrading(self):
        self.write_gradescope(
            (["ann"], "2027-03-01 22:00:59.900000000 Z"),
            (["bea", "cem"], "2027-03-02 22:01:00.000000000 Z"),
        )
        late = ["--deadline", "2027-03-01T17:00-05:00", "--late-penalty", "10"]
        self.assertEqual(self.graded(self.run_class(*late)), ["ann", "bea; cem"])
        self.assertEqual(self.scores(), {"ann": "1", "bea": "0.8", "cem": "0.8"})
        self.assertEqual(self.graded(self.run_class(*late, "--extension", "cem=2027-03-02")), [])
        self.assertEqual(self.scores(), {"ann": "1", "bea": "1", "cem": "1"})

    def test_a_deadline_needs_an_export_with_times(self):
        self.submit("alice", "bob")
        self.assertIn("no submission times", self.run_class("--deadline", "2027-03-01", status=2).stderr)


class Usage(WithClass):
    def test_mistakes_are_named_before_anything_is_graded(self):
        self.submit("anna", "hanna")
        (self.folder / "mine").mkdir()
        (self.folder / "mine" / "gradebook.csv").write_text("a semester's work")
        for words, error in (
            (self.words()[2:], "needs --lab"),
            (self.words()[:-2], "needs --out"),
            (["--out", self.out], "has no class yet"),
            (["--student", "anna"], "only to a whole class"),
            (self.words("--report", "json=-"), "--report cannot be used"),
            (self.words("--late-penalty", "5"), "needs --deadline"),
            (self.words("--deadline", "tomorrow"), "expected a time"),
            (self.words("--shard", "0/8"), "from 1 to N"),
            (self.words("--student", "nna"), "matches 2 students"),
            (self.words("--student", "zoe"), "no student"),
            (self.words("--merge", self.tests), "not the --out folder"),
            (self.words(out=self.export / "results"), "inside the export"),
            (self.words(out=self.folder / "mine"), "ovid did not write"),
        ):
            with self.subTest(error):
                done = grade(*words)
                self.assertEqual((done.returncode, self.graded(done)), (2, []))
                self.assertIn(error, done.stderr)
