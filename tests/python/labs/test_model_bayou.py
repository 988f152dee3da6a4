"""The model of the Bayou lab, on handwritten histories."""

from __future__ import annotations

import importlib
import random
import sys
import unittest
from pathlib import Path
from types import ModuleType

ROOT = Path(__file__).resolve().parents[3]
LAB = ROOT / "labs" / "bayou"

import packages  # noqa: F401

from ovid_grader.lab.history import DIED, END, FAULT, HEARD, SENT, START, Event, History, Violation
from ovid_master.script import faults, lab_file
from ovid_master.script.script import Mistake, read_through


def load_model() -> ModuleType:
    """Imports the lab's model without leaving its modules behind, since other labs use the same names."""
    names = [path.stem for path in LAB.glob("model*.py")]
    others = {name: sys.modules.pop(name) for name in names if name in sys.modules}
    sys.path.insert(0, str(LAB))
    try:
        return importlib.import_module("model")
    finally:
        sys.path.remove(str(LAB))
        for name in names:
            sys.modules.pop(name, None)
        sys.modules.update(others)


model = load_model()
PROPAGATION, ORDER, SESSION = "All get everything", "One server decides", "A client never goes back in time"
RETIREMENT, TIME, CONNECTIONS = "Retirement", "Time", "Only over connections"
STARTS = "0 startServer 1; 1 startServer 2; 2 startServer 3; 3 startClient 4; 4 startClient 5; "
STAR = STARTS + "0 createConn 1 2; "
APART = STAR + "0 breakConn 1 2; "


def log(committed: str = "", tentative: str = "") -> str:
    """A log with two CREATE entries. `a,x` is a PUT, `a` a DELETE and `-` a RETIRE."""
    entries = ["CREATE:(1):TRUE", "CREATE:((1,0),2):TRUE"]
    for words, final in ((committed, "TRUE"), (tentative, "FALSE")):
        for word in words.split():
            kind = "RETIRE" if word == "-" else "PUT" if "," in word else "DELETE"
            entries.append(f"{kind}:({word}):{final}")
    return "log " + ",".join(entries)


def history_of(script: str, pause: float = 4.0) -> History:
    """Lines are separated by `;`. `> text` adds an answer, and `ID exits` is the end of a process."""
    events, now = [], 0.0
    for number, line in enumerate(filter(str.strip, script.split(";")), 1):
        command, _, answer = (part.strip() for part in line.partition(">"))
        first, _, rest = command.partition(" ")
        now += 0.001
        if first == "sleep":
            now += int(rest) / 1000
        elif first in faults.COMMANDS:
            events.append(Event(FAULT, now, number, text=command))
        elif rest.startswith("start"):
            events.append(Event(START, now, number, int(first), command))
        elif rest == "exits":
            events.append(Event(DIED, now, number, int(first)))
        else:
            events.append(Event(SENT, now, number, int(first), rest))
            if answer:
                text = f"getResp {rest.split()[1]}:{answer}" if rest.startswith("get") else answer
                events.append(Event(HEARD, now + 0.0005, number, int(first), text))
            now += pause
    return History([*events, Event(END, now, 0)], traffic={})


class ModelTest(unittest.TestCase):
    def accepts(self, script: str, pause: float = 4.0) -> None:
        self.assertIsNone(model.check(history_of(script, pause)))

    def rejects(self, script: str, promise: str, text: str, pause: float = 4.0) -> Violation:
        violation = model.check(history_of(script, pause))
        self.assertIsNotNone(violation)
        self.assertEqual(violation.promise, promise, violation.text)
        self.assertIn(text, violation.text)
        return violation


class Propagation(ModelTest):
    def test_changes_travel_through_other_servers(self) -> None:
        script = STAR + "3 add a x 1; 4 get a 2 > "
        self.accepts(script + "x")
        self.assertTrue(self.rejects(script + "ERR_KEY", PROPAGATION, "must have").is_timing)

    def test_a_late_change_breaks_the_deadline(self) -> None:
        self.rejects(STAR + f"3 add a x 0; 1 printLog > {log()}; 1 printLog > {log('a,x')}", TIME, "lacks")

    def test_changes_are_neither_invented_nor_repeated_nor_lost(self) -> None:
        self.rejects(STAR + "3 get a 0 > x", PROPAGATION, "No client")
        self.rejects(STAR + f"3 add a x 0; 1 printLog > {log('a,x a,x')}", PROPAGATION, "more often")
        self.accepts(STAR + f"3 add a x 0; 3 add a x 0; 1 printLog > {log('a,x a,x')}")
        lost = STAR + f"3 add a x 0; 1 printLog > {log('a,x')}; 1 printLog > {log()}"
        self.assertFalse(self.rejects(lost, PROPAGATION, "has lost").is_timing)

    def test_connected_servers_agree_on_the_tentative_order(self) -> None:
        script = APART + "3 add a x 1; 4 add a y 2; 1 createConn 2; "
        for order in ("a,x a,y", "a,y a,x"):
            self.accepts(script + f"1 printLog > {log('', order)}; 2 printLog > {log('', order)}")
        logs = f"1 printLog > {log('', 'a,x a,y')}; 2 printLog > {log('', 'a,y a,x')}"
        self.rejects(script + logs, PROPAGATION, "different logs")
        self.rejects(script + "3 get a 1 > x; 4 get a 2 > y", PROPAGATION, "same log")

    def test_servers_catch_up_four_seconds_after_a_partition(self) -> None:
        script = STAR + "partition 0 1,2; 3 add a x 0; 4 get a 1 > ERR_KEY; reset 0 1; heal; "
        self.accepts(script + "sleep 3000; 4 get a 1 > ERR_KEY", pause=0.3)
        self.rejects(script + "sleep 4000; 4 get a 1 > ERR_KEY", PROPAGATION, "must have", pause=0.3)

    def test_slow_links_get_the_full_time_at_the_fast_pace(self) -> None:
        script = STAR + "delay * * 100; 3 add a x 0; 4 get a 1 > ERR_KEY"
        self.accepts(script, pause=0.3)
        self.rejects(script, PROPAGATION, "must have")

    def test_changes_cross_only_connections(self) -> None:
        self.assertFalse(self.rejects(APART + "3 add a x 1; 4 get a 2 > x", CONNECTIONS, "no conn").is_timing)
        self.rejects(APART + f"3 add a x 1; 2 printLog > {log('', 'a,x')}", CONNECTIONS, "no connection")
        self.accepts(APART + "3 add a x 1; 0 createConn 1; 0 breakConn 1; 0 createConn 2; 4 get a 2 > x")

    def test_without_the_relay_a_cut_may_take_time(self) -> None:
        events = history_of(APART + "3 add a x 1; 4 get a 2 > x", pause=0.3).events
        self.assertTrue(model.check(History(events)).is_timing)

    def test_deleting_an_unknown_song_need_not_be_logged(self) -> None:
        self.accepts(STAR + f"3 delete a 0; 1 printLog > {log()}")
        self.accepts(STAR + f"3 delete a 0; 1 printLog > {log('a')}")
        self.accepts(APART + "3 add a x 0; 3 delete a 1; 3 get a 0 > x")
        self.rejects(STAR + f"3 add a x 0; 3 delete a 0; 1 printLog > {log('a,x')}", PROPAGATION, "lacks")

    def test_malformed_and_missing_answers(self) -> None:
        for answer in ("log PUT:(a", "log ,,", "log PUT:(a,x):MAYBE"):
            self.rejects(STAR + f"0 printLog > {answer}", PROPAGATION, "not a list")
        self.rejects(STAR + "3 get a 0 > x y", PROPAGATION, "The answer is not")
        self.rejects(STAR + "3 get a 0", TIME, "no answer")
        self.accepts(STAR + f"0 printLog > {log()},")


class Order(ModelTest):
    CONFLICT = APART + "3 add a x 1; 4 add a y 0; 0 createConn 1; "

    def test_the_primary_commits_in_the_order_of_arrival(self) -> None:
        self.accepts(self.CONFLICT + f"1 printLog > {log('a,y a,x')}; 4 get a 1 > x")
        self.rejects(self.CONFLICT + f"1 printLog > {log('a,x a,y')}", ORDER, "opposite order")
        self.rejects(self.CONFLICT + "3 get a 1 > y", ORDER, "later")

    def test_the_committed_order_never_changes(self) -> None:
        for second in (0, 1):
            logs = f"0 printLog > {log('a,y a,x')}; {second} printLog > {log('a,x a,y')}"
            self.assertFalse(self.rejects(self.CONFLICT + logs, ORDER, "Place 3").is_timing)
        logs = f"0 printLog > {log('a,y a,x')}; 0 printLog > {log('a,y', 'a,x')}"
        self.rejects(self.CONFLICT + logs, ORDER, "FALSE again")

    def test_tentative_changes_come_last(self) -> None:
        self.rejects(self.CONFLICT + f"0 printLog > {log('', 'a,x')},PUT:(a,y):TRUE", ORDER, "before a TRUE")

    def test_only_the_primary_commits(self) -> None:
        self.rejects(APART + f"3 add a x 1; 1 printLog > {log('a,x')}", ORDER, "cannot have heard")
        self.rejects(STAR + f"3 add a x 1; 1 printLog > {log('', 'a,x')}", ORDER, "should have committed")

    def test_distant_servers_get_more_time_for_commits(self) -> None:
        stale = f"2 printLog > {log('', 'a,x')}; "
        script = STARTS + "0 createConn 1; 1 createConn 2; 3 add a x 2; " + stale
        self.accepts(script + f"2 printLog > {log('a,x')}")
        self.rejects(script + stale, ORDER, "should have committed")

    def test_an_overwrite_follows_the_old_change(self) -> None:
        script = APART + "1 createConn 2; 3 add a x 2; 4 add a y 1; "
        self.rejects(script + f"1 printLog > {log('', 'a,y a,x')}", ORDER, "already had")

    def test_reads_replay_the_log(self) -> None:
        script = APART + "3 add a x 1; 4 add a y 2; 1 createConn 2; "
        printed = f"1 printLog > {log('', 'a,x a,y')}; "
        self.accepts(script + printed + "3 get a 1 > y")
        self.rejects(script + printed + "3 get a 1 > x", ORDER, "replaying")
        self.rejects(script + "3 get a 1 > x; " + printed, ORDER, "replaying")

    def test_the_primary_may_wait_for_what_a_client_has_seen(self) -> None:
        script = APART + "3 add a x 1; 3 add a y 0; "
        self.accepts(script + f"0 printLog > {log('a,y')}; 0 createConn 1; 3 get a 0 > x")
        script += f"0 printLog > {log('', 'a,y')}; 0 createConn 1; "
        self.accepts(script + f"0 printLog > {log('a,x a,y')}; 3 get a 0 > y")
        self.rejects(script + f"0 printLog > {log('a,x', 'a,y')}", ORDER, "should have committed")


class Sessions(ModelTest):
    STALE = STAR + "3 add a x 0; 0 breakConn 1; "

    def test_read_your_writes(self) -> None:
        for write in ("3 add a y 1", "3 delete a 1"):
            self.accepts(self.STALE + f"{write}; 3 get a 0 > ERR_DEP; 4 get a 0 > x")
            self.rejects(self.STALE + f"{write}; 3 get a 0 > x", SESSION, "newer")

    def test_monotonic_reads(self) -> None:
        for read in ("3 add a y 1; 4 get a 1 > y", "3 delete a 1; 4 get a 1 > ERR_KEY"):
            self.accepts(self.STALE + f"{read}; 4 get a 0 > ERR_DEP")
            self.rejects(self.STALE + f"{read}; 4 get a 0 > x", SESSION, "newer")

    def test_an_earlier_commit_is_no_substitute(self) -> None:
        self.rejects(APART + "4 add a x 0; 3 add a y 1; 3 get a 0 > x", SESSION, "newer")
        self.accepts(APART + "4 add a x 1; 3 add a y 0; 3 get a 1 > x")

    def test_both_errors_fit_a_song_that_the_server_never_had(self) -> None:
        for error in ("ERR_KEY", "ERR_DEP"):
            self.accepts(APART + f"3 add a x 1; 3 get a 0 > {error}")

    def test_needless_errors(self) -> None:
        self.rejects(self.STALE + "3 get a 1 > ERR_DEP", SESSION, "ERR_DEP")
        self.rejects(APART + "3 add a x 1; 4 get a 0 > ERR_DEP", SESSION, "ERR_DEP")
        self.accepts(self.STALE + "3 add b y 0; 3 get a 1 > ERR_DEP")


class Retirement(ModelTest):
    def test_changes_stay(self) -> None:
        script = APART + "3 add a x 1; 1 retire; "
        self.accepts(script + "sleep 9000; 0 createConn 1; 1 exits; 4 get a 0 > x")
        self.assertFalse(self.rejects(script + "1 exits", RETIREMENT, "left before").is_timing)
        self.rejects(script + "0 createConn 1; 1 exits; 4 get a 0 > ERR_KEY", RETIREMENT, "must have")

    def test_a_retired_server_chooses_who_gets_its_changes(self) -> None:
        script = STAR + "partition 0 1,2; 3 add a x 0; 0 retire; heal; sleep 4000; 0 exits; "
        self.accepts(script + "4 get a 1 > ERR_KEY")
        self.rejects(script + "1 createConn 2; 4 get a 1 > ERR_KEY", RETIREMENT, "must have")

    def test_the_server_exits_once_the_primary_can_know(self) -> None:
        self.rejects(STAR + "1 retire; sleep 2000", RETIREMENT, "still running")
        self.accepts(STAR + "1 retire; 1 exits; sleep 2000")
        self.accepts(STAR + "1 retire; sleep 2000", pause=0.3)
        self.accepts(APART + "1 createConn 2; 1 retire; sleep 9000")
        self.accepts(APART + "3 add a x 2; 3 add a y 1; 0 createConn 1; 1 retire; sleep 9000")

    def test_other_processes_stay(self) -> None:
        self.rejects(STAR + "1 exits", PROPAGATION, "not told to retire")

    def test_one_server_takes_over(self) -> None:
        script = STAR + "0 retire; 0 exits; 3 add a x 1; 4 add b y 2; "
        self.accepts(script + f"1 printLog > {log('-', 'a,x')}; 2 printLog > {log('- b,y')}")
        self.rejects(script + f"1 printLog > {log('- a,x')}; 2 printLog > {log('- b,y')}", ORDER, "Place 4")
        script += f"1 createConn 2; sleep 4000; 1 printLog > {log('-', 'a,x b,y')}"
        self.rejects(script, RETIREMENT, "should have committed")


class Scripts(ModelTest):
    def test_lines_outside_the_assignment_end_the_check(self) -> None:
        for line in ("3 add a x 7", "3 add a x y", "partition 0 3", "reset * *", "1 retire; 3 add a x 1"):
            self.accepts(STAR + f"{line}; 4 get a 0 > ERR_DEP")
        self.accepts(STARTS + "3 add a x 1; 3 get a 1 > ERR_KEY")

    def test_generated_scripts_are_valid_and_short(self) -> None:
        lab = lab_file.read(LAB)
        for seed in range(200):
            lines = model.generate(random.Random(seed))
            self.assertEqual(lines, model.generate(random.Random(seed)))
            parsed = read_through("\n".join(lines).encode(), lab)
            self.assertEqual([each for _, each in parsed if isinstance(each, Mistake)], [])
            # The last question is still judged, so no line before it is outside the assignment.
            answers = [f"{line} > ERR_KEY" if " get " in line else line for line in lines]
            script = ";".join(f"{line} > log" if "printLog" in line else line for line in answers[:-1])
            history = history_of(f"{script}; {lines[-1]} > log garbage")
            self.assertIn("not a list", model.check(history).text)
            self.assertLess(history.events[-1].at + 1.3 * STARTS.count(";") + lab.seconds.end, 100)

    def test_any_subset_of_a_script_can_be_checked(self) -> None:
        for seed in range(200):
            rng = random.Random(seed)
            lines = [line for line in model.generate(rng) if rng.random() < 0.8]
            answered = [f"{line} > {log()}" if " get " in line or "Log" in line else line for line in lines]
            self.assertIsInstance(model.check(history_of(";".join(answered))), (Violation, type(None)))
