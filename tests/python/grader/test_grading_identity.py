"""Identities and folders belong to one grader at a time, wherever the other one runs."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

GRADING = Path(__file__).resolve().parents[3] / "grading"

import packages  # noqa: F401

from ovid_grader.judge import submission
from ovid_grader.sandbox import isolation, work_folder
from ovid_grader.sandbox.order import Limits
from ovid_grader.sandbox.sandbox import Sandboxes

IMPORT = "import sys; sys.path.insert(0, sys.argv[1]); from ovid_grader.sandbox import isolation, work_folder"
SWEEP = f"{IMPORT}; work_folder.sweep()"
ASK = f"{IMPORT}; print(isolation.base('processes').uid)"


@unittest.skipUnless(sys.platform == "linux" and os.geteuid() == 0, "only root can give identities")
class Identities(unittest.TestCase):
    def test_two_graders_never_share_one(self) -> None:
        held = isolation.base("processes")
        self.addCleanup(held.release)
        self.assertIsNotNone(held.uid)
        command = [sys.executable, "-c", ASK, str(GRADING)]
        for inside in ([], ["unshare", "--net"], ["unshare", "--pid", "--fork"]):
            if inside and subprocess.run([*inside, "true"], capture_output=True, check=False).returncode != 0:
                continue
            with self.subTest(inside=inside):
                said = subprocess.run([*inside, *command], capture_output=True, text=True, check=True).stdout
                self.assertNotEqual(int(said), held.uid)

    def test_it_is_given_back(self) -> None:
        first = isolation.base("processes")
        name = f"ovid-grader-uid-{first.uid}"
        other = isolation.Isolation("processes")
        self.assertFalse(isolation._lock(other, name))
        first.release()
        self.assertTrue(isolation._lock(other, name))
        other.release()


class Folders(unittest.TestCase):
    def test_that_of_a_living_grader_stays_and_a_dead_ones_goes(self) -> None:
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        with mock.patch("tempfile.tempdir", temporary.name):
            one = submission.Submission(
                temporary.name, isolation.Isolation("none"), Sandboxes(), Limits(), []
            )
        self.sweep(temporary.name)
        self.assertTrue(os.path.isdir(one.work))
        os.close(one.work_folder.lock)  # as the kernel does it for a grader that is killed
        self.sweep(temporary.name)
        self.assertFalse(os.path.exists(one.work))

    def test_a_folder_may_vanish_while_it_is_swept(self):
        with mock.patch("os.listdir", return_value=[f"{work_folder.WORK_PREFIX}vanished"]):
            one = submission.Submission(".", isolation.Isolation("none"), Sandboxes(), Limits(), [])
        self.addCleanup(one.close)
        self.assertTrue(os.path.isdir(one.work))

    def test_a_new_folder_survives_a_sweep_just_before_it_is_locked(self):
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        flock = work_folder.fcntl.flock

        def sweep_first(*arguments):
            self.sweep(temporary.name)
            flock(*arguments)

        with mock.patch("tempfile.tempdir", temporary.name), mock.patch("fcntl.flock", sweep_first):
            one = submission.Submission(".", isolation.Isolation("none"), Sandboxes(), Limits(), [])
        self.addCleanup(one.close)
        self.assertTrue(os.path.isdir(one.work))

    @staticmethod
    def sweep(folder: str) -> None:
        """What another grader does first, if possible one that cannot see this process."""
        inside = ["unshare", "--pid", "--fork"]
        try:
            subprocess.run([*inside, "true"], capture_output=True, check=True)
        except (OSError, subprocess.CalledProcessError):
            inside = []
        command = [*inside, sys.executable, "-c", SWEEP, str(GRADING)]
        subprocess.run(command, env={**os.environ, "TMPDIR": folder}, check=True)
