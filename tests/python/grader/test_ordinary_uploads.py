"""What ordinary programs do on Linux costs them no points in the sandbox or in virtual time."""

import json
import os
import platform
import unittest

import restricted
from grading_support import DEFAULT_CLOCK, InSandbox, grade, write_submission
from labs.test_glomers_graded import WithNode
from labs.test_system_labs import WithLab, write
from scripts.test_virtual_time import OVID, InVirtualTime

# It keeps 1 MiB for every 10 ms of real time, and in virtual time sees almost none pass.
TIMED = """
import hashlib, time
def explore(seconds):
    seen, end = [], time.monotonic() + seconds
    while time.monotonic() < end:
        seen.append(hashlib.pbkdf2_hmac("sha256", b"", b"", 5000) * 32768)
"""
SYSTEM_PROBE = 'exec /usr/bin/python3 -S probe_server.py "$@"'
FEW_REQUESTS = "-w lin-kv --node-count 1 --concurrency 2 --rate 5 --time-limit 2"
# A correct store, in a run so short that no `cas` happens to find its value.
STORE = """#!/usr/bin/python3 -S
import json, sys
values = {}
for line in sys.stdin:
    message = json.loads(line)
    body = message["body"]
    answer = dict(type=body["type"] + "_ok", in_reply_to=body["msg_id"])
    if body["type"] in ("read", "cas") and body["key"] not in values:
        answer.update(type="error", code=20)
    elif body["type"] == "cas" and values[body["key"]] != body["from"]:
        answer.update(type="error", code=22)
    elif body["type"] == "read":
        answer["value"] = values[body["key"]]
    elif body["type"] != "init":
        values[body["key"]] = body.get("to", body.get("value"))
    print(json.dumps(dict(src=message["dest"], dest=message["src"], body=answer)), flush=True)
"""
# It is correct until it stops answering.
HANGING = """#!/usr/bin/python3 -S
import json, sys
added, logs, committed = [], {}, {}
for line, _ in zip(sys.stdin, range(100)):
    message = json.loads(line)
    body = message["body"]
    answer = dict(type=body["type"] + "_ok", in_reply_to=body["msg_id"])
    if body["type"] == "add":
        added.append(body.get("element", body.get("delta")))
    elif body["type"] == "read":
        answer["value"] = added if "WORKLOAD" == "g-set" else sum(added)
    elif body["type"] == "send":
        logs.setdefault(body["key"], []).append(body["msg"])
        answer["offset"] = len(logs[body["key"]]) - 1
    elif body["type"] == "poll":
        answer["msgs"] = {key: [*enumerate(logs.get(key, []))][at:] for key, at in body["offsets"].items()}
    elif body["type"] == "commit_offsets":
        committed.update({key: max(at, committed.get(key, 0)) for key, at in body["offsets"].items()})
    elif body["type"] == "list_committed_offsets":
        answer["offsets"] = {key: committed[key] for key in body["keys"] if key in committed}
    print(json.dumps(dict(src=message["dest"], dest=message["src"], body=answer)), flush=True)
sys.stdin.read()
"""
LITTLE_MEMORY = "--memory-limit-mib=250"
FALLBACK = "cannot be replayed: in virtual time, reached the memory limit"


class HostName(InVirtualTime):
    STEPS = """
        0 do name = socket.gethostname()
        0 show socket.gethostbyname(name), socket.gethostbyname(socket.getfqdn()) -> ('127.0.0.1', '127.0.0.1')
        0 show socket.gethostbyname(socket.gethostbyaddr(name)[0]) -> '127.0.0.1'
        0 do server = listen(20001, name)
        1 show dial(20001, socket.gethostname()).getpeername() -> ('127.0.0.1', 20001)
        1 show os.access("/etc/hosts", os.W_OK) -> False
    """

    def check_both_clocks(self):
        (self.submission / "build").write_text('#!/bin/sh\ngetent hosts "$(uname -n)"\n')
        for clock in ("--virtual-time", "--real-time"):
            with self.subTest(clock):
                done = self.grade_steps(self.STEPS, clock)
                self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
                self.assertNotIn("cannot be replayed", done.stdout)

    def test_a_server_resolves_it_in_namespaces(self):
        self.check_both_clocks()

    @unittest.skipUnless(platform.machine() == "x86_64", "the emulated restrictions need x86-64")
    def test_a_server_resolves_it_without_namespaces(self):
        self.before = restricted.command("docker")
        write_submission(self.submission, SYSTEM_PROBE)
        self.check_both_clocks()


class Calendar(InVirtualTime):
    def test_seeds_differ_in_the_second_and_servers_agree_on_it(self):
        script = self.split("0 show int(time.time())\n1 show int(time.time())")[0]
        runs = [self.master(script, f"--seed={seed}").stdout.split() for seed in (1, 2, 3, 2)]
        self.assertEqual(runs[1], runs[3])
        self.assertEqual(len({first for first, _ in runs}), 3)
        for first, second in runs:
            self.assertAlmostEqual(int(first), int(second), delta=1)


class TimedServer(InVirtualTime):
    def test_a_limit_of_virtual_time_alone_is_excused(self):
        (self.submission / "timed.py").write_text(TIMED)
        done = self.grade_steps("0 do import timed; timed.explore(0.1)", DEFAULT_CLOCK, LITTLE_MEMORY)
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)
        self.assertIn("cannot be replayed", done.stdout)


class TimedNode(WithNode):
    def test_a_limit_of_virtual_time_alone_is_excused(self):
        test = self.grade_node("--virtual-time", "--search=0", LITTLE_MEMORY, before=TIMED + "explore(0.1)")
        self.assertEqual(test["verdict"], "correct", test["explanation"])
        self.assertIn(FALLBACK, test["explanation"])


class UnknownVerdict(InSandbox):
    def grade_node(self, run, source):
        lab = write(self.folder / "lab", {"challenges.json": json.dumps({"1": {"run": run}})})
        node = write(self.folder / "mine", {"node": source}) / "node"
        node.chmod(0o755)
        return grade(node.parent, "--lab", lab, DEFAULT_CLOCK, env={**os.environ, "OVID_BIN": OVID}).stdout

    def test_a_checker_that_gives_up_blames_no_student(self):
        said = self.grade_node(FEW_REQUESTS, STORE)
        self.assertIn("1/valid not run (undecided", said)
        self.assertIn("cas requests", said)

    def test_a_node_that_hangs_before_the_final_reads_is_wrong(self):
        for workload in ("g-set", "g-counter", "kafka"):
            with self.subTest(workload):
                run = f"-w {workload} --node-count 1 --rate 100 --time-limit 2"
                said = self.grade_node(run, HANGING.replace("WORKLOAD", workload))
                self.assertIn("1/valid wrong", said)
                self.assertRegex(said, "final (read|poll)")


@unittest.skipUnless(platform.machine() == "x86_64", "the emulated restrictions need x86-64")
class LeakSanitizer(InVirtualTime):
    def test_a_program_exits_normally_without_namespaces(self):
        self.before = restricted.command("docker")
        (self.submission / "main.c").write_text("int main(void) { return 0; }\n")
        write_submission(self.submission, SYSTEM_PROBE, "cc -fsanitize=address -o main main.c && ./main")
        done = self.grade_steps("0 show os.system('./main') -> 0", "--real-time")
        self.assertEqual(done.returncode, 0, done.stdout + done.stderr)


class Suite(WithLab):
    def setUp(self):
        super().setUp()
        system = '[test]\npass = "done"\n[test.cases]\nsearch = "python3 -S work.py"\n'
        write(self.lab, {"system.toml": system, "lab.json": json.dumps({"sources": ["work.py"]})})

    def test_a_limit_of_virtual_time_alone_is_excused(self):
        self.expect({"work.py": TIMED + "explore(0.1); print('done')"}, ["correct"], LITTLE_MEMORY)
        self.assertIn(FALLBACK, self.said)

    def test_a_limit_that_linux_reaches_too_counts(self):
        self.expect({"work.py": "seen = []\nwhile True: seen.append(b'x' * 9**7)"}, ["wrong"], LITTLE_MEMORY)
        self.assertIn("in real time too", self.said)

    def test_seeds_that_share_a_start_differ_in_the_second(self):
        upload = {"work.py": "import time; print('done' * (1704067260 < time.time() < 1704153600))"}
        self.expect(upload, ["correct"], "--seed=2")
        self.assertNotIn("cannot be replayed", self.said)
