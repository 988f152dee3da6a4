"""Glomers nodes under the grader, with the real tester, in real and in virtual time."""

import json
import os
import platform
import sys
import unittest
from unittest import mock

import packages  # noqa: F401
import tiers
from grading_support import CHECKOUT, InSandbox, grade

from ovid_grader.judge.replay_file import ReplayFile

OVID = os.environ.get("OVID_BIN") or str(CHECKOUT / "target" / "debug" / "ovid")
CHALLENGES = {"1": {"run": "-w unique-ids --node-count 2 --rate 20 --time-limit 1"}}
NODE = """#!{python} -S
import glob, json, os, random, sys
{before}
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    answer = dict(type=body["type"] + "_ok", in_reply_to=body["msg_id"], id={id})
    print(json.dumps(dict(src=message["dest"], dest=message["src"], body=answer)), flush=True)
"""
# Prints what it can reach of the tester, which contains the solutions and reports the verdict.
SPY = """
for path in [*glob.glob("/proc/[0-9]*/exe"), *glob.glob("/proc/[0-9]*/fd/*"), {ovid!r}]:
    try:
        if os.path.getsize(path) == {size}:
            print("reached", path, open(path, "rb").read(1), file=sys.stderr)
    except OSError:
        pass
try:
    os.write(os.open(f"/proc/{{os.getppid()}}/fd/1", os.O_WRONLY), b"forged")
except OSError:
    print("refused", file=sys.stderr)
"""
REFUSES = """
def dumps(reply, plain=json.dumps):
    if {is_crowded}:
        reply["body"].update(type="error", code=11)
    return plain(reply)
json.dumps = dumps
"""


class WithNode(InSandbox):
    def grade_node(self, *words, id="random.random()", before=""):
        for name in ("lab", "mine"):
            (self.folder / name).mkdir(exist_ok=True)
        (self.folder / "lab" / "challenges.json").write_text(json.dumps(CHALLENGES))
        node = self.folder / "mine" / "node"
        node.write_text(NODE.format(python=os.path.realpath(sys.executable), id=id, before=before))
        node.chmod(0o755)
        report = self.folder / "report.json"
        words = [
            node.parent,
            "--lab",
            self.folder / "lab",
            "--shrink-seconds=0",
            f"--report=json={report}",
            *words,
        ]
        self.done = grade(*words, env={**os.environ, "OVID_BIN": OVID})
        return json.loads(report.read_text())["tests"][0] if self.done.returncode < 2 else None

    def check_spy(self, *words):
        spy = SPY.format(ovid=OVID, size=os.path.getsize(OVID))
        test = self.grade_node(*words, id="1", before=spy)
        self.assertEqual(test["verdict"], "wrong", test["explanation"])
        self.assertIn("| refused", test["explanation"])
        self.assertNotIn("reached", test["explanation"])


class RealTime(WithNode):
    def test_a_correct_node(self):
        test = self.grade_node()
        self.assertEqual((test["verdict"], test["remark"]), ("correct", ""), test["explanation"])

    def test_a_wrong_node_has_findings_and_a_trace(self):
        test = self.grade_node("--trace", self.folder / "pages", id="1")
        self.assertEqual(
            (test["findings"][0]["kind"], test["findings"][0]["blame"]), ("invalid", "submission")
        )
        self.assertIn("generate_ok", (self.folder / "pages" / "1" / "valid.html").read_text())

    def test_a_node_can_neither_read_the_tester_nor_write_its_result(self):
        self.check_spy()


@unittest.skipUnless(platform.machine() in ("x86_64", "aarch64"), "virtual time needs x86-64 or aarch64")
class VirtualTime(WithNode):
    def test_a_seed_decides_the_run(self):
        runs = [self.grade_node("--virtual-time", "--search=1", "--seed", seed) for seed in (1, 1, 2)]
        self.assertEqual({test["verdict"] for test in runs}, {"correct"}, self.done.stdout)
        self.assertRegex(runs[0]["remark"], "^virtual, hash [0-9a-f]{16}; searched 1 more run$")
        self.assertEqual(runs[0]["remark"], runs[1]["remark"])
        self.assertNotEqual(runs[0]["remark"], runs[2]["remark"])

    def test_a_failure_replays_with_a_trace(self):
        first = self.grade_node("--virtual-time", "--seed", 7, id="random.randrange(3)")
        self.assertEqual(first["verdict"], "wrong")
        self.assertIn(
            "--virtual-time --seed 7 --runs none --shrink-seconds 0 -k 1/valid", first["explanation"]
        )
        words = ["--virtual-time", "--seed", 7, "--trace", self.folder / "pages"]
        self.assertEqual(self.grade_node(*words, id="random.randrange(3)")["remark"], first["remark"])
        self.assertIn("generate_ok", (self.folder / "pages" / "1" / "valid.html").read_text())

    def test_a_node_that_needs_a_socket_is_graded_in_real_time(self):
        test = self.grade_node("--virtual-time", before="import socket; socket.socket()")
        self.assertEqual(test["verdict"], "not run", test["explanation"])
        self.assertIn("the search did not finish: in its run 1, n", test["explanation"])
        test = self.grade_node("--virtual-time", "--unsearched=pass", before="import socket; socket.socket()")
        self.assertEqual(test["verdict"], "correct", test["explanation"])
        self.assertRegex(
            test["explanation"],
            r"in real time and cannot be replayed: n\d( \(and \d more\))? opens a network socket",
        )

    def test_a_node_can_neither_read_the_tester_nor_write_its_result(self):
        self.check_spy("--virtual-time")

    def test_power_loss_is_refused(self):
        self.grade_node("--virtual-time", "--power-loss")
        self.assertEqual(self.done.returncode, 2)
        self.assertIn("--power-loss: this lab's tester cannot simulate it", self.done.stderr)


@unittest.skipUnless(platform.machine() in ("x86_64", "aarch64"), "virtual time needs x86-64 or aarch64")
class Search(WithNode):
    @tiers.release_only
    def test_a_skipped_offset_loses_its_point_and_replays(self):
        # A cheaper own run than that of 5b, with the same search. A constant latency cannot show the mistake.
        run = "-w kafka --node-count 2 --latency 2 --rate 10000 --time-limit 1 --recovery 1"
        (self.folder / "lab").mkdir()
        (self.folder / "lab" / "challenges.json").write_text(json.dumps({"5b": {"run": run}}))
        wrong = CHECKOUT / "labs" / "glomers" / "wrong" / "skips-unwritten-offset.patch"
        report, file = self.folder / "report.json", self.folder / "replay.json"
        words = [wrong, "--lab", self.folder / "lab", "--virtual-time", "--report", f"json={report}"]
        variables = {**os.environ, "OVID_BIN": OVID}
        said = grade(*words, env=variables).stdout
        self.assertIn("0 of 1 points", said)
        self.assertRegex(said, r"polled offset \d+ of key \d+ .* had a message at offset")
        self.assertRegex(said, r"the search found this with its run \d: -w kafka .* --key-count 1 ")
        (test,) = json.loads(report.read_text())["tests"]
        failed, run_hash = test["failed_run"], test["checks"]["hash"]
        self.assertIn(f"-k 5b/valid --hash {run_hash}", said)
        file.write_text(ReplayFile("lab", "5b/valid", failed["seed"], run_hash, {}, failed["script"]).text())
        done = grade(*words, "--replay", file, env=variables)
        self.assertIn(f"this is the recorded run (hash {run_hash})", done.stdout + done.stderr)
        self.assertIn("5b/valid wrong", done.stdout)

    def test_a_node_that_exits_fails_but_one_that_refuses_does_not(self):
        # The test's own run has two clients, and those of the search have more.
        is_crowded = 'int(message["src"][1:]) > 2'
        test = self.grade_node("--virtual-time", id=f"sys.exit(3) if {is_crowded} else random.random()")
        self.assertEqual(test["verdict"], "wrong", test["explanation"])
        self.assertRegex(test["explanation"], "(?s)exit status: 3.*the search found this with its run 1")
        with mock.patch.dict(CHALLENGES["1"], run=CHALLENGES["1"]["run"] + " --availability total"):
            refusal = REFUSES.format(is_crowded=is_crowded)
            test = self.grade_node("--virtual-time", "--search=1", before=refusal)
        self.assertEqual(test["verdict"], "correct", test["explanation"])
        self.assertIn("no answer was wrong, but some were missing", test["explanation"])
