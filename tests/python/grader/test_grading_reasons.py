"""What the grader says about a wrong answer: in the words of the lab, and about the question that it belongs to."""

from __future__ import annotations

import json
import unittest

import packages  # noqa: F401

from ovid_grader.judge import verdict
from ovid_grader.judge.verdict import Record

SCRIPT = """0 start 2 10000
1 start 2 10001
0 broadcast a
0 broadcast b b
1 broadcast c
1 get
0 get
0 alive"""


def explain(*arguments):
    return verdict.explain(*arguments).text.split("\n")


def record(*events: dict) -> Record:
    """A record with the commands of SCRIPT and what else is given."""
    commands = [
        {"event": "command", "line": line, "text": text} for line, text in enumerate(SCRIPT.splitlines(), 1)
    ]
    return Record.read(b"".join(json.dumps(event).encode() + b"\n" for event in [*commands, *events]))


def answer(line: int, text: str) -> dict:
    return {"event": "answer", "line": line, "text": text}


def problem(line: int, text: str, **more: object) -> dict:
    return {"event": "problem", "line": line, "server": 1, "kind": "died", "text": text, **more}


class ListsTest(unittest.TestCase):
    """Answers are lists, and students think in messages, not in characters."""

    def explain(self, wanted: str, came: str, hide: bool = False) -> str:
        return "\n".join(explain(wanted, came, record(answer(6, came)), hide))

    def test_missing_and_superfluous_messages_are_named(self) -> None:
        text = self.explain("messages a,b b,c", "messages a,a,c")
        self.assertIn("  missing: b·b\n  unexpected: a", text)
        self.assertIn("  missing: 1, 2", self.explain("alive 0,1,2", "alive 0"))
        self.assertIn(
            "  missing: m0, m1, m2, m3, m4 and 3 more", self.explain(f"messages {MANY}", "messages ")
        )

    def test_an_order_that_is_wrong_is_explained_by_the_script(self) -> None:
        text = self.explain("messages a,b b,c", "messages b b,a,c")
        self.assertIn(
            "`b·b` appears before `a`, which the same server, 0, broadcast earlier (script lines 3 and 4)",
            text,
        )
        text = self.explain("messages a,b b,c", "messages a,c,b b")
        self.assertIn(
            "`c` appears before `b·b`, which server 0 broadcast earlier (script lines 4 and 5)", text
        )
        self.assertIn("`1` appears before `0`", self.explain("alive 0,1", "alive 1,0"))

    def test_a_message_that_was_cut_off_is_recognised(self) -> None:
        text = self.explain(f"messages a,{'x' * 5000},b", f"messages a,{'x' * 1014},b")
        self.assertIn("  a message was cut off: 1014 of its 5000 characters arrived", text)
        self.assertIn("  missing: m10", self.explain("messages m1,m10", "messages m1,m1"))

    def test_white_space_is_not_explained_twice(self) -> None:
        self.assertNotIn("missing", self.explain("messages b b", "messages b  b"))

    def test_nothing_of_it_tells_what_is_hidden(self) -> None:
        for came in ("messages b b,a,c", "messages a"):
            text = self.explain("messages a,b b,c", came, hide=True)
            self.assertNotIn("missing", text)
            self.assertNotIn("before", text)


class PlaceTest(unittest.TestCase):
    """A question without an answer must not be explained by the answer to the next one."""

    def test_the_question_without_an_answer_is_shown(self) -> None:
        died = problem(6, "`get` was not sent: process exited on its own", question=6)
        said = record(died, answer(7, "messages a"), answer(8, "alive 0,1"))
        wanted = "messages \nmessages a\nalive 0,1"
        self.assertEqual(
            explain(wanted, "messages a\nalive 0,1\n", said, False),
            [
                "line 1 of the output, from script line 6: 1·get",
                "  expected: messages·",
                "  actual:   (no answer)",
            ],
        )
        self.assertNotIn("expected", "\n".join(explain(wanted, "messages a\nalive 0,1\n", said, True)))

    def test_an_earlier_wrong_answer_comes_first(self) -> None:
        said = record(answer(6, "messages b"), problem(7, "no answer to `get` within 10 s", question=7))
        text = explain("messages a\nmessages a", "messages b", said, False)
        self.assertIn("  actual:   messages·b", text)

    def test_a_broadcast_that_was_not_sent_has_no_answer_anyway(self) -> None:
        said = record(problem(3, "`broadcast` was not sent: it has ended"), answer(6, "messages a"))
        self.assertIn("  actual:   messages·a", explain("messages a,b b", "messages a", said, False))

    def test_the_same_problem_is_said_once(self) -> None:
        said = record(*[problem(2, "it answers nothing")] * 7, problem(4, "it has ended"))
        self.assertEqual(
            [finding.text for finding in verdict.problems(said)],
            [
                "master: script line 2: server 1: it answers nothing (7 times)",
                "master: script line 4: server 1: it has ended",
            ],
        )


MANY = ",".join(f"m{number}" for number in range(8))
