"""The model of the Paxos lab, on hand-made histories."""

from __future__ import annotations

import importlib.util
import random
import sys
import unittest
from pathlib import Path
from types import ModuleType
from unittest import mock

CHECKOUT = Path(__file__).resolve().parents[3]
LAB = CHECKOUT / "labs" / "paxos"

import packages  # noqa: F401

from ovid_grader.lab.history import DIED, END, FAULT, HEARD, READY, SENT, START, Event, History, Violation
from ovid_master.script import lab_file
from ovid_master.script.script import Mistake, read_through


def load_model() -> ModuleType:
    """Loads the model without leaving its modules behind, since other labs use the same names."""
    with mock.patch.dict(sys.modules), mock.patch.object(sys, "path", [str(LAB), *sys.path]):
        for name in [name for name in sys.modules if name.startswith("model_")]:
            del sys.modules[name]
        spec = importlib.util.spec_from_file_location("paxos_model", LAB / "model.py")
        module = importlib.util.module_from_spec(spec)
        spec.loader.exec_module(module)
    return module


model = load_model()


class Run:
    """Builds a history. Each event takes 10 ms and has a script line of its own."""

    def __init__(self, n: int = 3) -> None:
        self.n, self.now, self.events = n, 0.0, []
        self.start(*range(n)).sleep(4)

    def add(self, kind: str, server: int = -1, text: str = "") -> Run:
        self.now += 0.01
        self.events.append(Event(kind, self.now, len(self.events), server, text))
        return self

    def sleep(self, seconds: float) -> Run:
        self.now += seconds
        return self

    def start(self, *servers: int) -> Run:
        for server in servers:
            self.add(START, server, f"{server} start {self.n} 10000").add(READY, server)
        return self

    def crash(self, *servers: int) -> Run:
        for server in servers:
            self.add(SENT, server, "crash").add(DIED, server)
        return self

    def arm(self, verb: str, *servers: int) -> Run:
        for server in servers:
            self.add(SENT, server, verb)
        return self.sleep(0.3)

    def fault(self, line: str) -> Run:
        return self.add(FAULT, text=line)

    def send(self, server: int, mid: int, word: str) -> Run:
        return self.add(SENT, server, f"msg {mid} {word}")

    def ack(self, server: int, mid: int) -> Run:
        return self.add(HEARD, server, f"ack {mid} 0")

    def commit(self, server: int, mid: int, word: str) -> Run:
        return self.send(server, mid, word).ack(server, mid)

    def read(self, server: int, log: str) -> Run:
        return self.add(SENT, server, "get chatLog").add(HEARD, server, f"chatLog {log}")

    def check(self, traffic: dict[tuple[int, int], int] | None = None) -> Violation | None:
        return model.check(History([*self.events, Event(END, self.now + 0.01, len(self.events))], traffic))


class ModelTest(unittest.TestCase):
    def accepts(self, run: Run) -> None:
        self.assertIsNone(run.check())

    def rejects(self, run: Run, promise: str, is_timing: bool = False) -> None:
        violation = run.check()
        self.assertIsNotNone(violation)
        self.assertEqual((violation.promise, violation.is_timing), (promise, is_timing), violation.text)
        self.assertTrue(violation.evidence)
        self.assertIn(f"**{promise}.**", (LAB / "README.md").read_text())


class Logs(ModelTest):
    def test_answers_are_prefixes_of_each_other(self) -> None:
        run = Run().send(0, 0, "a").send(1, 1, "b").read(0, "b,a,").read(1, "b").read(2, "")
        self.accepts(run)
        self.rejects(run.read(2, "a"), "One log")

    def test_a_dead_servers_answer_still_binds(self) -> None:
        self.rejects(Run().send(0, 0, "a").read(0, "a").crash(0).commit(1, 1, "b").read(1, "b"), "One log")

    def test_an_entry_was_sent_before(self) -> None:
        self.rejects(Run().read(0, "a").send(0, 0, "a"), "One log")

    def test_a_mid_is_shown_once(self) -> None:
        self.rejects(Run().commit(0, 0, "a").commit(1, 0, "a").read(0, "a,a"), "Each message once")

    def test_two_mids_with_one_word_are_both_shown(self) -> None:
        self.accepts(Run().commit(0, 0, "a").commit(1, 1, "a").sleep(2).read(0, "a,a"))
        run = Run().commit(0, 0, "a").commit(1, 1, "a").sleep(2).read(0, "a")
        self.rejects(run, "Each message once", is_timing=True)

    def test_garbage_and_odd_scripts_do_not_raise(self) -> None:
        run = Run().commit(0, 0, "a,b").send(1, 0, "c")
        for text in ("", "ack", "ack x", "chatLog", "chatLog , ,", "\x00"):
            run.add(HEARD, 0, text).add(HEARD, 7, text)
        self.accepts(run.sleep(2).read(0, "a,b"))
        self.assertIsNone(model.check(History([])))


class Quorums(ModelTest):
    def test_half_acknowledges_nothing(self) -> None:
        self.accepts(Run(4).crash(3).commit(0, 0, "a"))
        self.rejects(Run(4).crash(2, 3).commit(0, 0, "a"), "A majority is enough")
        self.rejects(Run(4).fault("partition 0,1 2,3").commit(0, 0, "a"), "A majority is enough")

    def test_paused_servers_do_not_vote(self) -> None:
        self.rejects(Run().fault("pause 1").fault("pause 2").commit(0, 0, "a"), "A majority is enough")

    def test_a_minority_shows_nothing_new(self) -> None:
        self.rejects(Run().fault("partition 0 1,2").send(0, 0, "a").read(0, "a"), "A majority is enough")

    def test_votes_may_be_collected_over_time(self) -> None:
        self.accepts(Run().send(0, 0, "a").fault("partition 0 1,2").ack(0, 0))
        self.accepts(
            Run(5).fault("partition 0,1 2,3,4").send(0, 0, "a").fault("partition 0,2 1,3,4").ack(0, 0)
        )
        self.accepts(Run().crash(1, 2).send(0, 0, "a").start(1).ack(0, 0))

    def test_an_unnamed_server_is_a_bridge(self) -> None:
        self.accepts(Run(5).fault("partition 0 1,2,3").commit(0, 0, "a"))

    def test_an_ack_may_be_recorded_before_the_heal_that_allowed_it(self) -> None:
        run = Run().fault("partition 0 1,2").commit(0, 0, "a")
        run.events.append(Event(FAULT, run.now + 0.005, run.events[-1].line, text="heal"))
        self.accepts(run)

    def test_an_ack_needs_traffic_among_a_majority(self) -> None:
        self.assertEqual(Run().commit(0, 0, "a").check({}).promise, "Acknowledged is final")
        self.assertIsNotNone(Run(5).commit(0, 0, "a").check({(0, 1): 9, (1, 0): 9}))
        self.assertIsNone(Run().commit(0, 0, "a").check({(0, 1): 9, (1, 0): 9}))
        self.assertIsNone(Run(1).commit(0, 0, "a").check({}))


class Deadlines(ModelTest):
    def test_a_server_lags_for_at_most_a_second(self) -> None:
        self.accepts(Run().commit(0, 0, "a").sleep(0.9).read(1, ""))
        self.rejects(Run().commit(0, 0, "a").sleep(1).read(1, ""), "One log", is_timing=True)
        self.rejects(Run().send(0, 0, "a").read(0, "a").sleep(1).read(1, ""), "One log", is_timing=True)

    def test_faults_suspend_the_deadline(self) -> None:
        for fault in ("partition 1 0,2", "partition 0 1", "delay 0 1 50", "pause 2"):
            with self.subTest(fault):
                self.accepts(Run().fault(fault).commit(0, 0, "a").sleep(9).read(1, ""))

    def test_catching_up_takes_at_most_three_seconds(self) -> None:
        run = Run().fault("partition 1 0,2").commit(0, 0, "a").fault("heal").sleep(2.5).read(1, "")
        self.accepts(run)
        self.rejects(run.sleep(0.5).read(1, ""), "One log", is_timing=True)

    def test_delayed_data_outlasts_the_heal(self) -> None:
        self.accepts(Run().fault("delay 0 1 5000").commit(0, 0, "a").fault("heal").sleep(4).read(1, ""))

    def test_restarted_servers_show_the_log(self) -> None:
        run = Run().commit(0, 0, "a").crash(0, 1, 2).start(0, 1, 2).sleep(3).read(1, "")
        self.rejects(run, "Restart", is_timing=True)

    def test_a_dead_leaders_decision_is_due_with_the_next_message(self) -> None:
        run = Run().commit(0, 0, "a").crash(0).sleep(9).read(1, "")
        self.accepts(run)
        self.rejects(run.commit(1, 1, "b").sleep(1).read(1, "b"), "Acknowledged is final")

    def test_no_rerun_excuses_a_lost_message(self) -> None:
        run = Run().commit(0, 0, "a").crash(0, 1, 2).start(0, 1, 2).commit(1, 1, "b").read(1, "b")
        self.rejects(run, "Acknowledged is final")
        self.accepts(run.read(1, "b,a"))
        # `a` may be in the second slot, behind the one that `lost` had taken.
        self.accepts(Run().send(2, 9, "lost").commit(0, 0, "a").crash(2).commit(1, 1, "b").read(1, "b"))

    def test_an_unacknowledged_message_may_be_lost(self) -> None:
        self.accepts(Run().send(0, 0, "a").crash(0).start(0).commit(1, 1, "b").sleep(30).read(1, "b"))

    def test_a_majority_acknowledges(self) -> None:
        self.accepts(Run().send(0, 0, "a").sleep(19))
        self.rejects(Run().crash(2).send(0, 0, "a").sleep(30), "A majority is enough", is_timing=True)
        for fault in ("partition 0 1,2", "partition 0 1", "delay 0 1 500", "pause 2"):
            with self.subTest(fault):
                self.accepts(Run().fault(fault).send(0, 0, "a").sleep(30))

    def test_a_minority_answers_reads(self) -> None:
        run = Run().crash(1, 2).add(SENT, 0, "get chatLog").sleep(30)
        self.rejects(run, "A majority is enough", is_timing=True)
        self.accepts(Run().fault("pause 0").add(SENT, 0, "get chatLog").sleep(30))


class Crashes(ModelTest):
    def test_a_server_exits_only_when_told(self) -> None:
        self.rejects(Run().add(DIED, 1), "A majority is enough", is_timing=True)
        self.rejects(Run().crash(1).start(1).add(DIED, 1), "Restart", is_timing=True)
        self.accepts(Run().arm("crashP2a", 1).add(DIED, 1))
        self.accepts(Run().fault("pause 1").add(DIED, 1, "1 crash"))

    def test_somebody_reaches_a_crash_point_of_phase_2(self) -> None:
        for verb in ("crashP2a", "crashDecision 1", "crashAfterP2b"):
            with self.subTest(verb):
                run = Run().arm(verb, 0, 1, 2).commit(0, 0, "a").sleep(2)
                self.rejects(run, "Crash on command", is_timing=True)
                self.rejects(run.crash(0, 1, 2), "Crash on command", is_timing=True)
                self.accepts(Run().arm(verb, 0, 1, 2).commit(0, 0, "a").sleep(1).add(DIED, 2).sleep(2))
                self.accepts(Run().arm(verb, 0, 1).commit(0, 0, "a").sleep(2))

    def test_phase_1_is_due_once_the_leader_must_have_changed(self) -> None:
        run = Run().arm("crashP1a", 0, 1, 2).commit(0, 0, "a")
        run.fault("partition 0 1,2").commit(1, 1, "b").fault("partition 1 0,2").commit(2, 2, "c").sleep(2)
        self.accepts(run)
        self.rejects(
            run.fault("partition 2 0,1").commit(0, 3, "d").sleep(2), "Crash on command", is_timing=True
        )


class Scripts(unittest.TestCase):
    def test_generated_scripts_parse(self) -> None:
        lab = lab_file.read(LAB)
        for seed in range(200):
            data = "\n".join(model.generate(random.Random(seed))).encode()
            mistakes = [each for _, each in read_through(data, lab) if isinstance(each, Mistake)]
            self.assertEqual(mistakes, [], seed)

    def test_a_script_depends_only_on_its_seed(self) -> None:
        self.assertEqual(model.generate(random.Random(1)), model.generate(random.Random(1)))
        self.assertNotEqual(model.generate(random.Random(1)), model.generate(random.Random(2)))
