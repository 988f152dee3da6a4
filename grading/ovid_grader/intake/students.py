"""Students and their attempts, as the readers of exports and rosters describe them."""

from __future__ import annotations

import hashlib
import re
import unicodedata
from dataclasses import dataclass, field, replace
from datetime import datetime

CANVAS, MOODLE, BLACKBOARD, GRADESCOPE = "Canvas", "Moodle", "Blackboard", "Gradescope"
BRIGHTSPACE, GITHUB, PLAIN = "Brightspace", "GitHub Classroom", "plain"
SLUG_CHARACTERS_MAX = 40
# Device names of Windows, and the name that a web server gives a folder's own page.
RESERVED = re.compile(r"con|prn|aux|nul|(com|lpt)\d|index")
NO_GROUP = re.compile(r"|na|nan|null|none|no(group|team)|tb[ad]|alone|solo|individual|unassigned")


@dataclass(frozen=True)
class Commit:
    """A commit of a student's repository."""

    repository: str
    name: str


@dataclass(frozen=True)
class Attempt:
    """What a student handed in at one time."""

    label: str
    paths: list[str]  # the uploaded files, or one folder
    submitted_at: datetime | None = None  # naive if the export gives no time zone
    is_marked_late: bool = False
    notes: list[str] = field(default_factory=list)
    names: dict[str, str] = field(default_factory=dict)  # path -> file name without the system's prefix
    is_numbered: bool = False  # whether the system appends -1, -2, ... to a name that was uploaded before
    problem: str | None = None  # why it cannot be graded, if reading the export already showed that
    warnings: list[str] = field(default_factory=list)  # only for the teacher, whereas students see the notes
    is_unmatched: bool = False  # whether the gradebook's import may not find the student
    commit: Commit | None = None  # if so, `git_history.check_out` first has to write the only path

    def with_warning(self, warning: str) -> Attempt:
        """This attempt, as one that needs the teacher's attention."""
        return replace(self, warnings=[*self.warnings, warning])

    def unmatched(self, warning: str) -> Attempt:
        """This attempt, marked as one whose score may not reach its student."""
        return replace(self.with_warning(warning), is_unmatched=True)


@dataclass(frozen=True)
class Student:
    """One row of the gradebook."""

    key: str  # unique, stable, and safe as a file name
    name: str
    ids: dict[str, str] = field(default_factory=dict)  # by the gradebook's column header
    attempts: list[Attempt] = field(default_factory=list)  # oldest first
    gradebook: str = PLAIN  # the system that will import the grade
    roster_lines: tuple[int, ...] = ()
    extension: datetime | None = None  # the last second that is on time, if the roster has one
    group: str = (
        ""  # the same text for all who hand in their work together; empty for a student who works alone
    )


def key_with_id(name: str, number: str) -> str:
    """The key of a student whom the system identifies by a number."""
    return f"{slug(name)}-{number}"


def canvas_key(name: str, number: str) -> str:
    """Canvas's file names run the words of "Example, Ada" together."""
    return key_with_id("".join(words(name)), number)


def key_of(identity: str, name: str | None = None) -> str:
    """The key of a student who is identified by a text. A hash keeps apart the texts that have the same slug."""
    readable = slug(name or identity)
    if readable == identity and not RESERVED.fullmatch(readable):
        return readable
    return f"{readable}-{digest(identity)}"


def digest(identity: str) -> str:
    """The end of a key, for a text that is no file name."""
    return hashlib.sha256(
        unicodedata.normalize("NFC", identity).encode("utf-8", "surrogateescape")
    ).hexdigest()[:6]


def slug(text: str) -> str:
    """Lowercase letters, digits and hyphens."""
    return "-".join(words(text))[:SLUG_CHARACTERS_MAX].strip("-") or "student"


def squeezed(text: str) -> str:
    """The same for "Team 1", "team-1" and Canvas's "team1"."""
    return "".join(words(text))


def group_in(cell: str) -> str:
    """The name of a group, or nothing for what teachers and spreadsheets write for "none"."""
    return (
        ""
        if NO_GROUP.fullmatch(squeezed(cell)) or (cell.startswith("#") and cell.endswith(("!", "?")))
        else cell
    )


def words(text: str) -> list[str]:
    """The words of a name, without case, accents and apostrophes."""
    decomposed = re.sub("['\u2019]", "", unicodedata.normalize("NFKD", text).casefold())
    bare = "".join(each for each in decomposed if not unicodedata.category(each).startswith("M"))
    return re.findall(r"[^\W_]+", unicodedata.normalize("NFC", bare))
