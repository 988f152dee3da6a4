"""The model of the chain lab, on histories written by hand."""

from __future__ import annotations

import importlib.util
import random
import sys
import unittest
from pathlib import Path
from types import ModuleType
from unittest import mock

CHECKOUT = Path(__file__).resolve().parents[3]
LAB = CHECKOUT / "labs" / "chain"

import packages  # noqa: F401

from ovid_grader.lab.history import DIED, END, FAULT, HEARD, READY, SENT, START, Event, History, Violation
from ovid_master.script import lab_file
from ovid_master.script.script import read_through


def load_model() -> ModuleType:
    """Loads the model without leaving its modules behind: other labs use the same file names."""
    spec = importlib.util.spec_from_file_location("model_of_chain", LAB / "model.py")
    module = importlib.util.module_from_spec(spec)
    with mock.patch.dict(sys.modules), mock.patch.object(sys, "path", [str(LAB), *sys.path]):
        for path in LAB.glob("model_*.py"):
            sys.modules.pop(path.stem, None)
        sys.modules[spec.name] = module
        spec.loader.exec_module(module)
    return module


model = load_model()
RIVER = "<add:river:url1>"
HEAD, MIDDLE, TAIL = "A dead head", "A dead server in the middle", "A dead tail"


class Run:
    """Builds a history in which the master pauses after each command."""

    def __init__(self, servers: int = 3, pause: float = 2.0) -> None:
        self.events: list[Event] = []
        self.pause, self._at, self._next_at, self._started = pause, 0.0, 0.0, 0
        for _ in range(servers):
            self.start()

    def start(self, is_ready: bool = True) -> Run:
        self._command(START, self._started, "addReplica 10000")
        self._started += 1
        return self._observe(READY, self._started - 1, "", 0.01) if is_ready else self

    def send(self, server: int, text: str) -> Run:
        return self._command(SENT, server, text)

    def hear(self, server: int, text: str, after: float = 0.01) -> Run:
        return self._observe(HEARD, server, text, after)

    def die(self, server: int) -> Run:
        return self._observe(DIED, server, "", 0.01)

    def fault(self, text: str, after: float | None = None) -> Run:
        return self._observe(FAULT, -1, text, self._next_at - self._at if after is None else after)

    def add(self, head: int = 2) -> Run:
        return self.send(head, "add river url1")

    def get(self, url: str, tail: int = 0) -> Run:
        return self.send(tail, "get river").hear(tail, f"resp {url}")

    def snapshot(self, servers: list[int], received: str, acknowledged: str | None = None) -> Run:
        self.send(servers[0], "snapshot")
        for server in servers:
            self.hear(server, f"snapshot <{received}><{received if acknowledged is None else acknowledged}>")
        return self

    def check(self, traffic: dict | None = None) -> Violation | None:
        return model.check(History([*self.events, Event(END, self._next_at, 0)], traffic))

    def _command(self, kind: str, server: int, text: str) -> Run:
        self._at, self._next_at = self._next_at, self._next_at + self.pause + 0.001
        return self._observe(kind, server, text, 0)

    def _observe(self, kind: str, server: int, text: str, after: float) -> Run:
        self.events.append(Event(kind, self._at + after, len(self.events), server, text))
        return self


class ModelTest(unittest.TestCase):
    def accepts(self, run: Run) -> None:
        self.assertIsNone(run.check())

    def breaks(self, run: Run, promise: str, words: str, is_timing: bool = True) -> None:
        violation = run.check()
        self.assertIsNotNone(violation)
        self.assertEqual((violation.promise, violation.is_timing), (promise, is_timing))
        self.assertIn(words, violation.text)
        self.assertIn(f"**{promise}", (LAB / "README.md").read_text())


class Answers(ModelTest):
    def test_reads_and_snapshots_follow_the_updates(self) -> None:
        run = Run().add().get("url1").send(2, "delete river url1").get("NONE")
        self.accepts(run.snapshot([2, 1, 0], RIVER + "<delete:river>"))

    def test_a_stale_read(self) -> None:
        self.breaks(Run().add().get("NONE"), "Order", "instead of `resp url1`")

    def test_no_rerun_excuses_the_loss_of_an_acknowledged_update(self) -> None:
        def acknowledged() -> Run:
            return Run().add().hear(0, "ack commit").send(0, "crash").die(0)

        self.breaks(acknowledged().get("NONE", tail=1), TAIL, "instead of", is_timing=False)
        self.breaks(acknowledged().snapshot([2, 1], ""), TAIL, "did not list", is_timing=False)
        # A new server may still be copying.
        self.breaks(acknowledged().start().snapshot([3], ""), "A new server", "as received")

    def test_updates_in_the_wrong_order(self) -> None:
        run = Run().add().send(2, "delete river").snapshot([2, 1, 0], "<delete:river>" + RIVER)
        self.breaks(run, "Order", "as received")

    def test_garbage_is_a_violation_and_no_exception(self) -> None:
        for garbage in ("snapshot", "snapshot <<", "snapshot \udcff" + "<" * 9999):
            self.breaks(Run().send(2, "snapshot").hear(2, "").hear(2, garbage), "Order", "<RECEIVED>")
        self.breaks(Run().send(0, "get river").hear(0, "resp"), "Order", "instead of")

    def test_each_server_answers_a_snapshot_once(self) -> None:
        self.breaks(Run().snapshot([2, 0], ""), "Time", "Server 1 did not answer")
        self.breaks(Run().snapshot([2, 1, 0, 0], ""), "Order", "2 times")

    def test_silent_servers(self) -> None:
        self.breaks(Run().send(0, "get river"), "Time", "did not answer")
        self.breaks(Run().start(is_ready=False), "Time", "did not accept")

    def test_replication_needs_traffic(self) -> None:
        self.assertEqual(Run().add().get("url1").check({}).promise, "Order")
        self.assertIsNone(Run().add().get("url1").check({(2, 1): 9, (1, 0): 9}))
        self.assertIsNone(Run(1).add(0).get("url1").check({}))

    def test_a_new_server_without_the_history(self) -> None:
        self.breaks(Run().add().start().snapshot([3], ""), "A new server", "as received")
        run = Run(1).add(0).start().send(0, "crash").die(0).get("NONE", tail=1)
        self.breaks(run, "A new server", "instead of")

    def test_a_read_that_is_right_the_second_time_was_late(self) -> None:
        self.breaks(Run().add().get("NONE").get("url1"), "Time", "repeated")
        self.breaks(Run().add().get("NONE").get("NONE"), "Order", "instead of")


class Crashes(ModelTest):
    def test_a_head_takes_along_only_what_it_has_not_sent(self) -> None:
        for verb, right, wrong in (
            ("crashAfterReceiving", "NONE", "url1"),
            ("crashAfterSending", "url1", "NONE"),
        ):
            self.accepts(Run().send(2, verb).add().die(2).get(right))
            self.breaks(Run().send(2, verb).add().die(2).get(wrong), HEAD, "instead of")

    def test_a_resend_neither_loses_nor_duplicates(self) -> None:
        self.breaks(Run().send(1, "crashAfterReceiving").add().die(1).get("NONE"), MIDDLE, "instead of")
        run = Run().send(1, "crashAfterSending").add().die(1).snapshot([2, 0], RIVER * 2)
        self.breaks(run, MIDDLE, "as received")

    def test_a_server_below_the_gap_survives_without_a_resend(self) -> None:
        run = Run(4).send(2, "crashAfterReceiving").send(1, "crashAfterReceiving").add(3).die(2)
        self.breaks(run, MIDDLE, "not resent")

    def test_a_new_tail_acknowledges(self) -> None:
        run = Run().send(0, "crashAfterReceiving").add().die(0).snapshot([2, 1], RIVER, "")
        self.breaks(run, TAIL, "as acknowledged")

    def test_a_server_crashes_neither_later_nor_earlier_than_told(self) -> None:
        self.breaks(Run().send(1, "crashAfterSending").add(), "Crashes", "still running")
        self.breaks(Run().send(1, "crashAfterSending").die(1), "Crashes", "not due")
        self.accepts(Run().send(1, "crashAfterSending"))
        self.accepts(Run().send(1, "crash").die(1).snapshot([2, 0], ""))

    def test_open_outcomes_are_accepted(self) -> None:
        self.accepts(Run().send(0, "crashAfterSending").add().snapshot([2, 1, 0], RIVER))
        self.accepts(Run().send(0, "crashAfterSending").add().die(0).snapshot([2, 1], RIVER))
        self.accepts(Run().send(2, "crashAfterReceiving").send(0, "crashAfterReceiving").add().die(2))
        self.accepts(Run(1).add(0).send(0, "crash").die(0).start().get("NONE", tail=1))
        for answering in ([2], [2, 0], [2, 1, 0]):
            self.accepts(Run().send(1, "crashAfterReceiving").snapshot(answering, "").die(1))


class Acknowledgements(ModelTest):
    def test_the_head_needs_a_round_trip_and_the_tail_one_way(self) -> None:
        for server, early, in_time in ((2, 0.25, 0.3), (0, 0.15, 0.2)):
            self.accepts(Run().fault("delay * * 100").add().hear(server, "ack commit", in_time))
            run = Run().fault("delay * * 100").add().hear(server, "ack commit", early)
            self.breaks(run, "Acknowledgements", "with these delays")

    def test_the_news_may_take_the_fastest_route(self) -> None:
        self.accepts(Run().fault("delay 0 2 100").add().hear(2, "ack commit"))
        self.accepts(Run().fault("delay 0 1 100").add().hear(2, "ack commit"))

    def test_removed_delays_do_not_count(self) -> None:
        self.accepts(Run().fault("delay * * 100").fault("heal").add().hear(2, "ack commit"))
        self.accepts(Run().fault("delay * * 100").add().fault("heal", 0.001).hear(2, "ack commit"))

    def test_a_lost_update_is_not_acknowledged(self) -> None:
        run = Run().send(2, "crashAfterReceiving").add().hear(2, "ack commit").die(2)
        self.breaks(run, "Acknowledgements", "lost with the head")

    def test_acks_are_required_only_in_scripts_with_faults(self) -> None:
        self.accepts(Run().add().get("url1"))
        self.breaks(Run().fault("split * *").add(), "Acknowledgements", "No server answered")
        self.breaks(Run().fault("split * *").add().get("NONE"), "Order", "instead of")
        self.accepts(Run().fault("split * *").send(2, "crashAfterSending").add().die(2))

    def test_a_snapshot_cannot_know_before_the_tail(self) -> None:
        def hurried(run: Run, acknowledged: str) -> Run:
            run.fault("delay * * 100").pause = 0.3
            return run.add(5).snapshot([5], RIVER, acknowledged)

        self.accepts(hurried(Run(6), ""))
        self.breaks(hurried(Run(6), RIVER), "Acknowledgements", "as acknowledged", is_timing=False)
        self.breaks(hurried(Run(6, pause=0.3), RIVER), "Acknowledgements", "as acknowledged")

    def test_delays_extend_the_deadline(self) -> None:
        self.accepts(Run(16).fault("delay * * 100").add(15).get("NONE"))


class Scripts(unittest.TestCase):
    def test_generated_scripts_are_valid_and_judged_to_their_end(self) -> None:
        lab = lab_file.read(LAB)
        for seed in range(200):
            lines = model.generate(random.Random(seed))
            self.assertEqual(lines, model.generate(random.Random(seed)))
            for _, command in read_through("\n".join(lines).encode(), lab):
                self.assertNotIsInstance(command, Exception, (seed, command))
            run, tail = self.play(lines)
            self.assertLess(run.events[-1].at + 0.3 * lines.count("sleep 300"), 90, seed)
            self.assertIsNone(run.check(), seed)
            self.assertIsNotNone(run.get("invented", tail).check(), seed)

    def play(self, lines: list[str]) -> tuple[Run, int]:
        """The history of correct servers, and the last tail."""
        run, living, armed, log, songs, started = Run(0), [], {}, "", {}, 0
        for line in lines:
            verb, *rest = line.split()
            if verb == "addReplica":
                living.insert(0, started)
                started += 1
                run.start()
            elif verb == "crash":
                run.send(living[int(rest[0])], verb).die(living.pop(int(rest[0])))
            elif verb.startswith("crash"):
                armed[living[int(rest[0])]] = verb
                run.send(living[int(rest[0])], verb)
            elif verb == "get":
                run.send(living[-1], line).hear(living[-1], f"resp {songs.get(rest[0], 'NONE')}")
            elif verb == "snapshot":
                run.snapshot(living, log)
            elif verb in ("add", "delete"):
                run.send(living[0], line)
                if armed.get(living[0]) != "crashAfterReceiving":
                    log += f"<{line.replace(' ', ':')}>"
                    songs[rest[0]] = rest[1] if verb == "add" else "NONE"
                    run.hear(living[-1], "ack commit", 0.9)
                while armed:
                    server, _ = armed.popitem()
                    living.remove(server)
                    run.die(server)
            elif verb != "sleep":
                run.fault(line)
        return run, living[-1]
