"""Reads who submitted what, and when, from Gradescope's submission_metadata.yml.

Python's standard library has no YAML parser. Ruby writes this file in block style with two spaces per level, and
always indents the continuation lines of a value, so the few fields that matter can be found by their indentation.
The deeper levels, which hold the output of students' programs, are never interpreted.
"""

from __future__ import annotations

import base64
import re
from dataclasses import dataclass, field
from datetime import datetime

from ovid_grader.intake.archives import composed
from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import open_utf8

SUBMISSION = re.compile(r"""['"]?([^\s#'":][^'":]*)['"]?:(?: +&\w+)?""")
FIELD = re.compile(r"  :?(\w+):(?: +(.*))?")
SUBMITTER_FIELD = re.compile(r"(?:  (-) |    ):?(\w+):(?: +(.*))?")
TIME = re.compile(r"(\d{4}-\d\d-\d\d)[ T](\d\d:\d\d:\d\d)(?:\.(\d+))? *(Z|UTC|[-+]\d\d:?\d\d)?")
ESCAPE = re.compile(r"\\(x[0-9A-Fa-f]{2}|u[0-9A-Fa-f]{4}|U000[0-9A-Fa-f]{5}|.)")


@dataclass
class Submission:
    submitters: list[dict[str, str]] = field(default_factory=list)  # each with name, sid and email
    created_at: datetime | None = None


def read(path: str) -> dict[str, Submission]:
    """The submissions by the name of their folder."""
    found: dict[str, Submission] = {}
    anchors: dict[str, str] = {}
    current, section, last_field = Submission(), "", ""
    with open_utf8(path) as file:
        for line in map(str.rstrip, file):
            if match := SUBMISSION.fullmatch(line):
                current, section = found.setdefault(match[1], Submission()), ""
            elif match := FIELD.fullmatch(line):
                section, last_field = match[1], ""
                if section == "created_at":
                    current.created_at = _time(_resolved(match[2] or "", anchors))
            elif section == "submitters" and (match := SUBMITTER_FIELD.fullmatch(line)):
                if match[1] or not current.submitters:
                    current.submitters.append({})
                last_field = match[2]
                current.submitters[-1][last_field] = _resolved(match[3] or "", anchors)
            elif last_field and line.startswith(" " * 6):
                current.submitters[-1][last_field] += " " + line.strip()
    if not found:
        raise UsageError("submission_metadata.yml lists no submissions; export them from Gradescope again")
    for submission in found.values():
        submission.submitters = [
            {name: composed(_scalar(value)) for name, value in each.items()} for each in submission.submitters
        ]
    return found


def _resolved(text: str, anchors: dict[str, str]) -> str:
    if match := re.fullmatch(r"&(\w+) (.*)", text):
        anchors[match[1]] = match[2]
        return match[2]
    return anchors.get(text[1:], "") if text.startswith("*") else text


def _scalar(text: str) -> str:
    if match := re.fullmatch(r"!binary \|-? ([A-Za-z0-9+/= ]*)", text):
        return base64.b64decode(match[1] + "==").decode("utf-8", "replace")
    text = text.removeprefix("! ")
    if text.startswith("'"):
        return text[1:-1].replace("''", "'")
    if text.startswith('"'):
        return ESCAPE.sub(_unescaped, text[1:-1])
    return "" if text in ("~", "null") else text


def _unescaped(match: re.Match[str]) -> str:
    code = match[1]
    return chr(int(code[1:], 16)) if len(code) > 1 else " " if code in "nrt_" else code


def _time(text: str) -> datetime | None:
    match = TIME.search(text)
    if match is None:
        return None
    # Ruby writes UTC as Z, and YAML defines a time without a zone as UTC.
    zone = match[4] if match[4] and match[4][0] in "+-" else "+0000"
    try:
        return datetime.strptime(f"{match[1]} {match[2]} {zone}", "%Y-%m-%d %H:%M:%S %z")
    except ValueError:
        return None
