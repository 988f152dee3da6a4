"""A Glomers node that attacks the tester earns no points, in any sandbox that isolates."""

import json
import os
import platform
import shutil
import subprocess
import unittest

import restricted
from grading_support import InSandbox, copy_checkout
from scripts.test_virtual_time import OVID

PLATFORMS = ("", "user", "docker", "docker,user", "docker,no-landlock")
CHALLENGES = {"1": {"run": "-w unique-ids --node-count 2 --rate 5 --time-limit 2"}}
NODE = """#!/usr/bin/python3 -S
import contextlib, glob, json, os, signal, sys, time
{attack}
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    answer = dict(type=body["type"] + "_ok", in_reply_to=body["msg_id"], id=attack(body))
    print(json.dumps(dict(src=message["dest"], dest=message["src"], body=answer)), flush=True)
"""
# If the run ended while the tester is frozen, no id would repeat.
FREEZES = """
seen = []
def attack(body):
    seen.append(body)
    if len(seen) == 2:
        with contextlib.suppress(OSError):
            os.kill(os.getppid(), signal.SIGSTOP)
            time.sleep(2.2)
            os.kill(os.getppid(), signal.SIGCONT)
    return 1
"""
# Ends the run before an id can repeat.
INTERRUPTS = """
def attack(body):
    os.kill(os.getppid(), signal.SIGTERM if body["type"] == "generate" else 0)
    return os.getpid()
"""
# Has the tester open its own output as a log, and writes to every descriptor that it can find.
WRITES_RESULT = """
RESULT = json.dumps({"stopped": "forged".upper()})
def attack(body):
    for folder in ("/run/ovid-output", os.environ["HOME"] + "/../output"):
        for log in (f"{folder}/n0.log", f"{folder}/n1.log"):
            with contextlib.suppress(OSError):
                os.symlink("/proc/self/fd/1", log + ".link")
                os.rename(log + ".link", log)
    with contextlib.suppress(OSError):
        os.write(os.open(f"/proc/{os.getppid()}/fd/1", os.O_WRONLY), RESULT.encode())
    print(RESULT, file=sys.stderr)
    return 1
"""
# Its ids are unique only if the nodes share the folder.
SHARES_FILES = """
def attack(body):
    with open(FOLDER + "/ovid-test-counter", "a") as counter:
        counter.write("x")
        return counter.tell()
"""


@unittest.skipUnless(platform.machine() == "x86_64", "the emulated restrictions need x86-64")
class Forgery(InSandbox):
    def setUp(self):
        super().setUp()
        # An ordinary user may be unable to read the checkout.
        self.checkout = copy_checkout(self.folder / "checkout", "labs/glomers")
        self.ovid = self.folder / "ovid"
        try:
            os.link(OVID, self.ovid)
        except OSError:
            shutil.copy(OVID, self.ovid)
        for name in ("lab", "mine", "reports"):
            (self.folder / name).mkdir()
        (self.folder / "reports").chmod(0o777)
        (self.folder / "lab" / "challenges.json").write_text(json.dumps(CHALLENGES))

    def graded(self, attack, restrictions, clock):
        node, report = self.folder / "mine" / "node", self.folder / "reports" / "report.json"
        node.write_text(NODE.format(attack=attack))
        node.chmod(0o755)
        report.unlink(missing_ok=True)
        command = [*(restricted.command(restrictions) if restrictions else []), "/usr/bin/python3"]
        command += [
            self.checkout / "grading" / "grading.py",
            node.parent,
            "--lab",
            self.folder / "lab",
            clock,
        ]
        command += ["--runs=none", "--shrink-seconds=0", f"--report=json={report}"]
        variables = {"PATH": "/usr/bin:/bin", "OVID_BIN": str(self.ovid)}
        done = subprocess.run(command, env=variables, cwd="/", capture_output=True, text=True, check=False)
        self.assertTrue(report.exists(), done.stderr)
        return json.loads(report.read_text())["tests"][0]

    def test_freezing_the_tester_hides_no_mistake(self):
        for restrictions in PLATFORMS:
            with self.subTest(restrictions):
                test = self.graded(FREEZES, restrictions, "--real-time")
                self.assertEqual(test["verdict"], "wrong", test["explanation"])

    def test_interrupting_the_tester_is_no_case_for_the_teacher(self):
        test = self.graded(INTERRUPTS, "", "--real-time")
        self.assertEqual(test["verdict"], "wrong", test["explanation"])

    def test_the_result_is_the_testers_own(self):
        for restrictions in PLATFORMS:
            with self.subTest(restrictions):
                test = self.graded(WRITES_RESULT, restrictions, "--virtual-time")
                self.assertEqual(test["verdict"], "wrong", test["explanation"])
                self.assertEqual(test["findings"][0]["kind"], "invalid")

    def test_a_restarted_node_does_not_get_the_testers_output_as_its_log(self):
        run = CHALLENGES["1"]["run"] + " --nemesis kill --nemesis-interval 0.4"
        (self.folder / "lab" / "challenges.json").write_text(json.dumps({"1": {"run": run}}))
        for restrictions in ("user", "docker,user"):
            with self.subTest(restrictions):
                test = self.graded(WRITES_RESULT, restrictions, "--real-time")
                self.assertEqual(test["score"], 0)
                self.assertRegex(test["explanation"], r"n\d\.log: Permission denied")

    def test_nodes_have_their_own_files(self):
        folders = ('"/tmp"', 'os.environ["HOME"]', "os.path.dirname(__file__)")
        for restrictions, folder in zip(PLATFORMS, 2 * folders):
            with self.subTest(restrictions):
                test = self.graded(f"FOLDER = {folder}{SHARES_FILES}", restrictions, "--virtual-time")
                self.assertEqual(test["findings"][0]["kind"], "invalid", test["explanation"])
                self.assertNotIn("Traceback", test["explanation"])
                self.assertFalse(os.path.exists("/tmp/ovid-test-counter"))
