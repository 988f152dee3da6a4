"""A student's feedback page. It contains nothing about other students, and only the totals of hidden tests."""

from __future__ import annotations

import base64
import json
import shlex
from collections.abc import Callable

from ovid_grader.course import manual_marks
from ovid_grader.course.class_grades import (
    BUILD_FAILED,
    GRADED,
    NO_SUBMISSION,
    NOT_GRADED,
    UNDECIDED,
    UNMARKED,
    UNUSABLE,
    Grade,
)
from ovid_grader.course.class_ledger import Change
from ovid_grader.course.class_records import Outcome
from ovid_grader.judge import replay_file
from ovid_grader.judge.checks import NOT_RUN, WRONG
from ovid_grader.lab.cases import Case
from ovid_grader.lab.lab_model import is_generated
from ovid_grader.lab.suite_listing import OVERALL
from ovid_grader.report.html_page import FRAME, Html, join, page, table, tag
from ovid_grader.report.reports import clean, number

FOLDER = "feedback"
# The chat room's handout has its tests without this folder.
CHATROOM_FOLDER = "chatroom/"
SCRIPT_LINES_MAX, LINE_CHARACTERS_MAX = 10_000, 160
# A trace is unpacked when it is first opened, into a frame that cannot reach this page.
OPEN_TRACE = """
for (const details of document.querySelectorAll("[data-trace]")) {
  details.addEventListener("toggle", async () => {
    const bytes = Uint8Array.from(atob(details.dataset.trace), (letter) => letter.charCodeAt(0));
    const stream = new Blob([bytes]).stream().pipeThrough(new DecompressionStream("gzip"));
    const frame = document.createElement("iframe");
    frame.title = "Trace";
    for (const [name, value] of Object.entries(FRAME)) frame.setAttribute(name, value);
    frame.srcdoc = await new Response(stream).text();
    details.append(frame);
  }, { once: true });
}
""".replace("FRAME", json.dumps(FRAME))
# The cause of NOT_GRADED may name a hidden test, so the page does not give it.
STATES = {
    NO_SUBMISSION: "No submission was received.",
    UNUSABLE: "The upload could not be graded.",
    UNDECIDED: "Your teacher has yet to decide some tests.",
    UNMARKED: "Your teacher has yet to mark your work.",
    NOT_GRADED: "Grading is not finished.",
    BUILD_FAILED: "The build failed, so no test ran.",
}
Scaled = Callable[["float | None"], "float | None"]
NO_SCRIPTS = "Traces need JavaScript. Download this page and open it in a browser."


def path(grade: Grade) -> str:
    """The page's path in the results folder."""
    return f"{FOLDER}/{grade.entry.student.key}.html"


def render(
    grade: Grade, lab: str, cases: list[Case], scaled: Scaled, maximum: float, history: list[Change]
) -> str:
    """The page. `scaled` converts a score to the unit of the gradebook, whose maximum is `maximum`."""
    name, value = grade.entry.student.name, scaled(grade.score)
    state = STATES.get(NOT_GRADED if grade.held else grade.status, "")
    body = [tag("h1", name), tag("div", f"Lab {lab}", class_="soft")]
    body.append(
        tag("p", state if value is None else f"{number(value)} of {number(maximum)} points", class_="score")
    )
    # The present upload, tests and rules do not explain a held score.
    if not grade.held:
        if value is not None:
            body += [tag("p", text) for text in (*_calculation(grade, scaled, maximum), state) if text]
        if grade.status in (UNUSABLE, BUILD_FAILED):
            body.append(tag("pre", grade.cause))
        body += [*_upload(grade), *_marks(grade)]
        if grade.status in (GRADED, UNDECIDED, UNMARKED) and grade.outcomes:
            body += _tests(grade, cases)
    return page(f"{name}: {lab}", [*body, *_history(history, cases)], OPEN_TRACE)


def _calculation(grade: Grade, scaled: Scaled, maximum: float) -> list[str]:
    """The steps from the tests to the score, in their order."""
    entry, steps = grade.entry, []
    tests, before, after = (scaled(each) for each in (grade.raw_score, grade.before_penalty, grade.earned))
    if (
        grade.raw_score is not None
        and tests is not None
        and (maximum, tests) != (grade.total, scaled(grade.score))
    ):
        text = f"The tests gave {number(grade.raw_score)} of their {number(grade.total)} points"
        worth = maximum - entry.scale.reserved
        steps.append(
            f"{text}." if worth == grade.total else f"{text}, which is {number(tests)} of {number(worth)}."
        )
    if before is not None and before != tests:
        steps.append(f"With your teacher's marks, that makes {number(before)} points.")
    if entry.extension:
        steps.append(f"Your deadline was extended to {entry.extension:%Y-%m-%d %H:%M}.")
    if entry.late.delay:
        steps.append(f"The submission was {entry.late.delay} late.")
    if entry.late.late_days:
        steps.append(f"It has cost you {entry.late_days_text()}, and you have {entry.late_days_left} left.")
    if entry.late.percent and after is not None:
        base = " of the maximum" if entry.late.is_of_maximum else ""
        steps.append(f"A penalty of {number(entry.late.percent)} %{base} leaves {number(after)} points.")
    if entry.adjustment:
        text = entry.adjustment.describe()
        steps.append(text[0].upper() + text[1:])
    return [*steps, f"Graded by {grade.version}."] if grade.version else steps


def _marks(grade: Grade) -> list[Html]:
    rows = [
        [
            mark.item,
            manual_marks.points_text(mark),
            join(tag("div", line) for line in mark.comment.split("\n")),
        ]
        for mark in grade.entry.marks
        if mark.points is not None or mark.comment
    ]
    return (
        [tag("h2", "Your teacher's marks"), table(["Item", "Points", "Comment"], rows, (1,))] if rows else []
    )


def _history(history: list[Change], cases: list[Case]) -> list[Html]:
    """An entry's details, and its hidden tests, are only for the teacher."""
    visible = {case.name for case in cases if not case.is_hidden}
    shown = [each for each in history if each.old_score != each.standing.score or each.causes]
    if all(not each.old_status and not each.is_by_teacher for each in shown):
        return []
    # A withdrawn reason may have been meant for another student.
    withdrawn = {each.standing.adjustment for each in history} - {history[-1].standing.adjustment}
    rows = []
    for each in reversed(shown):
        causes = ["an adjustment by the teacher" if text in withdrawn else text for text in each.causes]
        why = join(tag("div", line) for line in [*causes, *each.verdicts(visible)])
        rows.append([each.time(), each.scores(), why])
    return [tag("h2", "History of your score"), table(["When", "Score", "Why"], rows)]


def _upload(grade: Grade) -> list[Html]:
    attempt = grade.entry.attempt
    if attempt is None:
        return []
    time = f", submitted {attempt.submitted_at:%Y-%m-%d %H:%M %z}".rstrip() if attempt.submitted_at else ""
    notes = [tag("li", note) for note in grade.entry.notes]
    return [tag("div", f"Upload: {attempt.label}{time}", tag("ul", *notes) if notes else "", class_="soft")]


def _tests(grade: Grade, cases: list[Case]) -> list[Html]:
    visible = [(case, grade.outcomes[case.name]) for case in cases if not case.is_hidden]
    visible = [pair for pair in visible if not _is_blank(*pair)]
    hidden = [case for case in cases if case.is_hidden]
    failed = [pair for pair in visible if pair[1].verdict == WRONG]
    others = [pair for pair in visible if pair[1].verdict != WRONG]
    unchecked = [pair for pair in others if set(pair[1].gaps) - pair[1].lacking]
    remarked = [pair for pair in others if pair[1].flaky and pair not in unchecked]
    passed = [pair for pair in others if not pair[1].flaky and pair not in unchecked]
    noted = [pair for pair in passed if pair[1].explanation]
    parts = []
    for title, pairs in (
        ("Failed tests", failed),
        ("Tests that could not be checked as usual", unchecked),
        ("Tests that passed only on a rerun", remarked),
        ("Notes on passed tests", noted),
    ):
        if pairs:
            parts.append(tag("h2", f"{title} ({len(pairs)})"))
            parts += [_explained(*pair, is_open=pairs is failed and pair is pairs[0]) for pair in pairs]
    if hidden:
        won = [case for case in hidden if grade.outcomes[case.name].is_correct]
        score = number(sum(grade.outcomes[case.name].score(case) for case in hidden))
        points = number(sum(case.points for case in hidden))
        text = f"{len(won)} of {len(hidden)} passed, for {score} of {points} points."
        parts += [tag("h2", "Hidden tests"), tag("p", text)]
    if passed:
        rows = [
            [case.name, str(number(outcome.score(case))), f"{outcome.seconds:.1f} s"]
            for case, outcome in passed
        ]
        parts += [tag("h2", f"Passed tests ({len(passed)})"), table(["Test", "Points", "Time"], rows, (1, 2))]
    return parts


def _is_blank(case: Case, outcome: Outcome) -> bool:
    """Whether it is the overall result of a script, and adds nothing to the other tests."""
    has_news = case.points or outcome.score(case) or outcome.explanation or not outcome.is_correct
    return case.name == OVERALL and not has_news


def _explained(case: Case, outcome: Outcome, is_open: bool) -> Html:
    score = UNDECIDED if outcome.verdict == NOT_RUN else number(outcome.score(case))
    name = tag("b", case.name, class_="good" if outcome.is_correct else "bad")
    parts = [
        tag("summary", name, tag("span", f" {score} of {number(case.points)} points", class_="soft")),
        tag("pre", outcome.explanation),
        _how_to_repeat(case, outcome),
    ]
    if script := _script(case, outcome):
        title = "The script that failed" if outcome.failed_run else "The test's script"
        parts.append(tag("details", tag("summary", title), tag("pre", _numbered(script))))
    if outcome.trace:
        summary = tag("summary", "Trace: the messages between your servers")
        parts.append(tag("details", summary, tag("noscript", NO_SCRIPTS), data_trace=outcome.trace))
    return tag("details", join(parts), class_="test", **({"open": ""} if is_open else {}))


def _how_to_repeat(case: Case, outcome: Outcome) -> Html:
    name = case.name.removeprefix(CHATROOM_FOLDER)
    if outcome.failed_run is None:
        command = f"ovid grade -k {shlex.quote(name)} --trace pages"
        return tag("p", "To run this test in your handout: ", tag("code", command))
    file = name.replace("/", "-") + replay_file.SUFFIX
    data = base64.b64encode(outcome.failed_run.text().encode()).decode()
    return tag(
        "p",
        "To repeat this run, save ",
        tag("a", file, href=f"data:application/json;base64,{data}", download=file),
        " in your handout, and run ",
        tag("code", f"ovid grade --replay {shlex.quote('./' * file.startswith('-') + file)}"),
    )


def _script(case: Case, outcome: Outcome) -> str:
    """The script whose lines the explanation cites; empty if an earlier version did not store it."""
    if outcome.failed_run and outcome.failed_run.script is not None:
        return outcome.failed_run.script
    may_be_of_search = outcome.checks is None and is_generated(case) and not outcome.is_correct
    return "" if may_be_of_search or not outcome.is_of(case) else case.script


def _numbered(script: str) -> str:
    lines = script.rstrip("\n").split("\n")
    shown = [
        f"{index:3}  {clean(line, LINE_CHARACTERS_MAX).replace(chr(10), ' ')}"
        for index, line in enumerate(lines[:SCRIPT_LINES_MAX], 1)
    ]
    more = [f"[{len(lines) - len(shown)} more lines]"] if len(lines) > len(shown) else []
    return "\n".join(shown + more)
