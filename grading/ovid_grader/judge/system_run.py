"""Runs one test of a lab with a system file: starts `ovid test` in a sandbox. system_verdict.py judges its report."""

from __future__ import annotations

import contextlib
import json
import os
import re
import shlex
import shutil
import tempfile
import threading
from collections import defaultdict
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import Any

from ovid_grader.intake import toolchains
from ovid_grader.judge import system_scores, system_verdict
from ovid_grader.judge.cause import SHRINK_FLAG, Cause
from ovid_grader.judge.early_exit import EarlyExits
from ovid_grader.judge.findings import REPEAT, for_operator, notes
from ovid_grader.judge.second_opinion import SEEDS, WAITING_SECONDS, SecondOpinion
from ovid_grader.judge.submission import SERVERS, BuildFailed, Submission
from ovid_grader.judge.system_tree import Trees
from ovid_grader.judge.system_verdict import Run
from ovid_grader.judge.tester import NO_VISIT, Attempt, Settings, Tester, Visit
from ovid_grader.judge.traces import MASTER_TRACE
from ovid_grader.lab import suite_autograder, suite_names
from ovid_grader.lab.cases import Case
from ovid_grader.lab.system_lab import FILE, SystemCase, SystemLab
from ovid_grader.sandbox.order import Limits
from ovid_grader.sandbox.system_results import REPORT, STORE

NO_MODULE = re.compile(r"No module named '?(\w+)")
# What a suite needs to find its compiler or its modules, as the build does.
OF_TOOLCHAINS = ("GOROOT", "GO111MODULE", "DOTNET_ROOT", "RUSTUP_HOME", "RUSTUP_TOOLCHAIN", "NODE_PATH")
# `--limit` is generous for one run, and a program that never ends must not get it for each try.
TRIES_PER_LIMIT = 10
NO_FILE = re.compile(r"not found|No such file")


class SystemTester(Tester):
    """The tester of the labs with a system file. Each test has its own runs, unless it shares those of its suite."""

    def __init__(self, lab: SystemLab, submission: Submission, settings: Settings) -> None:
        super().__init__(submission, settings)
        self._lab, self._trees = lab, Trees(lab, submission)
        self._opinion = SecondOpinion(self._on_linux, self._never_passes, self.settings.limits)
        self._lock = threading.Lock()
        self._shared_locks: dict[object, threading.Lock] = defaultdict(threading.Lock)
        self._shared: dict[object, Run] = {}
        self._import_flags = _import_flags(lab, submission)
        self._exits = EarlyExits(
            lab,
            submission,
            lambda other: partial(SystemTester(lab, other, settings)._attempt, logs_calls=False),
        )

    def attempt(self, case: Case, pace: str, limit_seconds: float | None = None) -> Attempt:
        """One run of one test. The pace has no effect."""
        return self._attempt(case, self.wants_call_log(case))

    def attempt_with_call_log(self, case: Case) -> Attempt:
        """One run of one test, with its system calls."""
        return self._attempt(case, logs_calls=True)

    def visit(self, case: Case, visit: Visit) -> Attempt:
        """The run that the case selects, or else its first seed."""
        assert isinstance(case, SystemCase)
        case = replace(case, seeds=1, one_run=case.one_run or (_first_seed(case),))
        return self._attempt(case, self.wants_call_log(case), visit)

    def has_several_runs(self, case: Case) -> bool:
        """Whether the test has further seeds, crash points, or tries of late lines."""
        return isinstance(case, SystemCase) and (case.seeds > 1 or case.crash_points + case.late_tries > 0)

    def reconsider(self, case: Case, attempt: Attempt) -> Attempt:
        """Asks Linux about a test that is only a suite, and then tries it after the tests before it."""
        assert isinstance(case, SystemCase)
        if self._lab.needs_virtual_time(case):
            return attempt
        counting = attempt if case.seed is None else self._opinion.ask(case, attempt)
        is_failure = not (counting.correct or counting.undecided or counting.interrupted)
        may_need_others = is_failure and (case.seed is None or counting.may_differ_on_linux)
        return self._after_others(case, counting) if may_need_others else counting

    def find_cause(self, failed: Attempt, shrinking_runs: int) -> Cause | None:
        """Lets `ovid test` shrink the run that has failed. A shared run may show other tests, so it gets none."""
        case = failed.case
        assert isinstance(case, SystemCase)
        tree = self._trees.get(case.has_hidden_files)
        if case.is_together or not case.one_run or isinstance(tree, BuildFailed):
            return None
        run = self._run(replace(case, seeds=1), tree, ["--fail-fast", SHRINK_FLAG], self.settings.limits)
        found = (run.report.get("shown") or {}).get("cause")
        return Cause.from_json(found) if found else None

    def _after_others(self, case: SystemCase, alone: Attempt) -> Attempt:
        """The course runs its suite as a whole. In Python, tests often rely on that, and it costs little."""
        names = filter(suite_names.is_test_file, self._lab.files | self._lab.hidden_files)
        is_of_suite = case.test is not None and case.test not in self._lab.outline_of(case).cases
        if case.is_together or not is_of_suite or not any(name.endswith(".py") for name in names):
            return alone
        whole = self._attempt(replace(case, is_together=True, late_tries=0), logs_calls=False)
        is_better = whole.correct or (whole.credit, whole.extra) > (alone.credit, alone.extra)
        if not is_better or (case.seed is not None and not self._never_passes(case, SEEDS)):
            whole.drop_traces()
            return alone
        whole.findings += notes("this test relies on the ones before it, so it ran with the whole suite")
        return whole

    def run_suite(self, case: SystemCase, flags: list[str]) -> Run | BuildFailed:
        """One call of `ovid test`, which is on Linux if the case has no seed. Its files go with the submission."""
        tree = self._trees.get(case.has_hidden_files)
        return tree if isinstance(tree, BuildFailed) else self._run(case, tree, flags, self.settings.limits)

    def _attempt(self, case: Case, logs_calls: bool, visit: Visit = NO_VISIT) -> Attempt:
        if not isinstance(case, SystemCase):
            return Attempt.unavailable("this lab runs only its own tests")
        if case.late_tries and case.is_together:
            return Attempt.unavailable(
                '"late tries" in lab.json needs tests that run alone, and this one cannot'
            )
        tree = self._trees.get(case.has_hidden_files)
        if isinstance(tree, BuildFailed):
            return Attempt(False, 0.0, [tree.finding])
        if case.seed is None:
            attempt = self._on_linux(case, replace(self.settings.limits, waiting_seconds=WAITING_SECONDS))
        else:
            flags = (
                ["--fail-fast"] * (not case.is_together)
                + ["--syscall-log"] * logs_calls
                + visit.flags.words()
            )
            run = self._run(
                case, tree, flags, visit.limits(_with_time_for_tries(self.settings.limits, case)), visit
            )
            attempt = system_verdict.judge(case, run, self._lab)
            attempt = self._with_evidence(case, attempt, run) if visit is NO_VISIT else attempt
            attempt.traces = self._own_files(case, run) if visit is NO_VISIT else run.folder
        if not attempt.correct and visit is NO_VISIT:
            said = "\n".join(finding.text for finding in attempt.findings)
            if program := self._missing_program(said):
                return replace(Attempt.unavailable(toolchains.explain(program)), traces=attempt.traces)
            attempt.findings += notes(*self.submission.remarks)
            # Only the grader gives an autograder its folders.
            if case.seed is not None and not self._lab.is_autograder():
                command = shlex.join(["ovid", "test", case.system, *_arguments(case)])
                attempt.findings.append(
                    for_operator(REPEAT, f"to search without the grader, after a build: {command}")
                )
        return attempt

    def _on_linux(self, case: SystemCase, limits: Limits) -> Attempt:
        tree = self._trees.get(case.has_hidden_files)
        if isinstance(tree, BuildFailed):
            return Attempt(False, 0.0, [tree.finding])
        case = replace(case, seed=None)
        run = self._run(case, tree, [], limits)
        return self._with_evidence(case, system_verdict.judge_on_linux(case, run, self._lab), run)

    def _with_evidence(self, case: SystemCase, attempt: Attempt, run: Run) -> Attempt:
        if not attempt.correct or self.submission.edited:
            return attempt
        return self._exits.check(case, attempt, run.has_printed())

    def _never_passes(self, case: SystemCase, seeds: int) -> bool:
        """Whether a test fails in so many seeds, from its own first one on, although no thread is held."""
        tree, limits = self._trees.get(case.has_hidden_files), self.settings.limits
        assert not isinstance(tree, BuildFailed) and limits.seconds is not None
        more = replace(case, seeds=seeds, one_run=(_first_seed(case), f"--seeds={seeds}", "--crash-points=0"))
        run = self._run(more, tree, ["--holds=0"], replace(limits, seconds=seeds * limits.seconds))
        return system_verdict.never_passes(more, run)

    def _missing_program(self, said: str) -> str | None:
        """What the suite lacks on this machine. An upload can print anything, so the claim is checked."""
        files = self._lab.files | self._lab.hidden_files
        for module in sorted(toolchains.RUNNER_MODULES.keys() & NO_MODULE.findall(said)):
            if any(module in file.text for file in files.values()):
                command = ["/bin/sh", "-c", f"cd / && python3 -c 'import {module}'"]
                if self.submission.run_program(self.settings.limits, command, "").outcome.status == 1:
                    return toolchains.RUNNER_MODULES[module]
        if self.submission.missing_compiler and NO_FILE.search(said):
            return self.submission.missing_compiler
        return toolchains.missing_in_suite(said, files, self.submission.is_installed)

    def _run(
        self, case: SystemCase, tree: str, flags: list[str], limits: Limits, visit: Visit = NO_VISIT
    ) -> Run:
        words = [
            "test",
            case.system,
            *_arguments(case),
            "--for-grader",
            "--jobs=1",
            *["--shrink-limit=0"] * (SHRINK_FLAG not in flags),
            *flags,
        ]
        words += [f"--server-folder=../{SERVERS}"] * self._lab.has_servers(case) + self.submission.image_flags
        words += [f"--variable={name}" for name in (*OF_TOOLCHAINS, *self.submission.kept_environment)]
        words += self._import_flags
        if not case.is_together or visit is not NO_VISIT:
            return self._start(words, tree, limits, visit)
        key = (tree, *words)
        with self._lock:
            lock = self._shared_locks[key]
        with lock:
            if key not in self._shared:
                self._shared[key] = self._start(words, tree, limits, visit)
            return self._shared[key]

    def _start(self, words: list[str], tree: str, limits: Limits, visit: Visit) -> Run:
        def command(temporary: str, _output: str, _traces: str | None) -> list[str]:
            store = os.path.join(temporary, STORE)
            return [*words, f"--store={store}", f"--json={store}/{REPORT}", *self.submission.costs_flag()]

        folder = Path(tempfile.mkdtemp(prefix="trace-", dir=self.submission.work))
        finished = self.submission.run_ovid(
            limits, command, str(folder), tree, visit.console, self._variables()
        )
        report: dict[str, Any] = {"error": finished.stderr.decode(errors="replace")}
        with contextlib.suppress(OSError, ValueError):
            # On Linux, the suite can write to the store.
            report = json.loads(finished.stdout if "--on-linux" in words else (folder / REPORT).read_bytes())
        if "--on-linux" in words and "error" in report:
            with contextlib.suppress(OSError, ValueError):
                report["build_failed"] = json.loads((folder / REPORT).read_bytes())["build_failed"]
        for seed in report.get("seeds", [report]):
            if "tests" in seed and self._lab.listed:
                seed["tests"] = system_scores.settle(seed["tests"], self._lab.listed)
        is_reported = (folder / REPORT).exists()
        (folder / REPORT).unlink(missing_ok=True)
        with contextlib.suppress(FileNotFoundError):
            (folder / "trace.jsonl").rename(folder / MASTER_TRACE)
        return Run(finished, limits, report, str(folder), is_reported)

    def _variables(self) -> dict[str, str]:
        tools = os.path.join(self.submission.shown_folder, suite_autograder.TOOLS)
        return {"PATH": f"{tools}:{self.submission.variables()['PATH']}"} if self._lab.tools() else {}

    def _own_files(self, case: SystemCase, run: Run) -> str | None:
        """The runner changes and deletes the files of an attempt."""
        if not case.is_together:
            return run.folder
        # A trace has all that the run has printed. A class gives its traces to the students.
        is_allowed = self.settings.traces is None and not self._lab.has_hidden_public_tests()
        if self._lab.shares_run_with_secrets(case) and not is_allowed:
            return None
        if copy := self.new_trace_folder():
            shutil.copytree(run.folder, copy, dirs_exist_ok=True)
        return copy


def _with_time_for_tries(limits: Limits, case: SystemCase) -> Limits:
    if limits.seconds is None or case.one_run:
        return limits
    return replace(limits, seconds=limits.seconds * (1 + case.late_tries / TRIES_PER_LIMIT))


def _import_flags(lab: SystemLab, submission: Submission) -> list[str]:
    """Lets `ovid test` tell the lab's Python files from those of the upload, if the suite could import these."""
    if not lab.is_shared or not (lab.has_decorators() or any(Path(submission.built).rglob("*.py"))):
        return []
    names = [name for name, file in (lab.files | lab.hidden_files).items() if _may_be_python(name, file.data)]
    if lab.has_gradescope_folders():
        names = [suite_autograder.PROGRAM, *(f"{suite_autograder.SOURCE}/{name}" for name in names)]
    return [f"--lab-file={name}" for name in (FILE, *names)]


def _may_be_python(name: str, data: bytes) -> bool:
    return name.endswith(".py") or data.startswith(b"#!")


def _arguments(case: SystemCase) -> list[str]:
    if case.seed is None:
        return [*case.arguments(), "--on-linux"]
    return case.arguments() if case.one_run else [*case.arguments(), _first_seed(case)]


def _first_seed(case: SystemCase) -> str:
    """Each seed of the grader has its own range of seeds."""
    assert case.seed is not None
    return f"--seed={((case.seed - 1) * case.seeds + 1) % 2**64}"
