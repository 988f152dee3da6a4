"""Runs tests, one attempt at a time or several side by side, and turns the attempts into results."""

from __future__ import annotations

import dataclasses
import os
import statistics
import time
from collections.abc import Callable
from dataclasses import dataclass, field
from pathlib import Path

from ovid_grader.judge import decision, silence, waiting
from ovid_grader.judge.cause import Cause
from ovid_grader.judge.checks import CORRECT, NOT_RUN, WRONG, Check, Checks
from ovid_grader.judge.decision import Outcome, Runs, Step
from ovid_grader.judge.failures import Kept
from ovid_grader.judge.findings import (
    INTERNAL,
    INTERRUPTED,
    MISTAKE,
    NOTE,
    REAL_TIME,
    REPEAT,
    SILENCE,
    UNSEARCHED,
    Blame,
    Finding,
    for_operator,
    notes,
)
from ovid_grader.judge.maelstrom_run import MaelstromTester
from ovid_grader.judge.marks import mark_attempt
from ovid_grader.judge.script_cause import expected_of_variations
from ovid_grader.judge.script_run import ScriptTester
from ovid_grader.judge.system_calls import CallDiagnosis
from ovid_grader.judge.system_run import SystemTester
from ovid_grader.judge.tester import ALL_CAUSES, FIRST_CAUSES, LAB_PACE, Attempt, Tester
from ovid_grader.judge.verdict import INTERRUPTION
from ovid_grader.lab.cases import Case
from ovid_grader.lab.lab_folder import ScriptLab
from ovid_grader.lab.lab_model import GENERATED
from ovid_grader.lab.maelstrom_lab import MaelstromLab
from ovid_grader.lab.suite_listing import OVERALL
from ovid_grader.lab.system_lab import SystemLab
from ovid_master.system.text import encode

__all__ = ["CORRECT", "NOT_RUN", "TESTERS", "WRONG", "Result", "Runner", "merge"]

# The tester of each kind of lab.
TESTERS = {ScriptLab: ScriptTester, MaelstromLab: MaelstromTester, SystemLab: SystemTester}
PASSING = "passing"


@dataclass
class Result:
    """The verdict of one test, with its findings."""

    case: Case
    verdict: str
    seconds: float = 0.0
    remark: str = ""  # in the brackets after the seconds
    findings: list[Finding] = field(default_factory=list)
    came: str = ""
    runs: int = 0
    wrong_runs: int = 0
    seconds_max: float = 0.0
    repetition: int = 0
    is_left_out: bool = False  # by --no-relay; then it is worth no points
    checks: Checks = field(default_factory=Checks)
    failed: Case | None = None  # with the script and the seed of the run that failed
    shown: Case | None = None  # selects the run in virtual time that the page shows
    credit: float = 0.0  # see `Case.score`
    extra: float = 0.0  # likewise

    @property
    def score(self) -> float:
        """Points earned."""
        return self.case.score(self.verdict == CORRECT, self.credit, self.extra)

    @property
    def is_blank(self) -> bool:
        """Whether it is the overall result of a script, and adds nothing to the other tests."""
        has_news = self.case.points or self.score or self.findings or self.verdict != CORRECT
        return self.case.name == OVERALL and not has_news

    def line(self) -> str:
        """The one line of a test."""
        if self.verdict == NOT_RUN:
            cause = "" if self.checks.is_inconclusive else ", because its search did not finish"
            reason = f" (undecided{cause})" * self.checks.is_withheld
            return f"{self.case.name} {self.verdict}{reason}"
        credit = f"; {self.score:g} of {self.case.points:g} points" * bool(self.credit or self.extra)
        return f"{self.case.name} {self.verdict} ({self.seconds:.1f} s{self.remark}{credit})"

    def text(self) -> str:
        """The line with the findings."""
        return "\n".join([self.line(), *(finding.text for finding in self.findings)])


@dataclass
class Runner:
    """Carries out tests of one submission."""

    tester: Tester
    running: set[str] = field(default_factory=set)
    silence: silence.Silence = field(default_factory=silence.Silence)
    has_failed: bool = False
    left: int = 0  # tests that have not ended
    over: Finding | None = None  # why no further test runs
    trial: tuple[str, str] | None = None  # for servers that seem never to answer
    order: list[Case] = field(
        default_factory=list
    )  # in which the tests begin, if not as `grade_all` gets them
    # Gets a wrong result before the experiments that explain it, in the thread of its test.
    on_wrong: Callable[[Result], None] = lambda result: None
    _has_cause: set[bool] = field(default_factory=set)  # whether a written and a generated test have got one

    def __post_init__(self) -> None:
        self.submission, self.settings = self.tester.submission, self.tester.settings
        self._calls = CallDiagnosis(self.tester)

    @property
    def is_out_of_time(self) -> bool:
        """Whether the time for all tests together is over."""
        return self.over is not None and self.over.prevents_verdict

    def _trusted_attempt(self, case: Case, pace: str, limit_seconds: float | None = None) -> Attempt:
        """Runs a test until `decision.trust` accepts a run."""
        first, second = self.tester.attempt(case, pace, limit_seconds), None
        trust = decision.trust(first, None, self.settings.has_power_loss)
        if trust.step is Step.REPEAT:
            second = self.tester.attempt(case, pace, limit_seconds)
            trust = decision.trust(first, second, self.settings.has_power_loss)
        counting = {Step.TAKE_FIRST: first, Step.TAKE_SECOND: second}.get(trust.step)
        for attempt in (first, second):
            if attempt is not counting:
                self._drop_traces(attempt)
        if trust.step is Step.GIVE_UP:
            counting = Attempt.unavailable(f"--power-loss needs virtual time, but {trust.doubt}")
        elif trust.step is Step.FALL_BACK:
            counting = self.tester.attempt(dataclasses.replace(case, seed=None), pace, limit_seconds)
            counting.fallback = trust.doubt
        elif trust.doubt and second is None:
            counting.findings += notes(*counting.despite())
        elif trust.doubt:
            counting.findings += notes(f"this run cannot be replayed: {trust.doubt}")
        counting.is_unrepeatable |= trust.is_unrepeatable
        return counting

    def _listen(self, case: Case, attempt: Attempt) -> None:
        """After each run: if no server has replied so far, starts the trial of silence.py."""
        if self.trial is None or self.left < silence.LEFT_MIN or not self.silence.take(attempt.heard):
            return
        script, asked = self.trial
        trial = self._trusted_attempt(
            Case("trial", "", script, "an answer", seed=case.seed), LAB_PACE, silence.TRIAL_SECONDS
        )
        self._drop_traces(trial)
        # Only a trial that was carried out to its end has asked everything.
        if trial.heard is False and trial.curable and self.over is None:
            details = "" if case.is_hidden else f" For details, see {case.name}"
            text = (
                f"not run: no server of this submission answers. {self.silence.silent_runs} test runs got no answer, "
                f"nor did a trial at the lab's pace with {asked}.{details}"
            )
            self.over = Finding(SILENCE, text, Blame.SUBMISSION)

    def _left_out(self, case: Case) -> Result:
        """The result of a test that is not worth its time, or has none left."""
        assert self.over is not None
        word = NOT_RUN if self.is_out_of_time else WRONG
        return Result(case, word, remark="; not run", findings=[self.over, self._how_to_repeat(case)])

    def _how_to_repeat(self, case: Case, run_hash: str = "") -> Finding:
        command = self.settings.repeat_command(case) + (f" --hash {run_hash}" if run_hash else "")
        return for_operator(REPEAT, f"to repeat just this test: {command}")

    def _interruption(self) -> Finding:
        return self.over if self.is_out_of_time else INTERRUPTION

    def _grade_unless_failed(self, case: Case) -> Result:
        if self.settings.fails_fast and self.has_failed:
            return Result(case, NOT_RUN)
        result = self.grade(case)
        if result.verdict == WRONG:
            self.has_failed = True
        return result

    def grade(self, case: Case) -> Result:
        """One test with everything that belongs to it: repeats, and a second chance at the lab's pace."""
        if self.is_out_of_time or (self.over is not None and silence.wants_answer(case.expected)):
            return self._left_out(case)
        self.running.add(case.name)
        first = second = None
        try:
            if self.settings.traces:
                self.settings.traces.forget(case.name)
            first = self._trusted_attempt(case, self.settings.pace)
            calls = [] if first.interrupted else self._calls.explain(case, first)
            if not (first.correct or first.interrupted) and first.did_run:
                first = self._reconsidered(case, first)
            runs = Runs(Outcome.of(first))
            if runs.own is Outcome.UNFINISHED:
                findings = [self._interruption()] if first.interrupted else first.findings + calls
                result = Result(case, NOT_RUN, findings=findings, came=first.came)
                return self._keep_files(self._decided(result, runs), first)
            if runs.own is Outcome.UNDECIDED:
                return self._keep_files(self._decided(self._undecided(case, first), runs), first)
            checks, seeded = self._checks(case, first), case
            if first.virtual is None:
                case = dataclasses.replace(case, seed=None)
            self._listen(case, first)
            result, shown = self._result(case, first), first
            if self._deserves_rerun(first):
                second = self._trusted_attempt(case, LAB_PACE)
                runs = runs._replace(rerun=Outcome.of(second))
                shown = self._add_rerun(result, first, second)
            if first.fallback:
                text = f"this test ran in real time and cannot be replayed: {first.fallback}"
                result.findings.append(Finding(REAL_TIME, text))
            result.findings += calls
            if runs.rerun is not Outcome.UNFINISHED:
                result.checks = checks
            if decision.VERDICTS[runs] is None and (stopped := self._search(result, runs, seeded, first)):
                return stopped
            self._decided(result, runs)
            if decision.VERDICTS[runs] == WRONG:
                return self._explained(result, case, first, shown)
            return self._keep_files(result, shown)
        # One test that cannot run must not lose the others' results. A model that calls `sys.exit()` would even end
        # the grader with status 0.
        except (Exception, SystemExit) as error:
            text = f"the grader failed: {type(error).__name__}: {error}"
            return Result(case, NOT_RUN, findings=[Finding(INTERNAL, text, Blame.ENVIRONMENT)])
        finally:
            self.running.discard(case.name)
            self._drop_traces(first)
            self._drop_traces(second)

    def _deserves_rerun(self, attempt: Attempt) -> bool:
        """Whether a run that has failed gets a second chance at the lab's pace."""
        may_be_cured = not attempt.correct and attempt.curable and attempt.is_hurried
        return may_be_cured and not self.settings.one_pace and self.settings.repeat == 1

    def _reconsidered(self, case: Case, first: Attempt) -> Attempt:
        counting = self.tester.reconsider(case, first)
        if counting is not first:
            self._drop_traces(first)
        return counting

    def _checks(self, case: Case, attempt: Attempt) -> Checks:
        """The checks of a test whose own script has run."""
        lacking = self.settings.unavailable
        checks = Checks([Check.SCRIPT], [Check.SCRIPT], list(lacking), seed=case.seed)
        checks.cause = attempt.fallback or next(iter(lacking.values()), "")
        if Check.RELAY in lacking:
            checks.planned.append(Check.RELAY)
        if case.seed is not None or (Check.VIRTUAL_TIME in lacking and not case.wants_real_time):
            checks.planned.append(Check.VIRTUAL_TIME)
        # A suite that does not compile has no run, but has not fallen back to real time either.
        if attempt.virtual is not None or (case.seed is not None and not attempt.fallback):
            checks.finished.append(Check.VIRTUAL_TIME)
        if attempt.virtual is not None:
            checks.hash = attempt.virtual.fingerprint
        return checks

    def _decided(self, result: Result, runs: Runs) -> Result:
        """Gives a result its verdict. Until then, it counts as not run."""
        result.verdict, is_by_teacher = decision.decide(runs, result.checks, self.settings.unsearched)
        if is_by_teacher:
            result.remark += "; decided by --unsearched"
        return result

    def _undecided(self, case: Case, attempt: Attempt) -> Result:
        """The result of a test whose seeds have shown neither a failure nor a pass."""
        checks = Checks([Check.SEARCH], cause=attempt.undecided, seed=case.seed)
        findings = [Finding(UNSEARCHED, attempt.undecided), *attempt.findings]
        return Result(case, NOT_RUN, attempt.seconds, findings=findings, runs=1, checks=checks)

    def _search(self, passed: Result, runs: Runs, seeded: Case, own: Attempt) -> Result | None:
        """Adds the search to a test that has passed. Returns another result if the test does not pass that."""
        checks = passed.checks
        if Check.VIRTUAL_TIME not in checks.planned or not self.tester.has_search(seeded):
            return None
        checks.planned.append(Check.SEARCH)
        if seeded.seed is None:
            return None
        search = self.tester.search(seeded, own)
        checks.searched = search.scripts
        if search.stop is None:
            passed.remark += (
                f"; searched {search.scripts} more {self.tester.search_unit}{'s' * (search.scripts != 1)}"
            )
            passed.findings += search.findings
            if search.scripts == search.planned:
                checks.finished.append(Check.SEARCH)
            else:
                checks.cause = checks.cause or search.obstacle
                text = f"the test's own script passed, but the search did not finish: {search.obstacle}"
                passed.findings.append(Finding(UNSEARCHED, text))
            return None
        case, attempt = search.stop
        try:
            if Outcome.of(attempt) is Outcome.UNFINISHED:
                findings = [self._interruption()] if attempt.interrupted else attempt.findings
                result = Result(passed.case, NOT_RUN, findings=findings)
                return self._decided(result, runs._replace(search=Outcome.UNFINISHED))
            assert attempt.virtual is not None
            checks.finished.append(Check.SEARCH)
            checks.hash = attempt.virtual.fingerprint
            result = self._result(seeded, attempt)
            result.findings += [
                *self._calls.explain(case, attempt),
                *search.findings,
                *(each for each in passed.findings if each.kind == REAL_TIME),
            ]
            result.checks = checks
            self._decided(result, runs._replace(search=Outcome.FAILED))
            return self._explained(result, case, attempt, attempt)
        finally:
            attempt.drop_traces()

    def _explained(self, result: Result, case: Case, first: Attempt, shown: Attempt) -> Result:
        """Adds the help with debugging to a wrong result. `case` has the script that failed."""
        self.on_wrong(result)
        traces, kept = self.settings.traces, Kept([])
        run_hash = result.checks.hash
        if not case.is_hidden and not case.path and first.heard:
            self._wait_for_earlier(result.case)
            kept = self.tester.keep(case, shown if shown.violation else first)
        if kept.shrunk is not None:
            # Line numbers, times and logs now refer to the shorter script.
            others = [each for each in result.findings if each not in shown.findings]
            case, shown = kept.shrunk
            result.findings = [*shown.findings, *others]
            result.came = shown.came
            if shown.virtual is not None:
                result.seconds, result.remark = shown.seconds, shown.timing()
                result.checks.hash = shown.virtual.fingerprint
        try:
            result.failed = case
            if self._deserves_cause(result.case, shown):
                self._add_cause(result, shown, kept)
            if shown.mistake:
                result.findings.insert(0, Finding(MISTAKE, shown.mistake.text))
            if case.is_hidden:
                text = "no trace or script of a hidden test is saved without --show-hidden"
                result.findings += [for_operator(NOTE, text)] if traces or not case.path else []
            elif shown.traces:
                mark_attempt(shown, result.findings)
                command = self._stop_command(result, shown, kept.command)
                result.findings += [traces.show(case.name, shown.traces, command)] if traces else []
            result.findings += [*kept.findings, self._how_to_repeat(result.case, run_hash)]
            return self._keep_files(result, shown, kept.command)
        finally:
            self._drop_traces(kept.shrunk[1] if kept.shrunk else None)

    def _keep_files(self, result: Result, attempt: Attempt, saved: str = "") -> Result:
        result.shown = attempt.case
        if self.settings.runs and attempt.traces and not result.case.is_hidden:
            command = self._stop_command(result, attempt, saved)
            result.findings += self.settings.runs.save(
                result.case.name, result.verdict == CORRECT, result.text(), attempt.traces, command
            )
        return result

    def _stop_command(self, result: Result, shown: Attempt, saved: str) -> str:
        """What the page of a local run offers. `saved` runs a saved failure, which spares the search for it."""
        if shown.case is None or self.settings.runs is None:
            return ""
        is_in_vain = result.verdict != WRONG and self.tester.has_search(result.case)
        return saved or self.settings.repeat_command(result.case) + " --search 0" * is_in_vain

    def _deserves_cause(self, test: Case, failed: Attempt) -> bool:
        """Experiments cost runs, so a badly broken submission gets only two causes."""
        if test.is_hidden or failed.case is None or failed.is_unrepeatable:
            return False
        if failed.mistake and not failed.mistake.may_need_fault:
            return False
        if self.settings.causes != FIRST_CAUSES:
            return self.settings.causes == ALL_CAUSES
        kind = test.name.startswith(GENERATED)
        self._wait_for_earlier(test, lambda: kind in self._has_cause)
        is_first = kind not in self._has_cause
        self._has_cause.add(kind)
        return is_first

    def _add_cause(self, result: Result, failed: Attempt, kept: Kept) -> None:
        try:
            if cause := self.tester.find_cause(failed, kept.runs):
                result.findings[:0] = [Finding.of_cause(cause), *self._passing(result.case, cause, failed)]
        # A lab's model can fail on a script that its author never saw. The verdict must not depend on that.
        except (Exception, SystemExit) as error:
            result.findings += notes(f"the search for the cause failed: {type(error).__name__}: {error}")

    def _passing(self, test: Case, cause: Cause, failed: Attempt) -> list[Finding]:
        """Puts the nearest passing script among the files of the test, as a test of its own."""
        has_folder = failed.traces and not self.settings.hide_expected
        if not (self.settings.runs and has_folder and failed.case and cause.passing_script):
            return []
        Path(failed.traces, f"{PASSING}.input").write_bytes(encode(cause.passing_script))
        Path(failed.traces, f"{PASSING}.output").write_bytes(encode(expected_of_variations(failed)))
        folder = os.path.join(self.settings.runs.path, test.name)
        command = self.settings.repeat_command(dataclasses.replace(failed.case, name=PASSING), folder)
        return [for_operator(REPEAT, f"  The nearest script that passes:\n    {command}")]

    def _wait_for_earlier(self, test: Case, is_in_vain: Callable[[], bool] = lambda: False) -> None:
        """Only a first failure is shrunk or gets a cause. In virtual time, it must be the same one in every run."""
        kind = test.name.startswith(GENERATED)
        names = [each.name for each in self.order if each.name.startswith(GENERATED) == kind]
        earlier = names[: names.index(test.name)]
        while test.seed is not None and self.running.intersection(earlier) and not is_in_vain():
            time.sleep(0.05)

    @staticmethod
    def _drop_traces(attempt: Attempt | None) -> None:
        if attempt is not None:
            attempt.drop_traces()

    def _result(self, case: Case, attempt: Attempt) -> Result:
        wrong_runs = 0 if attempt.correct else 1
        return Result(
            case,
            NOT_RUN,
            attempt.seconds,
            attempt.timing(),
            list(attempt.findings),
            attempt.came,
            1,
            wrong_runs,
            attempt.seconds,
            credit=attempt.credit,
            extra=attempt.extra,
        )

    def _add_rerun(self, result: Result, first: Attempt, second: Attempt) -> Attempt:
        """Describes the rerun at the lab's pace in the result. Returns the run to trace and shrink."""
        excused = notes("the first run, at the ready pace, failed:")
        excused += [dataclasses.replace(finding, blame=Blame.NOBODY) for finding in first.findings]
        if Outcome.of(second) is Outcome.UNFINISHED:
            causes = (finding for finding in second.findings if finding.prevents_verdict)
            cause = self._interruption() if second.interrupted or self.is_out_of_time else next(causes)
            text = f"the rerun at the lab's pace did not finish: {cause.text}"
            result.runs, result.wrong_runs = 0, 0
            result.findings = [dataclasses.replace(cause, text=text), *excused]
            return first
        self._listen(result.case, second)
        if second.correct:
            result.remark = (
                f"{second.timing()} at the lab's pace; wrong at the ready pace, {first.seconds:.1f} s"
            )
            result.seconds = second.seconds
            result.came = second.came
            result.findings = excused
        else:
            result.remark += f"; also wrong at the lab's pace, {second.seconds:.1f} s"
            if second.failure() != first.failure():
                result.findings, result.came = second.findings + excused, second.came
                return second
        return first

    def grade_all(
        self, cases: list[Case], on_result: Callable[[int, int, Result | None], None]
    ) -> list[Result]:
        """All tests, `jobs` at a time; `on_result(done, of, result)` is called as they finish, and now and then.

        An exception out of `on_result` or a signal's handler ends what runs; what has finished is kept in `finished`.
        """
        ends_at = time.monotonic() + (self.settings.run_seconds_max or float("inf"))
        self.finished: dict[int, list[Result]] = {number: [] for number in range(len(cases))}
        self.trial = self.tester.trial(cases)
        total = self.left = len(cases) * self.settings.repeat
        pool = waiting.Pool(self.settings.jobs)
        futures = {}
        self.order = sorted(self.order or cases, key=lambda case: case.is_hidden)
        places = {case.name: place for place, case in enumerate(self.order)}
        try:
            # Hidden tests run last. Without namespaces, a submission could save a hidden script in /tmp and print
            # it during a visible test.
            runs = [
                (number, repetition, dataclasses.replace(case, seed=self.settings.seed_of(case, repetition)))
                for repetition in range(self.settings.repeat)
                for number, case in enumerate(cases)
            ]
            for number, repetition, case in sorted(
                runs, key=lambda run: (run[2].is_hidden, run[1], places[run[2].name])
            ):
                futures[pool.submit(self._grade_unless_failed, case)] = number, repetition
            pending = set(futures)
            while pending:
                self.left = len(pending)
                if time.monotonic() > ends_at and not self.is_out_of_time:
                    self._end_run()
                done = waiting.done(pending, 0.2)
                pending -= done
                for future in done:
                    number, future.result().repetition = futures[future]
                    self.finished[number].append(future.result())
                    on_result(total - len(pending), total, future.result())
                on_result(total - len(pending), total, None)
        except BaseException:
            self.submission.sandboxes.stop()
            for future in futures:
                future.cancel()
            raise
        finally:
            pool.shutdown(wait=True)
        return self.results(cases)

    def _end_run(self) -> None:
        """The time of all tests together is over: what runs is ended, and nothing new begins."""
        seconds = self.settings.run_seconds_max
        text = f"the run reached its time limit after {seconds:.0f} s (--run-limit)"
        self.over = Finding(INTERRUPTED, text, Blame.ENVIRONMENT)
        self.submission.sandboxes.stop()

    def results(self, cases: list[Case]) -> list[Result]:
        """One result for each test, in the order of `cases`, also for the tests that have not finished."""
        repeat = self.settings.repeat
        return [merge(case, self.finished.get(number, []), repeat) for number, case in enumerate(cases)]


def merge(case: Case, results: list[Result], repeat: int = 1) -> Result:
    """Combines the `repeat` runs of one test. It is correct only if all of them took place and were correct."""
    ran = [result for result in results if result.verdict != NOT_RUN]
    wrong = [result for result in ran if result.verdict == WRONG]
    if not wrong and len(ran) < max(repeat, len(results)):
        text = f"only {len(ran)} of its {repeat} runs took place"
        stopped = Result(case, NOT_RUN, findings=[Finding(INTERRUPTED, text, Blame.ENVIRONMENT)] * bool(ran))
        missing = next((result for result in results if result.verdict == NOT_RUN), stopped)
        return dataclasses.replace(missing, runs=len(ran)) if ran else missing
    if len(ran) == 1:
        return ran[0]
    shown = min(wrong or ran, key=lambda result: (not wrong and not result.checks.gaps, result.repetition))
    merged = Result(case, shown.verdict, statistics.median(result.seconds for result in ran))
    merged.findings, merged.came = shown.findings, shown.came
    merged.checks, merged.failed, merged.shown = shown.checks, shown.failed, shown.shown
    merged.credit, merged.extra = min((result.credit, result.extra) for result in wrong or ran)
    merged.runs, merged.wrong_runs = len(ran), len(wrong)
    merged.seconds_max = max(result.seconds for result in ran)
    merged.remark = f", median of {len(ran)} runs" + (f"; {len(wrong)} of them wrong" if wrong else "")
    return merged
