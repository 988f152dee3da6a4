"""What is hidden from a submission may lie in a folder that is hidden, too, or in the submission's own."""

from __future__ import annotations

import os
import shutil
import tempfile
import unittest
from pathlib import Path

from grading_support import CHECKOUT, EXAMPLES, SERVE, InSandbox, grade, write_submission, write_tests


class Hidden(InSandbox):
    def test_one_folder_of_this_checkout_s_tests(self) -> None:
        tests = CHECKOUT / "tests" / "chatroom"
        done = grade("--submission", EXAMPLES / "correct", "--tests", tests, "-k", "alive-single")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    def test_tests_in_the_submission_s_own_folder(self) -> None:
        # Not in /tmp, of which a sandbox sees nothing anyway.
        folder = Path(tempfile.mkdtemp(prefix=".grading-test-", dir=CHECKOUT))
        self.addCleanup(shutil.rmtree, folder, ignore_errors=True)
        folder.chmod(0o755)
        submission = write_submission(
            folder / "mine", SERVE, build="[ ! -e tests/get.output ] && touch built"
        )
        (submission / "tests").mkdir()
        write_tests(submission / "tests", ["get"])
        done = grade("--submission", submission, "--tests", submission / "tests")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)

    @unittest.skipUnless(os.access("/var/cache", os.W_OK), "needs a writable folder that sandboxes can see")
    def test_other_graders_folders_in_a_temporary_folder_outside_tmp(self) -> None:
        temporary = Path(tempfile.mkdtemp(prefix="grading-test-", dir="/var/cache"))
        self.addCleanup(shutil.rmtree, temporary, ignore_errors=True)
        temporary.chmod(0o755)
        other = write_submission(temporary / "ovid-grader-other" / "built", SERVE)
        submission = write_submission(self.folder / "mine", SERVE, build=f"[ ! -e {other}/server.py ]")
        write_tests(self.tests, ["get"])
        environment = {**os.environ, "TMPDIR": str(temporary)}
        done = grade("--submission", submission, "--tests", self.tests, env=environment)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
