"""The settings of a class: `settings.txt` in its results folder, which has one option per line.

A command's own options are added to the file's, and then recorded in it. A line is written as in a shell, so the
manual of the options describes the file too. Paths in it are relative to the folder. Lines that a command does not
change stay as the teacher wrote them, with their comments.
"""

from __future__ import annotations

import argparse
import os
import re
import shlex
from collections import Counter
from dataclasses import dataclass, field, replace
from datetime import timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

from ovid_grader.commands import class_options
from ovid_grader.course.late_policy import duration_text
from ovid_grader.lab.cases import NO_UTF8, UsageError
from ovid_master import CHECKOUT
from ovid_master.system.text import described, encode, look_alike, plain

if TYPE_CHECKING:
    from ovid_grader.course.transaction import Transaction

FILE = "settings.txt"
HEADER = """\
# The settings of this class, one option of `ovid grade` per line. Paths are relative to this folder.
# Every command on this folder uses them, and records its own options here. You can edit this file.
"""
PATHS = {"export", "roster", "groups", "extension_file", "marks", "previous", "tests", "show", "hide"}
# Of these, each student has one value.
PER_STUDENT = {"extension", "adjust"}
RIVALS = {"real_time": "virtual_time", "virtual_time": "real_time"}
WORD = r"""(?:'[^']*'|"(?:\\.|[^"\\])*"|\\.|[^\s'"\\])+"""
LINE = re.compile(rf"\s*(?:(-[\w-]+)(?:(?:=|\s+(?!#))({WORD}))?)?(\s*#.*|\s*\\?\s*)")


@dataclass(frozen=True)
class Setting:
    """One option with one value."""

    name: str  # its destination in the parsed options
    flag: str
    value: str | None  # as the file has it
    place: str = field(default="", compare=False)  # in the file; empty if it is from the command line

    def origin(self) -> str:
        """For messages."""
        return f"{self.place}: {self.flag}" if self.place else self.flag

    def line(self) -> str:
        """For the file."""
        if self.value is None:
            return self.flag
        return f"{self.flag}{'=' if self.value.startswith('-') else ' '}{shlex.quote(self.value)}"


class Settings:
    """The settings of one command: those of the file, with those of its command line."""

    def __init__(self, parser: argparse.ArgumentParser, typed: dict[str, Any]) -> None:
        """`typed` are the options on the command line, by their destinations."""
        self._actions = {flag: action for action in parser._actions for flag in action.option_strings}
        out = typed.get("out")
        self._folder = os.path.realpath(out or ".")
        self.path = os.path.join(out, FILE) if out else ""
        self.text_before = _read(self.path) if out else None
        self._lines = self._parse(self.path, self.text_before or "")
        self.stored = [setting for _, setting in self._lines if setting]
        self.typed = self._given(typed)
        if not self.exists and "merge" in typed:
            self.stored = self._of_shards(typed["merge"])
        self.unset = [self._unset(text) for text in typed.get("unset", [])]
        self.current = self._before_command(out, typed["undo"]) if out and "undo" in typed else self._merged()

    @property
    def exists(self) -> bool:
        """Whether the folder had settings before this command."""
        return self.text_before is not None

    def words(self) -> list[str]:
        """The current settings as a command line for the current folder."""
        return [
            each.flag if each.value is None else f"{each.flag}={self._resolved(each, each.value)}"
            for each in self.current
        ]

    def describe(self) -> str:
        """What the command takes from the file."""
        taken = [each for each in self.current if each.place]
        words = [each.line() for each in taken if each.name not in PER_STUDENT | PATHS]
        others = Counter(each.flag for each in taken if each.name in PER_STUDENT)
        words += [
            f"{each.flag} {self._resolved(each, each.value or '')}" for each in taken if each.name in PATHS
        ]
        words += [f"({count} of {flag})" for flag, count in others.items()]
        return f"settings from {self.stored[0].place.rpartition(':')[0]}: {' '.join(words) or 'none'}"

    def check_paths(self) -> None:
        """Raises UsageError for a stored path that leads nowhere, as after the folder was moved."""
        for each in (each for each in self.current if each.place and _is_path(each, each.value or "")):
            if not os.path.exists(path := self._resolved(each, each.value or "")):
                raise UsageError(
                    f"{each.origin()} {each.value}: {os.path.abspath(path)} does not exist; "
                    f"pass the right path with {each.flag}"
                )

    def are_those_of(self, text: str) -> bool:
        """Whether the text of a file gives the current settings."""
        return {setting for _, setting in self._parse(self.path, text) if setting} == set(self.current)

    def named(self, name: str) -> list[Setting]:
        """The current values of an option, oldest first."""
        return [each for each in self.current if each.name == name]

    def put(self, name: str, settings: list[Setting]) -> None:
        """Replaces the values of an option."""
        self.current = [each for each in self.current if each.name != name] + settings

    def revert(self, names: set[str]) -> None:
        """Keeps what the command line says of these options out of the file."""
        for name in names:
            self.put(name, [each for each in self.stored if each.name == name])

    def changes(self) -> list[str]:
        """How the current settings differ from the stored ones."""
        removed = [f"- {each.line()}" for each in self.stored if each not in self.current]
        return removed + [f"+ {each.line()}" for each in self.current if each not in self.stored]

    def save(self, files: Transaction) -> None:
        """Writes the current settings into the folder."""
        if self.exists and not self.changes():
            return
        # An editor does not wait for the folder's lock. Shards that share the folder all write the same text.
        if _read(self.path) not in (self.text_before, self.text()):
            raise UsageError(f"{self.path} has changed since this command began; run the command again")
        files.write(self.path, encode(self.text()))

    def text(self) -> str:
        """The file with the current settings."""
        new = [each for each in self.current if each not in (setting for _, setting in self._lines)]
        lines = [] if self.exists else HEADER.splitlines()
        for line, old in self._lines:
            if old is None or old in self.current:
                lines.append(line)
            elif successor := next((each for each in new if _slot(each) == _slot(old)), None):
                new.remove(successor)
                comment = LINE.fullmatch(line)
                lines.append(successor.line() + (comment[3] if comment and "#" in comment[3] else ""))
        return "".join(f"{line}\n" for line in [*lines, *(each.line() for each in new)])

    def _before_command(self, out: str, number: int) -> list[Setting]:
        """The settings that `--undo` returns to."""
        from ovid_grader.course.class_history import History
        from ovid_grader.course.class_ledger import Ledger

        history = History(out, Ledger(out).commands())
        number = history.undone(number).number
        text = history.settings_before(number) or self.text_before or ""
        return [each for _, each in self._parse(f"{self.path} before command {number}", text) if each]

    def _parse(self, path: str, text: str) -> list[tuple[str, Setting | None]]:
        lines: list[tuple[str, Setting | None]] = []
        seen: dict[str, str] = {}
        for number, line in enumerate(text.rstrip().split("\n") if text.strip() else [], 1):
            setting = self._setting(line := line.rstrip("\r"), f"{path}:{number}")
            if setting and not self._is_list(setting):
                rival = seen.get(setting.name) or seen.get(RIVALS.get(setting.name, ""))
                if rival:
                    raise UsageError(
                        f"{setting.origin()} contradicts or repeats {rival}; remove one of the lines"
                    )
                seen[setting.name] = setting.place
            lines.append((line, setting))
        return lines

    def _setting(self, line: str, place: str) -> Setting | None:
        found = LINE.fullmatch(line)
        # Word processors turn hyphens into dashes, and quotes into curly ones.
        odd = look_alike(line if found is None else (found[2] or "")[:1])
        if odd:
            raise UsageError(f"{place}: the line has {described(odd)} instead of a plain ASCII character")
        if found is None:
            raise UsageError(
                f"{place}: expected one option, such as --deadline 2027-03-01T17:00; put a value with spaces in quotes"
            )
        flag, word = found[1], found[2]
        if flag is None:
            return None
        action = self._actions.get(flag)
        if action is None:
            raise UsageError(f"{place}: {flag} is no option of this version of ovid; --help lists them")
        if action.dest in class_options.PER_COMMAND:
            raise UsageError(f"{place}: {flag} is no setting of a class; give it on the command line")
        if (word is None) != (action.nargs == 0):
            raise UsageError(f"{place}: {flag} {'needs a' if word is None else 'takes no'} value")
        setting = Setting(action.dest, flag, None, place)
        if word is None:
            return setting
        _check_encoding(setting, word)
        return replace(setting, value=_checked(action, shlex.split(word)[0], setting))

    def _given(self, typed: dict[str, Any]) -> list[Setting]:
        settings = []
        for flag, action in self._actions.items():
            value = typed.get(action.dest)
            if value is None or action.dest in class_options.PER_COMMAND:
                continue
            for each in value if isinstance(value, list) else [value]:
                setting = Setting(action.dest, flag, None)
                if each is not True:
                    if "\n" in (text := _text(each)) or "\r" in text:
                        raise UsageError(f"{flag}: a setting of a class cannot have a line break")
                    _check_encoding(setting, text)
                    setting = replace(setting, value=self._relative(setting, text))
                settings.append(setting)
        return sorted(settings, key=lambda each: each.name not in ("lab", "export"))

    def _of_shards(self, folders: list[str]) -> list[Setting]:
        """The settings for a merge into a new folder. The records show whether the shards' other options agree."""
        shards, typed = [], {each.name for each in self.typed}
        for folder in folders:
            path = os.path.join(folder, FILE)
            if (text := _read(path)) is not None:
                shards.append([self._moved(each, folder) for _, each in self._parse(path, text) if each])
        compared = (
            (class_options.NAMES | {"lab", "tests", "seeds", "pattern"}) - typed - {"accept_no_isolation"}
        )
        for shard in shards[1:]:
            for each in (*shard, *shards[0]):
                if each.name in compared and (each in shard) != (each in shards[0]):
                    raise UsageError(
                        f"--merge: the shards' settings differ, as in {each.place}: {each.line()}; "
                        f"give the right {each.flag} with this command"
                    )
        return shards[0] if shards else []

    def _unset(self, text: str) -> Setting:
        word, has_value, value = text.partition("=")
        word = word.lstrip("-")
        flag = f"-{word}" if len(word) == 1 else f"--{word}"
        action = self._actions.get(flag)
        if action is None or action.dest in class_options.PER_COMMAND | {"lab", "export"}:
            raise UsageError(
                f"--unset {text}: expected an optional setting, such as deadline or extension=NAME"
            )
        setting = Setting(action.dest, flag, None)
        if has_value:
            setting = replace(setting, value=self._relative(setting, value))
        if has_value and action.dest not in PER_STUDENT and setting not in self.stored:
            raise UsageError(f"--unset {text}: {self.path or 'the class'} has no such setting")
        return setting

    def _merged(self) -> list[Setting]:
        whole = {each.name for each in self.unset if each.value is None}
        typed = {each.name for each in self.typed}
        for name, needed in class_options.NEEDS.items():  # Each comes after the one that it needs.
            if needed in whole - typed:
                whole.add(name)
        whole |= {RIVALS[name] for name in typed & RIVALS.keys()}
        current = [each for each in self.stored if each.name not in whole and each not in self.unset]
        # A class without -k has all tests already.
        has_all_tests = self.exists and "pattern" not in whole | {each.name for each in self.stored}
        for each in self.typed:
            if each in current or (each.name == "pattern" and has_all_tests):
                continue
            current = [old for old in current if self._is_list(each) or old.name != each.name] + [each]
        return current

    def _is_list(self, setting: Setting) -> bool:
        return isinstance(self._actions[setting.flag].default, list)

    def _relative(self, setting: Setting, value: str) -> str:
        """A typed value as the file has it. With relative paths, the course's folder can be moved."""
        if not _is_path(setting, value) or os.path.isabs(value):
            return value
        # A link keeps its name, since it may lead to another export later.
        parent, name = os.path.split(value.rstrip(os.sep))
        path = os.path.relpath(os.path.join(os.path.realpath(parent), name), self._folder)
        return path if _is_path(setting, path) else os.path.join(os.curdir, path)

    def _resolved(self, setting: Setting, value: str) -> str:
        if not _is_path(setting, value):
            return value
        path = os.path.normpath(os.path.join(self._folder, os.path.expanduser(value)))
        # The records compare the first two, which must not depend on the current folder.
        if setting.name in ("show", "hide") or os.path.isabs(value):
            return path
        path = os.path.relpath(path)
        return path if _is_path(setting, path) else os.path.join(os.curdir, path)

    def _moved(self, setting: Setting, folder: str) -> Setting:
        """A setting of another folder as this one has it."""
        if setting.value is None or not _is_path(setting, setting.value) or os.path.isabs(setting.value):
            return setting
        path = os.path.normpath(os.path.join(os.path.realpath(folder), setting.value))
        return replace(setting, value=self._relative(setting, os.path.join(os.curdir, os.path.relpath(path))))


def previous_folders(parser: argparse.ArgumentParser, settings: Settings) -> list[str]:
    """The results folders of the term's earlier assignments. Each names the one before it."""
    folders = [os.path.dirname(settings.path) or os.devnull]
    while previous := settings.named("previous"):
        folder = settings._resolved(previous[0], previous[0].value or "")
        if os.path.realpath(folder) in map(os.path.realpath, folders):
            raise UsageError(f"{previous[0].origin()} {previous[0].value}: the assignments form a circle")
        folders.append(folder)
        settings = Settings(parser, {"out": folder})
    return folders[1:]


def _check_encoding(setting: Setting, value: str) -> None:
    """A file's name may have any bytes, but a student's name or a reason would be misread."""
    if setting.name not in {*PATHS, "lab"} and (found := NO_UTF8.search(value)):
        remedy = "save the file as UTF-8" if setting.place else "set the terminal to UTF-8"
        raise UsageError(f"{setting.origin()} contains {described(found[0])}; {remedy}")


def _read(path: str) -> str | None:
    try:
        return plain(Path(path).read_bytes())
    except (FileNotFoundError, NotADirectoryError):
        return None
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror}") from error


def _checked(action: argparse.Action, text: str, setting: Setting) -> str:
    """The value in its usual spelling, so that `10%` equals `10`."""
    try:
        value = action.type(text) if callable(action.type) else text
    except (ValueError, argparse.ArgumentTypeError) as error:
        cause = "expected a number" if isinstance(error, ValueError) else error
        raise UsageError(f"{setting.origin()} {text}: {cause}") from error
    if action.choices and value not in action.choices:
        raise UsageError(f"{setting.origin()} {text}: expected one of {', '.join(action.choices)}")
    return _text(value)


def _text(value: object) -> str:
    if isinstance(value, timedelta):
        return duration_text(value).replace(" ", "")
    return f"{value:.15g}" if isinstance(value, float) else str(value)


def _is_path(setting: Setting, value: str) -> bool:
    if setting.name != "lab":
        return setting.name in PATHS
    # `glomers-2` names a part of an included lab.
    names = filter(None, (value, value.rpartition("-")[0]))
    return os.sep in value or value[:1] == "." or not any(Path(CHECKOUT, "labs", it).is_dir() for it in names)


def _slot(setting: Setting) -> tuple[str, str]:
    """What a new value must share with an old one to take its line."""
    return setting.name, (setting.value or "").partition("=")[0] if setting.name in PER_STUDENT else ""
