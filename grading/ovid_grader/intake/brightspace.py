"""The names in Brightspace's download of an assignment, and the headers of its export of grades.

D2L publishes no source. docs/lab/exports.md describes the layouts that are assumed. The headers follow its
manual for importing grades and public tools that read its export. The names in the download are undocumented.
"""

from __future__ import annotations

import re
from datetime import datetime

from ovid_grader.intake import moodle_worksheet, students

# "5011-3302 - Ada Example - Mar 1, 2027 230 PM" is a folder, or is followed by " - " and the name of a file.
# The first number is internal to Brightspace, so no roster has it.
ENTRY = re.compile(
    r"(?P<id>\d+)-\d+ - (?P<name>.+?) ?- (?P<time>(?P<date>(?:(?!- ).)*?\d{4}(?:(?!- ).)*?)\s"
    r"(?P<hour>\d\d?)[:_.]?(?P<minute>\d\d)\s?(?P<half>[AaPp]\.?[Mm]\.?)?)(?: ?- (?P<file>.+))?",
    re.DOTALL,
)
# The download's table of contents.
INDEX = "index.html"
# The last column of the grades, and the sign before each id.
LAST_COLUMN, ID_MARK = "end-of-line indicator", "#"
# What follows a grade item's title: "Lab 2 Points Grade <Numeric MaxPoints:40 Weight:10>".
POINTS = re.compile(r"\s+points grade(?:\s*<numeric(?: maxpoints:([\d.,]+))?[^<>]*>)?$", re.IGNORECASE)


def time_of(entry: re.Match[str]) -> datetime | None:
    """The submission time in the downloading user's time zone, or None if the date cannot be parsed."""
    words = [_unabbreviated(word) for word in students.words(entry["date"])]
    return moodle_worksheet.time_in(
        f"{' '.join(words)} {entry['hour']}:{entry['minute']} {entry['half'] or ''}"
    )


def _unabbreviated(word: str) -> str:
    months = {number: name for name, number in moodle_worksheet.MONTHS.items() if name.startswith(word)}
    return months.popitem()[1] if len(months) == 1 and len(word) > 2 else word
