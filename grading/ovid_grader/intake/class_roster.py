"""Joins the students of an export with a roster, which adds names, ids, groups and those who submitted nothing.

A submission goes to a row only if no other row fits it equally well. Otherwise it keeps a row of its own and a note.
"""

from __future__ import annotations

import re
from collections import Counter, defaultdict
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime

from ovid_grader.intake import moodle_worksheet, students, written_times
from ovid_grader.intake.moodle_worksheet import SUBMITTED_AT
from ovid_grader.intake.roster_file import (
    EMAIL_COLUMNS,
    ID_COLUMNS,
    LOGIN_COLUMNS,
    NUMBER_COLUMNS,
    Entry,
    Roster,
)
from ovid_grader.intake.students import BLACKBOARD, CANVAS, MOODLE, Attempt, Student
from ovid_grader.lab.cases import UsageError

# The cells that identify a student in each system.
KEPT = {
    CANVAS: ("ID", "SIS User ID", "SIS Login ID", "Section"),
    MOODLE: ("Identifier", "Email address"),
    BLACKBOARD: ("Username", "Student ID"),
}
CANVAS_TEST_STUDENT = ["student", "test"]
# A roster's column `group` may also hold tutorial sections, whose members all hand in their own work.
GROUP_UPLOADS_MAX = 5


def apply(roster: Roster, submitters: list[Student], system: str) -> list[Student]:
    """The whole class, given the students who appear in an export of `system`."""
    if system in KEPT and roster.system != system:
        raise UsageError(
            f"{roster.path}: the export is from {system}, so the roster must be from {system} too, "
            "with the columns that it had when you downloaded it"
        )
    entries = _without_repeats(roster.entries)
    claims = _claims(entries, submitters, system, roster.is_translated)
    owners = {index: found[0] for index, found in claims.items() if len(found) == 1}
    if not claims:
        hint = " For a group assignment, download it in English." if roster.is_translated else ""
        raise UsageError(
            f"{roster.path}: none of its students is in the export; is it from another course or assignment?{hint}"
        )
    joined, groups = [], _group_names(entries, owners)
    for index, entry in enumerate(entries):
        is_test_student = (
            roster.system == CANVAS and sorted(students.words(entry.name())) == CANVAS_TEST_STUDENT
        )
        if index in claims or not is_test_student:
            student = _student(roster, entry, owners.get(index), claims.get(index, []), system)
            joined.append(replace(student, group=groups[index]))
    matched = {student.key for student in owners.values()}
    may_have_groups = roster.is_translated or any(entry.group or "group" in entry.cells for entry in entries)
    for student in submitters:
        if student.key not in matched:
            note = "this submission matches no single student of the roster"
            attempts = [attempt.unmatched(note) for attempt in student.attempts]
            # Moodle would read a group's number as the number of some participant.
            ids = {} if may_have_groups else student.ids
            joined.append(Student(student.key, student.name, ids, attempts, roster.system))
    return joined


def _group_names(entries: list[Entry], owners: dict[int, Student]) -> list[str]:
    """For each entry, the group that --groups, the export or the roster gives it, in one spelling."""
    listed = [students.group_in(entry.get("group", "group name")) for entry in entries]
    uploads = {(listed[index].casefold(), owner.key) for index, owner in owners.items()}
    counts = Counter(group for group, _ in uploads if group)
    has_sections = max(counts.values(), default=0) > GROUP_UPLOADS_MAX
    sharers = Counter(owner.key for owner in owners.values())
    spellings: dict[str, str] = {}
    names = []
    for index, entry in enumerate(entries):
        owner = owners.get(index, Student("", ""))
        # Classroom 50 names no groups, but lists one repository for all members.
        shared = owner.name if sharers[owner.key] > 1 else ""
        name = entry.group or owner.group or ("" if has_sections else listed[index]) or shared
        # --groups has checked that its spellings are those of one group.
        identity = students.squeezed(name) if entry.group else name.casefold()
        names.append(spellings.setdefault(identity, name))
    return names


def _without_repeats(entries: list[Entry]) -> list[Entry]:
    """Classroom 50 lists a student once for each submission. The last submission counts."""
    found: dict[tuple[str, ...], Entry] = {}
    for entry in sorted(entries, key=lambda entry: entry.get("datetime")):
        identity = (entry.name(), entry.get("id", "identifier"), *_ids(entry).values())
        earlier = found[identity].lines if identity in found else ()
        found[identity] = replace(entry, lines=earlier + entry.lines)
    return list(found.values())


def _claims(
    entries: list[Entry], submitters: list[Student], system: str, is_translated: bool
) -> dict[int, list[Student]]:
    """For the index of each entry, the submitters that are this student or this student's group."""
    groups = _index(entries, _groups)
    if system in KEPT:
        tiers = [_index(entries, lambda entry: {_system_id(entry, system).casefold()})]
    else:
        tiers = [
            _index(entries, texts) for texts in (_exact_ids, _mailboxes, lambda entry: {_name(entry.name())})
        ]
    named = _index(entries, lambda entry: {students.squeezed(entry.group)})
    claims, shared = defaultdict(list), defaultdict(list)
    for student in submitters:
        texts = {value.casefold() for value in student.ids.values()} | {_name(student.name)}
        fitting = ({index for text in texts for index in tier.get(text, [])} for tier in tiers)
        found = next(filter(None, fitting), set())
        members = groups.get(students.slug(student.name), []) or groups.get(student.attempts[-1].label, [])
        if system == MOODLE:
            # A group's folder ends in the group's number, which may also be some participant's.
            is_strict = bool(groups or named or is_translated)
            found = {index for index in found if _is_named(entries[index], student.name, is_strict)}
        team = named.get(students.squeezed(student.name), [])
        for index in members or (found if len(found) == 1 else []):
            claims[index].append(student)
            team = team or named.get(students.squeezed(entries[index].group), [])
        for index in team:
            shared[index].append(student)
    # In a group that the teacher has named, a member's own upload counts, or else a partner's.
    return {**shared, **claims}


def _index(entries: list[Entry], texts: Callable[[Entry], set[str]]) -> dict[str, list[int]]:
    found = defaultdict(list)
    for index, entry in enumerate(entries):
        for text in filter(None, texts(entry)):
            found[text].append(index)
    return found


def _system_id(entry: Entry, system: str) -> str:
    """The student's id as the export gives it. Moodle's worksheet translates the word before the number."""
    value = entry.get(ID_COLUMNS[system])
    return re.sub(r"^\D+", "Participant ", value) if system == MOODLE else value


def _exact_ids(entry: Entry) -> set[str]:
    columns = (*LOGIN_COLUMNS, *NUMBER_COLUMNS, *EMAIL_COLUMNS)
    return {entry.get(column).casefold() for column in columns}


def _mailboxes(entry: Entry) -> set[str]:
    return {text.partition("@")[0] for text in _exact_ids(entry)}


def _name(name: str) -> str:
    """The same for "Example, Ada" and "ada_example"."""
    return " ".join(sorted(students.words(name)))


def _is_named(entry: Entry, name: str, is_strict: bool) -> bool:
    """Whether `name` has all words of the entry's name, or one of them unless `is_strict`."""
    # Moodle drops the slashes in a name. With anonymous marking, the name is its word for a participant.
    own = entry.name() or entry.get("identifier").rstrip("0123456789")
    found = [word in students.words(name) for word in students.words(own.replace("/", ""))]
    return all(found) if is_strict else any(found) or not entry.name()


def _groups(entry: Entry) -> set[str]:
    """The names under which the export may hold the work of this student's group."""
    group = entry.get("group", "group name")
    repository = re.match(r"https://[^/]+/[^/]+/([^/]+)/", entry.get("review url"))
    return {students.slug(group) if group else "", repository[1] if repository else ""}


def _ids(entry: Entry) -> dict[str, str]:
    # GitHub Classroom's identifier is whatever the teacher imported: an address, a number or a name.
    identifier = entry.get("roster identifier", "identifier") if "github username" in entry.cells else ""
    return {
        "SIS User ID": entry.get(*NUMBER_COLUMNS) or (identifier if identifier.isdigit() else ""),
        "SIS Login ID": entry.get(*LOGIN_COLUMNS),
        "Email address": entry.get(*EMAIL_COLUMNS) or (identifier if "@" in identifier else ""),
    }


def _student(
    roster: Roster, entry: Entry, owner: Student | None, claims: list[Student], system: str
) -> Student:
    if roster.system not in KEPT:
        ids = _ids(entry)
    else:
        ids = {header: entry.get(header.casefold()) for header in KEPT[roster.system]}
        if roster.system == MOODLE:
            ids["Identifier"] = _system_id(entry, MOODLE)
    name = entry.name() or entry.get(
        "roster identifier", "identifier", *LOGIN_COLUMNS, *EMAIL_COLUMNS, *NUMBER_COLUMNS
    )
    attempts = list(owner.attempts) if owner else []
    if len(claims) > 1:
        warning = f"the matching submissions are {', '.join(each.name for each in claims)}"
        attempts = [
            Attempt("ambiguous", [], problem="several submissions match this student", warnings=[warning])
        ]
    elif attempts and (roster.system == system or roster.system not in KEPT):
        attempts[-1] = _with_time(attempts[-1], entry)
    elif roster.system == system and entry.get("status").casefold().startswith("submitted"):
        attempts = [Attempt("missing", [], problem="the roster lists a submission, but the export has none")]
    is_group = (
        owner is not None
        and bool((_groups(entry) | {entry.group}) - {""})
        and not ({value.casefold() for value in owner.ids.values()} & _exact_ids(entry))
    )
    if entry.group and attempts:
        attempts[-1] = replace(
            attempts[-1], notes=[*attempts[-1].notes, f"submitted for the group {entry.group}"]
        )
    key = owner.key if owner and not is_group else _key(roster.system, name, ids)
    extension, warning = moodle_worksheet.extension(entry.cells) if roster.system == MOODLE else (None, "")
    if attempts and warning:
        attempts[-1] = attempts[-1].with_warning(warning)
    return Student(key, name, ids, attempts, roster.system, entry.lines, extension)


def _key(system: str, name: str, ids: dict[str, str]) -> str:
    """The key that the export gives this student, or would give."""
    if system == CANVAS:
        return students.canvas_key(name, ids["ID"])
    if system == MOODLE:
        word, number = ids["Identifier"].split()
        return students.key_with_id(word if name.startswith(word) else name, number)
    if login := ids.get("Username") or ids.get("SIS Login ID"):
        return students.key_of(login)
    return students.key_of(ids["Email address"].lower() or ids["SIS User ID"] or name, name)


def _with_time(attempt: Attempt, entry: Entry) -> Attempt:
    """With the time and the status that Moodle's worksheet or Classroom 50's scores.csv records."""
    status = entry.get("status") if SUBMITTED_AT in entry.cells else ""
    text = entry.get(SUBMITTED_AT, "datetime").strip("-")
    time = attempt.submitted_at or _time(text)
    warnings = [*attempt.warnings]
    if text and time is None:
        warnings.append(f"the roster's submission time {text!r} is in an unknown format")
    if re.search("draft|reopened", status.casefold()):
        warnings.append(f"status in Moodle: {status}")
    if entry.get("grade can be changed").casefold() == "no":
        warnings.append("the grade is locked in Moodle, so the import will skip it")
    is_late = attempt.is_marked_late or entry.get("late") == "true" or bool(re.search(r"\blate\b", status))
    return replace(attempt, submitted_at=time, is_marked_late=is_late, warnings=warnings)


def _time(text: str) -> datetime | None:
    for layout in ("%Y-%m-%dT%H:%M:%S%z", "%Y-%m-%dT%H:%M:%S.%f%z"):
        try:
            return datetime.strptime(text, layout)
        except ValueError:
            continue
    return written_times.time_in(text)
