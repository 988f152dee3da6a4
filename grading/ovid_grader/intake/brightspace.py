"""The names in Brightspace's download of an assignment, and the headers of its export of grades.

D2L publishes no source. docs/lab/exports.md describes the layouts that are assumed. The headers follow its
manual for importing grades and public tools that read its export. The names in the download are undocumented.
"""

from __future__ import annotations

import re
from datetime import datetime

from ovid_grader.intake import written_times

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
# An import needs one of these. The manual also spells the first with spaces.
ID_COLUMNS = ("orgdefinedid", "org defined id", "username")
# What follows a grade item's title: "Lab 2 Points Grade <Numeric MaxPoints:40 Weight:10>".
POINTS = re.compile(r"\s+points grade(?:\s*<numeric(?: maxpoints:([\d.,]+))?[^<>]*>)?$", re.IGNORECASE)


def time_of(entry: re.Match[str]) -> datetime | None:
    """The submission time in the downloading user's time zone, or None if the date cannot be parsed."""
    return written_times.time_in(f"{entry['date']} {entry['hour']}:{entry['minute']} {entry['half'] or ''}")
