"""Each command finds a race between threads by default, finds its cause, and replays that."""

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

RACES = CHECKOUT / "tests/systems/races"
TRIES = RACES.with_name("tries")
CHOICES = """import os, threading, time
order = []
def work(name):
    for _ in range(20): order.append(name), time.sleep(0.001)
threads = [threading.Thread(target=work, args=it) for it in "abc"]
[it.start() for it in threads], [it.join() for it in threads]
with open("out", "w") as out: print(os.urandom(8).hex(), "".join(order), file=out)
"""
STEPS = """import threading
def step(): pass
def work():
    start.wait()
    for _ in range(9): step()
start = threading.Barrier(2)
threads = [threading.Thread(target=work) for _ in "ab"]
[it.start() for it in threads], [it.join() for it in threads]
raise SystemExit(1)
"""
UPDATE = """import threading
count = 0
def work():
    global count
    for _ in range(5): count += 1
threads = [threading.Thread(target=work) for _ in "ab"]
[it.start() for it in threads], [it.join() for it in threads]
raise SystemExit(count != 10)
"""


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

    def search(self, *words, seeds=60):
        self.text = self.ovid("--seeds", seeds, "--fail-fast", "--machine=plain", *words, status=1)
        return self.text

    def command_after(self, heading):
        return shlex.split(re.search(rf"{heading}:\n +ovid test (.*)", self.text)[1])

    def test_a_race_comes_with_both_stacks_and_the_nearest_run_that_passes(self):
        self.require("cc")
        source = CHECKOUT / "crates/tester/engine/tests/programs/races/counter.c"
        subprocess.run(["cc", "-g", "-pthread", "-o", self.folder / "counter", source], check=True)
        test = '[test]\nonce = "./counter racy | grep 200"\n'
        self.put("system.toml", test)
        self.search("--shrink-limit", 600)
        self.assertIn("Cause: a race between a thread at counter.c:17 and another at counter.c:17", self.text)
        self.assertEqual(
            len(re.findall(r"counter\.c:17 in increment .*\n +counter\.c:31 in work", self.text)), 2
        )
        self.assertIn("window closes between counter.c:17 and counter.c:29", self.text)
        self.assertIn("counter.c:17", self.ovid(*self.command_after("To repeat it"), status=1))
        self.ovid(*self.command_after("The nearest run that passes"), status=0)
        self.put("system.toml", f"longest-hold = 0\n{test}")
        self.ovid("--seeds", 40, status=0)

    @tiers.sampled
    def test_a_python_thread_stays_held_at_a_point_however_it_gives_up_the_gil(self):
        self.put("steps.py", STEPS)
        self.put("system.toml", '[test]\nonce = "/usr/bin/python3 steps.py"\n')
        flags = ["--machine=plain", "--holds=0", "--hold-point=301:0:30:1000", "--shrink-limit=0"]
        # In these three seeds, the thread loses its turn just before it would wait for the GIL.
        for seed in tiers.size((16, 30, 34), range(1, 40)):
            with self.subTest(seed):
                self.assertIn("was held for 1.00 ms at steps.py", self.ovid("--seed", seed, *flags, status=1))

    def test_a_python_without_the_gil_is_held_at_its_lines(self):
        self.require("python3.14t")
        self.put("update.py", UPDATE)
        self.put("system.toml", '[test]\nonce = "python3.14t -S update.py"\n')
        self.search("--shrink-limit", 600)
        self.assertRegex(
            self.text, r"Cause: a race between a thread at update\.py:5 and another at update\.py:5"
        )

    def test_an_interpreter_of_tail_calls_is_held_between_its_bytecodes(self):
        self.require("cc")
        source = CHECKOUT / "crates/tester/engine/tests/programs/races/tail_calls.c"
        self.put("system.toml", '[test]\nonce = "./python | grep 200"\n')
        for flags in ["-fpie", "-pie"], ["-fno-pie", "-no-pie"], ["-DPASSES_TABLE"]:
            with self.subTest(flags):
                build = ["cc", "-O2", "-pthread", "-rdynamic", *flags, "-o", "python", source]
                subprocess.run(build, cwd=self.folder, check=True)
                self.assertIn("Threads were held", self.search("--shrink-limit=0"))

    def test_a_lost_wakeup_needs_one_stall(self):
        self.require("go")
        shutil.copy(RACES / "tank_test.go", self.folder)
        self.put("go.mod", "module tank\ngo 1.18\n")
        self.search("--", "go", "test", seeds=120)
        length = re.search(r"first +tank_test\.go:\d+ in tank\.pump +stands still for (\d+) ms", self.text)
        self.assertIn(int(length[1]), range(25, 45), self.text)
        self.ovid(*self.command_after("To repeat it"), status=1)

    def explain_stock(self, edit, *flags):
        """Returns the log of the experiments."""
        self.require("go")
        shutil.copy(TRIES / "go.mod", self.folder)
        self.put("stock_test.go", edit((TRIES / "stock_test.go").read_text()))
        words = ["--seeds=10", "--machine=plain", "--", "go", "test", *flags]
        self.text = self.ovid(*words, status=1, RUST_LOG="ovid_search=debug,ovid_engine::journal=debug")
        self.assertRegex(self.text, r"Cause: a race between a thread at stock_test\.go:2\d and another")
        # The runs that are shown are whole.
        self.assertIn("TestAfter", self.ovid(*self.command_after("The nearest run that passes"), status=0))
        return re.findall(r"search: experiment .* is_partial=(\w+) Some\((\w+)", self.text)

    def test_the_experiments_on_one_test_leave_out_the_rest_of_its_suite(self):
        experiments = self.explain_stock(str)
        self.assertGreater(experiments.count(("true", "Passes")), 3, experiments)
        self.assertGreater(experiments.count(("true", "SameFailure")), 3, experiments)
        # The test before it takes a second.
        starts = [int(it) for it in re.findall(r"restored a snapshot at_ms=(\d+)", self.text)]
        self.assertGreater(sum(start > 900 for start in starts), 8, starts)
        self.assertIn("2 passed", self.ovid(*self.command_after("To repeat it"), status=1))

    def test_only_the_experiments_end_a_hang_early(self):
        experiments = self.explain_stock(lambda it: it.replace('t.Fatal("it was sold twice")', "select {}"))
        self.assertIn(("true", "SameFailure"), experiments)
        self.assertNotIn(("false", "SameFailure"), experiments)
        replayed = self.ovid(*self.command_after("To repeat it"), status=1)
        self.assertIn("in 600.0 virtual seconds", replayed)
        self.assertNotIn("is not that of", replayed)

    def test_a_second_seed_changes_only_its_own_kind_of_choices(self):
        self.put("choices.py", CHOICES)
        self.put("system.toml", '[test]\nonce = "/usr/bin/python3 -S choices.py"\n')

        def choices(*flags):
            self.ovid("--seed=1", *flags, status=0)
            return (self.folder / "store/latest/nodes/test/out").read_text().split()

        unheld, held = choices("--holds=0"), choices()
        for flags, usual, changes in [
            (["--holds=0", "--reseed=random:2"], unheld, [True, False]),
            (["--holds=0", "--reseed=turns:2"], unheld, [False, True]),
            (["--holds=0", "--reseed=holds:2"], unheld, [False, False]),
            (["--reseed=holds:2"], held, [False, True]),
        ]:
            with self.subTest(flags):
                self.assertEqual([one != other for one, other in zip(choices(*flags), usual)], changes)

    def test_a_worker_of_node_is_held_between_two_writes(self):
        self.require("node")
        shutil.copy(RACES / "receipt.js", self.folder)
        self.search("--shrink-limit=0", "--", "node", "receipt.js")

    def test_a_lab_shows_a_deadlock_and_saves_its_script(self):
        folder = self.wrong("chatroom-threads", "lock-order")
        found = self.grade(folder, "-k", "generated", "--fail-fast", "--shrink-seconds", 1, "--jobs", 1)
        command = shlex.split(re.search(r"to run it: .*grading\.py (.*)", found)[1])
        for text in (found, self.grade(*command)):
            self.assertRegex(
                text, r"Cause: .* held up\n +at [\d.]+ s +server \d +thread \d+ was held for .* at main\.go"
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
