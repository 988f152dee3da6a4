"""A finished ovid is used wherever it lies: in /tmp, closed to others, named, built or installed."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
from grading_support import (
    CHECKOUT,
    OVID_STANDIN,
    InSandbox,
    WithFolder,
    copy_checkout,
    grade,
    write_submission,
    write_tests,
)

from ovid_master.system import own_program


class Finding(WithFolder):
    """The grader and master/process mean the same program."""

    def setUp(self) -> None:
        super().setUp()
        shutil.copytree(CHECKOUT / "master", self.folder / "master")
        self.installed = self.folder / "bin"
        path = os.pathsep.join([str(self.installed), os.environ["PATH"]])
        environment = {"PATH": path, "OVID_BIN": "", "OVID_RUN_DIR": str(self.folder / "run")}
        patch = mock.patch.dict(os.environ, environment)
        patch.start()
        self.addCleanup(patch.stop)

    def make(self, path: Path, changed_at: int = 0) -> str:
        path.parent.mkdir(parents=True, exist_ok=True)
        path.write_text(f"#!/bin/sh\necho {path}\n")
        path.chmod(0o755)
        os.utime(path, (changed_at, changed_at))
        return str(path)

    def check(self, wanted: str) -> None:
        self.assertEqual(own_program.find(str(self.folder)), wanted)
        process = self.folder / "master" / "process"
        done = subprocess.run([process, "0", "1", "10000"], capture_output=True, text=True, check=True)
        self.assertEqual(done.stdout.strip(), wanted)

    def test_named_then_newest_built_then_installed(self) -> None:
        self.check(self.make(self.installed / "ovid", 9))
        built = self.folder / "target"
        self.check(self.make(built / "release" / "ovid", 5))
        self.check(self.make(built / "lab" / "ovid", 6))
        self.check(self.make(built / "release" / "ovid", 7))
        named = self.make(self.folder / "named")
        with mock.patch.dict(os.environ, {"OVID_BIN": named}):
            self.check(named)

    def test_a_name_that_leads_nowhere_is_not_replaced(self) -> None:
        self.make(self.installed / "ovid")
        with mock.patch.dict(os.environ, {"OVID_BIN": str(self.folder / "nothing")}):
            self.assertIsNone(own_program.find(str(self.folder)))


class Places(InSandbox):
    def setUp(self) -> None:
        super().setUp()
        (self.folder / "programs").mkdir()
        self.program = self.folder / "programs" / "ovid"
        self.program.write_text(OVID_STANDIN)

    def check(self, process: str, environment: dict[str, str]) -> None:
        submission = write_submission(self.folder / "submission", process)
        for modes in ((0o755, 0o755), (0o700, 0o755), (0o755, 0o700)):
            self.program.parent.chmod(modes[0])
            self.program.chmod(modes[1])
            with self.subTest(modes=modes):
                done = self.run_with(submission, environment)
                self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def run_with(self, submission: Path, environment: dict[str, str]) -> subprocess.CompletedProcess:
        (self.tests / "alive.input").write_text("0 start 1 10000\n0 alive\n")
        (self.tests / "alive.output").write_text("alive 0\n")
        return grade(
            "--submission",
            submission,
            "--tests",
            self.tests,
            "--one-pace",
            "--allow-ovid",
            env={**os.environ, **environment},
        )

    def test_named_by_the_variable(self) -> None:
        self.check('exec "$OVID_BIN" server "$@"', {"OVID_BIN": str(self.program)})

    def test_found_on_the_path(self) -> None:
        path = os.pathsep.join([str(self.program.parent), os.environ["PATH"]])
        self.check('exec ovid server "$@"', {"PATH": path, "OVID_BIN": ""})

    def test_built_in_the_checkout(self) -> None:
        checkout = copy_checkout(self.folder / "checkout")
        self.program.chmod(0o755)
        build = f"#!/bin/sh\nmkdir -p ../target/lab && cp {self.program} ../target/lab\n"
        (checkout / "master" / "build").write_text(build)
        write_tests(self.tests, ["alive"])
        command = [sys.executable, checkout / "grading" / "grading.py", "--tests", self.tests, "--one-pace"]
        environment = {**os.environ, "OVID_BIN": ""}
        done = subprocess.run(command, env=environment, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_through_a_link(self) -> None:
        link = self.folder / "link"
        link.symlink_to(self.program)
        self.check('exec "$OVID_BIN" server "$@"', {"OVID_BIN": str(link)})
