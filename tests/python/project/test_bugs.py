"""tests/bugs.py, and the grader's --fail-fast behind it."""

import json
import os
import subprocess

from grading_support import CHECKOUT, EXAMPLES, InSandbox, grade, write_tests
from labs.test_glomers_graded import CHALLENGES, NODE
from systems import OVID


class Bugs(InSandbox):
    def test_fail_fast_follows_the_order_of_the_patterns(self):
        write_tests(self.tests, ["alive", "crash", "get"])
        words = [
            "--tests",
            self.tests,
            "--virtual-time",
            "--jobs=1",
            "--fail-fast",
            "-kget",
            "-kcrash",
            "-kalive",
        ]
        done = grade(EXAMPLES / "misses-a-crash", *words, env={**os.environ, "OVID_BIN": OVID})
        self.assertRegex(done.stdout, r"(?s)^get correct.*\ncrash wrong.*1 of 3 correct, 1 wrong, 1 not run")
        self.assertEqual(done.returncode, 1)

    def test_only_a_lost_point_counts_as_found(self):
        (self.tests / "challenges.json").write_text(json.dumps(CHALLENGES))
        mine = self.folder / "mine"
        (mine / "wrong").mkdir(parents=True)
        (mine / "id").write_text("random.random()\n")
        (mine / "template").write_text(NODE.format(python="/usr/bin/python3", id="ID", before=""))
        (mine / "build").write_text('#!/bin/sh\nsed "s/ID/$(cat id)/" template >node && chmod +x node\n')
        (mine / "build").chmod(0o755)
        for name, old, new in (
            ("constant", "random.random()", "7"),
            ("harmless", "random.random()", "-random.random()"),
            ("outdated", "other", "7"),
        ):
            (mine / f"wrong/{name}.patch").write_text(
                f"Why.\n--- a/id\n+++ b/id\n@@ -1 +1 @@\n-{old}\n+{new}\n"
            )
        command = [CHECKOUT / "tests/bugs.py", OVID, "--submission", self.tests, "mine"]
        done = subprocess.run(command, cwd=self.folder, capture_output=True, text=True, check=False)
        self.assertRegex(
            done.stdout, r"constant +found .* by 1/valid\n.*harmless +MISSED.*\n.*outdated +ERROR"
        )
        self.assertEqual(done.returncode, 1)
