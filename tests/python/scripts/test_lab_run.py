"""The master on labs that are folders: who gets a line, what later lines wait for, and what is printed."""

from __future__ import annotations

import json
from pathlib import Path
from typing import ClassVar

from playground import MasterTest, Result

SERVER = Path(__file__).resolve().parents[1] / "lab_server.py"
LAB = {
    "verbs": {
        "start": {"does": "start", "arguments": ["port"], "run": "./process {id} {port}"},
        "say": {"arguments": ["words..."], "answer": "resp"},
        "tell": {"arguments": ["word"]},
        "msg": {"arguments": ["mid"], "answer": "ack", "wait": "no"},
        "waitForAck": {"does": "await", "arguments": ["mid"], "answer": "ack"},
        "crash": {"does": "crash"},
        "crashLater": {"does": "crash later"},
    },
    "answers": {"resp": "print word", "log": "print line", "ack": "nothing", "coordinator": "leader"},
    "crash at": ["tell"],
    "seconds": {"start": 10, "line": 0.1, "end": 0.1, "repeat": 0.1, "answer": 0.5, "ready": 0.05},
}
TWO = "0 start P0\n1 start P1\n"


class LabTest(MasterTest):
    lab: ClassVar[dict] = LAB

    def setUp(self) -> None:
        super().setUp()
        self.write_process(f'#!/bin/sh\nexec {{python}} {SERVER} "$@"\n')

    def run_lab(self, script: str, *arguments: str, **changed: object) -> Result:
        (self.directory / "lab.json").write_text(json.dumps({**self.lab, **changed}))
        return self.run_master(script, "--lab", str(self.directory), *arguments)

    def lines_of(self, server: int) -> list[str]:
        return (self.directory / f"lines-{server}").read_text().splitlines()


class Answers(LabTest):
    def test_the_second_word_or_the_line_is_printed(self) -> None:
        result = self.run_lab(TWO + "0 say resp url1 more\n1 say log a b\n")
        self.assertEqual((result.lines(), result.status), (["url1", "log a b"], 1), result.err)

    def test_an_answer_belongs_to_the_line_that_asked(self) -> None:
        result = self.run_lab(TWO + "0 say resp url1\n0 tell a\n")
        self.assertEqual([e["line"] for e in result.events if e["event"] == "answer"], [3])
        self.assertEqual((result.status, result.err), (0, ""))
        self.assert_nothing_left()

    def test_answers_with_their_length_before_them(self) -> None:
        result = self.run_lab("0 start P0\n0 say 9-resp url1\n", framing="length")
        self.assertEqual((result.lines(), result.status), (["url1"], 0), result.err)

    def test_a_verb_may_have_several_answers(self) -> None:
        verbs = {
            **LAB["verbs"],
            "say": {"arguments": ["words..."], "answer": ["resp", "log"]},
            "msg": {"arguments": ["mid"], "answer": ["resp", "ack"], "wait": "no"},
            "waitForAck": {"does": "await", "arguments": ["mid"], "answer": ["resp", "ack"]},
        }
        script = "0 start P0\n0 say log a\n0 msg 7\n0 waitForAck 7\n0 say resp b\n"
        result = self.run_lab(script, verbs=verbs, seconds={**LAB["seconds"], "answer": 60})
        self.assertEqual((result.lines(), result.status), (["log a", "b"], 0), result.err)
        for answer in ([], ["resp", "busy"]):
            result = self.run_lab(script, verbs={**verbs, "say": {"answer": answer}})
            self.assertIn("verbs.say.answer: unknown value", result.err)

    def test_a_line_that_no_answer_begins_like(self) -> None:
        result = self.run_lab("0 start P0\n0 say nonsense\n")
        self.assertEqual(result.lines(), ["Invalid Response: nonsense"])

    def test_without_its_answer_the_script_ends(self) -> None:
        result = self.run_lab(TWO + "0 say log a\n0 say resp url1\n1 start P2\n")
        self.assertEqual(result.lines(), ["log a"])
        self.assertIn(("no_answer", 4, 0), result.problems())


class Leaders(LabTest):
    def test_first_the_server_that_started_first_leads(self) -> None:
        self.run_lab("1 start P0\n0 start P1\n-1 tell a\n")
        self.assertEqual(self.lines_of(1), ["tell a"])

    def test_then_whoever_says_so(self) -> None:
        self.run_lab(TWO + "0 say coordinator 1\n-1 tell a\n")
        self.assertEqual(self.lines_of(1), ["tell a"])

    def test_a_line_waits_until_somebody_leads(self) -> None:
        result = self.run_lab(TWO + "0 crash\n-1 tell a\n1 tell b\n")
        self.assertEqual(result.problems(), [("no_answer", 4, None)])
        self.assertIn("server 0 has crashed, and no server announced itself as coordinator", result.err)
        self.assertFalse((self.directory / "lines-1").read_text())

    def test_a_leader_that_dies_at_a_transaction_is_no_problem(self) -> None:
        result = self.run_lab(
            TWO + "-1 crashLater\n1 say coordinator 0\n-1 tell a\n1 say coordinator 1\n-1 tell b\n"
        )
        self.assertEqual((self.lines_of(0), result.status, result.err), (["crashLater", "tell a"], 0, ""))
        self.assertEqual(self.lines_of(1)[-1], "tell b")


class Acknowledgements(LabTest):
    def test_a_message_is_repeated_once(self) -> None:
        result = self.run_lab("0 start P0\n0 msg 7\n0 waitForAck 7\n0 say resp after\n")
        self.assertEqual((result.lines(), result.status), (["after"], 0), result.err)
        self.assertEqual(self.lines_of(0), ["msg 7", "msg 7", "say resp after"])

    def test_with_no_server_named_it_is_not(self) -> None:
        result = self.run_lab("0 start P0\n0 msg 7\n-1 waitForAck 7\n0 say resp after\n")
        self.assertEqual((result.lines(), self.lines_of(0)), ([], ["msg 7"]))
        self.assertIn("no answer `ack 7`", result.err)

    def test_a_start_does_not_wait(self) -> None:
        result = self.run_lab("0 start P0\n0 msg 7\n-1 waitForAck 7\n1 start P1\n")
        self.assertEqual(result.problems(), [("no_answer", 4, None)])
        self.assertTrue((self.directory / "lines-1").exists())


class Starts(LabTest):
    def test_a_server_that_cannot_be_run_does_not_lead(self) -> None:
        verbs = {**LAB["verbs"], "begin": {**LAB["verbs"]["start"], "run": "./missing {id} {port}"}}
        result = self.run_lab("0 begin P0\n1 start P1\n-1 say resp a\n", verbs=verbs)
        self.assertEqual((result.lines(), result.problems()), (["a"], [("no_start", 1, 0)]))


class Restarts(LabTest):
    def test_a_crashed_server_starts_again_at_another_port(self) -> None:
        result = self.run_lab("0 start P0\n0 crash\n0 start P1\n0 say resp again\n")
        self.assertEqual((result.lines(), result.status, result.err), (["again"], 0, ""))

    def test_a_living_server_does_not(self) -> None:
        result = self.run_lab("0 start P0\n0 start P1\n0 say resp a\n")
        self.assertEqual(result.lines()[-1], "a")
        self.assertIn("server 0 is already running", result.err)


class Chains(LabTest):
    lab: ClassVar[dict] = {
        "ids": False,
        "verbs": {
            "add": {"does": "start", "arguments": ["port"], "run": "./process {id} {port}"},
            "first": {"to": "head"},
            "last": {"to": "tail"},
            "say": {"to": "head", "arguments": ["words..."], "answer": "resp", "wait": "pause"},
            "crash": {"does": "crash", "to": "nth", "arguments": ["place"]},
        },
        "answers": {"resp": "print word"},
        "seconds": LAB["seconds"],
    }

    def test_the_master_chooses_who_gets_a_line(self) -> None:
        result = self.run_lab(
            "add P0\nadd P1\nadd P2\nfirst\nlast\ncrash 0\nfirst\ncrash 1\nlast\nsay resp x\n"
        )
        self.assertEqual(self.lines_of(2), ["first", "crash"])
        self.assertEqual(self.lines_of(0), ["last", "crash"])
        self.assertEqual(self.lines_of(1), ["first", "last", "say resp x"])
        self.assertEqual((result.lines(), result.status, result.err), (["x"], 0, ""))
