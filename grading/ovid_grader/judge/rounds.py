"""Tells in words what has happened in the rounds of a quorum schedule.

It reads the trace of the run, so the story also fits a script that has been shrunk or written by hand. A round begins
when a `partition`, a `heal` or an `unpark` of a whole group changes who can talk.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from dataclasses import dataclass, field

from ovid_grader.judge.findings import ROUNDS, Finding
from ovid_grader.judge.marks import Record
from ovid_grader.judge.traces import MASTER_TRACE
from ovid_grader.lab.history import HEARD, Violation
from ovid_master.script import faults
from ovid_master.system.text import clipped, printable

MASTER = "master"  # its row in a trace
ROUNDS_MAX, SENTENCES_MAX, CHARACTERS_MAX = 8, 8, 60


@dataclass
class _Round:
    number: int
    line: int
    began_ns: int
    # Who can talk to whom. None stands for all.
    groups: list[list[str]] | None
    # Sentences that differ only in their quotation are told once, with the last quotation.
    quotations: dict[tuple[str, str], list[str]] = field(default_factory=dict)

    def add(self, sentence: str, quotation: str = "", kind: str = "") -> None:
        """`{}` in the sentence stands for the quotation. Those of different kinds stay apart."""
        self.quotations.setdefault((sentence, kind), []).append(quotation)

    def lines(self) -> Iterator[str]:
        talks = (f"server {first} talks only to {' and '.join(rest)}" for first, *rest in self.groups or [])
        title = "all servers can talk" if self.groups is None else "; ".join(talks) or "each server is alone"
        yield f"  round {self.number}, from line {self.line}: {title}"
        if (left_out := len(self.quotations) - SENTENCES_MAX) > 0:
            yield f"      [{left_out} earlier events]"
        for (sentence, _), (*earlier, last) in list(self.quotations.items())[-SENTENCES_MAX:]:
            more = f" (after {len(earlier)} like it)" if earlier else ""
            yield f"      {sentence.format(clipped(last, CHARACTERS_MAX))}{more}"


def has_rounds(script: str) -> bool:
    """Whether a failure of the script can be told in rounds."""
    return any(line.split()[:1] in ([faults.PARK], [faults.QUORUM]) for line in script.splitlines())


def tell(violation: Violation, traces: str) -> list[Finding]:
    """The last rounds before a wrong answer, if the run has parked links."""
    if violation.is_timing or not violation.evidence:
        return []
    ends_ns = _nanoseconds(max(event.at for event in violation.evidence))
    try:
        with open(os.path.join(traces, MASTER_TRACE), "rb") as file:
            events = [each for each in map(json.loads, file) if each["at_ns"] <= ends_ns]
        if not any(_fault(each)[:1] == [faults.PARK] for each in events):
            return []
        rounds = _rounds(events)
    except (OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError):
        return []  # A server can write to its trace.
    left_out = f", without the first {len(rounds) - ROUNDS_MAX}" * (len(rounds) > ROUNDS_MAX)
    lines = [f"the rounds{left_out}:", *(line for each in rounds[-ROUNDS_MAX:] for line in each.lines())]
    return [Finding(ROUNDS, "\n".join(map(printable, [*lines, *_contradiction(violation, rounds)])))]


def _rounds(events: list[Record]) -> list[_Round]:
    rounds, partition = [_Round(1, 1, -1, None)], list[list[str]]()
    sent_in: dict[tuple[str, object], int] = {}
    received: set[tuple[str, int, str]] = set()
    # A read names its answer, which tells enough.
    said = (each["text"] for each in events if each["event"] == "answer" and each["server"] != MASTER)
    answers = {text.partition(" ")[0] for text in said}
    for event in events:
        name, text, fault = event["event"], str(event.get("text", "")), _fault(event)
        if fault[:1] in ([faults.PARTITION], [faults.HEAL]):
            partition = [group.split(",") for group in fault[1:]]
        now = rounds[-1]
        if (groups := _groups(fault, partition, now.groups)) != now.groups:
            rounds = rounds if now.number > 1 or now.groups is not None or now.quotations else []
            rounds.append(now := _Round(len(rounds) + 1, int(event["line"]), event["at_ns"], groups))
        if fault[:1] == [faults.RESET] and "*" not in fault:
            now.add(f"a reset loses what is in flight between {' and '.join(fault[1:])}")
        if not str(event["server"]).isdecimal():
            continue
        server = int(event["server"])
        if name == "send":
            sent_in[str(server), event["id"]] = now.number
        elif name == "receive" and (event["from"], server, text) not in received:
            received.add((event["from"], server, text))
            if (old := sent_in.get((event["from"], event["id"]), now.number)) < now.number and now.groups:
                sentence = f"{server} receives `{{}}`, which {int(event['from'])} sent in round {old}"
                now.add(sentence, text, str(event.get("kind")))
        elif name == "crash":
            now.add(f"{server} crashes")
        elif name == "command" and answers.isdisjoint(text.split()):
            now.add(f"{server} gets `{{}}`", text)
        elif name == "answer":
            _last_with(server, rounds).add(f"{server} answers `{{}}`", text, text.partition(" ")[0])
    return rounds


def _fault(event: Record) -> list[str]:
    """The words of the fault command, if the event is one."""
    kind, _, line = str(event.get("text", "")).partition(": ")
    return line.split() if (event["server"], event["event"], kind) == (MASTER, "note", "fault") else []


def _groups(
    fault: list[str], partition: list[list[str]], before: list[list[str]] | None
) -> list[list[str]] | None:
    """Who can talk after this command."""
    if fault == [faults.HEAL]:
        return None
    if fault[:1] == [faults.UNPARK] and fault[1] == fault[2] and "," in fault[1]:
        first, *others = fault[1].split(",")
        apart = {each for group in partition if first not in group for each in group}
        partition = [[first, *(each for each in others if each not in apart)]]
    elif fault[:1] != [faults.PARTITION]:
        return before
    return [group for group in partition if len(group) > 1]


def _last_with(server: int, rounds: list[_Round]) -> _Round:
    """An answer may be heard just after the round that has led to it."""
    for each in rounds[:-3:-1]:
        if each.groups is None or any(str(server) in group for group in each.groups):
            return each
    return rounds[-1]


def _contradiction(violation: Violation, rounds: list[_Round]) -> list[str]:
    answers = sorted((event for event in violation.evidence if event.kind == HEARD), key=lambda it: -it.at)
    places = []
    for answer in answers[:2]:
        begun = [each for each in rounds if each.began_ns < _nanoseconds(answer.at)] or rounds[:1]
        number = _last_with(answer.server, begun).number
        places.append(f"the `{answer.text.partition(' ')[0]}` of server {answer.server} in round {number}")
    return [f"  {' contradicts '.join(places)}"] if len(places) == 2 else []


def _nanoseconds(seconds: float) -> int:
    """Traces have whole microseconds."""
    return round(seconds * 1e6) * 1000
