"""The chat room's model, on histories that are written out here."""

from __future__ import annotations

import importlib.util
import random
import sys
import time
import unittest
from pathlib import Path
from types import ModuleType
from unittest import mock

ROOT = Path(__file__).resolve().parents[3]
LAB = ROOT / "labs" / "chatroom"

import packages  # noqa: F401

from ovid_grader.lab.history import DIED, END, FAULT, HEARD, READY, SENT, START, Event, History, Violation
from ovid_master.script.labs import CHATROOM
from ovid_master.script.promises import Promises
from ovid_master.script.script import Command, doubt, read_through

THREE = "0 start 3 10000; 1 start 3 10001; 2 start 3 10002; "


def load_model() -> ModuleType:
    """Other labs have modules of the same names, so these must not stay in `sys.modules`."""
    spec = importlib.util.spec_from_file_location("chatroom_model", LAB / "model.py")
    module = importlib.util.module_from_spec(spec)
    with mock.patch.dict(sys.modules), mock.patch.object(sys, "path", [str(LAB), *sys.path]):
        for path in LAB.glob("model_*.py"):
            sys.modules.pop(path.stem, None)
        spec.loader.exec_module(module)
    return module


model = load_model()


def history_of(script: str, is_fast: bool = False) -> History:
    """Script lines are separated by `;`, and `=>` gives an answer."""
    events, now = [], 0.0
    for line, step in enumerate(script.split(";"), 1):
        text, _, answer = (part.strip() for part in step.partition("=>"))
        first, _, command = text.partition(" ")
        now += 0.0001
        if first == "sleep":
            now += float(command) / 1000
        elif not first.isdigit():
            events.append(Event(FAULT, now, line, text=text))
        elif command.startswith("start"):
            events += [Event(START, now, line, int(first), text), Event(READY, now, line, int(first))]
            now += 0.1 if is_fast else 3
        elif command == "crash":
            events.append(Event(DIED, now, line, int(first), text))
            now += 0.01 if is_fast else 1
        else:
            events.append(Event(SENT, now, line, int(first), command))
            events += [Event(HEARD, now, line, int(first), answer)] if answer else []
    return History([*events, Event(END, now + 0.001, line)])


class WithModel(unittest.TestCase):
    def accepts(self, script: str, is_fast: bool = False) -> None:
        self.assertIsNone(model.check(history_of(THREE + script, is_fast)))

    def rejects(self, promise: str, script: str, is_fast: bool = False) -> Violation:
        violation = model.check(history_of(THREE + script, is_fast))
        self.assertIsNotNone(violation)
        self.assertEqual(violation.promise, promise, violation.text)
        self.assertTrue(violation.evidence)
        return violation


class Membership(WithModel):
    def test_running_servers_are_reported(self) -> None:
        self.accepts("0 alive => alive 0,1,2")
        self.rejects("Start", "0 alive => alive 0,1")
        self.rejects("Start", "0 alive => alive 0,1,2,3")
        self.rejects("Restart", "1 crash; 1 start 3 10001; 0 alive => alive 0,2")

    def test_malformed_lists(self) -> None:
        for ids in ("", "0,2,1", "0,1,1,2", "0,x", "0,²", "0," + "9" * 5000):
            self.rejects("Start", f"0 alive => alive {ids}")

    def test_crashed_servers_are_not_reported(self) -> None:
        self.accepts("1 crash; 0 alive => alive 0,2")
        self.rejects("Crash", "1 crash; 0 alive => alive 0,1,2")

    def test_faults_extend_the_deadlines(self) -> None:
        self.accepts("delay * * 100; 1 crash; sleep 400; 0 alive => alive 0,1,2")
        self.rejects("Crash", "delay * * 100; 1 crash; sleep 500; 0 alive => alive 0,1,2")
        restart = "1 crash; split * *; 1 start 3 10001; "
        self.accepts(restart + "0 alive => alive 0,2")
        self.rejects("Restart", restart + "sleep 500; 0 alive => alive 0,2")

    def test_the_extension_ends_after_heal(self) -> None:
        self.accepts("merge * *; heal; 1 crash; 0 alive => alive 0,1,2")
        self.rejects("Crash", "merge * *; heal; sleep 600; 1 crash; 0 alive => alive 0,1,2")

    def test_the_fast_pace_is_checked_but_never_final(self) -> None:
        script = "delay * * 100; 1 crash; sleep 1100; 1 start 3 10001; 0 alive => alive 0,2"
        self.assertTrue(self.rejects("Restart", script, is_fast=True).is_timing)

    def test_missing_answer(self) -> None:
        self.rejects("Start", "0 get")
        self.rejects("Start", "0 get => rubbish")

    def test_server_that_never_listens(self) -> None:
        history = History([Event(START, 0, 1, 0, "0 start 1 10000"), Event(END, 3, 1)])
        self.assertEqual(model.check(history).promise, "Start")

    def test_scripts_outside_the_assignment_promise_nothing(self) -> None:
        for step in ("partition 0 1,2", "pause 1", "reset 0 1", "delay * * 101", "3 start 4 10003"):
            self.accepts(f"{step}; sleep 5000; 0 alive => alive 0")
        self.accepts("delay * * 100; 1 crash; 1 start 3 10001; sleep 5000; 0 alive => alive 0")


class Logs(WithModel):
    def test_delivery_is_due_after_a_quiet_period(self) -> None:
        self.accepts("0 broadcast a; sleep 900; 1 get => messages")
        self.accepts("0 broadcast a; sleep 900; 2 broadcast b; sleep 900; 1 get => messages")
        self.rejects("Delivery", "0 broadcast a; sleep 1000; 1 get => messages")
        self.accepts("0 broadcast a; delay 0 1 100; sleep 1400; 1 get => messages")
        self.rejects("Delivery", "0 broadcast a; delay 0 1 100; sleep 1500; 1 get => messages")

    def test_only_the_senders_crash_excuses_a_loss(self) -> None:
        self.accepts("0 broadcast a; 0 crash; 1 get => messages; 2 get => messages a")
        self.rejects("Delivery", "0 broadcast a; 2 crash; 1 get => messages")
        self.rejects("Crash", "0 broadcast a; sleep 1000; 0 crash; 1 get => messages")

    def test_own_messages_are_due_at_once(self) -> None:
        self.rejects("Own messages", "0 broadcast a; 0 get => messages")

    def test_invented_text_is_final(self) -> None:
        self.assertFalse(self.rejects("Delivery", "0 broadcast abc; 1 get => messages ab").is_timing)

    def test_repeated_texts_are_counted(self) -> None:
        twice = "0 broadcast a; 2 broadcast a; sleep 1000; "
        self.accepts(twice + "1 get => messages a,a")
        self.rejects("Delivery", twice + "1 get => messages a")
        self.rejects("Delivery", twice + "1 get => messages a,a,a")

    def test_commas_do_not_confuse_the_order(self) -> None:
        self.accepts(
            "0 broadcast b; 0 broadcast a,b; 0 broadcast ,; 0 broadcast a; 0 get => messages b,a,b,,,a"
        )

    def test_logs_keep_their_messages(self) -> None:
        self.rejects("Crash", "0 broadcast a; 1 get => messages a; 0 crash; 1 get => messages")
        self.rejects("Delivery", "0 broadcast a; 1 get => messages a; 1 get => messages")

    def test_order_of_one_sender(self) -> None:
        self.rejects("Order", "0 broadcast a; 0 broadcast b; 1 get => messages b,a")

    def test_order_of_two_senders(self) -> None:
        self.accepts("0 broadcast a; sleep 900; 1 broadcast b; sleep 1000; 2 get => messages b,a")
        self.rejects("Order", "0 broadcast a; sleep 1000; 1 broadcast b; sleep 1000; 2 get => messages b,a")

    def test_restarted_server_gets_no_earlier_messages(self) -> None:
        self.accepts("0 broadcast a; 1 get => messages a; 1 crash; 1 start 3 10001; 1 get => messages")
        self.rejects("Restart", "0 broadcast a; 1 crash; 1 start 3 10001; 1 get => messages a")

    def test_message_in_flight_may_reach_a_new_server(self) -> None:
        for log in ("", "a"):
            self.accepts(f"1 crash; 0 broadcast a; 1 start 3 10001; 1 get => messages {log}")

    def test_unsafe_text_promises_nothing(self) -> None:
        self.accepts("0 broadcast a\udcffb; 0 get => messages a?b")

    def test_messages_need_traffic(self) -> None:
        history = history_of(THREE + "0 broadcast a; 0 get => messages a; 1 get => messages a")
        history.traffic = {(2, 1): 8}
        self.assertIsNone(model.check(history))
        history.traffic = {(1, 0): 8}
        self.assertEqual(model.check(history).promise, "Delivery")

    def test_long_histories_are_checked_quickly(self) -> None:
        texts = [f"m{number}" for number in range(30_000)]
        script = "".join(f"0 broadcast {text}; " for text in texts)
        began = time.process_time()
        self.accepts(f"{script} sleep 1000; 1 get => messages {','.join(texts)}")
        self.assertLess(time.process_time() - began, 10)


class Scripts(unittest.TestCase):
    def test_generated_scripts_ask_only_for_what_is_promised(self) -> None:
        for seed in range(200):
            lines = model.generate(random.Random(seed))
            self.assertEqual(lines, model.generate(random.Random(seed)))
            promises = Promises(CHATROOM)
            for number, command in read_through("\n".join(lines).encode(), CHATROOM):
                self.assertIsInstance(command, Command, f"seed {seed}, line {number}")
                self.assertIsNone(doubt(command) or promises.doubt(command), f"seed {seed}, line {number}")
