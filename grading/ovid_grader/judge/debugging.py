"""Repeats one run of a visible test for a person: with `--stop-at`, with `--attach`, or for a `breakpoint()`.

Runs that decide a verdict never have a terminal or a port. They come first, and select the run that the test's page
shows. Only its repetition waits for the person, and that has no verdict.
"""

from __future__ import annotations

import os
import shlex
from collections.abc import Callable
from dataclasses import dataclass, replace

from ovid_grader.judge import holds, search, waiting
from ovid_grader.judge.findings import BREAKPOINT, STOPPED, Blame, Finding
from ovid_grader.judge.marks import mark_attempt
from ovid_grader.judge.run import NOT_RUN, WRONG, Result, Runner
from ovid_grader.judge.script_run import ScriptTester
from ovid_grader.judge.tester import NO_CAUSES, Attempt, Tester, Visit
from ovid_grader.lab.cases import Case, UsageError
from ovid_master.system import debug_flags
from ovid_master.system.debug_flags import DebugFlags

# The folder, inside the test's, of the run that has a debugger's agent but no debugger.
WITH_AGENT = "with-agent"


@dataclass
class Debugging:
    """The debugging in one call of the grader."""

    tester: Tester
    say: Callable[[str], None]

    def run(self, test: Case, visit: Visit, on_ready: Callable[[], None]) -> Result:
        """Carries out the flags. `on_ready` is called when the person's turn begins."""
        settings, flags = self.tester.settings, visit.flags
        assert settings.runs is not None
        case = seeded = replace(test, seed=settings.seed_of(test, 0))
        if flags.attach is not None or self.tester.has_several_runs(seeded):
            runner = Runner(self.tester)
            runner.settings = replace(settings, runs=None, traces=None, causes=NO_CAUSES)
            (graded,) = runner.grade_all([test], lambda *_: None)
            case = graded.shown or seeded
            self.say(f"without debugging: {graded.line()}")
            # `ovid test` and `ovid maelstrom test` search again by themselves.
            if flags.attach is not None and isinstance(self.tester, ScriptTester):
                case = self._with_agent(seeded, case, flags, graded)
        on_ready()
        attempt = self._visit(case, visit)
        result = Result(test, NOT_RUN, findings=_without_verdict(attempt))
        if attempt.traces:
            result.findings[0] = _with_folder(
                result.findings[0], attempt.traces, settings.runs.shown(test.name)
            )
        command = "" if flags.attach else settings.repeat_command(seeded)
        result.findings += settings.runs.save(test.name, False, result.text(), attempt.traces, command)
        return result

    def at_breakpoint(self, results: list[Result]) -> Case | None:
        """A run that has called `breakpoint()`, if possible one that failed."""
        for result in sorted(results, key=lambda each: each.verdict != WRONG):
            is_hit = any(finding.kind == BREAKPOINT for finding in result.findings)
            case = result.shown if is_hit else self.tester.at_breakpoint.get(result.case.name)
            if case is not None and not case.is_hidden:
                return case
        return None

    def prompt(self, case: Case, console: list[int]) -> None:
        """Repeats a run, in which each `breakpoint()` now prompts."""
        self.say(f"running {case.name} again, to stop at breakpoint(); Ctrl-C ends the run")
        self.say(_without_verdict(self._visit(case, Visit(DebugFlags(), console)))[0].text)

    def _visit(self, case: Case, visit: Visit) -> Attempt:
        assert not case.is_hidden and case.seed is not None
        # A signal interrupts this thread. The other one must stay, so that the supervisor ends the servers.
        with waiting.Pool(1) as pool:
            try:
                return waiting.result(pool.submit(self.tester.visit, case, visit))
            except BaseException:
                self.tester.submission.sandboxes.stop()
                raise

    def _with_agent(self, test: Case, case: Case, flags: DebugFlags, graded: Result) -> Case:
        """The run to attach to. An agent changes the timing, so the failure may need another seed."""
        settings, loaded = (
            self.tester.settings,
            Visit(DebugFlags(attach=flags.attach, debugger=flags.debugger)),
        )
        assert settings.runs is not None
        is_pdb = flags.debugger == debug_flags.PDB
        if flags.debugger == "gdb" or (is_pdb and graded.verdict != WRONG):
            return case
        attempt = self._visit(case, loaded)
        if not attempt.did_run:
            raise UsageError(next(each.text for each in attempt.findings if each.prevents_verdict))
        if _fails_alike(attempt, graded) if is_pdb else attempt.agent is None:
            return case
        agent = attempt.agent or debug_flags.PDB
        self.say(f"the agent of {agent} runs inside server {flags.attach}, which changes the run")
        if graded.verdict == WRONG and _fails_alike(attempt, graded):
            self.say("the test still fails with the agent loaded")
        elif graded.verdict == WRONG:
            case, attempt = self._search_again(case, loaded, graded) or (case, attempt)
        if attempt.traces and not attempt.correct:
            mark_attempt(attempt, attempt.findings)
        name, command = f"{test.name}/{WITH_AGENT}", settings.repeat_command(test)
        text = "\n".join(finding.text for finding in _without_verdict(attempt))
        settings.runs.save(name, False, text, attempt.traces, f"{command} {shlex.join(loaded.flags.words())}")
        self.say(f"with the agent: {attempt.seconds:.1f} s{attempt.timing()}")
        self.say(f"take events for --stop-at from that run's page in {settings.runs.shown(name)}/")
        return case

    def _search_again(self, case: Case, loaded: Visit, graded: Result) -> tuple[Case, Attempt] | None:
        count = self.tester.settings.search_scripts * search.SEEDS_PER_SCRIPT
        self.say(f"with the agent loaded, the failure is gone; searching {count} other seeds for it")
        for trial in map(holds.unlimited, search.with_other_seeds(case, count)):
            attempt = self._visit(trial, loaded)
            if _fails_alike(attempt, graded):
                self.say(f"the seed {trial.seed} fails with the agent loaded")
                return trial, attempt
            attempt.drop_traces()
        self.say(
            "no seed has that failure, so the debugger gets a run without it; a larger --search tries more"
        )
        return None


def _fails_alike(attempt: Attempt, graded: Result) -> bool:
    """The first finding that blames the submission tells the kind of failure."""
    found, wanted = (
        [(each.kind, each.promise) for each in findings if each.blame is Blame.SUBMISSION]
        for findings in (attempt.findings, graded.findings)
    )
    return attempt.did_run and not attempt.correct and found[:1] == wanted[:1]


def _with_folder(finding: Finding, files: str, folder: str) -> Finding:
    """Makes the commands for core files ready to paste. In the sandbox, nobody knows where the files will be."""
    text = finding.text
    for name in os.listdir(files):
        if name.endswith((".core", ".exe")):
            text = text.replace(f" {name}", f" {shlex.quote(os.path.join(folder, name))}")
    return replace(finding, text=text)


def _without_verdict(attempt: Attempt) -> list[Finding]:
    """What to say about a run that was debugged. Nothing in it is the submission's fault."""
    if not attempt.did_run:
        return attempt.findings
    ending = "without a failure" if attempt.correct else "with a failure"
    text = (
        f"the run ended {ending} ({attempt.seconds:.1f} s{attempt.timing()}); a debugged run has no verdict"
    )
    others = (replace(finding, blame=Blame.NOBODY) for finding in attempt.findings)
    return [Finding(STOPPED, text, Blame.ENVIRONMENT), *others]
