"""Finds the cause of a failed script: experiments.py says what the failure needs, and line_logs.py in which code."""

from __future__ import annotations

import math
import re
from collections.abc import Callable
from dataclasses import dataclass, field, replace

from ovid_grader.judge import failures, holds
from ovid_grader.judge.cause import Cause, Place
from ovid_grader.judge.experiments import Experiments, Needs, Outcome, quoted
from ovid_grader.judge.line_logs import PARTS, LineLog, Period, Trace
from ovid_grader.judge.marks import Record
from ovid_grader.judge.shrink import Shrinker
from ovid_grader.judge.sources import Sources
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab import history, lab_model
from ovid_grader.lab.cases import Case
from ovid_master.script import faults, lab_file, labs
from ovid_master.trace import report

# A failure gets as many experiments as its shrinking had runs, within these bounds.
RUNS_MIN, RUNS_MAX = 6, 20
# The faults that make messages late.
HOLDS_UP = {*faults.LASTING, faults.UNPARK, faults.PAUSE}


@dataclass
class Inquiry:
    """The search for one cause."""

    lab: labs.Lab | lab_file.LabFile
    failed: Attempt  # in virtual time, and with its trace
    run: Callable[[Case], Attempt]
    # Runs a script with the master's `--line-log` at these times.
    run_with_line_log: Callable[[Case, list[float]], Attempt]
    sources: Sources
    hides_expected: bool
    _passes: dict[tuple[str, ...], Attempt] = field(default_factory=dict)

    def __post_init__(self) -> None:
        assert self.failed.case is not None and self.failed.virtual is not None
        self._events, violation = self.failed.virtual.events, self.failed.violation
        lines = self.failed.case.script.splitlines()
        self._last = failures.last_line(violation, lines) if violation else self.failed.line or len(lines)
        # Later lines could break the same promise in another way. A deadline needs them, to let time pass.
        self._lines = lines[: self._last] if violation and not violation.is_timing else lines

    def cause(self, shrinking_runs: int) -> Cause | None:
        """None for a run that was cut short, since each experiment could cost as much."""
        if self.failed.cause is not None:
            return None
        needs = Experiments(
            Shrinker(self.lab, lambda _: None, jobs=1, seconds=0),
            self._lines,
            self._last,
            holds.count(self._events),
            self._outcome,
            runs_max=min(max(RUNS_MIN, shrinking_runs), RUNS_MAX),
            is_shrunk=shrinking_runs > 0,
            needs_commands=self.failed.symptom is None,
        ).needs()
        since = self._moment(needs)
        periods = self._periods(needs, since)
        part_seconds = max(self._seconds(), 1e-3) / PARTS
        renewals = [each.begin for each in periods] + [part * part_seconds for part in range(PARTS)]
        # This is also the control: without any change, the experiments' script must fail.
        control = self.run_with_line_log(self._case(self._lines, self.failed), [*renewals, since or 0.0])
        needs.cause.runs += 1
        if control.virtual is None or control.correct or control.symptom != self.failed.symptom:
            return None
        if self._hash(control) == self._hash(self.failed):
            self._add_places(
                needs, since, periods, LineLog(control.virtual.events, self.sources, part_seconds)
            )
        return needs.cause

    def _case(self, lines: list[str], like: Attempt) -> Case:
        assert like.case is not None
        script = "".join(f"{line}\n" for line in lines)
        return replace(like.case, script=script, expected=expected_of_variations(self.failed))

    def _seconds(self) -> float:
        """Until the failure."""
        answer = self._wrong_answer()
        return answer.at if answer else self.failed.seconds

    def _hash(self, attempt: Attempt) -> str | None:
        """Of the run up to the last line that it has in common with the experiments."""
        events = attempt.virtual.events if attempt.virtual else []
        begun = (
            each
            for each in reversed(events)
            if each["event"] == "command" and each["line"] <= len(self._lines)
        )
        return next((each.get("hash") for each in begun), None)

    def _outcome(self, lines: list[str]) -> Outcome:
        attempt = self.run(self._case(lines, self.failed))
        if attempt.virtual is None or attempt.virtual.abandoned or attempt.interrupted or not attempt.did_run:
            return Outcome.UNKNOWN
        if attempt.correct:
            self._passes[tuple(lines)] = attempt
            return Outcome.PASSES
        return Outcome.SAME if attempt.cause is None and attempt.repeats(self.failed) else Outcome.OTHER

    def _add_places(
        self, needs: Needs, since: float | None, periods: list[Period], line_log: LineLog
    ) -> None:
        cause = needs.cause
        if needs.is_hold:
            hold = self._hold()
            cause.places.append(Place(f"at {since:.3f} s", f"server {hold['server']}", hold["text"]))
        if since is not None:
            cause.moment = f"before@{since:.6f}"
        if since is not None and needs.passing and not (needs.is_hold or line_log.is_empty):
            known = self._passes[tuple(needs.passing)]
            again = self.run_with_line_log(self._case(needs.passing, known), [since])
            cause.runs += 1
            if again.correct and again.virtual:
                passing = LineLog(again.virtual.events, self.sources, math.inf)
                until = min(self._seconds(), again.seconds)
                cause.places += filter(None, [line_log.difference(passing, since, until)])
        cause.places += map(line_log.place, sorted(periods, key=lambda each: each.at))

    def _moment(self, needs: Needs) -> float | None:
        """When the failing and the passing run begin to differ."""
        if needs.line is None:
            return None
        if needs.is_hold:
            return float(self._hold()["began"])
        own = [each for each in self._events if each.get("line") == needs.line.line]
        # A line first waits for the answers to earlier ones.
        effects = [each for each in own if each["event"] in (history.FAULT, history.SENT, history.DIED)]
        is_reactive = needs.line.fault is not None and needs.line.fault.is_reactive()
        return next((each["at"] for each in (own if is_reactive else effects or own)), None)

    def _periods(self, needs: Needs, since: float | None) -> list[Period]:
        """The work that the fault has met, the arrival of what the wrong answer is about, and that answer."""
        trace, fault = Trace(self.failed.traces), needs.line and needs.line.fault
        periods: list[Period | None] = []
        if needs.is_hold:
            periods.append(trace.around_hold(self._hold()["server"], self._hold()["began"]))
        elif since is not None and fault and fault.kind in HOLDS_UP:
            periods.append(trace.late_message(since, self._seconds()))
        elif since is not None and needs.varied:
            periods.append(trace.before_crash(since))
        if answer := self._wrong_answer():
            # The text of a violation may say what the answer should have been.
            violation = None if self.hides_expected else self.failed.violation
            words = re.findall("`([^`]+)`", violation.text if violation else "")
            words.sort(key=lambda word: word not in answer.text)
            end = trace.answer(answer.server, answer.at, answer.text)
            periods += [
                trace.arrival(word, answer.server, since or 0.0, answer.at, end) for word in words[:1]
            ]
            periods.append(trace.before(answer.server, answer.at, f"said {quoted(answer.text)}", end))
        return list({(each.server, each.begin): each for each in periods if each}.values())

    def _hold(self) -> Record:
        return next(each for each in self._events if each["event"] == report.LAST_HOLD)

    def _wrong_answer(self) -> history.Event | None:
        if self.failed.violation is None:
            events = history.History.from_record(self._events).events
            return next((it for it in events if (it.kind, it.line) == (history.HEARD, self._last)), None)
        last = max(reversed(self.failed.violation.evidence), key=lambda event: event.at, default=None)
        return last if last and last.kind == history.HEARD else None


def expected_of_variations(failed: Attempt) -> str:
    """The lab's promises judge any script. The expected output is used only if nothing else shows the failure."""
    assert failed.case is not None
    return lab_model.PROMISES_ONLY if failed.symptom and failed.cause is None else failed.case.expected
