"""Reports in the shapes that teachers' systems read. Each is a function from one summary to one text.

What a system asks for is in its own documents:
Gradescope https://gradescope-autograders.readthedocs.io/en/latest/specs/,
Classroom 50 https://github.com/foundation50/classroom50 schemas/result-v1.schema.json,
PrairieLearn https://github.com/PrairieLearn/PrairieLearn docs/externalGrading.md,
Autolab https://github.com/autolab/Autolab docs/lab.md,
TAP https://github.com/TestAnything/Specification tap-version-14-specification.md,
formulas in spreadsheets https://github.com/OWASP/www-community pages/attacks/CSV_Injection.md.
"""

from __future__ import annotations

import datetime
import json
import math
import os
import re
import urllib.parse
from collections.abc import Callable
from dataclasses import asdict, dataclass, field, replace
from fractions import Fraction

from ovid_grader.judge.checks import count_gaps
from ovid_grader.judge.findings import (
    BUILD_FAILED,
    INTERRUPTED,
    NO_RELAY,
    NO_VIRTUAL_TIME,
    OTHER_RUNTIME,
    SELF_CHECK,
    Blame,
    Finding,
    for_students,
)
from ovid_grader.judge.run import CORRECT, NOT_RUN, WRONG, Result
from ovid_grader.lab.lab_model import is_generated
from ovid_grader.report import hidden_tests
from ovid_grader.sandbox import redaction
from ovid_master.system.text import printable

OUTPUT_CHARACTERS_MAX = 20_000
PRAIRIELEARN_BYTES_MAX = 1_000_000
# What a text of several lines may have beside printable characters.
LINES = "\n\t"
# Kinds whose system takes another exit status than 0 for a failure of the grader, and not for a low score. Autolab runs
# it by make, which would print "Error 1" after the line with the scores.
NEED_STATUS_ZERO = {"autolab", "classroom50"}
# Kinds whose system must be told, by status 2 among other things, if the machine could not grade.
HOSTED = {*NEED_STATUS_ZERO, "gradescope", "prairielearn"}
CAVEATS = (SELF_CHECK, NO_RELAY, NO_VIRTUAL_TIME, OTHER_RUNTIME)
# Kinds that only the teacher reads. Students may read all others, and the log of the run that wrote them.
FOR_TEACHERS = {"csv", "json"}
# A spreadsheet takes a cell that begins with one of these for a formula; the wide ones in Japan, for example.
FORMULA_STARTS = tuple("=+-@＝＋－＠")  # noqa: RUF001
WHOLE_POINTS_FACTOR_MAX = 1_000_000


@dataclass
class Summary:
    """One run of the grader."""

    results: list[Result]
    seconds: float
    started_at: float
    findings: list[Finding] = field(default_factory=list)  # about the whole run; none may name a hidden test
    problem: str = "chatroom"  # Autolab's name of what is scored
    is_build_cut_short: bool = False  # by --run-limit
    # The sandbox's mode, the versions of the runtimes and the servers' variables.
    conditions: dict[str, str] = field(default_factory=dict)
    skipped_by: str = ""  # the options that let this run skip tests

    def without_blanks(self) -> Summary:
        """The summary for people."""
        return replace(
            self, results=[result for result in self.results if not result.is_blank] or self.results
        )

    @property
    def build_failed(self) -> bool:
        """Whether there was nothing to test."""
        return any(finding.kind == BUILD_FAILED for finding in self.findings)

    @property
    def all_correct(self) -> bool:
        """Whether every test ran and was right."""
        return all(result.verdict == CORRECT or result.is_left_out for result in self.results)

    @property
    def nothing_ran(self) -> bool:
        """Whether nothing at all is known about the submission's answers."""
        return all(result.verdict == NOT_RUN for result in self.results)

    @property
    def score(self) -> float:
        """Points earned."""
        return sum(result.score for result in self.results)

    @property
    def points(self) -> float:
        """Points that could be earned."""
        return sum(result.case.points for result in self.results)

    @property
    def is_incomplete(self) -> bool:
        """Whether some tests have no verdict although the submission was built."""
        return not self.build_failed and bool(self._missing())

    @property
    def is_machine_fault(self) -> bool:
        """Whether the score is too low because of the machine or the grader. A slow submission does not count."""
        found = [*self.findings, *(finding for result in self._missing() for finding in result.findings)]
        excused = (INTERRUPTED, BUILD_FAILED) if self.is_build_cut_short else (INTERRUPTED,)
        return any(each.blame is Blame.ENVIRONMENT and each.kind not in excused for each in found)

    def _missing(self) -> list[Result]:
        return [result for result in self.results if result.verdict == NOT_RUN and not result.is_left_out]

    @property
    def message(self) -> str:
        """Why the build failed, or why the score is not a final grade."""
        text = render([finding for finding in self.findings if finding.kind not in CAVEATS])
        if self.is_incomplete:
            is_undecided = all(result.checks.is_withheld for result in self._missing())
            is_suite = any(result.checks.is_inconclusive for result in self._missing())
            which = "without a conclusive run" if is_suite else "whose search did not finish"
            text = text or f"only the teacher can decide a test {which}" * is_undecided
            advice = "If you are a student, tell your teacher."
            if self.skipped_by and not text and not any(result.findings for result in self._missing()):
                text, advice = (
                    f"tests were skipped by {self.skipped_by}",
                    f"For a grade, omit {self.skipped_by}.",
                )
            missing = number(sum(result.case.points for result in self._missing()))
            text = (
                f"INCOMPLETE: {text or 'some tests could not run'}. Tests without a verdict: {len(self._missing())} of "
                f"{len(self.results)}, worth {missing} of {number(self.points)} points. The score is a lower bound, "
                f"not a final grade. {advice}"
            )
        # Another compiler may be why the build failed.
        kinds = (OTHER_RUNTIME,) if self.build_failed else CAVEATS
        caveats = [finding for finding in self.findings if finding.kind in kinds]
        return "\n".join(filter(None, [text, render(caveats), self._gaps()]))

    def _gaps(self) -> str:
        """The checks that single tests did not get. What the machine lacks has findings about the whole run."""
        found = [each for each in self.results if set(each.checks.gaps) - set(each.checks.unavailable)]
        if not found:
            return ""
        causes = [each.checks.cause for each in found if not each.case.is_hidden]
        cause = f" The first cause: {causes[0]}" if causes else ""
        return f"NEEDS ATTENTION: {count_gaps([each.checks for each in found])}.{cause}"

    def count(self, word: str) -> int:
        """How many tests have this verdict."""
        return sum(result.verdict == word for result in self.results)

    def totals(self) -> str:
        """The last line of a grade."""
        shown = self.without_blanks()
        parts = [f"{shown.count(CORRECT)} of {len(shown.results)} correct"]
        parts += [f"{shown.count(word)} {word}" for word in (WRONG, NOT_RUN) if shown.count(word)]
        points = f"{number(shown.score)} of {number(shown.points)} points"
        return f"{', '.join(parts)}; {points} ({self.seconds:.1f} s)"

    def output_of(self, result: Result) -> str:
        """What a report says under a test."""
        if result.verdict == NOT_RUN:
            reason = "the build failed" if self.build_failed else render(result.findings)
            is_skipped = self.skipped_by and all(each.kind != INTERRUPTED for each in self.findings)
            default = f"skipped by {self.skipped_by}" if is_skipped else "grading was interrupted"
            return clean(f"not run: {reason or default}")
        return clean(f"{result.line()}\n{render(result.findings)}".strip())


def render(findings: list[Finding]) -> str:
    """The explanation that people read."""
    return "\n".join(finding.text for finding in findings)


def clean(text: str, characters_max: int = OUTPUT_CHARACTERS_MAX) -> str:
    """Text that every reader of JSON, XML or YAML takes: no control characters, no half characters, not too long."""
    left_out = len(text) - characters_max
    if left_out > 0:
        return f"{printable(text[:characters_max], keep=LINES)}\n[{left_out} characters left out]"
    return printable(text, keep=LINES)


def number(value: float) -> float | int:
    """Whole points without a fraction."""
    return int(value) if float(value).is_integer() else round(value, 6)


def _json(value: object) -> str:
    return json.dumps(value, indent=2, ensure_ascii=False) + "\n"


def gradescope(summary: Summary) -> str:
    """Gradescope's results.json. Without a format, texts at the top are taken for HTML."""
    tests = []
    for position, result in enumerate(summary.results, 1):
        tests.append(
            {
                "score": number(result.score),
                "max_score": number(result.case.points),
                "status": "passed" if result.verdict == CORRECT else "failed",
                "name": printable(result.case.name),
                "name_format": "text",
                "number": str(position),
                "output": summary.output_of(result),
                "output_format": "text",
                "tags": [],
                "visibility": result.case.visibility,
            }
        )
    report = {
        "score": number(summary.score),
        "execution_time": round(summary.seconds),
        "output": clean(summary.message),
        "output_format": "text",
        "test_output_format": "text",
        "test_name_format": "text",
        "visibility": "visible",
        "stdout_visibility": "hidden",
        "tests": tests,
    }
    # An entry would tell a student that the hidden tests have passed.
    if summary.all_correct and not any(result.case.is_hidden for result in summary.results):
        # The fewest seconds lead, so whoever answers little or nothing must have none.
        seconds = round(sum(result.seconds for result in summary.results), 1)
        report["leaderboard"] = [{"name": "Time", "value": seconds, "order": "asc"}]
    return _json(report)


def classroom50(summary: Summary) -> str:
    """Classroom 50's result.json; the run's facts are in the environment, and points are whole numbers.

    It rejects a score that is negative or above its maximum, so extra credit raises the maximum.
    """
    environment = os.environ
    tag = environment.get("SUBMISSION_TAG", "")
    home = f"{environment.get('GITHUB_SERVER_URL', 'https://github.com')}/{environment.get('GITHUB_REPOSITORY', '')}"
    commit = environment.get("COMMIT_URL") or f"{home}/commit/{environment.get('GITHUB_SHA', '')}"
    release = f"{home}/releases/tag/{urllib.parse.quote(tag, safe='')}"
    points = whole_points([result.case.points for result in summary.results])
    factor = sum(points) / summary.points if summary.points else 1
    scores = [round(result.score * factor) for result in summary.results]
    return _json(
        {
            "schema": "classroom50/result/v1",
            "classroom": environment.get("CLASSROOM", ""),
            "assignment": environment.get("ASSIGNMENT", ""),
            "submission": tag,
            "commit": commit,
            "release": environment.get("RELEASE_URL") or release,
            # All changes since the assignment was accepted, where the commit shows only the last one.
            "review": environment.get("REVIEW_URL") or commit,
            "tests": [
                {
                    # The format has no other text.
                    "test-name": printable(result.case.name)
                    + f" ({result.checks.caveat()})" * bool(result.checks.gaps),
                    "passed": result.verdict == CORRECT,
                    "score": max(0, score),
                    "max-score": max(most, score),
                }
                for result, score, most in zip(summary.results, scores, points)
            ],
            "score": max(0, sum(scores)),
            "max-score": max(sum(points), sum(scores)),
        }
    )


def whole_points(points: list[float]) -> list[int]:
    """The same points as whole numbers: all times one factor, the smallest that leaves no fraction.

    A third is a third, whether it was written as 1/3 by a program or as 0.3333333333333333. Where no factor up to a
    million does it, they are rounded to millionths.
    """
    fractions = [_fraction(each) for each in points]
    factor = 1
    for fraction in fractions:
        factor = factor * fraction.denominator // math.gcd(factor, fraction.denominator)
        if factor > WHOLE_POINTS_FACTOR_MAX:
            factor = WHOLE_POINTS_FACTOR_MAX
            break
    return [round(fraction * factor) for fraction in fractions]


def _fraction(value: float) -> Fraction:
    simple = Fraction(value).limit_denominator(1000)
    return simple if float(simple) == value else Fraction(repr(value))


def prairielearn(summary: Summary) -> str:
    """PrairieLearn's results.json, which must stay under 1 MB."""
    limit = OUTPUT_CHARACTERS_MAX
    while True:
        text = _prairielearn(summary, limit)
        if len(text.encode()) <= PRAIRIELEARN_BYTES_MAX or limit == 0:
            return text
        limit //= 2


def _prairielearn(summary: Summary, characters_max: int) -> str:
    share = summary.score / summary.points if summary.points else float(summary.all_correct)
    tests = [
        {
            "name": printable(result.case.name),
            "description": "",
            "points": number(result.score),
            "max_points": number(result.case.points),
            "message": result.verdict,
            "output": clean(summary.output_of(result), characters_max),
        }
        for result in summary.results
    ]
    message = clean(summary.message, characters_max)
    report = {
        "gradable": not (summary.nothing_ran or summary.is_machine_fault),
        "score": min(1.0, max(0.0, round(share, 6))),
        "message": message.split("\n")[0],
        "output": message,
        "tests": tests,
    }
    if summary.nothing_ran:
        # This costs the student no attempt.
        reason = (
            "the build failed"
            if summary.build_failed
            else report["message"] or "the grader could not run the tests"
        )
        report["format_errors"] = [f"No test ran: {reason}"]
    elif summary.is_machine_fault:
        report["format_errors"] = [report["message"]]
    return _json(report)


def autolab(summary: Summary) -> str:
    """The line that Autolab reads last on standard output."""
    if summary.is_machine_fault:
        # Autolab reports an error, and records no score, if the last line is not JSON.
        return ascii(" ".join(summary.message.split())) + "\n"
    score = number(summary.score)
    # In one line of ASCII, whatever the terminal of the machine can show.
    return json.dumps({"scores": {summary.problem: score}, "scoreboard": [score]}) + "\n"


def junit(summary: Summary) -> str:
    """JUnit's XML."""
    # It imports an HTTP client, which would slow down the start of every grade.
    from xml.sax.saxutils import escape, quoteattr

    errors = len(summary.results) if summary.build_failed else 0
    skipped = summary.count(NOT_RUN) - errors
    moment = datetime.datetime.fromtimestamp(summary.started_at, datetime.timezone.utc).strftime(
        "%Y-%m-%dT%H:%M:%S"
    )
    counts = f'tests="{len(summary.results)}" failures="{summary.count(WRONG)}" errors="{errors}" skipped="{skipped}"'
    lines = [
        '<?xml version="1.0" encoding="UTF-8"?>',
        "<testsuites>",
        f'  <testsuite name="ovid" {counts} time="{summary.seconds:.3f}" timestamp="{moment}">',
    ]
    for result in summary.results:
        folder, _, name = result.case.name.rpartition("/")
        place = quoteattr(printable(folder.replace("/", ".") or "tests"))
        lines.append(
            f'    <testcase classname={place} name={quoteattr(printable(name))} time="{result.seconds:.3f}">'
        )
        lines += [f"      {line}" for line in _junit_body(summary, result)]
        lines.append("    </testcase>")
    if summary.message and not summary.build_failed:
        lines.append(f"    <system-err>{escape(clean(summary.message))}</system-err>")
    lines += ["  </testsuite>", "</testsuites>", ""]
    return "\n".join(lines)


def _junit_body(summary: Summary, result: Result) -> list[str]:
    from xml.sax.saxutils import escape, quoteattr

    output = summary.output_of(result)
    if result.verdict == WRONG:
        message = quoteattr(clean(render(result.findings).partition("\n")[0]))
        return [
            f'<failure message={message} type="wrong">{escape(output)}</failure>',
            f"<system-out>{escape(clean(redaction.text(result.came)))}</system-out>",
        ]
    if result.verdict == NOT_RUN:
        if summary.build_failed:
            text = escape(clean(summary.message))
            return [f'<error message="the build failed" type="build">{text}</error>']
        return [f"<skipped message={quoteattr(output)}/>"]
    return [f"<system-out>{escape(output)}</system-out>"]


def tap(summary: Summary) -> str:
    """TAP 14; what is wrong is explained in a block of YAML."""
    lines = ["TAP version 14", f"1..{len(summary.results)}"]
    for position, result in enumerate(summary.results, 1):
        name = re.sub(r"([\\#])", r"\\\1", printable(result.case.name))
        word = "ok" if result.verdict == CORRECT else "not ok"
        if result.is_left_out:
            lines.append(f"ok {position} - {name} # SKIP {render(result.findings)}")
            continue
        lines.append(f"{word} {position} - {name} # time={result.seconds * 1000:.0f}ms")
        if result.verdict != CORRECT:
            message = summary.message if summary.build_failed else summary.output_of(result)
            lines.append("  ---")
            # A string of JSON is a string of YAML, whatever is in it.
            lines.append(f"  message: {json.dumps(clean(message))}")
            lines.append(f"  severity: {'fail' if result.verdict == WRONG else 'error'}")
            lines.append("  ...")
    if not summary.build_failed:
        lines += [f"# {line}" for line in clean(summary.message).splitlines()]
    return "\n".join(lines) + "\n"


def csv_table(summary: Summary) -> str:
    """One row a test, for a spreadsheet. The last column exists only if some test has a caveat."""
    has_caveats = any(result.checks.gaps for result in summary.results)
    lines = ["name,score,max_score,seconds,verdict" + ",caveat" * has_caveats]
    for result in summary.without_blanks().results:
        points = f"{number(result.score)},{number(result.case.points)}"
        lines.append(f"{_cell(result.case.name)},{points},{result.seconds:.3f},{result.verdict}")
        lines[-1] += f",{result.checks.caveat()}" * has_caveats
    return "\n".join(lines) + "\n"


def _cell(text: str) -> str:
    """`text` as one cell that is no formula, whatever sign separates the cells where the file is opened."""
    text = printable(text)
    if text.startswith(FORMULA_STARTS):
        text = "'" + text
    if re.fullmatch(r"[\w./ #-]*", text):
        return text
    return '"' + text.replace('"', '""') + '"'


def json_report(summary: Summary) -> str:
    """All that the grader knows."""
    return _json(
        {
            "score": number(summary.score),
            "max_score": number(summary.points),
            "correct": summary.count(CORRECT),
            "wrong": summary.count(WRONG),
            "not_run": summary.count(NOT_RUN),
            "seconds": round(summary.seconds, 3),
            "build_failed": summary.build_failed,
            "message": clean(summary.message),
            "findings": _findings(summary.findings),
            "conditions": {printable(name): printable(text) for name, text in summary.conditions.items()},
            "tests": [
                {
                    "name": printable(result.case.name),
                    "visibility": result.case.visibility,
                    "verdict": result.verdict,
                    "remark": result.remark.strip(" ;"),
                    "score": number(result.score),
                    "max_score": number(result.case.points),
                    **({"credit": result.credit} if result.credit else {}),
                    **({"extra": result.extra} if result.extra else {}),
                    "seconds": round(result.seconds, 3),
                    "runs": result.runs,
                    "wrong_runs": result.wrong_runs,
                    "explanation": clean(render(result.findings)),
                    "findings": _findings(result.findings),
                    "cause": _cause(result.findings),
                    "output": clean(redaction.text(result.came)),
                    "checks": {**asdict(result.checks), "cause": clean(result.checks.cause)},
                    "failed_run": _failed_run(result),
                }
                for result in summary.results
            ],
        }
    )


def _failed_run(result: Result) -> dict[str, object] | None:
    """The seed of the run that failed, and its script if that is generated."""
    case = result.failed
    if case is None:
        return None
    script = case.script.encode(errors="replace").decode() if is_generated(case) else None
    return {"seed": case.seed, "script": script}


def _cause(findings: list[Finding]) -> object:
    """Bytes that were not UTF-8 are lone surrogates in its texts."""
    cause = next((asdict(finding.cause) for finding in findings if finding.cause), None)
    return json.loads(json.dumps(redaction.texts(cause), ensure_ascii=False).encode(errors="replace"))


def _findings(findings: list[Finding]) -> list[dict[str, object]]:
    return [
        {
            "kind": finding.kind,
            "line": finding.line,
            "blame": finding.blame.value,
            "audience": finding.audience.value,
            "promise": finding.promise and printable(finding.promise),
            "text": clean(finding.text),
        }
        for finding in findings
    ]


def _redacted(report: Callable[[Summary], str]) -> Callable[[Summary], str]:
    return lambda summary: report(replace(summary, results=hidden_tests.redact_all(summary.results)))


def _for_students(report: Callable[[Summary], str]) -> Callable[[Summary], str]:
    def filtered(summary: Summary) -> str:
        results = [hidden_tests.without_operator(result) for result in summary.without_blanks().results]
        return report(replace(summary, results=results, findings=for_students(summary.findings)))

    return filtered


_FORMATS = {
    # Gradescope applies each test's visibility itself, and shows all tests to the teacher.
    "gradescope": gradescope,
    "classroom50": _redacted(classroom50),
    "prairielearn": _redacted(prairielearn),
    "autolab": autolab,
    "junit": _redacted(junit),
    "tap": _redacted(tap),
    "csv": csv_table,
    "json": json_report,
}
KINDS = {kind: each if kind in FOR_TEACHERS else _for_students(each) for kind, each in _FORMATS.items()}
