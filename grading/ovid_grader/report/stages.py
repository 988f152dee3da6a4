"""The totals per stage, and the failure to begin with. A stage is a top folder of the tests."""

from __future__ import annotations

from ovid_grader.judge.run import CORRECT, NOT_RUN, WRONG, Result
from ovid_grader.lab.cases import Case
from ovid_grader.lab.lab_model import GENERATED
from ovid_grader.report.reports import number

# Even the folder of a hidden test can be a hint.
HIDDEN, OTHER = "(hidden)", "(other)"


def stage_of(case: Case) -> str:
    """The name of the test's stage."""
    folder, slash, _ = case.name.partition("/")
    return HIDDEN if case.is_hidden else folder if slash else OTHER


def table(results: list[Result]) -> list[str]:
    """Empty unless the tests have stages. No line looks like a verdict or the total, which programs search for."""
    stages: dict[str, list[Result]] = {}
    for result in sorted(results, key=lambda result: result.case.is_hidden):
        stages.setdefault(stage_of(result.case), []).append(result)
    if len(stages.keys() - {HIDDEN, GENERATED.partition("/")[0]}) < 2:
        return []
    rows = [["stage", "passed", "failed", "untested", "points"]]
    for name, own in stages.items():
        counts = [str(sum(each.verdict == word for each in own)) for word in (CORRECT, WRONG, NOT_RUN)]
        score, points = sum(each.score for each in own), sum(each.case.points for each in own)
        rows.append([name, *counts, f"{number(score)}/{number(points)}"])
    first, *widths = (max(map(len, column)) for column in zip(*rows))
    return ["  ".join([name.ljust(first), *map(str.rjust, cells, widths)]) for name, *cells in rows]


def simplest_first(cases: list[Case]) -> list[Case]:
    """The tests stage by stage, with short scripts first. Those without a file keep their order."""
    stages = list(dict.fromkeys(map(stage_of, cases)))
    return sorted(
        cases, key=lambda case: (stages.index(stage_of(case)), len(case.script) if case.path else 0)
    )


def first_to_fix(failures: list[Result]) -> Result:
    """The simplest failure of the first stage that has one. A test that was failed without a run explains little."""
    ran = {each.case.name: each for each in [each for each in failures if each.runs] or failures}
    return ran[simplest_first([each.case for each in ran.values()])[0].name]
