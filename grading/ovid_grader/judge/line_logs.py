"""Finds the lines of the servers' code that belong to a cause.

The failing script and a passing one run again with the master's `--line-log`, which lists the lines that each
step runs. Both runs are the same up to the line in which the scripts differ. So the code that afterwards runs in only
one of them is the code that the fault or the command brings into play.
"""

from __future__ import annotations

import json
import os
import re
from collections import Counter
from collections.abc import Iterable
from dataclasses import dataclass, replace
from itertools import takewhile

from ovid_grader.judge.cause import LINES_SHOWN, Line, Place
from ovid_grader.judge.experiments import quoted
from ovid_grader.judge.holds import Events
from ovid_grader.judge.marks import Record
from ovid_grader.judge.sources import Sources
from ovid_grader.judge.traces import MASTER_TRACE
from ovid_master.trace import report

# A run has this many parts of equal length. A line that runs in nearly all of them is routine, such as a heartbeat.
PARTS, ROUTINE_SHARE = 10, 0.75
# A message takes less than this, unless a fault holds it up.
LATE_SECONDS = 0.01
# How long a server is taken to work on one message, with the replies that it needs for that.
WORK_SECONDS = 0.02
NUMBERS_MAX = 4
INPUTS = ("receive", "command")


@dataclass(frozen=True)
class Period:
    """A short time in which one server did something that matters."""

    server: int
    begin: float
    end: float
    at: float
    action: str
    shows_routine: bool = False


class Trace:
    """The events of the failing run."""

    def __init__(self, folder: str | None) -> None:
        try:
            with open(os.path.join(folder or os.devnull, MASTER_TRACE), "rb") as file:
                events = [{**each, "at": each["at_ns"] // 1000 / 1e6} for each in map(json.loads, file)]
            self._events = [each for each in events if each["server"].isdecimal() and "event" in each]
        except (OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError):
            self._events = []  # A server can write to its trace.

    def answer(self, server: int, at: float, text: str) -> Record | None:
        """The event of an answer. The master sends its next command in the same microsecond."""
        own = [each for each in self._events if (each["server"], each["event"]) == (str(server), "answer")]
        same = [each for each in own if each.get("text") == text] or own
        return min(same, key=lambda each: abs(each["at"] - at), default=None)

    def before(self, server: int, at: float, deed: str, event: Record | None = None) -> Period | None:
        """From the server's last input up to a deed, which may have an event."""
        inputs = self._inputs(server, at, event)
        if not inputs:
            return None
        return Period(server, inputs[-1]["at"], at, at, f"got {_message(inputs[-1])} and {deed}")

    def before_crash(self, since: float) -> Period | None:
        """The last work of the next server that crashes."""
        crash = next(
            (each for each in self._events if each["event"] == "crash" and each["at"] >= since), None
        )
        if crash is None:
            return None
        own = (
            each
            for each in reversed(self._events)
            if each["server"] == crash["server"] and each["at"] <= crash["at"]
        )
        last = next((each for each in own if each["event"] in ("send", "answer")), None)
        gap = f"{(crash['at'] - last['at']) * 1000:.1f} ms before its crash" if last else ""
        return last and self.before(
            int(last["server"]), last["at"], f"sent {quoted(str(last.get('text')))} {gap}", last
        )

    def around_hold(self, server: int, began: float) -> Period | None:
        """The work of all the server's threads, from its last input before a hold."""
        before = self.before(server, began, "had a thread held")
        return before and replace(before, end=began + WORK_SECONDS)

    def arrival(
        self, word: str, server: int, since: float, until: float, end: Record | None
    ) -> Period | None:
        """The first input with a word from a moment on, or else the last one before. `end` is the event at `until`."""
        whole = re.compile(rf"(?<!\w){re.escape(word)}(?!\w)")
        inputs = [each for each in self._inputs(server, until, end) if whole.search(str(each.get("text")))]
        if not inputs:
            return None
        event = next((each for each in inputs if each["at"] >= since), inputs[-1])
        source = f"in a message from {event['from']}" if "from" in event else "in a command"
        return _work_on(event, f"got {quoted(word)} {source}", until)

    def late_message(self, since: float, until: float) -> Period | None:
        """Of the messages that are held up in this time, the first of the rarest kind. Heartbeats say little."""
        sent = {
            (each["server"], str(each.get("id"))): each for each in self._events if each["event"] == "send"
        }
        counts = Counter(str(each.get("kind")) for each in sent.values())
        late = [
            (each, each["at"] - send["at"])
            for each in self._events
            if each["event"] == "receive" and since <= each["at"] <= until
            if (send := sent.get((str(each.get("from")), str(each.get("id")))))
            and each["at"] - send["at"] > LATE_SECONDS
        ]
        if not late:
            return None
        event, seconds = min(late, key=lambda each: counts[str(each[0].get("kind"))])
        # The code that reads messages is routine, but such a fault puts it to the test.
        work = _work_on(event, f"got {_message(event)}, which took {seconds * 1000:.0f} ms", until)
        return replace(work, shows_routine=True)

    def _inputs(self, server: int, until: float, end: Record | None) -> list[Record]:
        """Only the order of the trace tells which inputs of the same time have come before the event `end`."""
        earlier = takewhile(lambda each: each is not end, self._events)
        return [
            it
            for it in earlier
            if it["server"] == str(server) and it["event"] in INPUTS and it["at"] <= until
        ]


class LineLog:
    """The lines that a run with `--line-log` has listed."""

    def __init__(self, events: Events, sources: Sources, part_seconds: float) -> None:
        steps = next((each["steps"] for each in events if each["event"] == report.LINE_LOG), None) or []
        known = {(file, number) for *_, lines in steps for file, number in lines}
        named = {each: sources.line(*each) for each in known}
        self._visits = [
            (at_us / 1e6, server, line)
            for at_us, server, lines in steps
            for file, number in lines
            if (line := named[file, number])
        ]
        parts = {(int(at / part_seconds), line) for at, _, line in self._visits}
        self._counts = Counter(line for _, line in parts)

    @property
    def is_empty(self) -> bool:
        """Whether no line is known, as for a language whose lines are not measured."""
        return not self._visits

    def place(self, period: Period) -> Place:
        """The functions of a period in the order in which they ran, without the routine. The rarest are shown."""
        begin, end = round(period.begin, 6), round(period.end, 6)
        lines = [line for at, server, line in self._visits if server == period.server and begin <= at <= end]
        usual = ROUTINE_SHARE * max(self._counts.values(), default=0)
        unusual = [line for line in lines if period.shows_routine or self._counts[line] < usual]
        entries = _by_function(unusual or lines)
        rarest = sorted(entries, key=self._counts.__getitem__)[:LINES_SHOWN]
        stack = [entries[first] for first in sorted(entries, key=lambda line: line not in rarest)]
        action = period.action + ":" * bool(stack)
        return Place(f"at {period.at:.3f} s", f"server {period.server}", action, stack)

    def difference(self, passing: LineLog, since: float, until: float) -> Place | None:
        """What only this run reaches in a time. The lines that the other run never reaches come first."""
        if passing.is_empty:
            return None
        ever = {line for *_, line in passing._visits}
        later = {line for at, _, line in passing._visits if at >= since}
        own = [
            (server, line) for at, server, line in self._visits if since <= at <= until and line not in later
        ]
        own.sort(key=lambda each: each[1] in ever)
        if not own:
            return None
        servers = {server for server, _ in own}
        host = f"server {servers.pop()}" if len(servers) == 1 else "the servers"
        stack = list(_by_function(line for _, line in own).values())
        return Place(f"from {since:.3f} s", host, "ran these lines, unlike a script that passes:", stack)


def _by_function(lines: Iterable[Line]) -> dict[Line, Line]:
    """The first line of each function, with one entry for its first few, such as `main.py:29,31`."""
    groups: dict[tuple[str, str], list[Line]] = {}
    for line in dict.fromkeys(lines):
        groups.setdefault((line.place.rpartition(":")[0], line.function), []).append(line)
    entries = {}
    for (file, function), own in groups.items():
        numbers = sorted(int(line.place.rpartition(":")[2]) for line in own[:NUMBERS_MAX])
        entries[own[0]] = Line(f"{file}:{','.join(map(str, numbers))}", function)
    return entries


def _work_on(event: Record, action: str, until: float) -> Period:
    at = event["at"]
    return Period(int(event["server"]), at, min(at + WORK_SECONDS, until), at, action)


def _message(event: Record) -> str:
    text = quoted(str(event.get("text")))
    return f"{text} from {event['from']}" if "from" in event else text
