"""Each command finds a race between threads by default, says where the thread was held, and replays that."""

import os
import platform
import re
import shlex
import shutil
import subprocess
import unittest

import tiers
from grading_support import CHECKOUT, DEFAULT_CLOCK, grade
from systems import OVID, InFolder


@unittest.skipUnless(platform.machine() == "x86_64", "threads are held only on x86-64")
class Races(InFolder):
    def wrong(self, solution, bug, language="go"):
        self.require("go")
        folder = shutil.copytree(
            CHECKOUT / "tests/python/solutions" / language / solution, self.folder / "wrong"
        )
        subprocess.run(["patch", "-sp1", "-i", f"wrong/{bug}.patch"], cwd=folder, check=True)
        return folder

    def grade(self, *words):
        return grade(
            *words,
            DEFAULT_CLOCK,
            "--runs",
            "none",
            "--failures",
            self.folder,
            env={**os.environ, "OVID_BIN": str(OVID)},
        ).stdout

    def test_a_system_fails_only_with_its_last_hold(self):
        self.require("cc")
        source = CHECKOUT / "crates/tester/engine/tests/programs/races/counter.c"
        subprocess.run(["cc", "-g", "-pthread", "-o", self.folder / "counter", source], check=True)
        test = '[test]\nonce = "./counter racy | grep 200"\n'
        self.put("system.toml", test)
        text = self.ovid("--seeds", 40, "--shrink-limit", 600, status=1)
        self.assertRegex(
            text, r"last hold of a thread, number \d+:\n.* at counter\.c:17 in increment\. Meanwhile"
        )
        replay = shlex.split(re.search(r"ovid test (.*--hash.*)", text)[1])
        self.assertIn("counter.c:17", self.ovid(*replay, status=1))
        place = replay.index("--holds") + 1
        self.ovid(*replay[:place], int(replay[place]) - 1, status=0)
        self.put("system.toml", f"longest-hold = 0\n{test}")
        self.ovid("--seeds", 40, status=0)

    def test_a_lab_shows_a_deadlock_and_saves_its_script(self):
        folder = self.wrong("chatroom-threads", "lock-order")
        found = self.grade(folder, "-k", "generated", "--fail-fast", "--shrink-seconds", 1, "--jobs", 1)
        command = shlex.split(re.search(r"to run it: .*grading\.py (.*)", found)[1])
        for text in (found, self.grade(*command)):
            self.assertRegex(
                text, r"last hold: on server \d, at [\d.]+ s, thread \d+ was held for .* at main\.go"
            )
            self.assertRegex(text, r"perhaps in a deadlock:\n +goroutine .*\n +main\.go:\d+ in main\.")

    @tiers.release_only
    def test_a_command_meets_a_timers_thread_just_after_its_unlock(self):
        folder = self.wrong("raft-threads", "race-lost-wakeup", "python")
        found = self.grade(
            folder, "--lab=raft", "-k=generated", "--fail-fast", "--shrink-seconds=0", "--jobs=1"
        )
        self.assertIn("A majority is enough", found)

    def test_a_glomers_node_gets_two_requests_for_one_key(self):
        folder = self.wrong("glomers-5a-threads", "lock-released-early")
        subprocess.run(["./build"], cwd=folder, check=True)
        words = (
            "maelstrom test -w kafka --bin node --node-count 1 --concurrency 2n --rate 1000 --time-limit 1"
        )
        words += " --virtual-time --seed 1 --test-count 20 --shrink-limit 0"
        done = subprocess.run([OVID, *words.split()], cwd=folder, capture_output=True, text=True, check=False)
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertRegex(
            done.stdout, r"coincide with the failure:\n.* n0: thread \d+ was held .* at main\.go"
        )
