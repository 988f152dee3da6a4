"""Adds the verdict to the master's trace: a `failed:` note, an `evidence:` note for each event that shows it, and
its `cause:`.

The page opens on these notes. docs/build/trace-format.md describes them.
"""

from __future__ import annotations

import contextlib
import json
import os
from bisect import bisect_right
from collections.abc import Sequence
from pathlib import Path
from typing import Any

from ovid_grader.judge.cause import Cause
from ovid_grader.judge.findings import MISTAKE, Blame, Finding
from ovid_grader.judge.tester import Attempt
from ovid_grader.judge.traces import MASTER_TRACE
from ovid_grader.lab import history
from ovid_grader.lab.history import Event
from ovid_grader.lab.lab_model import EVIDENCE_MAX
from ovid_master.system.text import encode

Record = dict[str, Any]

# The trace's name for each kind of event that it shares with the history.
_NAMES = {
    history.START: "start",
    history.SENT: "command",
    history.HEARD: "answer",
    history.DIED: "crash",
    history.FAULT: "note",
}


def mark_attempt(attempt: Attempt, findings: list[Finding]) -> None:
    """Marks the failure in an attempt's trace, with its mistake and the findings that blame the submission."""
    assert attempt.traces is not None
    reasons = [each.text for each in findings if each.blame is Blame.SUBMISSION or each.kind == MISTAKE]
    evidence = attempt.violation.evidence if attempt.violation else []
    path = os.path.join(attempt.traces, MASTER_TRACE)
    mark_failure(path, attempt.line, "\n".join(reasons), evidence)
    for cause in (each.cause for each in findings if each.cause and each.cause.moment):
        mark_cause(path, cause)


def mark_cause(path: str, cause: Cause) -> None:
    """Inserts the note `cause:` after the events of its microsecond."""
    assert cause.moment is not None
    at_ns = round(float(cause.moment.rpartition("@")[2]) * 1e6) * 1000
    with contextlib.suppress(OSError, ValueError, LookupError, TypeError, RecursionError):
        lines = Path(path).read_bytes().splitlines(keepends=True)
        times = [json.loads(text)["at_ns"] for text in lines if text.endswith(b"\n")]
        index = bisect_right(times, at_ns + 999)
        note = _note(
            max([at_ns, *times[:index][-1:]]), "master", cause.text().replace("Cause: ", "cause: ", 1)
        )
        Path(path).write_bytes(b"".join([*lines[:index], _encoded(note), *lines[index:]]))


def mark_failure(path: str, line: int | None, explanation: str = "", evidence: Sequence[Event] = ()) -> None:
    """Inserts the notes into a trace. `explanation` is the text that the terminal shows.

    The failure follows the last event of the evidence, or else the outcome of the script line, or else the master's
    first problem.
    """
    try:
        with open(path, "rb") as file:
            lines = file.readlines()
        events = [json.loads(text) for text in lines if text.endswith(b"\n")]
        shown = sorted(evidence, key=lambda event: event.at)[-EVIDENCE_MAX:]
        notes = [_evidence(events, event) for event in shown]
        if notes:
            index, last = max(reversed(notes), key=lambda note: note[0])
            failure = index, {**last, "text": last["text"].replace("evidence: ", "failed: ", 1)}
        elif found := _failure(events, line):
            failure = found
        elif explanation:
            failure = len(events) - 1, _note(events[-1]["at_ns"], "master", "failed: the end of the run")
        else:
            return
    except (OSError, ValueError, LookupError, TypeError, RecursionError):
        return  # `ovid trace` reports an invalid trace, with the place of the error.
    place = failure[1]["text"].partition("\n")[0]
    failure[1]["text"] = f"{place[:200]}\n{explanation}".rstrip()
    for index, note in [*notes, failure]:
        lines[index] += _encoded(note)
    with open(path, "wb") as out:
        out.writelines(lines)


def _evidence(events: list[Record], wanted: Event) -> tuple[int, Record]:
    """The index of the trace's event for an event of the history, and the note that follows it."""
    at_ns = round(wanted.at * 1e6) * 1000
    server = "master" if wanted.server < 0 else str(wanted.server)
    label = f"evidence: line {wanted.line}: {wanted.text or wanted.kind}"
    texts = (None, encode(wanted.text).decode(errors="backslashreplace"), f"fault: {wanted.text}")
    same = [
        index
        for index, event in enumerate(events)
        if (event["server"], event["event"]) == (server, _NAMES.get(wanted.kind))
        and event.get("text") in texts
    ]
    if not same:
        before = bisect_right([event["at_ns"] for event in events], at_ns)
        return max(before - 1, 0), _note(at_ns, server, label)
    # In real time, the history and the trace read the clock one after the other.
    index = min(same, key=lambda index: abs(events[index]["at_ns"] - at_ns))
    return index, _note(events[index]["at_ns"], server, label)


def _failure(trace: list[Record], line: int | None) -> tuple[int, Record] | None:
    """The index of the outcome of a script line, and the note for it."""
    events = {index: event for index, event in enumerate(trace) if "line" in event}
    problems = [index for index, event in events.items() if str(event["text"]).startswith("problem: ")]
    if line is None and problems:
        line = events[problems[0]]["line"]
    commands = [
        index
        for index, event in events.items()
        if event["event"] == "command" and event["line"] <= (line or 0)
    ]
    if not commands:
        return None
    # If the run ended before that line, its last command is the closest place.
    command = events[commands[-1]]
    outcomes = [index for index, event in events.items() if event["line"] == command["line"]]
    answers = [index for index in outcomes if events[index]["event"] == "answer"]
    index = (answers or [index for index in outcomes if index in problems] or commands[-1:])[0]
    outcome = events[index]
    text = f"failed: line {command['text']}" + ("" if outcome is command else f" → {outcome['text']}")
    # In the row of the server that answered, the page can highlight the messages that led to the answer.
    return index, _note(outcome["at_ns"], str(outcome.get("source", outcome["server"])), text)


def _encoded(note: Record) -> bytes:
    """Bytes that were not UTF-8 are lone surrogates here, which `ovid trace` rejects."""
    return json.dumps(note, ensure_ascii=False).encode(errors="replace") + b"\n"


def _note(at_ns: int, server: str, text: str) -> Record:
    return {"at_ns": at_ns, "server": server, "event": "note", "text": text}
