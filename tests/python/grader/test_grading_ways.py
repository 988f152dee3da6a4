"""The grader where the machine offers less, and calls of it that are wrong."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from unittest import mock

from grading_support import (
    EXAMPLES,
    GRADER,
    OVID_STANDIN,
    PATIENCE_SECONDS,
    SERVE,
    SERVE_WITH_THREADS,
    WAITS,
    WithFolder,
    copy_checkout,
    grade,
    running,
    write_submission,
    write_tests,
)


class OtherWays(WithFolder):
    """The same grader where the machine offers less."""

    def test_as_a_plain_user(self) -> None:
        if os.geteuid() != 0 or sys.platform != "linux":
            self.skipTest("only root can become somebody else; everybody else runs all tests as a plain user")
        python = next(
            (path for path in ("/usr/bin/python3", "/usr/local/bin/python3") if os.access(path, os.X_OK)),
            None,
        )
        nobody = {"user": 65534, "group": 65534, "extra_groups": []}
        if python is None:
            self.skipTest("there is no Python that other users may run")
        write_tests(self.tests, ["alive", "get"])
        # The checkout may be in a folder that others cannot read.
        copy = copy_checkout(self.folder / "checkout", "labs/chatroom")
        submission = shutil.copytree(EXAMPLES / "correct", self.folder / "submission")
        command = [python, copy / "grading" / "grading.py", "--submission", submission, "--tests", self.tests]
        done = subprocess.run(
            command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False, cwd="/", **nobody
        )
        if "namespaces (your user" not in done.stderr:
            self.skipTest(f"plain users have no namespaces here: {done.stderr}")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def without_namespaces(
        self, mode: str, submission: Path, *names: str, options: tuple = ()
    ) -> subprocess.CompletedProcess:
        """Under `unshare` for its network alone: the machine's own ports may be in use."""
        private = (
            ["unshare", "--net"] if os.geteuid() == 0 else ["unshare", "--net", "--user", "--map-root-user"]
        )
        tried = subprocess.run([*private, "true"], check=False, capture_output=True)
        if tried.returncode != 0:
            self.skipTest("no private network to try this in")
        write_tests(self.tests, list(names))
        words = [
            *options,
            "--submission",
            submission,
            "--tests",
            self.tests,
            "--isolation",
            mode,
            "--relay=off",
            "--one-pace",
            "--jobs",
            2,
        ]
        inner = " ".join(map(str, [sys.executable, GRADER, *words]))
        return subprocess.run(
            [*private, "sh", "-c", f"ip link set lo up && {inner}"],
            capture_output=True,
            text=True,
            timeout=PATIENCE_SECONDS,
            check=False,
            cwd="/",
        )

    def test_with_process_groups(self) -> None:
        done = self.without_namespaces("processes", EXAMPLES / "correct", "alive", "fifo")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn("not protected: ports are shared", done.stderr)
        self.assertIn("one test at a time", done.stderr)

    def test_with_process_groups_a_finished_ovid_is_found(self) -> None:
        program = self.folder / "closed" / "ovid"
        program.parent.mkdir(mode=0o700)
        program.write_text(OVID_STANDIN)
        program.chmod(0o700)
        submission = write_submission(self.folder / "submission", 'exec "$OVID_BIN" server "$@"')
        with mock.patch.dict(os.environ, {"OVID_BIN": str(program)}):
            done = self.without_namespaces("processes", submission, "alive", options=("--allow-ovid",))
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_with_process_groups_nothing_survives(self) -> None:
        mark = f"86411.{os.getpid()}"
        process = f"(setsid sh -c 'sleep {mark} & sleep {mark}' &)\n{SERVE}"
        submission = write_submission(self.folder / "submission", process)
        done = self.without_namespaces("processes", submission, "alive", "get")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn("still running after the test", done.stdout)
        self.assertEqual(running(mark), [])

    def test_with_process_groups_who_kills_by_name_meets_its_own_identity_only(self) -> None:
        if os.geteuid() != 0:
            self.skipTest("only root can give a submission an identity of its own")
        bystander = subprocess.Popen(
            [sys.executable, "-c", "import sys; sys.stdin.read()"], stdin=subprocess.PIPE
        )
        self.addCleanup(bystander.communicate)
        done = self.without_namespaces("processes", self.example("kills-by-name"), "alive", "get")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIsNone(bystander.poll())

    def test_with_process_groups_threads_are_no_processes(self) -> None:
        submission = write_submission(self.folder / "submission", SERVE_WITH_THREADS)
        done = self.without_namespaces("processes", submission, "alive")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_with_process_groups_a_fork_bomb_is_ended(self) -> None:
        submission = self.example("forks-without-end")
        done = self.without_namespaces("processes", submission, WAITS)
        self.assertEqual(done.returncode, 1)
        self.assertIn("processes (--process-limit)", done.stdout)
        self.assertEqual(running(f"{submission.name}/server.py"), [])


class Usage(WithFolder):
    """What is wrong with a call is found before anything runs; exit status 2."""

    def refuse(self, reason: str, *words: object) -> None:
        done = grade("--submission", EXAMPLES / "correct", "--tests", self.tests, *words)
        self.assertEqual(done.returncode, 2, done.stdout + done.stderr)
        self.assertIn(reason, done.stderr)
        self.assertEqual(done.stdout, "")

    def test_no_tests(self) -> None:
        self.refuse("no tests found")

    def test_half_a_test(self) -> None:
        (self.tests / "half.input").write_text("0 start 1 10000\n")
        self.refuse("half.input has no half.output beside it")

    def test_unknown_report(self) -> None:
        write_tests(self.tests, ["alive"])
        self.refuse("KIND is one of gradescope", "--report", "moodle=x")

    def test_report_that_cannot_be_written(self) -> None:
        write_tests(self.tests, ["alive"])
        self.refuse("cannot write the report", "--report", f"json={self.tests}/alive.input/x.json")

    def test_unknown_name(self) -> None:
        write_tests(self.tests, ["alive"])
        self.refuse("-k nothing: no test matches", "-k", "nothing")

    def test_points_for_nothing(self) -> None:
        write_tests(self.tests, ["alive"])
        (self.tests / "points.json").write_text('{"points": {"alvie": 2}}')
        self.refuse("points of 'alvie': no test has that name")

    def test_no_such_submission(self) -> None:
        write_tests(self.tests, ["alive"])
        self.refuse("no such folder", "--submission", self.folder / "nowhere")

    def test_list(self) -> None:
        write_tests(self.tests, ["alive", "get"])
        done = grade("--tests", self.tests, "--list")
        self.assertEqual((done.returncode, done.stdout), (0, "alive  1\nget  1\n"))
