"""A check that did not run is never a pass, and a failure can be repeated from what the grader reports."""

import base64
import csv
import html
import json
import os
import re
import shutil
import subprocess
import unittest
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
from echo_lab import write
from grading_support import CHECKOUT, DEFAULT_CLOCK, GRADER, InSandbox, grade
from runner_support import make_runner

from ovid_grader.judge import run, runtimes, script_run, verdict
from ovid_grader.judge.findings import LIMIT, Blame, Finding
from ovid_grader.judge.replay import Replay
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab.cases import Case
from ovid_grader.lab.history import DIED, HEARD, Event, Violation
from ovid_grader.lab.lab_model import PROMISES_ONLY, Model
from ovid_grader.report import reports

OVID = os.environ.get("OVID_BIN") or str(CHECKOUT / "target" / "debug" / "ovid")
LAB = {
    "verbs": {
        "start": {"does": "start", "arguments": ["port"], "run": "./process {port}"},
        "ask": {"answer": "mood"},
    },
    "answers": {"mood": "print word"},
    "seconds": {"start": 1, "line": 0, "end": 0},
}
MODEL = """from history import HEARD, Violation

def check(history):
    sad = [event for event in history.events if event.kind == HEARD and "sad" in event.words]
    return Violation("Cheer", "the server is sad", sad) if sad else None

def generate(rng):
    return ["0 start 10000", "0 ask"]

def explore(rng):
    return ["0 start 10000", *["sleep 200"] * 500, "0 ask"]
"""
# Only the search waits long enough to see TIRES. The answer's last word makes the hash depend on the environment.
SERVER = """#!/usr/bin/env python3
import contextlib, os, signal, socket, sys, time
master, began = socket.create_server(("127.0.0.1", int(sys.argv[1]))).accept()[0], time.time()
for line in master.makefile():
    mood = "fine"
    BEHAVIOUR
    master.sendall(f"mood {mood} {len(str(os.environ))}\\n".encode())
"""
TIRES = 'mood = "sad" if time.time() > began + 60 else mood'
REFUSED = "import ctypes; ctypes.CDLL(None).tee(0, 0, 0, 0)"
SPINS = "import threading; threading.active_count() > 1 or threading.Thread(target=exec, args=['while 1: 0']).start()"
# Virtual time, where the year is 2024, cannot wait for a lease on a file to end.
BLOCKS_LATE = (
    "if time.gmtime().tm_year == 2024 and time.time() > began + 60: "
    "import fcntl, os; leased = open(path := '/dev/fd/%d' % os.memfd_create('leased')); "
    "fcntl.fcntl(leased, fcntl.F_SETLEASE, fcntl.F_RDLCK); fcntl.fcntl(leased, fcntl.F_SETOWN, 0); "
    "open(path, 'w')"
)
GENERATED = Case("generated/seed-1", "", "0 start 1 10000\n", PROMISES_ONLY, seed=1)


def passing(**replay):
    return Attempt(True, 1.0, [], virtual=Replay(**replay))


def failing(is_unsafe=False, **replay):
    violation = Violation("Cheer", "", is_timing=not is_unsafe)
    return Attempt(False, 1.0, [], violation=violation, is_unsafe=is_unsafe, virtual=Replay(**replay))


class MadeUpRuns(unittest.TestCase):
    def grade(self, *attempts, **settings):
        model = Model(lambda history: None, lambda rng: ["0 start 1 10000"])
        runner = make_runner(model=model, seed=1, search_scripts=2, **settings)
        with mock.patch.object(runner.tester, "_attempt", side_effect=attempts) as runs:
            result = runner.grade(GENERATED)
        self.assertEqual(runs.call_count, len(attempts), result)
        return result

    def test_a_search_with_a_script_that_showed_nothing_gives_no_verdict(self):
        self.assertEqual(self.grade(passing(), passing(), passing()).verdict, "correct")
        limit = Finding(LIMIT, "out of memory", Blame.SUBMISSION)
        exited = passing(events=[{"event": "problem", "kind": "died", "text": "it exited"}])
        for cause, attempts in {
            "too slow": [passing(abandoned="too slow")],
            "tee": [failing(refused="tee"), passing()],
            "did not repeat": [failing(), passing(), passing(), passing()],
            "out of memory": [Attempt(False, 1.0, [limit], limit, virtual=Replay()), passing()],
            "it exited": [exited, passing()],
        }.items():
            with self.subTest(cause):
                result = self.grade(passing(), *attempts)
                self.assertEqual((result.verdict, result.score), ("not run", 0))
                self.assertIn(cause, result.checks.cause)
        decided = self.grade(passing(), passing(abandoned="too slow"), unsearched="correct")
        self.assertEqual((decided.score, decided.checks.caveat()), (1, "did not finish the search"))

    def test_a_broken_safety_promise_counts_whatever_else_happened(self):
        for attempts in (
            [failing(True, refused="tee")],
            [failing(True, abandoned="a thread spins")],
            [failing(fingerprint="a"), failing(True, fingerprint="b")],
            [passing(), failing(True, refused="tee"), passing(), passing()],
            [passing(), failing(refused="tee"), failing(True), failing(True)],
            [passing(abandoned="a thread spins"), Attempt(True, 1.0, []), failing(True), failing(True)],
        ):
            self.assertEqual(self.grade(*attempts).verdict, "wrong", attempts)

    def test_a_call_without_which_the_servers_have_passed_excuses_nothing_in_the_search(self):
        tee, splice = (
            {"refused": call, "events": [{"event": "problem", "kind": "refused_call", "text": call}]}
            for call in ("tee", "splice")
        )
        result = self.grade(passing(**tee), failing(**tee), failing(**tee))
        self.assertEqual(result.verdict, "wrong")
        self.assertIn("counts although tee", reports.render(result.findings))
        result = self.grade(passing(**tee), failing(**splice), passing())
        self.assertEqual(result.checks.cause, 'in its script 1, the promise "Cheer" was broken, but splice')

    def test_only_an_answer_counts_if_virtual_time_ended_the_run_or_the_server(self):
        died = verdict.Record(problems=[{"kind": "died"}])
        for kind, replay, record, is_unsafe in (
            (DIED, Replay(), died, True),
            (DIED, Replay(refused="tee"), verdict.Record(), True),
            (DIED, Replay(refused="tee"), died, False),
            (DIED, Replay(abandoned="spins"), verdict.Record(), False),
            (HEARD, Replay(abandoned="spins", refused="tee"), died, True),
        ):
            violation = Violation("Cheer", "", [Event(kind, 1.0, 1)])
            self.assertEqual(script_run._is_unsafe(violation, replay, record), is_unsafe)

    def test_a_model_that_exits_gives_no_verdict(self):
        self.assertEqual(self.grade(SystemExit(0)).verdict, "not run")

    def test_a_repeated_test_passes_only_if_every_run_took_place(self):
        right, wrong, none = (run.Result(GENERATED, word) for word in ("correct", "wrong", "not run"))
        for results, word in (([right], "not run"), ([right, none], "not run"), ([none, wrong], "wrong")):
            self.assertEqual(run.merge(GENERATED, results, 2).verdict, word)

    def test_every_report_names_a_fallback_but_not_the_cause_in_a_hidden_test(self):
        result = self.grade(passing(abandoned="canary"), Attempt(True, 1.0, []), passing(), passing())
        self.assertEqual(result.verdict, "correct")
        summary = reports.Summary([result], 1.0, 0.0)
        self.assertIn("canary", summary.message)
        result.case = Case("secret", "", "", "", visibility="hidden")
        self.assertNotIn("canary", summary.message)
        for kind in reports.KINDS.keys() - {"autolab"}:  # Autolab shows the grader's output.
            text = reports.KINDS[kind](summary)
            self.assertIn("fell back to real time", text, kind)
            self.assertEqual("canary" in text, kind in ("json", "gradescope"), kind)


class WithMoodLab(InSandbox):
    def setUp(self):
        super().setUp()
        files = {"lab.json": json.dumps(LAB), "model.py": MODEL, "tests/README": ""}
        self.lab, self.export = write(self.folder / "mood", files), self.folder / "export"
        self.out = self.folder / "results"
        self.environment = {**os.environ, "OVID_BIN": OVID}

    def submit(self, name, *lines):
        server = SERVER.replace("BEHAVIOUR", "\n    ".join(lines))
        return write(self.export / name, {"process": server, "stopall": "#!/bin/sh\n"})

    def grade(self, *words, status, before=(), **variables):
        words = [DEFAULT_CLOCK, "--lab", self.lab, "--seeds", 1, "--shrink-seconds", 0, *words]
        words += ["--failures", self.folder / "failures"]
        done = grade(*words, before=before, env={**self.environment, **variables})
        self.assertEqual(done.returncode, status, done.stdout + done.stderr)
        return done.stdout + done.stderr

    def run_class(self, *words, status=0, out=None, **options):
        return self.grade("--class", self.export, "--out", out or self.out, *words, status=status, **options)

    def rows(self):
        with open(self.out / "gradebook.csv", encoding="utf-8-sig", newline="") as file:
            return {row["Student"]: row for row in csv.DictReader(file)}

    def scores(self):
        return {name: row["mood"] for name, row in self.rows().items()}

    def outcome(self, key):
        return json.loads((self.out / "records" / f"{key}.json").read_text())["outcomes"][GENERATED.name]


class Class(WithMoodLab):
    def test_neither_a_refused_call_nor_a_busy_loop_nor_a_stuck_run_earns_points_and_the_teacher_decides(
        self,
    ):
        self.submit("refused", REFUSED, TIRES)
        self.submit("spin", SPINS, TIRES)
        self.submit("stuck", BLOCKS_LATE, TIRES)
        self.assertIn("--unsearched stuck=pass", self.run_class(status=1))
        self.assertEqual(self.scores(), {"refused": "0", "spin": "0", "stuck": ""})
        self.assertIn(
            "counts although server 0 uses the system call tee", self.outcome("refused")["explanation"]
        )
        pages = [(self.out / name).read_text() for name in ("index.html", "feedback/stuck.html")]
        for text in (self.rows()["stuck"]["Remark"], *pages):
            self.assertRegex(text, "not finish.* a thread is blocked in the system call openat")
        self.assertIn("stuck: from undecided to 1 points", self.run_class("--unsearched", "stuck=pass"))
        self.run_class("--unsearched", "fail")
        self.assertEqual(self.scores(), {"refused": "0", "spin": "0", "stuck": "1"})

    def test_a_merge_refuses_the_shard_of_a_machine_without_virtual_time(self):
        for name in ("ada", "ben"):
            self.submit(name, TIRES)
        first, second = self.folder / "first", self.folder / "second"
        self.run_class("--shard", "1/2", out=first)
        self.run_class("--shard", "2/2", out=second, OVID_BIN="/bin/true")
        self.assertRegex(
            self.run_class("--merge", first, second, status=2), "ben in .* fell back to real time"
        )
        self.assertFalse(self.out.exists())
        self.run_class("--merge", first, second, "--accept-weaker")
        self.assertEqual(self.scores(), {"ada": "0", "ben": "1"})
        self.assertIn("fell back to real time", self.rows()["ben"]["Remark"])
        self.run_class("--shard", "2/2", out=second)
        self.assertRegex(self.run_class("--merge", second), r"(?s)ben: from 1 to 0 .* clock was real time")
        self.run_class("--shard", "2/2", "--search", 0, out=second)
        said = self.run_class("--merge", first, second, out=self.folder / "other", status=2)
        self.assertIn("options was --search 0", said)

    def test_a_regrade_from_another_shell_repeats_the_hash_and_names_a_variable_that_was_passed(self):
        for name in ("ada", "ben"):
            self.submit(name, TIRES)
        self.run_class("--env", "COURSE", "--student", "ada", status=1, COURSE="a")
        first = self.outcome("ada")
        self.assertRegex(first["conditions"]["python3"], r"^Python 3\.")
        path = f"{write(self.folder / 'bin', {'tool': '#!/bin/sh'})}:{os.environ['PATH']}:/missing"
        shell = {"LANG": "de_DE.UTF-8", "LC_ALL": "C", "TZ": "Asia/Tokyo", "RUST_LOG": "info", "PATH": path}
        self.run_class("--env", "COURSE", "--student", "ada", status=1, COURSE="a", **shell)
        self.assertEqual({**self.outcome("ada"), "trace": ""}, {**first, "trace": ""})
        said = self.run_class("--env", "COURSE", "--student", "ada", status=1, COURSE="bb")
        self.assertIn("ran differently than before; what differed: $COURSE was a, and is now bb", said)
        self.assertEqual(sorted(os.listdir(self.out / "records/earlier/ada")), ["1.json", "2.json"])

    def test_a_regrade_that_cannot_finish_takes_no_score_away(self):
        for name in ("ada", "ben"):
            self.submit(name)
        self.run_class()
        write(self.lab, {"model.py": f"{MODEL}\ncheck = exit"})
        said = self.run_class("--accept-failures", status=1)
        self.assertIn("ada: the earlier verdicts count, because the regrade is", said)
        self.assertEqual(self.scores(), {"ada": "1", "ben": "1"})

    def test_the_page_has_the_script_that_failed_and_a_file_that_replays_it(self):
        submission = shutil.copytree(self.submit("ada", TIRES), self.folder / "elsewhere")
        self.submit("ben")
        self.run_class("--seed", 7654321, "--env", "COURSE")
        page = html.unescape((self.out / "feedback" / "ada.html").read_text())
        self.assertRegex(page, r"(?s)script line 503: server 0 said: mood sad.*\n503  0 ask")
        file = self.folder / re.search(r"ovid grade --replay (\S+?)<", page)[1]
        file.write_bytes(base64.b64decode(re.search(r'base64,(.*?)"', page)[1]))
        said = self.grade(submission, "--replay", file, status=1)
        self.assertRegex(said, r"(?s)script line 503: server 0 said: mood sad.*\nthis is the recorded run")
        self.assertIn("the recorded run also had --env", said)
        self.assertIn("is not the recorded run", self.grade(self.export / "ben", "--replay", file, status=0))
        values = json.loads(file.read_text())
        for change in (
            {"options": {"show": ["/"]}},
            {"test": "../up"},
            {"seed": "1"},
            {"lab": "raft"},
            {"needs": ["x"]},
        ):
            file.write_text(json.dumps({**values, **change}))
            self.assertIn("--replay", self.grade(submission, "--replay", file, status=2))


class Audience(WithMoodLab):
    def test_students_learn_neither_the_seed_nor_the_paths(self):
        node = write(self.folder / "node", {"node": "#!/bin/sh\nexec sleep 600\n"})
        for lab, submission in ((self.lab, self.submit("ada", TIRES)), ("glomers-1", node)):
            self.lab, paths = lab, {kind: self.folder / "reports" / kind for kind in reports.KINDS}
            words = [f"--report={kind}={path}" for kind, path in paths.items()]
            said = self.grade(submission, "--seed", 7654321, *words, status=0)
            for kind, text in {
                "output": said,
                **{kind: path.read_text() for kind, path in paths.items()},
            }.items():
                self.assertEqual(
                    bool(re.search(f"7654321|{self.folder}", text)), kind == "json", (kind, text)
                )


class Runtimes(WithMoodLab):
    def test_the_path_keeps_only_the_folders_that_select_a_program(self):
        first, unused, second = (str(self.folder / name) for name in ("first", "unused", "second"))
        write(self.folder, dict.fromkeys(("first/zig", "unused/other", "second/zig", "second/ghc"), "#!"))
        found = runtimes.narrow([first, unused, *runtimes.SYSTEM_PATH, second], ["ghc", "zig", "sh", "no"])
        self.assertEqual(found, [first, second, *runtimes.SYSTEM_PATH])

    def test_a_python_that_needs_the_library_path_grades_and_runs_the_servers(self):
        # This copy of the interpreter needs libm under another name.
        module = write(self.folder / "module", {"bin/python3": "#!", "pyvenv.cfg": "home = /usr/bin\n"})
        python, libraries = module / "bin/python3", self.folder / "libraries"
        python.write_bytes(Path("/usr/bin/python3").read_bytes().replace(b"libm.so.6\0", b"libq.so.6\0"))
        libraries.mkdir()
        shutil.copy(
            re.search(r"/\S*/libm[.-]\S*", Path("/proc/self/maps").read_text())[0], libraries / "libq.so.6"
        )
        command = [python, GRADER, "--lab", self.lab, self.submit("ada"), "--runs=none", "--seeds=1"]
        self.assertIn(b"libq.so.6", subprocess.run(command, capture_output=True, check=False).stderr)
        variables = {"PATH": f"{module}/bin:{os.defpath}", "LD_LIBRARY_PATH": libraries, "OVID_BIN": OVID}
        done = subprocess.run(command, env=variables, capture_output=True, text=True, check=False)
        self.assertRegex(done.stdout, r"^generated/seed-1 correct .* virtual", done.stderr)
