"""Runs a Gossip Glomers test: starts `ovid maelstrom test` in a sandbox, and judges the result that it reports."""

from __future__ import annotations

import contextlib
import json
import shlex
import threading
from collections import Counter
from concurrent.futures import Future
from dataclasses import replace
from typing import Any

from ovid_grader.judge import decision, mistakes, replay, second_opinion, verdict
from ovid_grader.judge.cause import SHRINK_FLAG, Cause
from ovid_grader.judge.decision import Step, Trust
from ovid_grader.judge.findings import (
    BREAKPOINT,
    FIGURE,
    INTERNAL,
    INVALID,
    KILLED,
    REPEAT,
    SANITIZER,
    Blame,
    Finding,
    for_operator,
    notes,
)
from ovid_grader.judge.submission import Submission
from ovid_grader.judge.tester import NO_VISIT, Attempt, Search, Settings, Tester, Visit
from ovid_grader.lab import maelstrom_search
from ovid_grader.lab.cases import Case
from ovid_grader.lab.history import Violation
from ovid_grader.lab.lab_model import is_generated
from ovid_grader.lab.maelstrom_lab import FIGURES, PROGRAM, MaelstromCase, MaelstromLab
from ovid_grader.sandbox.order import Finished, Limits
from ovid_master.system import own_program, process
from ovid_master.system.text import printable

SAID_LINES = 8
VIRTUAL_TIME = "--virtual-time"
# Holding threads would distort these figures.
LATENCIES = {"median", "maximum"}


class MaelstromTester(Tester):
    """The tester of Gossip Glomers. Tests with the same arguments share a run."""

    search_unit = "run"

    def __init__(self, lab: MaelstromLab, submission: Submission, settings: Settings) -> None:
        super().__init__(submission, settings)
        cases = [case for case in lab.cases() if isinstance(case, MaelstromCase)]
        self._timed = {case.script for case in cases if LATENCIES & set(case.below)}
        self._limited = {case.script for case in cases if set(case.below.values()) - {None}}
        self._lock = threading.Lock()
        self._runs: dict[object, Future[Finished]] = {}
        self._counts: Counter[tuple[str, int | None]] = Counter()

    def attempt(self, case: Case, pace: str, limit_seconds: float | None = None) -> Attempt:
        """One run of one test. The pace has no effect, since no test waits for servers."""
        return self._attempt(case, self.wants_call_log(case))

    def attempt_with_call_log(self, case: Case) -> Attempt:
        """One run of one test, which no other test shares."""
        return self._attempt(case, logs_calls=True)

    def visit(self, case: Case, visit: Visit) -> Attempt:
        """One run of one test, which no other test shares."""
        return self._attempt(case, self.wants_call_log(case), visit)

    def reconsider(self, case: Case, attempt: Attempt) -> Attempt:
        """Asks Linux about a run that has reached a limit in virtual time."""
        if case.seed is None or attempt.fallback or not second_opinion.has_reached_limit(attempt):
            return attempt
        return second_opinion.after_limit(attempt, self._attempt(replace(case, seed=None), logs_calls=False))

    def has_search(self, case: Case) -> bool:
        """The tests of a run that has limits on its figures have none. They judge exactly that run."""
        return self.settings.search_scripts > 0 and case.script not in self._limited

    def search(self, case: Case, passed: Attempt) -> Search:
        """Carries out the runs that belong to a test and its seed, until one fails."""
        trials = maelstrom_search.runs(case, self.settings.search_scripts)
        found, may_hurry = Search(0, [], planned=len(trials)), True
        for number, trial in enumerate(trials, 1):
            if may_hurry:
                attempt = self._attempt(maelstrom_search.hurried(trial), logs_calls=False, is_traced=False)
                obstacle = attempt.virtual and attempt.virtual.obstacle(False)
                may_hurry = attempt.correct and not obstacle
            # Only a run with the test's whole time for recovery can fail it.
            if not may_hurry:
                attempt, obstacle = self._confirmed(trial)
            if attempt.interrupted or not attempt.did_run:
                return replace(found, stop=(trial, attempt))
            if not obstacle and not attempt.correct and (attempt.is_unsafe or not attempt.undecided):
                flags = f"the search found this with its run {number}: {trial.script}"
                return Search(number, notes(flags, *attempt.despite()), (trial, attempt))
            attempt.drop_traces()
            if obstacle:
                # The other runs would end in the same way.
                return replace(found, obstacle=f"in its run {number}, {obstacle}")
            found.scripts += 1
            if attempt.undecided:
                found.findings += notes(f"in the search's run {number}, {attempt.undecided}")
            if all(each.kind != SANITIZER for each in (*passed.findings, *found.findings)):
                found.findings += [each for each in attempt.findings if each.kind == SANITIZER]
            if attempt.case and any(each.kind == BREAKPOINT for each in attempt.findings):
                self.at_breakpoint.setdefault(case.name, attempt.case)
        return found

    def find_cause(self, failed: Attempt, shrinking_runs: int) -> Cause | None:
        """Lets `ovid maelstrom test` shrink a run that is invalid. A figure that is too high has no cause."""
        assert failed.case is not None
        if all(each.kind != INVALID for each in failed.findings):
            return None
        arguments = f"{SHRINK_FLAG} {self._arguments(failed.case, 0)}"
        with contextlib.suppress(ValueError):
            found = json.loads(self._finished(arguments, arguments, None, NO_VISIT).stdout)["replay"].get(
                "cause"
            )
            return Cause.from_json(found) if found else None
        return None

    def _arguments(self, case: Case, number: int) -> str:
        """Those of the test's n-th run."""
        arguments = with_seed(case.script, number if case.seed is None else case.seed)
        if case.seed is not None and VIRTUAL_TIME not in shlex.split(arguments):
            arguments += f" {VIRTUAL_TIME}"
        if case.seed is not None and case.script in self._timed and "--holds" not in arguments:
            arguments += " --holds 0"
        return arguments

    def _confirmed(self, trial: Case) -> tuple[Attempt, str | None]:
        """A run of the search, which is repeated if it fails, and why it says nothing about the nodes."""
        first, second = self._attempt(trial, logs_calls=False, is_traced=False), None
        trust = decision.trust(first, None, has_power_loss=False)
        if trust.step is Step.REPEAT:
            second = self._attempt(trial, self.wants_call_log(trial))
            trust = decision.trust(first, second, has_power_loss=False)
        counting = first
        # If the two runs are the same, the second one is shown, because it has the trace.
        if second is not None and (trust.step is Step.TAKE_SECOND or trust == Trust(Step.TAKE_FIRST)):
            counting = second
        elif second is not None:
            second.drop_traces()
        if trust.is_unrepeatable:
            counting.is_unrepeatable = True
            counting.findings += notes(f"this run cannot be replayed: {trust.doubt}")
        if trust.step is Step.FALL_BACK:
            return counting, trust.doubt
        if counting.virtual is None:
            return counting, counting.cause.text if counting.cause else None
        return counting, None if counting.is_unsafe else counting.virtual.obstacle(False)

    def _attempt(
        self, case: Case, logs_calls: bool, visit: Visit = NO_VISIT, is_traced: bool = True
    ) -> Attempt:
        assert isinstance(case, MaelstromCase)
        if not self.submission.stepper:
            return Attempt.unavailable(
                f"the ovid program was not found. Install it, or set its path in {own_program.VARIABLE}"
            )
        traces_to = self.new_trace_folder(logs_calls or visit is not NO_VISIT) if is_traced else None
        with self._lock:
            self._counts[case.name, case.seed] += 1
            number = self._counts[case.name, case.seed]
        arguments = "--syscall-log " * logs_calls + self._arguments(case, number)
        # The n-th run of a test is that of all others with its arguments, unless each has a trace of its own.
        finished = self._finished((traces_to, arguments, number), arguments, traces_to, visit)
        attempt = judge(finished, case.below, self.settings.limits, is_generated(case), case.seed is not None)
        attempt.add_reports(finished.outcome.sanitizers, self.settings.sanitizers_count)
        attempt.traces, attempt.case = traces_to, None if case.seed is None else case
        if case.seed is None:
            attempt.virtual = None
        elif finished.outcome.limit == "time":
            attempt.virtual = replay.Replay(abandoned=replay.TOO_SLOW)
        if not attempt.correct and visit is NO_VISIT:
            command = f"to run it without the grader: ovid maelstrom test --bin {PROGRAM} {arguments}"
            attempt.findings += [*verdict.logs(finished.outcome), *notes(*self.submission.remarks)]
            attempt.findings.append(for_operator(REPEAT, command))
        attempt.findings += notes(*finished.outcome.notes)
        return attempt

    def _finished(self, key: object, arguments: str, traces_to: str | None, visit: Visit) -> Finished:
        """The result of the run `key`, which the first caller starts."""
        with self._lock:
            is_first = key not in self._runs
            future = self._runs.setdefault(key, Future())
        words = shlex.split(arguments)

        def command(temporary: str, output: str, traces: str | None) -> list[str]:
            own = ["--bin", f"./{PROGRAM}", "--store", f"{temporary}/store", "--for-grader", output]
            own += ["--trace-file", f"{traces}/trace.jsonl"] if traces else ["--no-trace"]
            own += self.submission.costs_flag() if VIRTUAL_TIME in words else []
            return ["maelstrom", "test", *own, *visit.flags.words(), *words]

        if is_first:
            limits = visit.limits(self.settings.limits)
            variables = {} if VIRTUAL_TIME in words else process.NO_BREAKPOINTS
            try:
                future.set_result(
                    self.submission.run_ovid(limits, command, traces_to, None, visit.console, variables)
                )
            except Exception as error:
                future.set_exception(error)
        return future.result()


def with_seed(arguments: str, number: int) -> str:
    """Gives the n-th run of a test the seed n, so that all submissions face the same faults."""
    if any(word.partition("=")[0] == "--seed" for word in shlex.split(arguments)):
        return arguments
    return f"--seed {number} {arguments}"


def judge(
    finished: Finished,
    below: dict[str, float | None],
    limits: Limits,
    is_search: bool = False,
    is_virtual: bool = False,
) -> Attempt:
    """What a run says about a test that wants some figures to stay below some numbers."""
    outcome = finished.outcome
    cause = verdict.stopped(outcome, limits)
    status = outcome.status or 0
    if cause is None and status < 0 and not verdict.has_crashed(outcome, is_virtual):
        text = f"ovid was killed by signal {-status}: a node killed a process that it did not start"
        cause = Finding(KILLED, text, Blame.SUBMISSION)
    attempt = Attempt(False, finished.seconds, [], cause, interrupted=outcome.interrupted)
    if cause is not None:
        return replace(attempt, findings=[cause])
    try:
        result = json.loads(finished.stdout)
    except ValueError:
        said = finished.stderr.decode("utf-8", "replace").strip().splitlines()[-SAID_LINES:]
        text = "\n".join(["`ovid maelstrom test` failed:", *map(printable, said)])
        return replace(attempt, findings=[Finding(INTERNAL, text, Blame.ENVIRONMENT)])
    if "stopped" in result:
        return Attempt.stopped(result["stopped"])
    attempt = _of_result(attempt, result, outcome.status == 0, below, is_search)
    if is_search and not (attempt.correct or attempt.undecided or _is_mistake(result)):
        attempt.undecided = _shown(
            "\n".join(["no answer was wrong, but some were missing", *result["findings"]])
        )
    if result["trouble"]:
        attempt.mistake = mistakes.of_nodes(result["trouble"], outcome.logs)
    attempt.add_breakpoint((result["replay"] or {}).get("breakpoint"))
    return attempt


def _of_result(
    attempt: Attempt, result: dict[str, Any], is_valid: bool, below: dict[str, float | None], is_search: bool
) -> Attempt:
    # Students may read the summary. The headline would tell them the teacher's seed.
    attempt.came = "\n".join([result["summary"], *result["findings"], result["details"]])
    if run := result["replay"]:
        abandoned, refused, leak = (
            run[name] and printable(run[name]) for name in ("abandoned", "refused", "leak")
        )
        attempt.virtual = replay.Replay(run["seconds"], run["hash"], abandoned, refused, leak)
        attempt.seconds = run["seconds"]
    if is_valid:
        attempt.findings = [_compare(result["results"], name, number) for name, number in below.items()]
        attempt.correct = all(finding.blame is Blame.NOBODY for finding in attempt.findings)
        return attempt
    texts = result["findings"] or [result["summary"]]
    # A node that leaves the final reads unanswered has itself kept the checker from deciding.
    is_undecided = _is_undecided(result) and (is_search or not result["lacks_final_reads"])
    if is_undecided and not (attempt.virtual and attempt.virtual.obstacle(True)):
        attempt.undecided = _shown("\n".join(["nothing failed, but the checker could not decide", *texts]))
        return attempt
    attempt.findings = [Finding(INVALID, _shown(text), Blame.SUBMISSION) for text in texts]
    attempt.findings += notes(*filter(None, [_shown(result["details"])]))
    is_about_answers = [bool(finding["operations"]) for finding in result["results"]["findings"]]
    if any(is_about_answers):
        attempt.violation = Violation(INVALID, result["summary"])
        # If virtual time has ended the run or a node, the operations may only show that.
        attempt.is_unsafe = not (attempt.virtual and attempt.virtual.obstacle(not all(is_about_answers)))
    return attempt


def _is_mistake(result: dict[str, Any]) -> bool:
    """Whether a run counts in the search. Correct nodes may fail requests in a short run with much contention."""
    has_wrong_answer = any(finding["operations"] for finding in result["results"]["findings"])
    return has_wrong_answer or bool(result["trouble"] or result["is_interrupted"])


def _is_undecided(result: dict[str, Any]) -> bool:
    """Whether a whole run has shown neither a mistake nor its absence. A node can interrupt a run on purpose."""
    return result["results"].get("valid") == "unknown" and not result["is_interrupted"]


def _shown(text: str) -> str:
    return "\n".join(printable(line) for line in text.splitlines() if line.strip())


def _compare(results: dict[str, Any], name: str, number: float | None) -> Finding:
    """A figure, which blames the submission unless it is below the number."""
    path, title, unit = FIGURES[name]
    value: object = results
    for part in path:
        value = value.get(part) if isinstance(value, dict) else None
    text, is_below = f"{title}: unknown", False
    if isinstance(value, (int, float)):
        wanted = "" if number is None else f" (required: less than {number:g}{unit})"
        text, is_below = f"{title}: {round(value, 2):g}{unit}{wanted}", number is not None and value < number
    return Finding(FIGURE, text, Blame.NOBODY if number is None or is_below else Blame.SUBMISSION)
