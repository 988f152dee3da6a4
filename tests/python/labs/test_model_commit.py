"""The model of the three-phase commit lab, on histories that are written by hand."""

from __future__ import annotations

import importlib.util
import random
import sys
import unittest
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[3]
LAB = CHECKOUT / "labs" / "commit"
sys.path.append(str(LAB))

import packages  # noqa: F401

from ovid_grader.lab.history import DIED, END, FAULT, HEARD, READY, SENT, START, Event, History, Violation
from ovid_master.script import lab_file
from ovid_master.script.script import parse

# Every lab has a `model.py`, so this one needs a name of its own.
SPEC = importlib.util.spec_from_file_location("commit_model", LAB / "model.py")
model = importlib.util.module_from_spec(SPEC)
SPEC.loader.exec_module(model)

THREE = "0 start; 1 start; 2 start; "
TOTAL_FAILURE = (
    "0 start; 1 start; 1 crash; 0 add a new; 0> ack commit; 0 crash; 1 start; 1> coordinator 1; 1 add b url; "
)


def check(steps: str, traffic: dict[tuple[int, int], int] | None = None) -> Violation | None:
    """Checks a history such as `0 start; 0 get a; 0> resp NONE; +1.5; 0 dies; delay * * 100`.

    A command comes 2 s after the step before it, and any other step after 10 ms. `+SECONDS` sets the next gap.
    """
    events, at, gap = [], 0.0, None
    for line, step in enumerate(steps.split("; "), 1):
        who, _, text = step.partition(" ")
        if who.startswith("+"):
            gap = float(who)
            continue
        is_command = who.isdigit() and text != "dies"
        at, gap = at + (gap if gap is not None else 2.0 if is_command else 0.01), None
        if who.endswith(">"):
            events.append(Event(HEARD, at, line, int(who[:-1]), text))
        elif not who.isdigit():
            events.append(Event(FAULT, at, line, -1, step))
        elif text == "start":
            events.append(Event(START, at, line, int(who), f"{step} 4 10000"))
            events.append(Event(READY, at, line, int(who)))
        elif is_command:
            events.append(Event(SENT, at, line, int(who), text))
        else:
            events.append(Event(DIED, at, line, int(who)))
    return model.check(History([*events, Event(END, at + (gap or 2.0), 0)], traffic))


class ModelTest(unittest.TestCase):
    def accepts(self, steps: str) -> None:
        self.assertIsNone(check(steps))

    def rejects(self, steps: str, promise: str, words: str) -> None:
        violation = check(steps)
        self.assertIsNotNone(violation, steps)
        self.assertEqual(violation.promise, promise, violation.text)
        self.assertIn(words, violation.text)
        self.assertTrue(violation.evidence)


class Acknowledgements(ModelTest):
    def test_the_ack_follows_the_votes_of_the_living(self) -> None:
        self.accepts(THREE + "0 add a 12345; 0> ack commit; 0 add a 123456; 0> ack abort")
        self.rejects(THREE + "0 add a 123456; 0> ack commit", "Votes", "server 0 had to vote no")
        self.rejects(THREE + "0 add a 12345; 0> ack abort", "All or none", "all servers had to vote yes")
        self.accepts("1 start; 0 start; 0 crash; 1 add a 123456; 1> ack commit")
        self.rejects("1 start; 0 start; 1 add a ééé; 1> ack commit", "Votes", "server 0")
        self.accepts(THREE + "0 delete a 1234567890; 0> ack commit")

    def test_vote_no_counts_once_and_replaces_the_rule_on_urls(self) -> None:
        self.rejects(THREE + "1 vote NO; 0 add a url; 0> ack commit", "Votes", "server 1")
        refused = THREE + "1 vote NO; 0 add a url; 0> ack abort; "
        self.accepts(refused + "0 add a long-url; 0> ack commit")
        self.rejects(refused + "0 add a url; 0> ack abort", "All or none", "vote yes")

    def test_a_death_aborts_only_before_the_vote(self) -> None:
        self.rejects(
            THREE + "1 crashBeforeVote; 0 add a u; 1 dies; 0> ack commit", "All or none", "before its"
        )
        self.rejects(THREE + "1 crashAfterVote; 0 add a u; 1 dies; 0> ack abort", "All or none", "vote yes")
        self.accepts(THREE + "1 crashAfterVote; 0 add a u; 1 dies; 0> ack commit")

    def test_a_sole_refuser_dies_after_its_vote(self) -> None:
        armed = "2 start; 1 start; 0 start; 0 crashAfterVote; "
        self.rejects(armed + "2 add a 123456; 2> ack abort; +4", "Crash points", "still alive")
        self.accepts(armed + "2 add a 123456; 0 dies; 2> ack abort; +4")
        # The coordinator may ask server 1 first, and stop at its no or its death.
        self.accepts(armed + "2 add a 1234567; 2> ack abort; +4")
        self.accepts(armed + "1 crashBeforeVote; 2 add a 123456; 1 dies; 2> ack abort; +4")

    def test_a_commit_takes_two_round_trips(self) -> None:
        slow = THREE + "delay * * 100; 0 add a u; "
        self.rejects(slow + "+0.21; 0> ack commit", "No waiting for the dead", "need 400 ms")
        self.accepts(slow + "+0.4; 0> ack commit")
        self.accepts(THREE + "delay * * 100; heal; 0 add a u; 0> ack commit")
        self.accepts(THREE + "delay 0 2 100; 0 add a u; 0> ack commit")  # Server 1 may forward.
        self.accepts(THREE + "delay * * 100; 0 add a too-long; 0> ack abort")

    def test_a_commit_needs_messages(self) -> None:
        steps = "0 start; 1 start; 0 add a u; 0> ack commit"
        self.assertIn("never exchanged", check(steps, {(0, 1): 9}).text)
        self.assertIsNone(check(steps, {(0, 1): 9, (1, 0): 9}))
        self.assertIsNone(check("0 start; 0 add a u; 0> ack commit", {}))

    def test_a_new_coordinator_may_answer_for_its_predecessor(self) -> None:
        takeover = THREE + "0 crashVoteREQ; 0 add a u; 0 dies; 1> coordinator 1; "
        self.accepts(takeover + "1> ack abort; 1 add b u; 1> ack commit")
        self.accepts(takeover + "1 add b u; 1> ack abort; 1> ack commit")

    def test_missing_and_malformed_answers(self) -> None:
        self.rejects(THREE + "0 add a u; +30", "No waiting for the dead", "did not answer")
        self.rejects(THREE + "0 add a u; 0> ack", "All or none", "neither")
        self.rejects(THREE + "0 get a; 0> resp", "All or none", "nobody added")
        self.accepts(THREE + "0> ; 1> resp x; 2> ack; 0> coordinator; 0> coordinator ²")


class Reads(ModelTest):
    def test_no_rerun_excuses_the_loss_of_an_acknowledged_change(self) -> None:
        hurried = THREE + "0 add a u; 0> ack commit; "
        self.assertFalse(check(hurried + "0 get a; 0> resp NONE").is_timing)
        self.assertFalse(check(hurried + "1 get a; 1> resp u; 1 get a; 1> resp NONE").is_timing)
        self.assertFalse(check(THREE + "+3; 0 add a u; 0> ack commit; 2 get a; 2> resp NONE").is_timing)
        # Server 2 may not have had the time to join.
        self.assertTrue(check(hurried + "2 get a; 2> resp NONE").is_timing)

    def test_reads_follow_the_ack(self) -> None:
        committed = THREE + "0 add a u; 0> ack commit; "
        self.accepts(committed + "2 get a; 2> resp u")
        self.accepts(committed + "+0.1; 2 get a; 2> resp NONE")
        self.rejects(committed + "2 get a; 2> resp NONE", "All or none", "got `ack commit`")
        self.rejects(committed + "2 crash; 2 start; 2 get a; 2> resp NONE", "Restart", "instead of u")
        self.rejects(committed + "0 delete a; 0> ack commit; 1 get a; 1> resp u", "All or none", "delete a")
        self.rejects(THREE + "0 add a 123456; 0> ack abort; 1 get a; 1> resp 123456", "Votes", "ack abort")

    def test_survivors_decide_by_their_precommits(self) -> None:
        for crash, right, wrong in [
            ("0 crashVoteREQ 1 2; 0 add a u", "NONE", "u"),
            ("0 crashPartialPreCommit; 0 add a u", "NONE", "u"),
            ("0 crashPartialPreCommit 2; 0 add a u", "u", "NONE"),
            ("2 crashAfterAck; 0 crashPartialPreCommit 2; 0 add a u; 2 dies", "NONE", "u"),
            ("0 crashPartialCommit; 0 add a u", "u", "NONE"),
        ]:
            steps = f"{THREE}{crash}; 0 dies; 1> coordinator 1; 1 get a; 1> resp "
            self.accepts(steps + right)
            self.rejects(steps + wrong, "No waiting for the dead", "had to")

    def test_an_overtaken_precommit_allows_either_outcome_but_not_both(self) -> None:
        steps = THREE + "delay 0 2 100; 0 crashPartialPreCommit 2; 0 add a u; 0 dies; 1> coordinator 1; "
        for url in ("u", "NONE"):
            self.accepts(steps + f"1 get a; 1> resp {url}; 2 get a; 2> resp {url}")
        self.rejects(
            steps + "1 get a; 1> resp NONE; 2 get a; 2> resp u", "All or none", "server 1 had answered"
        )


class CrashPoints(ModelTest):
    def test_a_server_exits_at_a_point_that_was_reached(self) -> None:
        self.rejects(THREE + "1 crashAfterAck; 0 add a u; 0> ack commit; +4", "Crash points", "still alive")
        self.accepts(THREE + "1 crashAfterAck; 0 add a too-long; 0> ack abort; +4")
        self.accepts(THREE + "2 crashAfterVote; 0 crashVoteREQ 1; 0 add a u; 0 dies; 1> coordinator 1; +4")
        self.accepts(THREE + "1 crashVoteREQ; 0 add a u; 0> ack commit; +4")

    def test_a_server_does_not_exit_earlier(self) -> None:
        self.rejects(THREE + "1 crashAfterAck; 1 dies", "Crash points", "had not reached")
        self.rejects(THREE + "0 add a u; 0> ack commit; 1 dies", "Crash points", "had not reached")

    def test_only_the_listed_servers_are_asked(self) -> None:
        steps = "; 2 crashBeforeVote; 0 add a u; 0 dies; 2 dies; 1> coordinator 1"
        self.rejects(THREE + "0 crashVoteREQ 1" + steps, "Crash points", "did not list it")
        self.accepts(THREE + "0 crashVoteREQ 2" + steps)

    def test_no_ack_precedes_the_precommit(self) -> None:
        steps = "; 0 add a u; 0> ack commit; 0 dies; 1> coordinator 1"
        self.rejects(THREE + "0 crashPartialPreCommit 1" + steps, "Crash points", "before the decision")
        self.accepts(THREE + "0 crashPartialCommit 1" + steps)


class Coordinators(ModelTest):
    def test_the_next_living_id_takes_over(self) -> None:
        self.accepts(THREE + "1 crash; 0 crash; 2> coordinator 2; 0 start; 2 crash; 0> coordinator 0")
        self.rejects(THREE + "0 crash; 2> coordinator 2", "Coordinator", "server 1 was the next")
        self.rejects(THREE + "1> coordinator 1", "Coordinator", "still alive")
        self.rejects(THREE + "0 crash; +4", "Coordinator", "no server took over")
        self.rejects(THREE + "0> coordinator 7", "Coordinator", "no such server")

    def test_claims_may_be_repeated_and_may_precede_the_observed_death(self) -> None:
        self.accepts(THREE + "0> coordinator 0; 0 crash; 1> coordinator 1; 2> coordinator 1; +4")
        self.accepts(THREE + "0 crashVoteREQ; 0 add a u; 1> coordinator 1; 0 dies; +4")


class TotalFailure(ModelTest):
    def test_no_transaction_ends_before_the_last_server_is_back(self) -> None:
        for result in ("commit", "abort"):
            self.rejects(TOTAL_FAILURE + f"1> ack {result}", "Total failure", "before server 0")
        self.accepts(TOTAL_FAILURE + "+30")
        self.accepts(TOTAL_FAILURE + "0 start; 1> ack commit; 1 get a; 1> resp new")

    def test_the_last_server_brings_back_its_changes_and_ends_the_wait(self) -> None:
        self.rejects(TOTAL_FAILURE + "0 start; 1> ack commit; 1 get a; 1> resp NONE", "Total failure", "new")
        self.rejects(TOTAL_FAILURE + "0 start; +30", "Total failure", "did not answer")
        self.accepts(TOTAL_FAILURE + "1 get a; 1> resp NONE")

    def test_the_first_server_back_says_that_it_leads(self) -> None:
        self.rejects("0 start; 0 crash; 0 start; +4", "Total failure", "first back")

    def test_a_server_need_not_know_that_it_died_last(self) -> None:
        self.accepts("0 start; 1 start; 1 crash; 0 crash; 0 start; 0> coordinator 0; 0 add a u; +30")

    def test_nothing_is_promised_outside_the_assignment(self) -> None:
        self.accepts("0 start; 0 crash; 1 start; 1> coordinator 1; 1 add a u; 1> ack commit")
        self.accepts(THREE + "1 add a u; 1> ack abort")
        self.accepts(THREE + "partition 0 1,2; 1> coordinator 1")


class GeneratedScripts(unittest.TestCase):
    def test_scripts_are_deterministic_and_parse(self) -> None:
        lab = lab_file.read(LAB)
        for seed in range(200):
            lines = model.generate(random.Random(seed))
            self.assertEqual(lines, model.generate(random.Random(seed)))
            for number, line in enumerate(lines, 1):
                parse(number, line.encode(), lab)

    def test_scripts_fit_the_time_limit_at_the_pace_of_the_lab(self) -> None:
        for seed in range(200):
            lines = [line.split() for line in model.generate(random.Random(seed))]
            pauses = sum(int(words[1]) / 1000 for words in lines if words[0] == "sleep")
            commands = [words[1] for words in lines if words[0].lstrip("-").isdigit()]
            self.assertLess(pauses + sum(3.3 if verb == "start" else 2 for verb in commands) + 2, 100)
