"""Reads what a results folder of ovid 0.6.0 or earlier shows of its scores and settings. It has no ledger."""

from __future__ import annotations

import contextlib
import csv
import io
import json
import re
from dataclasses import dataclass, field, replace
from datetime import datetime
from pathlib import Path

from ovid_grader.course import class_audit, feedback_page, overrides
from ovid_grader.course.class_grades import GRADED
from ovid_grader.course.class_ledger import Change, Standing
from ovid_grader.course.class_records import Records
from ovid_grader.course.class_results import DETAILS, GRADEBOOK, OVERVIEW, Results
from ovid_grader.intake.students import Student
from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import plain

NAME_COLUMNS = ("Student", "Full name", "Last Name")
ID_COLUMNS = ("Identifier", "Username", "ID", "SIS User ID", "SIS Login ID", "Email address")
# A gradebook has two decimals.
ROUNDING = 0.0051
OVERRIDE = re.compile(
    r"Upload: the teacher&#x27;s copy, submitted (\d[\d-]+ \d\d:\d\d)(?: ([+-]\d\d)(\d\d))?"
)
TOTAL = re.compile(r"Export: [^<]*; \d+ tests, ([\d.]+) points;")
SCALE = re.compile(r"In the roster, [^<]*scaled from [\d.]+ to ([\d.]+) points")
LATENESS = re.compile(r'data-heading="Deadline">(extended to|\d+ days? late, -[1-9])')


@dataclass(frozen=True)
class EarlierResults:
    """The last publication of an earlier version."""

    # By the student's key, or by the name of one who has left the export. Only those with a score are here.
    standings: dict[str, Standing] = field(default_factory=dict)
    had_roster: bool = False
    had_deadline: bool = False
    override_times: dict[str, datetime] = field(
        default_factory=dict
    )  # of the uploads that overrides replaced


def read(results: Results, students: list[Student]) -> EarlierResults:
    """The scores in the gradebook. Only the overview has their scale, and the deadline's effects in every layout."""
    folder = Path(results.folder)
    overview = _text(folder / OVERVIEW)
    had_roster = "In the roster, " in overview if overview else (folder / DETAILS).exists()
    total, scale = TOTAL.search(overview), SCALE.search(overview)
    by_id = {(column, value): each.key for each in students for column, value in each.ids.items() if value}
    by_name = {each.name: each.key for each in students}
    standings = {}
    for row in csv.DictReader(
        io.StringIO(_text(folder / (DETAILS if had_roster else GRADEBOOK)), newline="")
    ):
        # A cell that looks like a formula has an apostrophe before it.
        cells = {column: (cell or "").lstrip("'") for column, cell in row.items() if column}
        name = next((cells[column] for column in NAME_COLUMNS if column in cells), "")
        keys = (by_id.get((column, cells.get(column, ""))) for column in ID_COLUMNS)
        score = _number(cells.get(results.lab) or cells.get("Grade"))
        if score is None:
            continue
        points = _number(total[1] if total else cells.get("Maximum") or cells.get("Maximum grade"))
        points = results.points if not points or abs(points - results.points) < ROUNDING else points
        maximum = float(scale[1]) if scale else results.maximum if had_roster and not overview else points
        standings[next(filter(None, keys), None) or by_name.get(name, name)] = Standing(
            round(score * maximum / points, 2) if points else score,
            maximum,
            cells.get("Status") or GRADED,
            points,
            raw_score=_number(cells.get("Score before penalty")),
            penalty_percent=_number(cells.get("Late penalty (%)")) or 0.0,
        )
    had_deadline = LATENESS.search(overview) or any(each.penalty_percent for each in standings.values())
    return EarlierResults(standings, had_roster, bool(had_deadline), _override_times(folder))


def _override_times(folder: Path) -> dict[str, datetime]:
    """Only the students' pages have them."""
    times = {}
    for path in Path(folder, overrides.FOLDER).glob("[!.]*"):
        key = path.name.partition(".")[0]
        if found := OVERRIDE.search(_text(Path(folder, feedback_page.FOLDER, f"{key}.html"))):
            times[key] = datetime.fromisoformat(found[1] + f"{found[2]}:{found[3]}" * bool(found[2]))
    return times


def regrades(records: Records, student: Student) -> list[Change]:
    """The changes that the student's record lists. Their scores are before any penalty and scaling."""
    changes = []
    with contextlib.suppress(FileNotFoundError):
        for each in json.loads(Path(records.path(student.key)).read_bytes()).get("changes", []):
            old, new = (
                Standing(score, 0.0, "undecided" if score is None else GRADED)
                for score in (each["old_score"], each["new_score"])
            )
            change = class_audit.stamped(student, old, new, each["at"])
            causes = ["graded again; these are the points of the tests alone"]
            changes.append(replace(change, causes=causes, tests=each["tests"], details=each["differences"]))
    return changes


def _text(path: Path) -> str:
    try:
        return plain(path.read_bytes())
    except (FileNotFoundError, NotADirectoryError):
        return ""
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror}") from error


def _number(text: str | None) -> float | None:
    return float(text) if text and re.fullmatch(r"-?\d+(\.\d+)?", text) else None
