"""The Raft lab: its model on hand-made histories, its scripts, and the rules of its solution.

test_model_paxos covers the checks that both labs share.
"""

from __future__ import annotations

import importlib
import random
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import packages  # noqa: F401

from labs.test_model_paxos import CHECKOUT, Run
from ovid_grader.commands import lab_check
from ovid_grader.lab import lab_folder
from ovid_grader.lab.history import END, Event, History
from ovid_master.script.script import Mistake, read_through

FOLDER = CHECKOUT / "labs" / "raft"
LAB = lab_folder.find("raft")
ASSIGNMENT = (FOLDER / "README.md").read_text()


def load_solution():
    """Its modules, without leaving them behind, since the master has a `network`, too."""
    path = [str(FOLDER / "solution"), *sys.path]
    with mock.patch.dict(sys.modules), mock.patch.multiple(sys, path=path, dont_write_bytecode=True):
        for file in (FOLDER / "solution").glob("*.py"):
            sys.modules.pop(file.stem, None)
        return importlib.import_module("storage")


solution = load_solution()


class Promises(unittest.TestCase):
    def verdict(self, run: Run) -> tuple[str, bool] | None:
        violation = LAB.model.check(History([*run.events, Event(END, run.now + 0.01, len(run.events))]))
        if violation is None:
            return None
        self.assertIn(f"**{violation.promise}.**", ASSIGNMENT)
        return violation.promise, violation.is_timing

    def test_an_acknowledged_message_precedes_later_ones(self) -> None:
        for log, verdict in (("a,b", None), ("a", None), ("b,a", True), ("b", True)):
            run = Run().commit(0, 0, "a").commit(1, 1, "b").read(2, log)
            self.assertEqual(self.verdict(run), verdict and ("Acknowledged is final", False), log)

    def test_traffic_is_bounded_only_in_calm_runs_with_one_message_at_a_time(self) -> None:
        def promise(run: Run, size: int) -> str | None:
            events = [*run.events, Event(END, 10.0, len(run.events))]
            violation = LAB.model.check(History(events, {(0, 1): size, (1, 0): 9}))
            return violation and violation.promise

        self.assertIsNone(promise(Run().commit(0, 0, "a").commit(0, 1, "b"), 400_000))
        self.assertIn(f"**{promise(Run().commit(0, 0, 'a').commit(0, 1, 'b'), 401_000)}.**", ASSIGNMENT)
        self.assertIsNone(promise(Run().send(0, 0, "a").commit(0, 1, "b").ack(0, 0), 10**7))
        self.assertIsNone(promise(Run().fault("delay 0 1 50").commit(0, 0, "a"), 10**7))

    def test_concurrent_messages_have_any_order(self) -> None:
        self.assertIsNone(self.verdict(Run().send(0, 0, "a").send(1, 1, "b").ack(0, 0).read(2, "b,a")))

    def test_a_resent_message_keeps_its_first_time(self) -> None:
        run = Run().send(0, 0, "a").commit(1, 1, "b").send(2, 0, "a").read(2, "a,b")
        self.assertIsNone(self.verdict(run))

    def test_a_repeated_word_identifies_no_message(self) -> None:
        run = Run().commit(0, 0, "a").commit(0, 1, "b").commit(0, 2, "a").read(1, "a,b,a")
        self.assertIsNone(self.verdict(run))

    def test_the_shared_checks_apply(self) -> None:
        fork = Run().send(0, 0, "a").send(1, 1, "b").read(0, "a").read(1, "b")
        self.assertEqual(self.verdict(fork), ("One log", False))
        alone = Run().fault("partition 0 1,2").commit(0, 0, "a")
        self.assertEqual(self.verdict(alone), ("A majority is enough", False))
        self.assertEqual(self.verdict(Run().send(0, 0, "a").sleep(21)), ("A majority is enough", True))

    def test_a_server_lags_for_at_most_a_second(self) -> None:
        self.assertIsNone(self.verdict(Run().commit(0, 0, "a").sleep(0.8).read(1, "")))
        self.assertEqual(self.verdict(Run().commit(0, 0, "a").sleep(1.1).read(1, "")), ("One log", True))

    def test_a_new_leader_needs_a_new_message_to_learn_what_is_committed(self) -> None:
        run = Run().commit(0, 0, "a").sleep(2).crash(0, 1, 2).start(0, 1, 2).sleep(5).read(1, "")
        self.assertIsNone(self.verdict(run))
        self.assertIsNotNone(self.verdict(run.commit(0, 1, "b").sleep(1.1).read(1, "")))

    def test_an_ack_from_before_a_fault_says_nothing_about_the_new_leader(self) -> None:
        run = Run().send(0, 0, "a").fault("partition 0 1,2").ack(0, 0).fault("heal").sleep(5).read(1, "")
        self.assertIsNone(self.verdict(run))

    def test_a_paused_server_finds_a_message_in_its_socket(self) -> None:
        run = Run().fault("partition 0,1 2").fault("pause 1").send(0, 0, "a").fault("partition 0 1,2")
        self.assertIsNone(self.verdict(run.fault("resume 1").read(2, "a")))


class Scripts(unittest.TestCase):
    def scripts(self) -> dict[str, list[str]]:
        return {case.name: case.script.splitlines() for case in LAB.cases(seeds=200)}

    def test_they_parse(self) -> None:
        for name, lines in self.scripts().items():
            found = read_through("\n".join(lines).encode(), LAB.file)
            self.assertEqual([each for _, each in found if isinstance(each, Mistake)], [], name)

    def test_they_wait_only_for_acks_that_the_assignment_promises(self) -> None:
        for name, lines in self.scripts().items():
            self.assertIsNone(unpromised_wait(lines), name)

    def test_an_unpromised_wait_is_found(self) -> None:
        start = ["0 start 3 10000", "1 start 3 10001", "2 start 3 10002", "0 msg 0 a"]
        for faults in (["partition 0 1,2"], ["0 crash", "0 start 3 10003"], ["delay 0 1 300"], ["pause 1"]):
            self.assertIsNotNone(unpromised_wait([*start, *faults, "-1 waitForAck 0"]), faults)

    def test_a_script_depends_only_on_its_seed(self) -> None:
        generate = LAB.model.generate
        self.assertEqual(generate(random.Random(1)), generate(random.Random(1)))
        self.assertNotEqual(generate(random.Random(1)), generate(random.Random(2)))

    def test_the_assignment_counts_the_tests_of_each_stage(self) -> None:
        stages = [case.name.split("/")[0] for case in LAB.cases(seeds=5)]
        for stage in set(stages):
            self.assertIn(f"| `{stage}` | {stages.count(stage)} |", ASSIGNMENT)

    def test_the_first_two_stages_restart_no_server(self) -> None:
        for name, lines in self.scripts().items():
            started = [line.split()[0] for line in lines if " start " in line]
            self.assertTrue(name[0] not in "12" or len(started) == len(set(started)), name)


def unpromised_wait(lines: list[str]) -> str | None:
    """The first `waitForAck` for a message that no server in a connected majority holds."""
    n, running, paused, groups, delays, holders = 0, set(), set(), [], {}, {}
    for line in lines:
        first, *rest = line.split()
        verb = rest[0] if first.lstrip("-").isdigit() else first
        if verb == "start":
            n = int(rest[1])
            running.add(first)
        elif verb == "crash":
            running.remove(first)
            holders = {mid: servers - {first} for mid, servers in holders.items()}
        elif verb == "msg":
            holders.setdefault(rest[1], set()).add(first)
        elif verb in ("pause", "resume"):
            paused ^= {rest[0]}
        elif verb == "partition":
            groups = [set(group.split(",")) for group in rest]
        elif verb == "delay":
            delays[rest[0], rest[1]] = int(rest[2])
        elif verb == "heal":
            groups, delays = [], {}
        elif verb == "waitForAck":
            sides = [group & running for group in groups or [running] if not group & paused]
            is_held = any(len(side) > n // 2 and side & holders[rest[1]] for side in sides)
            if not is_held or max(delays.values(), default=0) > 100:
                return line
    return None


class Solution(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.path = Path(folder.name) / "journal"

    def storage(self):
        storage = solution.Storage(str(self.path))
        self.addCleanup(storage._file.close)
        return storage

    def test_a_torn_record_is_dropped(self) -> None:
        storage = self.storage()
        storage.save_vote(3, 1)
        storage.save_entries(1, [(1, "0 a"), (1, "1 b")])
        storage.save_entries(2, [(3, "2 c")])
        with self.path.open("ab") as file:
            file.write(b'{"term": 4, "vo')
        self.storage().save_entries(3, [(3, "3 d")])
        storage = self.storage()
        self.assertEqual((storage.term, storage.voted_for), (3, 1))
        self.assertEqual(storage.log[1:], [(1, "0 a"), (3, "2 c"), (3, "3 d")])

    def test_each_wrong_submission_breaks_a_promise_of_the_assignment(self) -> None:
        promises = {row.promise for row in lab_check.wrong_ones(str(FOLDER), LAB.cases(seeds=5))}
        self.assertTrue(promises)
        for promise in promises:
            self.assertIn(f"**{promise}.**", ASSIGNMENT)

    def test_wrong_submissions_may_read_the_only_solution(self) -> None:
        self.assertIn(LAB.solution, LAB.shown_to(str(FOLDER / "wrong" / "votes-twice")))
        self.assertEqual(LAB.shown_to(str(self.path.parent)), [])
