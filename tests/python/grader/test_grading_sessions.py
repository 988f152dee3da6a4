"""Runs that continue from the snapshots of earlier ones must give what a run in a new sandbox gives."""

import os
import re
import subprocess
import sys

import tiers
from grading_support import CHECKOUT, PATIENCE_SECONDS, SERVE, TWO_SERVERS, WithFolder, write_submission

# Runs the grader, and reports each sandbox that it starts for a script.
COUNTING = """
import os, runpy, sys
sys.path.insert(0, sys.argv[1])
from ovid_grader.sandbox import container
from ovid_grader.sandbox.sandbox import Sandboxes
original = Sandboxes.start
def start(self, order):
    if order.master and not order.trial:
        print("SESSION" if order.is_session else "SANDBOX", file=sys.stderr)
    return original(self, order)
Sandboxes.start = start
container.memory_max = lambda: int(os.environ["CONTAINER_MIB"]) << 20
sys.argv[:2] = [sys.argv[1] + "/grading.py"]
runpy.run_path(sys.argv[0], run_name="__main__")
"""
# Every start changes all three writable folders, and prints what it finds there.
LITTERING = f"""for folder in . /tmp /dev/shm; do ls $folder/left-* >&2; : >$folder/left-$3; done
{SERVE}"""
ASK = "0 broadcast {0}\nsleep 300\n1 get\n"
SCRIPTS = {
    "a": TWO_SERVERS + ASK.format("a"),
    "b": TWO_SERVERS + "1 crash\n1 start 2 10007\n" + ASK.format("b"),
    "c": TWO_SERVERS + ASK.format("c"),
    "d": "0 start 2 10000\nsleep 5\n1 start 2 10002\n" + ASK.format("d"),
    "e": "1 start 3 10001\n0 start 3 10000\n" + ASK.format("e"),
    "f": TWO_SERVERS + "1 crash\n1 start 2 10008\n" + ASK.format("f"),
    "g": "0 start 2 10000\nsleep 5\n1 start 2 10003\n" + ASK.format("g"),
}


class Sessions(WithFolder):
    def setUp(self):
        super().setUp()
        self.submission = write_submission(self.folder / "submission", LITTERING)
        for name, script in SCRIPTS.items():
            self.write_test(name, script, name)

    def write_test(self, name, script, word):
        (self.tests / f"{name}.input").write_text(script)
        (self.tests / f"{name}.output").write_text(f"messages {word}\n")

    def grade(self, *words, container_mib=1 << 20):
        """The verdicts with their hashes, the kinds of the sandboxes, and the saved files of the tests."""
        runs = self.folder / "runs"
        command = [
            sys.executable,
            "-c",
            COUNTING,
            CHECKOUT / "grading",
            self.submission,
            "--tests",
            self.tests,
        ]
        command += ["--virtual-time", "--jobs", "1", "--runs", runs, *words]
        done = subprocess.run(
            command,
            capture_output=True,
            text=True,
            timeout=PATIENCE_SECONDS,
            check=False,
            env={**os.environ, "CONTAINER_MIB": str(container_mib)},
        )
        if "virtual time is not available" in done.stderr:
            self.skipTest(done.stderr)
        verdicts = dict(re.findall(r"^(\w) (\w+ \(.*hash \w+)", done.stdout, re.MULTILINE))
        self.assertTrue(verdicts, done.stdout + done.stderr)
        latest = runs / "latest"
        files = {str(path.relative_to(latest)): path.read_bytes() for path in latest.glob("?/*")}
        return verdicts, re.findall("^S[A-Z]+$", done.stderr, re.MULTILINE), files

    @tiers.sampled
    def test_a_shared_run_has_the_hash_and_the_files_of_a_run_by_itself(self):
        for isolation in ([], ["--isolation", "processes"]):
            verdicts, sandboxes, files = self.grade(*isolation)
            self.assertEqual(sandboxes, ["SANDBOX", "SESSION"])
            self.assertEqual(
                [verdict.split()[0] for verdict in verdicts.values()], ["correct"] * len(SCRIPTS)
            )
            self.assertIn(b"/tmp/left-10001", files["f/log.txt"])
            for name in tiers.size("f", "cfg"):
                for other in set(SCRIPTS) - {name}:
                    (self.tests / f"{other}.input").unlink()
                    (self.tests / f"{other}.output").unlink()
                alone, sandboxes, own_files = self.grade(*isolation)
                self.assertEqual((alone, sandboxes), ({name: verdicts[name]}, ["SANDBOX"]))
                self.assertEqual(own_files, {path: data for path, data in files.items() if path[0] == name})
                for other, script in SCRIPTS.items():
                    self.write_test(other, script, other)

    def test_a_failure_is_repeated_in_new_sandboxes(self):
        self.write_test("c", SCRIPTS["c"], "something else")
        without_cause = "--shrink-seconds=0"
        verdicts, sandboxes, _ = self.grade(without_cause)
        self.assertEqual([name for name, verdict in verdicts.items() if "wrong" in verdict], ["c"])
        # Twice for c, and then d, which shows that runs pass again.
        self.assertEqual(sandboxes, ["SANDBOX", "SESSION", *["SANDBOX"] * 3])
        # In a small container, the session has to make room for them.
        self.assertEqual(
            self.grade(without_cause, container_mib=768)[:2], (verdicts, [*sandboxes, "SESSION"])
        )

    def test_the_snapshots_do_not_count_against_a_limit(self):
        ballast = """python3 -c 'open("ballast", "w").write("x" * 30_000_000)'"""
        write_submission(self.submission, f"{ballast}\n{SERVE}")
        verdicts, sandboxes, _ = self.grade("--disk-limit-mib", "100")
        self.assertEqual([verdict.split()[0] for verdict in verdicts.values()], ["correct"] * len(SCRIPTS))
        self.assertEqual(sandboxes, ["SANDBOX", "SESSION", *["SANDBOX"] * (len(SCRIPTS) - 1)])
