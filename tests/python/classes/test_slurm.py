"""`ovid slurm`, with mock_slurm.py, or with real Slurm under `.ci/slurm`."""

import csv
import json
import os
import re
import signal
import subprocess
import sys
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
from echo_lab import write
from grading_support import (
    CHECKOUT,
    PATIENCE_SECONDS,
    SERVE,
    InSandbox,
    WithFolder,
    wait_for,
    write_submission,
    write_tests,
)
from systems import OVID

from ovid_grader.course import job_array
from ovid_grader.course.slurm_client import SlurmError, State

SCRIPT = [sys.executable, CHECKOUT / "grading" / "slurm.py"]
SYSTEM = 'faults = []\ntime-limit = 1\n[servers]\ncount = 1\nrun = "./server"\n[test]\nonce = "./client"\n'
SERVER = """#!/usr/bin/python3 -S
import socket
listener = socket.create_server(("0.0.0.0", 8000))
while True:
    listener.accept()[0].sendall(b"hello\\n")
"""
CLIENT = "#!/bin/bash\nls -R; read -r line </dev/tcp/n1/8000 && [ $line = hello ]\n"
# Stands in for ovid, and disturbs shard 2.
WRAPPER = '#!/bin/sh\ncase "$*" in *--shard=2/*) {fault} ;; esac\nexec "{ovid}" "$@"\n'


class WithSlurm(WithFolder):
    def setUp(self):
        super().setUp()
        self.project, self.runs = self.folder / "it's 100% mine", 0
        write(self.project, {"system.toml": SYSTEM, "server": SERVER, "client": CLIENT})
        self.variables = {**os.environ, "OVID_BIN": OVID, "XDG_CACHE_HOME": str(self.folder / "cache")}
        if "OVID_REAL_SLURM" not in os.environ:
            tools = self.folder / "bin"
            call = f'"{sys.executable}" -S "{Path(__file__).parents[1] / "mock_slurm.py"}" {tools}'
            write(
                tools,
                {name: f'#!/bin/sh\nexec {call} {name} "$@"\n' for name in ("sbatch", "squeue", "scancel")},
            )
            self.variables["PATH"] = f"{tools}:{os.environ['PATH']}"

    def start(self, *words, program=SCRIPT):
        self.runs += 1
        log = self.folder / f"{self.runs}.log"
        with log.open("w") as file:
            command = list(map(str, [*program, "--poll=0.5", *words]))
            run = subprocess.Popen(command, cwd=self.project, env=self.variables, stdout=file, stderr=file)
        self.addCleanup(run.wait)
        self.addCleanup(run.terminate)
        run.said = log.read_text
        return run

    def finish(self, run, status):
        self.assertEqual(run.wait(PATIENCE_SECONDS), status, run.said())
        return run.said()

    def until(self, run, condition):
        wait_for(lambda: condition() or run.poll() is not None, PATIENCE_SECONDS)
        self.assertTrue(condition(), run.said())
        return condition()

    def call(self, *command):
        return subprocess.check_output(command, cwd=self.project, env=self.variables, text=True)

    def disturb(self, fault):
        write(self.folder, {"ovid": WRAPPER.format(fault=fault, ovid=OVID)})
        self.variables["OVID_BIN"] = str(self.folder / "ovid")


class Seeds(WithSlurm):
    def test_a_killed_task_runs_again_and_the_report_is_that_of_one_machine(self):
        self.disturb("mkdir ../killed && kill -KILL $$")
        words = ["test", "--seeds", "3", "--json", "../report.json"]
        said = self.finish(self.start("--shards", 2, "--partition=short", "--comment=a b", *words), 0)
        self.assertRegex(
            said, r"(?s)shard 2 was lost: exit status 137.*runs again: shard 2\n.*\nvalid: 3 seeds"
        )
        self.assertIn("seeds passed: 3; shards: 2 of 2 done", said)
        merged = json.loads((self.folder / "report.json").read_text())
        self.call(OVID, *words, "--jobs=1")
        self.assertEqual(merged["seeds"], json.loads((self.folder / "report.json").read_text())["seeds"])

    def test_a_failing_seed_is_a_result_and_no_lost_task(self):
        write(self.project, {"client": CLIENT.replace("hello", "bye")})
        said = self.finish(self.start("test", "--seeds=2", "--shrink-limit=0", "--junit=../junit.xml"), 1)
        self.assertIn("runs 2 shards", said)
        self.assertNotIn("was lost", said)
        self.assertIn("<failure", (self.folder / "junit.xml").read_text())

    def test_a_shard_that_never_finishes_leaves_no_verdict(self):
        self.disturb("echo the disk is full; exit 2")
        write(self.project, {"report.json": "an earlier success"})
        said = self.finish(self.start("--attempts=2", "test", "--seeds=2", "--json=report.json"), 2)
        self.assertEqual(said.count("the disk is full"), 2)
        self.assertIn("nothing was merged, because shard 2 did not finish", said)
        self.assertEqual((self.project / "report.json").read_text(), "")

    def test_an_interrupt_cancels_the_tasks(self):
        self.disturb("touch ../started; exec sleep 600")
        run = self.start("test", "--seeds=2")
        self.until(run, (self.folder / "started").exists)
        self.assertTrue(self.call("squeue", "--noheader"))
        run.terminate()
        self.assertIn("cancelled job", self.finish(run, 128 + signal.SIGTERM))
        self.assertTrue(wait_for(lambda: not self.call("squeue", "--noheader"), PATIENCE_SECONDS))

    def test_mistakes_submit_nothing(self):
        for words, text in (
            ("--partition=none test --seeds=2", "invalid partition"),
            ("--partition short test --seeds=2", "--name=value"),
            ("--array=1-9 test --seeds=2", "--array cannot be passed"),
            ("test", "required: --seeds"),
            ("test --seeds=2 --shard=1/2", "--shard cannot be split"),
            ("test --seeds=2 --unknown", "unexpected argument"),
            ("test --seeds=2 --json=./system.toml", "would overwrite"),
            ("grade mine", "needs --class"),
            ("grade --lab=raft --class=missing.zip --out=out", "missing.zip"),
        ):
            with self.subTest(words):
                said = self.finish(self.start(*words.split()), 2)
                self.assertIn(text, said)
                self.assertNotIn("the logs are in", said)


class Classes(WithSlurm, InSandbox):
    def words(self, *names):
        write_tests(self.tests, ["alive"])
        for name in names:
            write_submission(self.project / "export" / name, SERVE)
        return ["grade", "--lab=chatroom", "--tests", self.tests, "--class=export", "--out=out"]

    def test_a_cancelled_task_continues_with_the_students_that_it_has_left(self):
        (gate := self.folder / "gate").mkdir()
        write_submission(self.project / "export/cy", SERVE, f"until [ -e {gate}/open ]; do sleep 0.2; done")
        words = ["--shards=2", *self.words("ada", "ben"), "--show", gate]
        run = self.start(*words)
        job = self.until(run, lambda: re.search(r"job (\d+) runs", run.said()))[1]
        self.until(run, (self.project / "out/records/ada.json").exists)
        self.assertIn(f"scancel {job}", self.finish(self.start(*words), 2))
        self.call("scancel", f"{job}_1")
        self.until(run, lambda: "runs again: shard 1\n" in run.said())
        (gate / "open").touch()
        self.assertRegex(
            self.finish(run, 0),
            r"(?s)shard 1 was lost: CANCELLED.*submissions graded: 3;.*3 students, 3 graded",
        )
        rows = csv.DictReader((self.project / "out/gradebook.csv").read_text().splitlines())
        self.assertEqual([row["chatroom"] for row in rows], ["1"] * 3)
        self.assertFalse((self.project / "out/records/earlier/ada").exists())
        self.assertEqual((self.project / "out").stat().st_mode & 0o077, 0)

    def test_the_program_ovid_has_the_command(self):
        said = self.finish(self.start(*self.words("ada"), program=[OVID, "slurm"]), 0)
        self.assertRegex(said, r"(?s)runs 1 shard;.*1 students, 1 graded")


class States(WithFolder):
    def setUp(self):
        super().setUp()
        self.slurm = mock.Mock(**{"submit.side_effect": ["7", "8"], "states.return_value": {}})
        work = job_array.Work(self.folder, self.folder, 1, "true", lambda *_: True, [], "(item)", "items")
        self.array = job_array.JobArray(work, self.slurm, 2, mock.Mock())
        self.array.start()

    def job_after_poll(self):
        self.array.poll()
        return self.array.shards[0].job

    def test_a_late_status_of_a_forgotten_task_counts(self):
        self.assertEqual(self.job_after_poll(), "7")
        write(self.folder, {"7_1.status": "0\n"})
        self.array.poll()
        self.assertTrue(self.array.shards[0].is_finished)

    @mock.patch.object(job_array, "FILE_DELAY_SECONDS", 0)
    def test_only_an_answer_of_the_controller_loses_a_task(self):
        self.slurm.states.side_effect = [SlurmError("down"), {"7_1": State("SUSPENDED", "None")}, {}]
        self.assertEqual([self.job_after_poll() for _ in range(3)], ["7", "7", "8"])

    def test_the_status_of_a_task_that_slurm_has_ended_does_not_count(self):
        write(self.folder, {"7_1.status": "0\n"})
        self.slurm.states.return_value = {"7_1": State("TIMEOUT", "TimeLimit")}
        self.assertEqual(self.job_after_poll(), "8")
