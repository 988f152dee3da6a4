"""The grader for tests/bugs.py: for each seed, it runs the scripts of a grade until one costs a point.

The scripts and the verdicts are those of `ovid grade`. Only the order differs: a script that has exposed the bug
comes first, even if it belongs to a test's search. That makes ten seeds about as cheap as one whole grade.

usage: bug_grader.py '{"seeds": [...], "hints": [...], "misses": ALLOWED, "command": ""}' GRADER_OPTION...
"""

from __future__ import annotations

import json
import sys
from collections import Counter
from collections.abc import Callable
from dataclasses import replace
from functools import cache, partial
from pathlib import Path
from unittest import mock

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "grading"))

from ovid_grader.commands import single_run
from ovid_grader.commands.main import Grading
from ovid_grader.commands.statuses import SOME_WRONG
from ovid_grader.judge import search
from ovid_grader.judge.run import NOT_RUN, WRONG, Result, Runner
from ovid_grader.judge.script_run import ScriptTester
from ovid_grader.judge.tester import Attempt
from ovid_grader.lab.cases import Case
from ovid_grader.lab.lab_model import GENERATED
from ovid_master.script import labs

# Precedes the JSON of each seed's outcome on the standard output.
OUTCOME = "outcome: "
# Each runs a script, and returns whether it fails.
Scripts = dict[str, Callable[[], bool]]


class Reordered(Runner):
    """A lab with scripts needs `--search 0`, because this runs the search's scripts itself."""

    def grade_all(
        self, cases: list[Case], on_result: Callable[[int, int, Result | None], None]
    ) -> list[Result]:
        plan = json.loads(sys.argv[1])
        self.order = cases
        hits, misses = Counter(dict.fromkeys(plan["hints"], 0)), 0
        for seed in plan["seeds"]:
            self._trouble = ""
            scripts = self._scripts(cases, seed, plan["command"])
            order = dict.fromkeys([*(name for name, _ in hits.most_common() if name in scripts), *scripts])
            failed = next((name for name in order if scripts[name]()), None)
            hits.update([failed] if failed else [])
            print(OUTCOME + json.dumps([failed, self._trouble]), flush=True)
            misses += not failed
            if misses > plan["misses"]:
                break  # The bug is missed, and each further miss would cost a whole grade.
        return []

    def results(self, cases: list[Case]) -> list[Result]:
        return []

    def _scripts(self, cases: list[Case], seed: int, command: str) -> Scripts:
        """The short scripts come first, because they find the most. A command keeps only the scripts with it."""
        tester, settings = self.tester, replace(self.settings, seed=seed, search_scripts=search.SCRIPTS)
        own: Scripts = {}
        short: Scripts = {}
        long: Scripts = {}
        for case in (replace(each, seed=settings.seed_of(each, 0)) for each in cases):
            own[case.name] = partial(self._is_wrong, case)
            if isinstance(tester, ScriptTester) and case.name.startswith(GENERATED) and case.seed is not None:
                lab = labs.find(tester.lab.for_master)
                passed = cache(partial(tester.attempt_in_search, case, False))
                for number, trial in enumerate(search.plan(settings, lab, case)[0], 1):
                    group = short if number > search.SCRIPTS else long
                    if not command or f"\n{command} " in trial.script:
                        group[f"{case.name}#{number}"] = partial(breaks_promise, tester, trial, passed)
        return {**short, **({} if command else own), **long}

    def _is_wrong(self, case: Case) -> bool:
        result = self.grade(case)
        if result.verdict == NOT_RUN:
            self._trouble = "; ".join([result.line(), *(finding.text for finding in result.findings[:1])])
        return result.verdict == WRONG


def breaks_promise(tester: ScriptTester, trial: Case, passed: Callable[[], Attempt]) -> bool:
    """Whether a script of the search makes its test wrong."""
    lab = labs.find(tester.lab.for_master)
    confirmed = search.try_script(tester.attempt_in_search, tester.settings, lab, trial, passed).confirmed
    if confirmed:
        confirmed[1].drop_traces()
    return confirmed is not None


if __name__ == "__main__":
    with mock.patch.object(single_run, "Runner", Reordered):
        options = ["--jobs=1", "--runs=none", "--shrink-seconds=0"]
        if sys.argv[2:4] != ["--lab", "glomers"]:
            options.append("--search=0")
        # The grader gets no results, so this is its status unless it has failed itself.
        sys.exit(Grading([*sys.argv[2:], *options]).main() != SOME_WRONG)
