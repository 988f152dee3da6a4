"""How each learning management system names the entries of its export, and whose they are.

The sources are Canvas's lib/content_zipper.rb and Moodle's mod/assign/classes/downloader.php. Blackboard and
Gradescope publish no source; docs/lab/exports.md describes the layouts that are assumed. They come from
public tools that read Gradescope's export and the download of Blackboard's Original course view. GitHub
Classroom and Classroom 50 follow the source of their download commands. Names that fit no system are read as
a plain export.
"""

from __future__ import annotations

import os
import re
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import datetime

from ovid_grader.intake import archives, brightspace, gradescope_metadata, scripts, students
from ovid_grader.intake.students import (
    BLACKBOARD,
    BRIGHTSPACE,
    CANVAS,
    GITHUB,
    GRADESCOPE,
    MOODLE,
    PLAIN,
    Attempt,
    Student,
)
from ovid_grader.intake.uploads import without_number
from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import plain

GRADESCOPE_METADATA = "submission_metadata.yml"
CLASSROOM_50_SCORES = "scores.csv"
# In the order in which they are tried. The lazy groups keep a file name from posing as another student's prefix.
PATTERNS = {
    BRIGHTSPACE: brightspace.ENTRY,
    MOODLE: re.compile(
        r"(?P<name>.*?)(?:_(?P<id>\d+))?_assignsubmission_(?P<plugin>[a-z0-9]+)(?:_(?P<file>.*))?", re.DOTALL
    ),
    BLACKBOARD: re.compile(
        r"(?P<id>.+?)_(?P<word>[^\W\d_]+)_(?P<time>\d{4}(?:-\d\d){5})(?:_(?P<file>.+)|\.txt)", re.DOTALL
    ),
    CANVAS: re.compile(
        r"(?:(?=(?:LATE_)?anon_[A-Za-z0-9]{5}_\d)|(?P<name>.*?)_)(?P<late>LATE_|late_)?"
        r"(?P<id>\d+|anon_[A-Za-z0-9]{5})_(?:(?P<upload>\d+)_(?P<file>.+)|(?P<text>text|link)\.html)",
        re.DOTALL,
    ),
}
# In the text file of each Blackboard attempt: "Name: Ada Example (aexample)", and two indented lines for each file.
RECEIPT_NAME = re.compile(r"[^:]+: *(.*?) ?\(([^()]+)\)")
RECEIPT_FILE = re.compile(r"^[ \t]+Original filename: (.+)\n[ \t]+Filename: (.+)", re.MULTILINE)
# The folders that `gh classroom clone student-repos` and Classroom 50's `gh teacher download` create.
CLONES_FOLDER = re.compile(r"(.+)(?:-submissions|_submissions_[\dT_]+)")
NUMBERED_ATTEMPT = re.compile(r"attempt[-_ ]?(\d+)", re.IGNORECASE)
# A browser saves a second download of ada.zip as "ada (1).zip".
DOWNLOADED_AGAIN = re.compile(r" ?\(\d\)$")


@dataclass
class Listing:
    """The top level of an export."""

    paths: dict[str, str]  # by name
    problems: dict[str, str] = field(default_factory=dict)  # by name: why an entry could not be unpacked
    repositories: set[str] = field(default_factory=set)  # the names of Git clones
    unassigned: list[tuple[str, str]] = field(default_factory=list)
    title: str = ""  # the name of the folder that holds the entries

    def problem(self, names: list[str]) -> str | None:
        return next((self.problems[name] for name in names if name in self.problems), None)

    def by_owner(self, system: str) -> dict[str, list[re.Match[str]]]:
        """The entries, which all follow the system's naming scheme, by student."""
        owners = defaultdict(list)
        for match in filter(None, map(PATTERNS[system].fullmatch, sorted(self.paths))):
            owners[owner(system, match.string)].append(match)
        return owners


def students_in(listing: Listing) -> tuple[str, list[Student]]:
    """The system that made an export, and its students. Entries that a teacher added by hand are graded too."""
    by_name = schemes(list(listing.paths))
    main = recognize(by_name)
    if main == PLAIN and _repository_prefix(listing):
        return GITHUB, _github(listing)
    found = []
    for system in dict.fromkeys(by_name.values()):
        paths = {name: path for name, path in listing.paths.items() if by_name[name] == system}
        for student in READERS[system](replace(listing, paths=paths)):
            found.append(student if system == main else _as_guest(student, main))
    return main, found


def schemes(names: list[str]) -> dict[str, str]:
    """For each entry of an export, the system whose naming scheme it follows."""
    found = {
        name: next((system for system, pattern in PATTERNS.items() if pattern.fullmatch(name)), PLAIN)
        for name in names
    }
    canvas = [
        match for name in names if found[name] == CANVAS and (match := PATTERNS[CANVAS].fullmatch(name))
    ]
    # Names like ada_2026_10_lab.zip fit Canvas's scheme, but give many students the same id.
    if len({match["name"] for match in canvas}) >= 2 * len({match["id"] for match in canvas}):
        found.update({match.string: PLAIN for match in canvas})
    # Blackboard may translate the word "attempt". Then only the text file of the attempt shows that it is one.
    for match in filter(None, map(PATTERNS[BLACKBOARD].fullmatch, names)):
        has_receipt = f"{match.string[: match.end('time')]}.txt" in found
        if found[match.string] == BLACKBOARD and match["word"] != "attempt" and not has_receipt:
            found[match.string] = CANVAS if PATTERNS[CANVAS].fullmatch(match.string) else PLAIN
    if BRIGHTSPACE in found.values() and brightspace.INDEX in found:
        found[brightspace.INDEX] = BRIGHTSPACE
    if GRADESCOPE_METADATA in names:
        found.update({name: GRADESCOPE for name in names if name.startswith("submission_")})
    return found


def recognize(by_name: dict[str, str]) -> str:
    """The system that made an export, given the result of `schemes`."""
    counts = Counter(by_name.values())
    best = max((*PATTERNS, GRADESCOPE), key=lambda system: counts[system])
    return best if counts[best] and (best != CANVAS or counts[best] >= counts[PLAIN]) else PLAIN


def owner(system: str, name: str) -> str:
    """A text that is the same for all entries of one student."""
    match = PATTERNS[system].fullmatch(name) if system in PATTERNS else None
    if match is None:
        return DOWNLOADED_AGAIN.sub("", archives.SUFFIX.sub("", name)).strip() or name
    return match["id"] if system in (BLACKBOARD, BRIGHTSPACE) else f"{match['name']}_{match['id']}"


def _as_guest(student: Student, system: str) -> Student:
    """One system's ids would name somebody else in another system."""
    note = "the file name follows another naming scheme than the rest, so the gradebook has no id for this student"
    attempts = [attempt.unmatched(note) for attempt in student.attempts]
    return Student(student.key, student.name, {}, attempts, system if system in PATTERNS else PLAIN)


def _canvas(listing: Listing) -> list[Student]:
    found = []
    for matches in listing.by_owner(CANVAS).values():
        number = matches[0]["id"]
        matches.sort(key=lambda match: int(match["upload"] or 0))
        name = matches[-1]["name"] or number
        attempts = [_canvas_attempt(listing, each) for each in _canvas_attempts(matches)]
        if number.isdigit():
            key, ids = students.canvas_key(name, number), {"ID": number}
        else:
            key, ids = students.key_of(number), {}
        found.append(Student(key, name, ids, attempts, CANVAS))
    return found


def _canvas_attempts(matches: list[re.Match[str]]) -> list[list[re.Match[str]]]:
    """An export has only the last attempt, but teachers unpack several into one folder. Upload ids only grow."""
    attempts: list[list[re.Match[str]]] = []
    for match in matches:
        last = attempts[-1] if attempts and attempts[-1][0]["late"] == match["late"] else None
        name = match["file"] or ""
        kept = [each for each in last or [] if each["file"] not in (name, without_number(name))]
        is_whole = archives.SUFFIX.search(name) or without_number(name) in (name, *scripts.SCRIPTS)
        if last is None:
            attempts.append([match])
        elif len(kept) < len(last) and is_whole:
            attempts.append([*kept, match])
        else:
            last.append(match)
    return attempts


def _canvas_attempt(listing: Listing, matches: list[re.Match[str]]) -> Attempt:
    names = {listing.paths[match.string]: match["file"] or f"{match['text']}.html" for match in matches}
    return Attempt(
        scripts.listed(list(names.values())),
        list(names),
        is_marked_late=bool(matches[0]["late"]),
        names=names,
        is_numbered=True,
        problem=listing.problem([match.string for match in matches]),
    )


def _moodle(listing: Listing) -> list[Student]:
    found = []
    for matches in listing.by_owner(MOODLE).values():
        names = {}
        for match in matches:
            path = listing.paths[match.string]
            if match["file"] or not _is_plain_folder(path):
                names[path] = match["file"] or match["plugin"]
            else:
                names.update({os.path.join(path, name): name for name in _children(path)})
        label = scripts.listed(list(names.values()))
        problem = listing.problem([match.string for match in matches])
        name, number = matches[0]["name"], matches[0]["id"]
        key = students.key_with_id(name, number) if number else students.key_of(name)
        ids = {"Identifier": f"Participant {number}"} if number else {}
        found.append(
            Student(key, name, ids, [Attempt(label, list(names), names=names, problem=problem)], MOODLE)
        )
    return found


def _blackboard(listing: Listing) -> list[Student]:
    owners = listing.by_owner(BLACKBOARD)
    found = []
    for prefix, matches in owners.items():
        receipts = [_receipt(listing.paths[match.string]) for match in matches if not match["file"]]
        named = RECEIPT_NAME.fullmatch(receipts[-1].partition("\n")[0].strip()[:500]) if receipts else None
        # Entries begin with title_username, and both parts may have underscores.
        if named and prefix.endswith(f"_{named[2]}"):
            name, username = named[1] or named[2], named[2]
        else:
            name = username = prefix[len(_common_prefix(list(owners), "_")) :]
        originals = {stored: original for text in receipts for original, stored in RECEIPT_FILE.findall(text)}
        attempts = [
            _blackboard_attempt(listing, [match for match in matches if match["time"] == time], originals)
            for time in sorted({match["time"] for match in matches})
        ]
        found.append(Student(students.key_of(username), name, {"Username": username}, attempts, BLACKBOARD))
    return found


def _blackboard_attempt(listing: Listing, matches: list[re.Match[str]], originals: dict[str, str]) -> Attempt:
    files = [match for match in matches if match["file"]]
    names = {listing.paths[match.string]: originals.get(match.string, match["file"]) for match in files}
    problem = listing.problem([match.string for match in matches]) if files else "the attempt has no files"
    try:
        submitted_at = datetime.strptime(matches[0]["time"], "%Y-%m-%d-%H-%M-%S")
    except ValueError:
        submitted_at, problem = None, f"{matches[0]['time']} is not a valid time"
    return Attempt(f"attempt {matches[0]['time']}", list(names), submitted_at, names=names, problem=problem)


def _receipt(path: str) -> str:
    return archives.composed(plain(scripts.head(path))).replace("\r", "") if os.path.isfile(path) else ""


def _brightspace(listing: Listing) -> list[Student]:
    found = []
    for number, matches in listing.by_owner(BRIGHTSPACE).items():
        attempts = [
            _brightspace_attempt(listing, [match for match in matches if match["time"] == time])
            for time in dict.fromkeys(match["time"] for match in matches)
        ]
        _order_by_time(attempts)
        # A group's name is followed by that of the member who submitted.
        name = matches[0]["name"].partition(" - ")[0]
        found.append(Student(students.key_with_id(name, number), name, {}, attempts))
    return found


def _brightspace_attempt(listing: Listing, matches: list[re.Match[str]]) -> Attempt:
    names = {listing.paths[match.string]: match["file"] for match in matches if match["file"]}
    paths = [listing.paths[match.string] for match in matches]
    problem = listing.problem([match.string for match in matches])
    return Attempt(matches[0]["time"], paths, brightspace.time_of(matches[0]), names=names, problem=problem)


def _gradescope(listing: Listing) -> list[Student]:
    if GRADESCOPE_METADATA in listing.problems:
        raise UsageError(f"{GRADESCOPE_METADATA}: {listing.problems[GRADESCOPE_METADATA]}")
    metadata = gradescope_metadata.read(listing.paths[GRADESCOPE_METADATA])
    for name in sorted(listing.paths.keys() - metadata.keys() - {GRADESCOPE_METADATA}):
        listing.unassigned.append((name, f"{GRADESCOPE_METADATA} does not list it"))
    found: dict[str, Student] = {}
    for name, submission in metadata.items():
        if not submission.submitters:
            listing.unassigned.append((name, f"{GRADESCOPE_METADATA} names no student for it"))
        paths = [listing.paths[name]] if name in listing.paths else []
        problem = listing.problem([name]) if paths else f"{name} is missing from the export"
        group = [each.get("name", "") for each in submission.submitters]
        notes = [f"group submission of {', '.join(group)}"] if len(group) > 1 else []
        for each in submission.submitters:
            ids = {"SIS User ID": each.get("sid", ""), "Email address": each.get("email", "")}
            identity = ids["Email address"].lower() or ids["SIS User ID"] or each.get("name") or name
            shown = each.get("name") or identity
            student = found.setdefault(identity, Student(students.key_of(identity, shown), shown, ids))
            student.attempts.append(Attempt(name, paths, submission.created_at, notes=notes, problem=problem))
    for student in found.values():
        _order_by_time(student.attempts)
    # A student who has also submitted alone stays in the group of the last joint submission.
    joint = {name for name, submission in metadata.items() if len(submission.submitters) > 1}
    return [
        replace(student, group=next((it.label for it in reversed(student.attempts) if it.label in joint), ""))
        for student in found.values()
    ]


def _order_by_time(attempts: list[Attempt]) -> None:
    times = {attempt.submitted_at.timestamp() for attempt in attempts if attempt.submitted_at}
    if len(times) == len(attempts):
        attempts.sort(key=lambda attempt: attempt.submitted_at.timestamp() if attempt.submitted_at else 0)
    elif len(attempts) > 1:
        label = scripts.listed([attempt.label for attempt in attempts])
        attempts[:] = [
            Attempt(label, [], problem=f"the export does not say which attempt is the last: {label}")
        ]


def _plain(listing: Listing) -> list[Student]:
    owners = defaultdict(list)
    for name, path in sorted(listing.paths.items()):
        if name.startswith("."):
            listing.unassigned.append((name, "it is a hidden file or folder"))
        elif os.path.isdir(path) or archives.SUFFIX.search(name) or name in listing.problems:
            owners[owner(PLAIN, name)].append(name)
        else:
            listing.unassigned.append((name, "it is neither a folder nor an archive, and names no student"))
    return [
        Student(students.key_of(name), name, {"SIS Login ID": name}, _plain_attempts(listing, entries))
        for name, entries in owners.items()
    ]


def _plain_attempts(listing: Listing, names: list[str]) -> list[Attempt]:
    """One attempt, unless a student's folder holds nothing but attempt-1, attempt-2, ..."""
    paths, problem = [listing.paths[name] for name in names], listing.problem(names)
    if len(paths) == 1 and problem is None and _is_plain_folder(paths[0]):
        children = _children(paths[0])
        matches = {child: NUMBERED_ATTEMPT.fullmatch(archives.SUFFIX.sub("", child)) for child in children}
        numbered = {int(match[1]): child for child, match in matches.items() if match}
        if children and len(numbered) == len(children):
            return [Attempt(child, [os.path.join(paths[0], child)]) for _, child in sorted(numbered.items())]
    return [Attempt(scripts.listed(names), paths, problem=problem)]


def _github(listing: Listing) -> list[Student]:
    prefix = _repository_prefix(listing)
    paths = {name: path for name, path in listing.paths.items() if name != CLASSROOM_50_SCORES}
    found = []
    for student in _plain(replace(listing, paths=paths)):
        login = student.name.removeprefix(prefix)
        # The key keeps the prefix, which may have been inferred from the other students' repositories.
        found.append(replace(student, name=login, ids={"SIS Login ID": login}))
    return found


def _repository_prefix(listing: Listing) -> str:
    """What precedes the login in the names of GitHub Classroom's repositories, or "" for other folders."""
    titled = CLONES_FOLDER.fullmatch(listing.title)
    if titled and any(name.startswith(f"{titled[1]}-") for name in listing.paths):
        return f"{titled[1]}-"
    folders = [
        name for name, path in listing.paths.items() if os.path.isdir(path) and not name.startswith(".")
    ]
    return _common_prefix(folders, "-") if listing.repositories.issuperset(folders) else ""


def _common_prefix(names: list[str], separator: str) -> str:
    shared = os.path.commonprefix(names)  # noqa: RUF071 (these are not paths)
    return shared[: shared.rfind(separator) + 1]


def _is_plain_folder(path: str) -> bool:
    """Whether the entries of a folder can stand as uploaded files, which are followed if they are links."""
    try:
        return not any(os.path.islink(os.path.join(path, name)) for name in os.listdir(path))
    except OSError:
        return False


def _children(path: str) -> list[str]:
    return sorted(name for name in os.listdir(path) if not archives.is_junk([name]))


READERS: dict[str, Callable[[Listing], list[Student]]] = {
    CANVAS: _canvas,
    MOODLE: _moodle,
    BLACKBOARD: _blackboard,
    BRIGHTSPACE: _brightspace,
    GRADESCOPE: _gradescope,
    PLAIN: _plain,
}
