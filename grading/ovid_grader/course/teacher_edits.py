"""Notices what a teacher has typed into a file that the next command would write anew.

A page ends with its own checksum. A table cannot, so `.written.json` has the checksums of its cells, which stay the
same if a spreadsheet or Git only saves it differently. The ledger shows an edited score even without those, as in a
folder of ovid 0.7.0.
"""

from __future__ import annotations

import contextlib
import hashlib
import json
import os
import re
from collections import Counter
from pathlib import Path

from ovid_grader.course.class_ledger import Ledger
from ovid_grader.course.class_listing import shortened
from ovid_grader.course.class_records import hash_values
from ovid_grader.course.gradebook import score_text
from ovid_grader.course.transaction import Transaction
from ovid_grader.intake import roster_file
from ovid_grader.intake.sheets import Row
from ovid_grader.intake.students import Student
from ovid_grader.lab.cases import UsageError

FILE = ".written.json"
SEAL = re.compile(rb"<!-- ([0-9a-f]{16}) -->\n")
SCORE = re.compile(r"-?\d+([.,]\d+)?")


def sealed(page: bytes) -> bytes:
    """The page with its checksum."""
    return page + f"<!-- {_checksum(page)} -->\n".encode()


def write_tables(folder: str, tables: dict[str, bytes], files: Transaction) -> None:
    """Writes the tables. Each keeps its previous checksum too, in case the command is killed between two files."""
    known = _known(folder)
    for name, data in tables.items():
        files.write(path := os.path.join(folder, name), data)
        checksum = _of_cells(_rows(files.source(path)))
        if [checksum] != known.get(name, [])[:1]:
            known[name] = [checksum, *known.get(name, [])[:1]]
    files.write(os.path.join(folder, FILE), json.dumps(known).encode())
    files.postpone([os.path.join(folder, name) for name in tables])


def check_pages(paths: list[Path]) -> None:
    """Raises UsageError if one of these pages was edited."""
    for path in paths:
        with contextlib.suppress(OSError):
            page = path.read_bytes().replace(b"\r\n", b"\n")
            if (seal := SEAL.search(page)) and seal[1].decode() != _checksum(SEAL.sub(b"", page)):
                raise _refusal(str(path), [], "Give students comments with --marks or --reason.")


def check_table(path: Path, column: str | None, ledger: Ledger, students: list[Student]) -> None:
    """Raises UsageError if a table was edited. `column` has the gradebook's scores, if it is the gradebook."""
    if not path.exists():
        return
    rows, checksums = _rows(str(path)), _known(str(path.parent)).get(path.name)
    if checksums and _of_cells(rows) in checksums:
        return
    scores = _edited_scores(rows, column, ledger, students) if column else []
    if checksums or scores:
        raise _refusal(str(path), scores, "To keep a score, pass --adjust NAME=SCORE --reason TEXT.")


def _refusal(path: str, lines: list[str], remedy: str) -> UsageError:
    head = f"nothing was changed, because {path} has been edited, and this command would write it anew"
    remedy += " Rename or delete the edited file first."
    return UsageError("\n".join([head, *(f"    {line}" for line in shortened(lines)), remedy]))


def _edited_scores(rows: list[Row], column: str, ledger: Ledger, students: list[Student]) -> list[str]:
    header = next((row for row in rows if column in row.cells), None)
    if header is None:
        return []
    index = header.cells.index(column)
    pairs = {(text, each.key) for each in students for text in (each.name, *each.ids.values()) if text}
    counts = Counter(text for text, _ in pairs)
    owners = {text: key for text, key in pairs if counts[text] == 1}
    lines = []
    for row in rows:
        keys = Counter(owners[cell] for cell in row.cells[:index] if cell in owners)
        if not keys or not SCORE.fullmatch(row.cell(index)):
            continue
        key, found = keys.most_common(1)[0][0], score_text(float(row.cell(index).replace(",", ".")))
        standing = ledger.standing(key)
        if standing and standing.score is not None and found != score_text(standing.score):
            lines.append(f"{key}: it has {found} instead of {score_text(standing.score)}")
    return lines


def _rows(path: str) -> list[Row]:
    """The reading of a table that has the most cells; none if it is no table."""
    with contextlib.suppress(UsageError):
        readings = [sheet.rows for sheet in roster_file.sheets_in(path)]
        if Path(path).read_bytes().startswith(b"PK"):
            return [row for rows in readings for row in rows]
        return max(readings, key=lambda rows: sum(len(row.cells) for row in rows[:1]), default=[])
    return []


def _of_cells(rows: list[Row]) -> str:
    """A spreadsheet computes formulas when it saves, and may change the decimal mark."""
    cells = [
        [
            (index, cell.replace(",", "."))
            for index, cell in enumerate(row.cells)
            if cell and index not in row.formulas
        ]
        for row in rows
    ]
    return hash_values(*sorted(filter(None, cells)))[:16]


def _known(folder: str) -> dict[str, list[str]]:
    with contextlib.suppress(OSError, ValueError, TypeError):
        return dict(json.loads(Path(folder, FILE).read_bytes()))
    return {}


def _checksum(page: bytes) -> str:
    return hashlib.sha256(page.replace(b"\r\n", b"\n")).hexdigest()[:16]
