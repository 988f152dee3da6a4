"""Runs a test that is a script: starts the master in a sandbox, and judges its output and its record."""

from __future__ import annotations

import contextlib
import threading
from collections.abc import Callable, Iterator, Sequence
from dataclasses import replace
from functools import partial

from ovid_grader.judge import (
    duration,
    failures,
    holds,
    mistakes,
    power_loss,
    published,
    replay,
    rounds,
    search,
    second_opinion,
    silence,
    traces,
    verdict,
)
from ovid_grader.judge.cause import Cause
from ovid_grader.judge.findings import (
    BREAKPOINT,
    BROKEN_PROMISE,
    FAULT_MODEL,
    INTERNAL,
    SANITIZER,
    SLOWED,
    STOPPED,
    Blame,
    Finding,
    notes,
)
from ovid_grader.judge.scene import Scene
from ovid_grader.judge.script_cause import Inquiry
from ovid_grader.judge.sessions import Sessions
from ovid_grader.judge.sources import Sources
from ovid_grader.judge.submission import Submission
from ovid_grader.judge.tester import LAB_PACE, NO_VISIT, Attempt, Search, Settings, Tester, Visit
from ovid_grader.lab import comparison, history, lab_model
from ovid_grader.lab.cases import Case
from ovid_grader.lab.history import History, Violation
from ovid_grader.lab.lab_folder import ScriptLab
from ovid_grader.sandbox import ports
from ovid_grader.sandbox.order import Finished, Limits
from ovid_grader.sandbox.work_folder import remove_tree
from ovid_master.run import allowance, network
from ovid_master.run.trials import PTRACE
from ovid_master.script import lab_file, labs
from ovid_master.script.survey import Survey
from ovid_master.system.text import encode, printable
from ovid_master.trace import report

PORTS_SECONDS = 5.0
MASTER_SECONDS = 10.0  # to stop its servers when the time is over
# The master limits the work of a run in virtual time by counting. Real time ends only a run that is far too slow.
REAL_TIME_FACTOR = 3
# Kinds of problems that rule out a pass whatever the output is.
CUT_SHORT = {report.SURVIVED, report.FLOOD, report.UNSUPPORTED, *verdict.MACHINE_FAULTS}
# Those that the servers have caused.
OF_SERVERS = {
    report.NO_START,
    report.DIED,
    report.CLOSED,
    report.NO_ANSWER,
    report.BAD_ANSWER,
    report.SURVIVED,
}


class ScriptTester(Tester):
    """The tester of the labs that have a master."""

    def __init__(self, lab: ScriptLab, submission: Submission, settings: Settings) -> None:
        super().__init__(submission, settings)
        self.lab = lab
        self._answer_bytes = _answer_bytes(lab, self.settings.limits)
        self._machine_ports = threading.Lock()
        self._sessions = Sessions(submission, self.settings)
        # Only a pass counts in a session, so one is used only while runs pass, and have nothing to remark.
        self._is_passing = False

    def attempt(self, case: Case, pace: str, limit_seconds: float | None = None) -> Attempt:
        """One run of the script."""
        return self._attempt(case, pace, limit_seconds, True)

    def attempt_with_call_log(self, case: Case) -> Attempt:
        """One run of the script, from its start."""
        return self._worst(case, lambda it: self._in_new_sandbox(it, LAB_PACE, None, True, logs_calls=True))

    def visit(self, case: Case, visit: Visit) -> Attempt:
        """One run of the script. Without a console, `--attach` only loads the debugger's agent."""
        if mistake := visit.flags.unknown_host(self.lab.survey(case).servers):
            return Attempt.stopped(mistake)
        return self._in_new_sandbox(case, LAB_PACE, None, True, visit=visit)

    def reconsider(self, case: Case, attempt: Attempt) -> Attempt:
        """Asks Linux about a run that has reached a limit in virtual time."""
        if attempt.virtual is None or not second_opinion.has_reached_limit(attempt):
            return attempt
        real = self.attempt(replace(case, seed=None), self.settings.pace)
        counting = second_opinion.after_limit(attempt, real)
        if counting is real and not real.interrupted and self.settings.has_power_loss:
            counting.drop_traces()
            return Attempt.unavailable(f"--power-loss needs virtual time, but {counting.fallback}")
        return counting

    def attempt_in_search(self, trial: Case, is_traced: bool) -> Attempt:
        """One run of a script of the search."""
        return self._attempt(trial, LAB_PACE, None, is_traced)

    def has_search(self, case: Case) -> bool:
        """Generated tests and saved failures have one, unless the options turn it off."""
        settings = self.settings
        if settings.model is None or settings.search_scripts == 0:
            return False
        is_generated = settings.model.generate is not None and case.name.startswith(lab_model.GENERATED)
        return is_generated or failures.recorded_hash(case) is not None

    def search(self, case: Case, passed: Attempt) -> Search:
        """Runs the scripts of the search."""
        reports: list[Finding] = []

        def run(trial: Case, is_traced: bool) -> Attempt:
            attempt = self.attempt_in_search(trial, is_traced)
            reports.extend(each for each in attempt.findings if each.kind == SANITIZER)
            if attempt.case and any(each.kind == BREAKPOINT for each in attempt.findings):
                self.at_breakpoint.setdefault(case.name, attempt.case)
            return attempt

        found = search.search(
            run,
            self.settings,
            labs.find(self.lab.for_master),
            case,
            passed,
            lambda lead, attempt: self.keep(lead, attempt).findings,
        )
        if found.stop is None and all(each.kind != SANITIZER for each in passed.findings):
            found.findings += reports[:1]
        return found

    def _attempt(self, case: Case, pace: str, limit_seconds: float | None, is_traced: bool) -> Attempt:
        return self._worst(case, lambda each: self._run_once(each, pace, limit_seconds, is_traced))

    def _worst(self, case: Case, run: Callable[[Case], Attempt]) -> Attempt:
        return power_loss.worst(case, run) if self.settings.has_power_loss else run(case)

    def _run_once(self, case: Case, pace: str, limit_seconds: float | None, is_traced: bool) -> Attempt:
        attempt = self._in_session(case, limit_seconds, is_traced) if self._is_passing else None
        if attempt is not None and not attempt.correct:
            attempt.drop_traces()
        if attempt is None or not attempt.correct:
            attempt = self._in_new_sandbox(case, pace, limit_seconds, is_traced)
        self._is_passing = attempt.correct and all(
            it.kind in (SANITIZER, SLOWED, BREAKPOINT) for it in attempt.findings
        )
        return attempt

    def _in_session(self, case: Case, limit_seconds: float | None, is_traced: bool) -> Attempt | None:
        """None if no session has run the script to its end."""
        needs, is_separate = self.lab.survey(case), labs.find(self.lab.for_master).separate
        is_plain = is_separate and len(needs.servers) <= network.SERVERS_MAX
        if case.seed is None or not is_plain or (is_traced and self.wants_call_log(case)):
            return None
        limits = replace(self.settings.limits, seconds=limit_seconds or self._limit_seconds(case))
        longer, arguments = self._master_call(case, LAB_PACE, PTRACE, limits)
        traces_to = self.new_trace_folder() if is_traced else None
        finished = self._sessions.run(longer, arguments, case.script, traces_to, case.is_hidden)
        attempt = finished and self._read(case, LAB_PACE, needs, limits, finished, traces_to)
        if attempt and attempt.virtual and not attempt.virtual.abandoned and not attempt.cause:
            return attempt
        if traces_to is not None:
            remove_tree(traces_to)
        return None

    def _in_new_sandbox(
        self,
        case: Case,
        pace: str,
        limit_seconds: float | None,
        is_traced: bool,
        logs_calls: bool = False,
        visit: Visit = NO_VISIT,
        line_log: Sequence[float] = (),
        needs_trace: bool = False,
    ) -> Attempt:
        logs_calls |= is_traced and self.wants_call_log(case)
        needs = self.lab.survey(case)
        # Waiting is free in virtual time, so the servers get the assignment's deadlines.
        pace = pace if case.seed is None else LAB_PACE
        relay = PTRACE if case.seed is not None else self.submission.isolation.relay
        if len(needs.servers) > network.SERVERS_MAX:
            relay = ""
            if needs.faults:
                return Attempt.unavailable(f"the relay supports at most {network.SERVERS_MAX} servers")
        if needs.faults and not relay:
            return Attempt.unavailable("this test injects faults, but the relay is unavailable")
        limits = replace(self.settings.limits, seconds=limit_seconds or self._limit_seconds(case))
        # The master looks for deadlocks in a traced run, even if only the model sees a failure.
        needs_trace |= logs_calls or holds.has_holds(case) or rounds.has_rounds(case.script)
        traces_to = self.new_trace_folder(needs_trace) if is_traced else None
        with self._ports(case, relay) as held:
            if held:
                return Attempt.unavailable(f"port {held[0]} is in use by {ports.holder(held[0])}")
            longer, arguments = self._master_call(case, pace, relay, limits)
            arguments += ["--syscall-log"] * logs_calls + visit.flags.words()
            arguments += ["--unattended"] * visit.flags.is_interactive
            arguments += [f"--line-log={seconds:.6f}" for seconds in line_log]
            self._sessions.make_room()
            finished = self.submission.run(
                visit.limits(longer), arguments, case.script, traces_to, relay, visit.console
            )
        return self._read(case, pace, needs, limits, finished, traces_to)

    def _read(
        self, case: Case, pace: str, needs: Survey, limits: Limits, finished: Finished, traces_to: str | None
    ) -> Attempt:
        settings = self.settings
        record = verdict.Record.read(finished.record)
        if traces_to is not None:
            traces.convert(traces_to)
        if stops := [event for event in record.events if event["event"] == STOPPED]:
            stopped = Attempt.stopped(
                "\n".join(event["text"] for event in stops), traces_to, stops[0]["line"]
            )
            stopped.findings += notes(f"the run so far has the hash {stops[-1]['hash']}")
            return stopped
        # The lab promises nothing under faults outside its model.
        attempt = self._judge(case, finished, record, limits, None if needs.objections else settings.model)
        if needs.objections and (lab_model.is_promises_only(case) or not attempt.correct):
            line, text = min(needs.objections.items())
            blame = Blame.LAB if lab_model.is_promises_only(case) else Blame.NOBODY
            attempt.correct = False
            attempt.findings.append(Finding(FAULT_MODEL, f"note: script line {line}: {text}", blame, line))
        if attempt.violation and traces_to and not settings.hide_expected and rounds.has_rounds(case.script):
            place = 1 + next(at for at, each in enumerate(attempt.findings) if each.kind == BROKEN_PROMISE)
            attempt.findings[place:place] = rounds.tell(attempt.violation, traces_to)
        if not attempt.correct and attempt.cause is None:
            lab, framing = labs.find(self.lab.for_master), settings.framing or self.lab.framing
            scene = Scene(lab, framing, record.events, finished.outcome.logs, attempt.line)
            attempt.mistake = mistakes.of_script(scene)
        attempt.published = published.check(settings.model, traces_to)
        attempt.findings += attempt.published.findings if attempt.published else []
        attempt.traces, attempt.is_hurried = traces_to, pace != LAB_PACE
        if case.seed is not None:
            attempt.virtual = replay.of_record(record, finished.outcome)
            attempt.seconds = attempt.virtual.seconds
            attempt.is_unsafe = _is_unsafe(attempt.violation, attempt.virtual, record)
            attempt.case = case
            _add_notices(attempt, record)
        attempt.add_reports(finished.outcome.sanitizers, settings.sanitizers_count)
        return attempt

    def _limit_seconds(self, case: Case) -> float:
        """In virtual time, the script's own waits do not count."""
        assert self.settings.limits.seconds is not None
        if case.seed is None:
            return self.settings.limits.seconds
        script, lab = encode(case.script), labs.find(self.lab.for_master)
        waits = duration.of_script(script, lab, LAB_PACE) + duration.of_hurried_answers(script, lab)
        return self.settings.limits.seconds + waits

    @contextlib.contextmanager
    def _ports(self, case: Case, relay: str) -> Iterator[list[int]]:
        """Reserves the machine's ports if the test has no network of its own. Yields those that stay in use."""
        if relay or self.submission.isolation.mode == "namespaces":
            yield []
            return
        with self._machine_ports:
            yield ports.wait_until_free(ports.needed(case.script, self.lab.for_master), PORTS_SECONDS)

    def _master_call(self, case: Case, pace: str, relay: str, limits: Limits) -> tuple[Limits, list[str]]:
        """The limits of the sandbox, and the master's options."""
        settings, lab = self.settings, self.lab.for_master
        assert limits.seconds is not None and settings.limits.seconds is not None
        arguments = ["--pace", pace, "--lab", lab, "--reply-framing", settings.framing or self.lab.framing]
        arguments += ["--limit", f"{limits.seconds:g}", "--history", f"--answer-limit={self._answer_bytes}"]
        arguments += ["--isolate", self.submission.isolation.level(bool(relay), labs.find(lab).separate)]
        real_seconds = limits.seconds
        if case.seed is not None:
            arguments += ["--virtual-time", f"--seed={case.seed}", *self.submission.costs_flag()]
            arguments += power_loss.OPTIONS[case.loss] * settings.has_power_loss
            # A short limit for one run is in virtual seconds, and must not depend on the machine's speed.
            real_seconds = REAL_TIME_FACTOR * settings.limits.seconds
        # The master keeps the limit itself and then ends its servers in order; the sandbox ends a master that cannot.
        return replace(limits, seconds=real_seconds + MASTER_SECONDS), arguments

    def trial(self, cases: list[Case]) -> tuple[str, str] | None:
        """The lab's own trial, or else its shortest test that expects an answer."""
        if self.lab.for_master in silence.TRIALS:
            return silence.TRIALS[self.lab.for_master], "one server, then with three"
        asking = [case for case in cases if case.path and silence.wants_answer(case.expected)]
        public = [case for case in asking if not case.is_hidden]
        return (
            (min((case.script for case in public or asking), key=len), "the shortest test")
            if asking
            else None
        )

    def keep(self, case: Case, failed: Attempt) -> failures.Kept:
        """Shrinks the script and saves it as an ordinary test."""
        if self.settings.failures is None:
            return failures.Kept([])
        return self.settings.failures.keep(self.lab.for_master, case, failed, partial(self._rerun, failed))

    def find_cause(self, failed: Attempt, shrinking_runs: int) -> Cause | None:
        """Varies the script."""
        assert failed.case is not None
        traced = failed
        if failed.traces is None:
            traced = self._in_new_sandbox(failed.case, LAB_PACE, None, True, needs_trace=True)
        try:
            return Inquiry(
                labs.find(self.lab.for_master),
                replace(failed, traces=traced.traces),
                lambda changed: self._rerun(failed, changed, True, False),
                lambda known, times: self._in_new_sandbox(known, LAB_PACE, None, False, line_log=times),
                Sources(self.submission.built),
                self.settings.hide_expected,
            ).cause(shrinking_runs)
        finally:
            if traced is not failed:
                traced.drop_traces()

    def _rerun(self, failed: Attempt, changed: Case, is_slow: bool, is_traced: bool) -> Attempt:
        """Runs a variation of a script that has failed."""

        def run_once(case: Case) -> Attempt:
            if self.submission.sandboxes.stopping.is_set():
                return Attempt(False, 0.0, [], interrupted=True)
            # A part of a script that takes much longer than the whole is waiting for an answer in vain.
            limit_seconds = None if is_slow else 1.5 * failed.seconds + 3
            # Only the traced run of the shortest script is reported, so the others may fail in a session.
            shared = None if is_traced else self._in_session(case, limit_seconds, False)
            pace = LAB_PACE if is_slow else self.settings.pace
            return shared or self._in_new_sandbox(case, pace, limit_seconds, is_traced)

        return self._worst(changed, run_once)

    def _judge(
        self,
        case: Case,
        finished: Finished,
        record: verdict.Record,
        limits: Limits,
        model: lab_model.Model | None,
    ) -> Attempt:
        """The verdict on one run: by its output, by the lab's promises, and by what the master has seen."""
        outcome, came = finished.outcome, finished.stdout.decode("utf-8", "surrogateescape")
        is_virtual = case.seed is not None
        is_killed_at_end = verdict.was_killed_at_the_end(outcome, record, case.script)
        is_killed_at_end &= not verdict.has_crashed(outcome, is_virtual)
        cause = None if is_killed_at_end else verdict.cause(outcome, record, limits, is_virtual)
        if cause is not None and cause.kind == INTERNAL:
            came = came.removesuffix(f"{report.ERROR_MESSAGE}\n")
        if cause is not None and cause.kind == report.FLOOD:
            return self._flooded(cause, finished, record, came)
        violation = model.check(History.from_record(record.events)) if model else None
        is_promises_only = lab_model.is_promises_only(case)
        difference = None if is_promises_only else self._difference(case.expected, came, record)
        problems = record.failures() if is_promises_only else record.failures() & CUT_SHORT
        is_excused = model and failures.is_rightly_unanswered(self.lab.for_master, case, record.events)
        if is_excused:
            problems -= {report.NO_ANSWER}
        if cause is not None and cause.kind == INTERNAL:
            is_wrong = verdict.is_wrong_so_far(case.expected, came, record, difference)
            if not (is_wrong or problems & OF_SERVERS or (violation and not violation.is_timing)):
                return Attempt(False, finished.seconds, [cause, *_last_words(finished)], cause, came)
            # Otherwise a submission could escape its failure by provoking the error.
            cause = replace(cause, blame=Blame.NOBODY)
        correct = not (cause or difference or violation or problems)
        findings = [each for each in (cause, difference, violation and self._broken(violation)) if each]
        if not correct:
            # A submission that reaches a limit can make the relay fail.
            findings += verdict.problems(record, is_provoked=cause is not None)
            findings += holds.explain(record.events)
            findings += [*verdict.logs(outcome), *notes(*self.submission.remarks)]
        if not correct and not record.commands:
            # The master failed before it wrote its record.
            findings += _last_words(finished)
        if correct and is_excused:
            findings += notes("the last line got no answer, and the lab's model does not demand one")
        if is_killed_at_end:
            findings += notes(
                "master.py was killed at the end: `stopall` kills processes that this submission did not start"
            )
        if outcome.left and record.ended:
            findings += notes(f"still running after the test and stopall: {printable(outcome.left[0])}")
        # A slower pace could hide a violation of safety, but not excuse it.
        is_final = cause is not None or record.reached_limit() or (violation and not violation.is_timing)
        return Attempt(
            correct,
            finished.seconds,
            findings + notes(*outcome.notes),
            cause,
            came,
            outcome.interrupted,
            curable=not correct and not is_final,
            heard=silence.heard(record, record.ended or is_killed_at_end),
            violation=violation,
        )

    def _flooded(self, flood: Finding, finished: Finished, record: verdict.Record, came: str) -> Attempt:
        """The flood has cut the script short and filled the output, so the checkers would only find its effects."""
        outcome = finished.outcome
        others = [each for each in verdict.problems(record, is_provoked=True) if each != flood]
        findings = [flood, *others, *verdict.logs(outcome), *notes(*self.submission.remarks, *outcome.notes)]
        return Attempt(False, finished.seconds, findings, flood, came, outcome.interrupted, heard=True)

    def _difference(self, expected: str, came: str, record: verdict.Record) -> Finding | None:
        if self.lab.compare == lab_file.EXACT:
            return verdict.explain(expected, came, record, self.settings.hide_expected)
        found = comparison.difference(expected, came)
        return verdict.explain_rule(found, came, record, self.settings.hide_expected) if found else None

    def _broken(self, violation: Violation) -> Finding:
        # The sentence may say what the answer should have been.
        is_brief = self.settings.hide_expected
        lines = [f'broken promise "{violation.promise}"'] if is_brief else lab_model.explain(violation)
        line = max((event.line for event in violation.evidence), default=None)
        return Finding(BROKEN_PROMISE, "\n".join(lines), Blame.SUBMISSION, line, promise=violation.promise)


def _last_words(finished: Finished) -> list[Finding]:
    said = finished.stderr.decode("utf-8", "replace").strip().splitlines()[-8:]
    return notes(*(f"master.py said: {printable(line)}" for line in said))


def _answer_bytes(lab: ScriptLab, limits: Limits) -> int:
    """The answers of the included labs only repeat commands. Those of another lab may fill the whole output."""
    file = lab.file
    if file is not None:
        included = labs.find(file.name) if file.name in labs.names() else None
        if included is None or included.verbs != file.verbs:
            return max(limits.output_bytes, allowance.ECHO_BYTES)
    return allowance.ECHO_BYTES


def _add_notices(attempt: Attempt, record: verdict.Record) -> None:
    first = {event["event"]: event for event in reversed(record.events)}
    if event := first.get(SLOWED):
        attempt.findings.append(Finding(SLOWED, printable(f"note: server {event['server']} {event['text']}")))
    if event := first.get(report.BREAKPOINT):
        attempt.add_breakpoint(f"server {event['server']} {event['text']}")
    if event := first.get(report.AGENT):
        attempt.agent = event["debugger"]


def _is_unsafe(violation: Violation | None, run: replay.Replay, record: verdict.Record) -> bool:
    """Whether a run in virtual time shows a mistake that virtual time itself cannot have caused."""
    if report.FLOOD in record.failures():
        return True
    if violation is None or violation.is_timing:
        return False
    # Virtual time can end a run, and a refused call can end a server. Neither makes a server give a wrong answer.
    has_exited = bool(record.failures() & {report.DIED, report.NO_START})
    if not run.abandoned and not (run.refused and has_exited):
        return True
    last = max(reversed(violation.evidence), key=lambda event: event.at, default=None)
    return last is not None and last.kind == history.HEARD
