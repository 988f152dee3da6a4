"""The teacher's page about a class: who needs attention, the scores, the hardest tests and flaky verdicts."""

from __future__ import annotations

import statistics
from collections import Counter
from dataclasses import dataclass
from urllib.parse import quote

from ovid_grader.course import feedback_page
from ovid_grader.course.class_grades import Grade
from ovid_grader.course.class_history import Command
from ovid_grader.course.class_ledger import FILE as LEDGER
from ovid_grader.course.class_ledger import Change
from ovid_grader.course.filled_roster import Conflict, Target
from ovid_grader.intake.class_export import COMMIT_TIMES, Export, Student
from ovid_grader.lab.cases import Case
from ovid_grader.report.html_page import Html, join, page, table, tag
from ovid_grader.report.reports import number

BINS = 10
BAR_REM_MAX = 8.0


@dataclass(frozen=True)
class Gradebook:
    """What the page says about the gradebook. All its scores are in the gradebook's unit."""

    files: list[str]  # it is the first, and the others are uploaded too
    conflicts: list[Conflict]
    target: Target | None
    scaled: feedback_page.Scaled
    maximum: float


def render(
    grades: list[Grade],
    lab: str,
    cases: list[Case],
    export: Export,
    book: Gradebook,
    changes: list[Change],
    commands: list[Command],
) -> str:
    """The page. `changes` are the ledger's entries."""
    links, target = _links(grades), book.target
    replaced = [[links[each.student.key], each.text] for each in book.conflicts]
    counts = Counter(grade.status for grade in grades).most_common()
    written = f"last changed {changes[-1].time()}" if changes else "not graded yet"
    body = [
        tag("h1", f"Lab {lab}"),
        tag(
            "div",
            f"Export: {export.system}; {len(cases)} tests, {number(book.maximum)} points; {written}",
            class_="soft",
        ),
        tag(
            "p",
            f"{len(grades)} students" + "".join(f", {count} {name}" for name, count in counts),
            class_="score",
        ),
        tag(
            "p",
            *(part for name in book.files for part in (tag("a", name, href=name), ". ")),
            "This page shows hidden tests; do not share it.",
        ),
        *(
            [tag("p", f"There is no gradebook. {export.why_no_gradebook}.")]
            if export.why_no_gradebook
            else []
        ),
        *([tag("p", f"In the roster, {target.describe()}.")] if target else []),
        *([tag("p", f"Note that {COMMIT_TIMES}.")] if export.has_commit_times else []),
        *_section("Needs attention", _attention(grades, export), "Nothing."),
        *(_section("Check before you import", table(["Student", "Score"], replaced), "") if replaced else []),
        *_copies(grades, links),
        *_section(
            "Changed scores", _changes(changes, links), "No score has changed since it was first given."
        ),
        *_commands(commands),
        *_origins(grades, links),
        *_section("Scores", _scores(grades, book), "No student has a score yet."),
        *_section("Tests that fail most", _failures(grades, cases, links), "No test failed."),
        *_section(
            "Flaky verdicts", _flaky(grades, links), "No test had different verdicts for the same submission."
        ),
        *_section("Students", _students(grades, links, book), "None."),
    ]
    return page(f"Class results: {lab}", body)


def _section(title: str, content: Html | None, otherwise: str) -> list[Html]:
    return [tag("h2", title), content or tag("p", otherwise, class_="soft")]


def _link(grade: Grade) -> Html:
    return tag("a", grade.entry.student.name, href=quote(feedback_page.path(grade)))


def _links(grades: list[Grade]) -> dict[str, Html]:
    """For each student's key, a link to the feedback page, with an id if another student has the same name."""
    students = [grade.entry.student for grade in grades]
    names = Counter(student.name.casefold() for student in students)
    ids = Counter(map(_id, students))
    links = {}
    for grade, student in zip(grades, students):
        detail = tag("span", f" ({_id(student) if ids[_id(student)] == 1 else student.key})", class_="soft")
        links[student.key] = join([_link(grade), detail if names[student.name.casefold()] > 1 else ""])
    return links


def _id(student: Student) -> str:
    known = (student.ids.get(name) for name in ("Email address", "SIS Login ID", "SIS User ID"))
    return next((text for text in known if text and text != student.name), student.key)


def _attention(grades: list[Grade], export: Export) -> Html | None:
    rows: list[list[str]] = [[name, f"belongs to no student: {cause}"] for name, cause in export.unassigned]
    for grade in sorted(grades, key=lambda grade: not grade.is_open):
        student = grade.entry.student
        who = join(
            [_link(grade), tag("div", student.key, class_="soft") if student.key != student.name else ""]
        )
        if concerns := grade.concerns():
            rows.append([who, join(tag("div", text) for text in concerns)])
    return table(["Student or file", "Why"], rows) if rows else None


def _changes(changes: list[Change], links: dict[str, Html]) -> Html | None:
    """Latest first. The table of students has each one's first score, so only a teacher's decision is repeated."""
    rows = []
    for change in changes:
        if change.is_by_teacher or (change.old_status and (change.is_notable or change.causes)):
            why = [*change.causes, *change.verdicts(), *change.details]
            who = ", ".join(filter(None, [f"command {change.command}", change.by]))
            when = join([change.time(), tag("div", who, class_="soft")])
            student = links.get(change.student, change.name)
            rows.append([student, when, change.scores(), join(tag("div", line) for line in why)])
    if not rows:
        return None
    caption = tag(
        "p", "These are the gradebook's scores. ", tag("a", LEDGER, href=LEDGER), " has all entries."
    )
    return join([caption, table(["Student", "When", "Score", "Why"], rows[::-1])])


def _commands(commands: list[Command]) -> list[Html]:
    if len(commands) < 2:
        return []
    rows = [
        [
            str(each.number),
            each.at[:16].replace("T", " "),
            each.by,
            tag("code", each.words) if each.words else "",
        ]
        for each in reversed(commands)
    ]
    caption = tag("p", tag("code", "--undo N"), " returns the class to its state before command N.")
    return [tag("h2", "Commands"), caption, table(["Command", "When", "By", "Options"], rows)]


def _origins(grades: list[Grade], links: dict[str, Html]) -> list[Html]:
    rows = [[links[grade.entry.student.key], grade.origin] for grade in grades if grade.origin]
    title = "Verdicts of other versions or options"
    return _section(title, table(["Student", "Graded by"], rows), "") if rows else []


def _copies(grades: list[Grade], links: dict[str, Html]) -> list[Html]:
    rows = [[links[each.entry.student.key], each.entry.copied] for each in grades if each.entry.copied]
    return (
        _section("Copies of a reference solution", table(["Student", "The upload"], rows), "") if rows else []
    )


def _scores(grades: list[Grade], book: Gradebook) -> Html | None:
    points = book.maximum
    scores = [score for grade in grades if (score := book.scaled(grade.score)) is not None]
    if not scores or not points:
        return None
    # Full points have their own bar, which they share with extra credit.
    counts = Counter(min(BINS, max(0, int(round(BINS * score / points, 6)))) for score in scores)
    bars = [
        tag(
            "div",
            tag("b", str(counts[index] or "")),
            tag(
                "div",
                class_="bar",
                style=f"height: {BAR_REM_MAX * counts[index] / max(counts.values()):.2f}rem",
            ),
            tag("span", f"{100 * index // BINS}{'+' * (index < BINS)}", class_="soft"),
        )
        for index in range(BINS + 1)
    ]
    figures = [statistics.median(scores), statistics.fmean(scores), min(scores), max(scores)]
    text = "Median {}, mean {}, lowest {}, highest {}".format(*(number(round(each, 1)) for each in figures))
    caption = (
        f"{text} points. The bars count students by their percentage of the points, after late penalties."
    )
    return join([tag("p", caption), tag("div", *bars, class_="histogram")])


def _failures(grades: list[Grade], cases: list[Case], links: dict[str, Html]) -> Html | None:
    graded = [grade for grade in grades if _has_verdicts(grade)]
    failing = [(case, [each for each in graded if not each.outcomes[case.name].is_correct]) for case in cases]
    rows = []
    for case, students in sorted(failing, key=lambda pair: -len(pair[1])):
        if not students:
            break
        # The best submission that fails shows what is hard about the test.
        best = max(students, key=lambda grade: grade.raw_score or 0)
        details = tag(
            "details",
            tag(
                "summary",
                case.name,
                tag("span", " (hidden)", class_="soft") if case.is_hidden else "",
            ),
            tag(
                "p",
                "Failed by ",
                *(part for each in students for part in (links[each.entry.student.key], ". ")),
            ),
            tag("p", "The explanation for ", links[best.entry.student.key], ":"),
            tag("pre", best.outcomes[case.name].explanation),
        )
        rows.append(
            [details, f"{len(students)} of {len(graded)}", f"{100 * len(students) / len(graded):.0f} %"]
        )
    return table(["Test", "Failed by", "Share"], rows, (1, 2)) if rows else None


def _has_verdicts(grade: Grade) -> bool:
    return grade.raw_score is not None and bool(grade.outcomes)


def _flaky(grades: list[Grade], links: dict[str, Html]) -> Html | None:
    rows = [
        [links[grade.entry.student.key], name, outcome.verdict, outcome.flaky]
        for grade in grades
        for name, outcome in grade.outcomes.items()
        if outcome.flaky
    ]
    return table(["Student", "Test", "Counted as", "What happened"], rows) if rows else None


def _students(grades: list[Grade], links: dict[str, Html], book: Gradebook) -> Html:
    rows = []
    for grade in grades:
        entry = grade.entry
        passed = sum(outcome.is_correct for outcome in grade.outcomes.values())
        value = book.scaled(grade.score)
        score = "" if value is None else str(number(value))
        tests = str(passed) if _has_verdicts(grade) else ""
        rows.append([links[entry.student.key], score, grade.status, tests, entry.lateness()])
    return table(["Student", "Score", "Status", "Tests passed", "Deadline"], rows, (1, 3))
