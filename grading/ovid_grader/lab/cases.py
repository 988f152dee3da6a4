"""Finds the tests: pairs `name.input` and `name.output` under a folder, with their points and visibility."""

from __future__ import annotations

import fnmatch
import json
import math
import os
import re
import unicodedata
from dataclasses import dataclass

from ovid_grader.lab import tables
from ovid_master.system.text import decode, described, look_alike, plain, printable

ENDINGS = (".input", ".output")
# Bytes that fit no character, as `plain` keeps them.
NO_UTF8 = re.compile("[\udc80-\udcff]")
POINTS_FILES = ("points.toml", "points.json")
# The beginning of the name of a test, or of its folder, that runs in real time by default.
REAL_TIME = "real-time"
VISIBILITIES = ("visible", "hidden", "after_due_date", "after_published")


class UsageError(Exception):
    """Something that the caller has to put right before anything can run; exit status 2."""


@dataclass
class Case:
    """One test."""

    name: str
    path: str  # of the input, without its ending
    script: str
    expected: str
    points: float = 1.0
    visibility: str = "visible"
    seed: int | None = None  # for a run in virtual time
    loss: str = "some"  # how much of the unsynced data a power loss takes; see judge/power_loss.py

    @property
    def is_hidden(self) -> bool:
        """Whether students must not learn this test's name, script or expected output."""
        return self.visibility != "visible"

    def score(self, is_correct: bool, credit: float, extra: float) -> float:
        """The points of a verdict. They can exceed the test's own, or be negative.

        `credit` is the score that the suite has given, as a part of its maximum, so it follows a change of `points`.
        If that maximum is 0, the score is `extra`, which counts unless the teacher gives the test points.
        """
        return self.points * (max(1.0, credit) if is_correct else credit) if self.points else extra

    @property
    def wants_real_time(self) -> bool:
        """Whether the test looks for a mistake that virtual time hides."""
        return any(part.startswith(REAL_TIME) for part in self.name.split("/"))


def find_cases(
    folder: str, lab_points: tuple[str, dict] | None = None, generated: list[Case] | None = None
) -> list[Case]:
    """All tests under `folder`, in the order of their names, with the points file beside them applied.

    `lab_points` are those of the lab itself, with the path of their file. `generated` tests come last.
    """
    if not os.path.isdir(folder):
        raise UsageError(f"{printable(folder)}: no such test folder (choose one with --tests)")
    endings: dict[str, set[str]] = {}
    for parent, folders, files in os.walk(folder):
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        for file in files:
            stem, ending = os.path.splitext(os.path.join(parent, file))
            if ending == ".txt" and not os.path.exists(stem):
                _check_hidden_ending(stem)
            if ending in ENDINGS:
                endings.setdefault(stem, set()).add(ending)
    halves = []
    for stem, found in sorted(endings.items()):
        for ending in ENDINGS:
            if ending not in found:
                other = stem + (".output" if ending == ".input" else ".input")
                halves.append(f"{other} has no {os.path.basename(stem)}{ending} beside it")
    if halves:
        text = "; ".join(halves) + " (a test needs both files; add the missing one or remove the other)"
        raise UsageError(printable(text))
    cases = []
    names: set[str] = set()
    for stem in sorted(endings):
        name = _name(_from_system(os.path.relpath(stem, folder)))
        while name in names:
            name += "'"  # Another file's name is written in the same way.
        names.add(name)
        cases.append(_read(stem, name))
    cases.sort(key=lambda case: case.name)
    cases += [case for case in generated or [] if case.name not in names]
    apply_points(cases, folder, lab_points)
    return cases


def _check_hidden_ending(path: str) -> None:
    """Windows hides endings and adds one of its own, so that a test would be left out without a word."""
    if os.path.splitext(path)[1] in ENDINGS or os.path.basename(path) in POINTS_FILES:
        path = printable(path)
        raise UsageError(f"{path}.txt: rename it to {os.path.basename(path)}, or the grader ignores it")


def _from_system(name: str) -> str:
    """A name as files and command lines give it: it is in UTF-8, whatever the locale says."""
    return decode(os.fsencode(name))


def _name(text: str) -> str:
    """A test's name as it is shown and typed: letters with accents are stored in two ways, and look the same."""
    return unicodedata.normalize("NFC", printable(text.replace(os.sep, "/")))


def _read(stem: str, name: str) -> Case:
    script, expected = (_text(stem + ending) for ending in ENDINGS)
    case = Case(name, stem, script, _answers(expected))
    if not expected.isascii():
        # Then an answer depends on how the two were saved, and a right server would be wrong.
        for ending, text in zip(ENDINGS, (script, expected)):
            check_encoding(stem + ending, text)
    _check_answerable(stem, case)
    return case


def _check_answerable(stem: str, case: Case) -> None:
    """A UsageError for a character that looks right in the answers, but which no server was ever sent."""
    sent = set(case.script)
    for number, line in enumerate(case.expected.split("\n"), 1):
        for character in sorted(set(line) - sent, key=line.index):
            if look_alike(character) or _is_written_otherwise(character, case.script):
                raise UsageError(
                    f"{printable(stem)}.output:{number}: contains {described(character)}, which "
                    f"{printable(os.path.basename(stem))}.input does not, so no correct server can pass"
                )


def _is_written_otherwise(character: str, text: str) -> bool:
    """Letters with accents are stored in two ways: whether `text` has this one, or this accent, in the other way."""
    return not character.isascii() and (
        unicodedata.normalize("NFD", character) in unicodedata.normalize("NFD", text)
    )


def _answers(text: str) -> str:
    """What servers have to answer, whatever an editor added at the ends of lines or took away.

    No message ends in a blank, so only the answer of an empty log does.
    """
    lines = (line.rstrip(" \t\r") for line in text.split("\n"))
    return "\n".join("messages " if line == "messages" else line for line in lines)


def _text(path: str) -> str:
    try:
        with open(path, "rb") as file:
            return plain(file.read())
    except OSError as error:
        raise UsageError(f"{printable(path)}: {error.strerror}") from error


def check_encoding(path: str, text: str) -> None:
    """A UsageError that names the first byte of a file which is no text in UTF-8."""
    found = NO_UTF8.search(text)
    if found:
        line = text.count("\n", 0, found.start()) + 1
        raise UsageError(f"{printable(path)}:{line}: contains {described(found[0])}; save the file as UTF-8")


def select(cases: list[Case], patterns: list[str]) -> list[Case]:
    """Those that one of the patterns names: a whole name selects just this test, else a glob or a part of names."""
    if not patterns:
        return cases
    chosen: set[str] = set()
    for pattern in (_name(_from_system(typed)) for typed in patterns):
        names = [case.name for case in cases if case.name == pattern or _matches(case.name, pattern)]
        if pattern in names:
            names = [pattern]
        if not names:
            raise UsageError(f"-k {pattern}: no test matches (--list shows all tests)")
        chosen.update(names)
    return [case for case in cases if case.name in chosen]


def _matches(name: str, pattern: str) -> bool:
    if any(character in pattern for character in "*?["):
        return fnmatch.fnmatchcase(name, pattern) or fnmatch.fnmatchcase(os.path.basename(name), pattern)
    return pattern in name


def points_file(cases: list[Case]) -> bytes | None:
    """A points.json that names these tests and no others; None if all have the default values."""
    entries = {
        "points": {case.name: case.points for case in cases if case.points != 1},
        "visibility": {case.name: case.visibility for case in cases if case.is_hidden},
    }
    used = {name: table for name, table in entries.items() if table}
    return (json.dumps(used, indent=4) + "\n").encode() if used else None


def apply_points(cases: list[Case], folder: str, lab_points: tuple[str, dict] | None) -> None:
    """Sets points and visibility from the lab's tables, or from a points file in the folder."""
    paths = [path for name in POINTS_FILES if os.path.exists(path := os.path.join(folder, name))]
    if lab_points is not None:
        paths.append(lab_points[0])
    if len(paths) > 1:
        raise UsageError(f"{paths[0]} and {paths[1]}: both define points; remove one")
    if not paths:
        return
    loaded = _load(paths[0]) if lab_points is None else lab_points[1]
    unknown = set(loaded) - {"points", "visibility"}
    if unknown:
        raise UsageError(f"{paths[0]}: unknown table {min(unknown)!r} (expected points or visibility)")
    points = _table(loaded, "points", paths[0])
    for name, value in points.items():
        is_number = isinstance(value, (int, float)) and not isinstance(value, bool)
        if not is_number or not math.isfinite(value) or value < 0:
            raise UsageError(f"{paths[0]}: points of {name!r} must be a number, zero or more, not {value!r}")
        for case in _named(cases, name, paths[0], "points", points):
            case.points = float(value)
    visibility = _table(loaded, "visibility", paths[0])
    for name, value in visibility.items():
        if value not in VISIBILITIES:
            raise UsageError(
                f"{paths[0]}: visibility of {name!r} must be one of {', '.join(VISIBILITIES)}, not {value!r}"
            )
        for case in _named(cases, name, paths[0], "visibility", visibility):
            case.visibility = value


def _load(path: str) -> dict:
    text = _text(path)
    check_encoding(path, text)
    try:
        loaded = tables.parse(text, is_toml=path.endswith(".toml"))
    except ValueError as error:
        raise UsageError(f"{path}: {error}") from error
    if not isinstance(loaded, dict):
        raise UsageError(f'{path}: expected {{"points": {{"name": number}}}}')
    return loaded


def _table(loaded: dict, name: str, path: str) -> dict:
    table = loaded.get(name, {})
    if not isinstance(table, dict):
        raise UsageError(f"{path}: {name} must be a table from names to values")
    return {_name(key): value for key, value in table.items()}


def _named(cases: list[Case], name: str, path: str, label: str, table: dict) -> list[Case]:
    """The tests that an entry means. A whole name has the last word over globs, a later glob over an earlier one."""
    whole = [case for case in cases if case.name == name]
    found = whole or [case for case in cases if fnmatch.fnmatchcase(case.name, name)]
    # How many tests are generated depends on the call.
    if not found and not name.startswith("generated/"):
        raise UsageError(f"{path}: {label} of {name!r}: no test has that name")
    return whole or [case for case in found if case.name not in table]
