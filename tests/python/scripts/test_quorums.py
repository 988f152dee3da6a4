"""Parked links, quorum schedules in scripts, and the story of a failure's rounds."""

import json
import subprocess
import sys
import unittest

import packages  # noqa: F401
from grading_support import CHECKOUT, grade
from labs.test_model_paxos import Run
from probe_support import START

from ovid_grader.lab import lab_folder, lab_model
from ovid_grader.lab.history import END, Event, History
from ovid_master.script import labs, survey
from ovid_master.script.script import Mistake, read_through
from scripts.test_relay import CONNECT
from scripts.test_virtual_time import InVirtualTime

STARTS = ["pace none", *(f"{each} start 3 1000{each}" for each in range(3))]
REQUESTS = "msg # m#; get chatLog"
# Server 0 gets a promise, which arrives after the others have chosen a message.
LATE_PROMISE = """
park * *
partition 0,1 2
0 msg 0 first
sleep 100
unpark 0 1
park * *
sleep 100
partition 1,2 0
delay * * 10
unpark 1,2 1,2
1 msg 1 second
await answer ack of 1 within 5000
park * *
1 get chatLog
sleep 50
partition 0,2 1
reset 0 2
unpark 0,2 0,2
park 2 0
sleep 1500
unpark 2 0
park 2 0
sleep 300
unpark 1 0
sleep 50
unpark 2 0
sleep 2000
0 get chatLog
"""


class Scripts(unittest.TestCase):
    def test_mistakes_are_explained(self):
        for lab, line, reason in (
            ("raft", "quorum 5 1 msg # m#", "expected `quorum <rounds> <seed> <request>; <read>`"),
            ("raft", "quorum 5 1 get chatLog; get chatLog", 'the verb `get` needs "wait": "no"'),
            ("raft", "quorum 5 1 msg # m#; crash", "must be verbs that a server answers"),
            ("raft", "park 0", "expected `park <from> <to>`"),
            ("chatroom", "quorum 5 1 broadcast #; get", "needs a lab folder"),
        ):
            ((_, found),) = read_through(line.encode(), labs.find(lab))
            self.assertIsInstance(found, Mistake, line)
            self.assertIn(reason, found.reason)

    def test_a_lab_with_bounded_delays_cannot_park(self):
        found = survey.survey(b"park * *\n", labs.find("bayou"))
        self.assertIn("delays of at most 100 ms", found.objections[1])


class Model(unittest.TestCase):
    def promise(self, run):
        history = History([*run.events, Event(END, run.now + 0.01, len(run.events))])
        violation = lab_folder.find("raft").model.check(history)
        return violation and violation.promise

    def test_a_parked_message_has_not_arrived_until_its_link_is_unparked(self):
        def parked():
            return Run().fault("park * *").send(0, 0, "a").fault("partition 0 1 2")

        self.assertEqual(self.promise(parked().ack(0, 0)), "A majority is enough")
        self.assertEqual(self.promise(parked().fault("unpark 1 0").ack(0, 0)), "A majority is enough")
        self.assertIsNone(self.promise(parked().fault("unpark 0 1").ack(0, 0)))

    def test_deadlines_apply_only_without_parked_links(self):
        for faults, promise in (([], None), (["unpark 0,1,2 0,1,2"], "A majority is enough")):
            run = Run().fault("park * *").send(0, 0, "a")
            for fault in faults:
                run.fault(fault)
            run.now += 30
            self.assertEqual(self.promise(run), promise)


class Commands(InVirtualTime):
    def record(self, lab, lines):
        folder = CHECKOUT / "labs" / lab / ("reference" if lab == "paxos" else "solution")
        command = [sys.executable, CHECKOUT / "master/master.py", "--lab", lab, "--directory", folder]
        command += ["--virtual-time", "--history", "--limit=999", "--record", self.folder / "record"]
        subprocess.run(command, input="\n".join([*lines, ""]).encode(), capture_output=True, check=True)
        return [json.loads(line) for line in (self.folder / "record").read_text().splitlines()]

    def test_parked_data_arrives_in_spite_of_a_later_partition(self):
        self.check(f"""{CONNECT}
            park 0 1
            0 do link.send(b"old")
            sleep 60000
            partition 0 1
            0 do link.send(b"new")
            1 show __import__("select").select([link], [], [], 1)[0] -> []
            unpark 0 1
            1 show link.recv(9) -> b'old'
            heal
            1 show link.recv(9) -> b'new'
        """)

    def test_parking_needs_virtual_time(self):
        self.master_options = ()
        done = self.master(f"{START}park 0 1\n")
        self.assertEqual((done.returncode, "it needs --virtual-time" in done.stderr), (1, True), done.stderr)

    def test_correct_servers_pass_and_the_recorded_lines_repeat_the_run(self):
        # One uses UDP, and the other one TCP.
        for lab in ("raft", "paxos"):
            first = self.record(lab, [*STARTS, f"quorum 70 1 {REQUESTS}"])
            (lines,) = (event["lines"] for event in first if event["event"] == "expanded")
            # Stories follow the first ten rounds, and only they heal the links before the end.
            self.assertGreater(sum(line.startswith("partition") for line in lines), 10)
            self.assertGreater(lines.count("heal"), 10)
            self.assertGreater(sum(line.startswith("await answer") for line in lines), 10)
            self.assertIsNone(lab_folder.find(lab).model.check(History.from_record(first)))
            self.assertEqual(self.record(lab, [*STARTS, *lines])[-1], first[-1])

    def verdict(self, lab, submission, lines):
        tests = self.folder / "tests"
        tests.mkdir(exist_ok=True)
        (tests / "rounds.input").write_text("\n".join([*STARTS, *lines, ""]))
        (tests / "rounds.output").write_text(f"{lab_model.PROMISES_ONLY}\n")
        words = ["--tests", tests, "--virtual-time", "--seed", 1, "--runs", "none"]
        return grade("--lab", lab, CHECKOUT / "labs" / lab / submission, *words).stdout

    def test_a_schedule_exposes_a_careless_voter(self):
        said = self.verdict("raft", "wrong/longest-log-wins.patch", [f"quorum 120 1 {REQUESTS}"])
        self.assertRegex(said, r'(?s)^rounds wrong .*"(One log|Acknowledged is final)".*the rounds, without')

    def test_the_report_tells_the_rounds(self):
        lines = LATE_PROMISE.strip().splitlines()
        self.assertRegex(self.verdict("paxos", "reference", lines), "^rounds correct")
        story = (
            "round 1, from line 6: server 0 talks only to 1",
            "0 gets `msg 0 first`",
            "round 2, from line 12: server 1 talks only to 2",
            "1 answers `ack 1 0`",
            "round 3, from line 20: server 0 talks only to 2",
            '0 receives `{"kind": "P1b".*`, which 1 sent in round 1',
            "the `chatLog` of server 0 in round 3 contradicts the `chatLog` of server 1 in round 2",
        )
        said = self.verdict("paxos", "wrong/counts-late-p1b.patch", lines)
        self.assertRegex(said, "(?s)" + ".*".join(story))
