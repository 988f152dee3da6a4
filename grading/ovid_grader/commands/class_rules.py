"""Applies the settings that name students to an export, such as extensions and marks. Also the class's time zone."""

from __future__ import annotations

import argparse
import os
import re
import shlex
import time
import zoneinfo
from collections import defaultdict
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from datetime import datetime, timedelta
from typing import TypeVar

from ovid_grader.commands.class_settings import Setting, Settings
from ovid_grader.course import adjustments, deadlines, late_days, late_policy
from ovid_grader.course.adjustments import Adjustment
from ovid_grader.course.class_entries import Entry, Terms, warn_of_unequal_partners, with_rivals
from ovid_grader.course.class_ledger import Standing
from ovid_grader.course.student_names import find_student, matching, named, stable_name
from ovid_grader.intake.class_export import Export
from ovid_grader.intake.students import Student
from ovid_grader.judge.checks import DECISIONS
from ovid_grader.lab.cases import UsageError

Value = TypeVar("Value")
POSIX_ZONE = re.compile(r"(?:[A-Za-z]{3,}|<[\w+-]+>)[+-]?\d.*")


def enter_time_zone(settings: Settings, note: Callable[[str], None]) -> None:
    """Gives this process the class's zone. The first deadline records it, so that no machine moves the deadline."""
    local = os.environ.get("TZ", "").removeprefix(":")
    zone = next(iter(settings.named("time_zone")), None)
    if zone is None and settings.named("deadline"):
        name = (local or os.path.realpath("/etc/localtime")).rpartition("zoneinfo/")[2]
        if os.path.isabs(name):  # The file is a copy.
            name = _as_offset()
        settings.put("time_zone", [zone := Setting("time_zone", "--time-zone", name)])
    if zone is None or zone.value is None:
        return
    if zone.value != "UTC" and not POSIX_ZONE.fullmatch(zone.value):
        try:
            zoneinfo.ZoneInfo(zone.value)
        except (KeyError, ValueError, OSError) as error:
            raise UsageError(
                f"{zone.origin()} {zone.value}: this machine knows no such zone; "
                "expected a name such as America/New_York, from the package tzdata"
            ) from error
    if zone.place and local not in ("", zone.value):
        note(f"the class's times are in {zone.value}, and not in TZ={local}; --time-zone changes that")
    os.environ["TZ"] = zone.value
    time.tzset()


@dataclass
class Rules:
    """The settings of a class for the students of its export."""

    options: argparse.Namespace
    settings: Settings
    export: Export
    earlier: dict[str, Standing]  # in the gradebook of ovid 0.6.0, until the class has settings
    # The settings that apply to nobody, each with its remedy.
    unassigned: list[tuple[str, str]] = field(default_factory=list)
    named_keys: set[str] = field(default_factory=set)  # the students for whom this command has something
    warnings: dict[str, list[str]] = field(default_factory=lambda: defaultdict(list))  # by the student's key

    def terms(self, previous: list[str], note: Callable[[str], None]) -> Terms:
        """The deadlines and the policy. `previous` are the folders of the term's earlier assignments."""
        options = self.options
        policy = late_policy.Policy(
            options.grace or timedelta(),
            options.late_penalty or late_policy.Penalty(),
            100.0 if options.late_penalty_max is None else options.late_penalty_max,
            options.late_limit,
            options.attempt == late_policy.BEST,
        )
        spent, strangers = late_days.spent_in(previous, self.export.students)
        for line in strangers:
            note(f"warning: {line}")
        return Terms(
            self._deadlines(),
            policy,
            late_days.LateDays(options.late_days or 0, options.late_days_max, spent),
        )

    def _deadlines(self) -> deadlines.Deadlines:
        options, students = self.options, self.export.students
        if options.deadline is None:
            return deadlines.Deadlines()
        default = deadlines.parse(options.deadline, self.settings.named("deadline")[0].origin())
        if not any(attempt.submitted_at for student in students for attempt in student.attempts):
            raise UsageError(
                f"--deadline: this export ({self.export.system}) has no submission times that ovid can read; "
                "apply the late penalty in the course's gradebook instead"
            )
        rules = deadlines.Deadlines(default)
        extensions = {
            student.key: student.extension
            for student in students
            if student.extension and rules.extension_by(student.extension) > timedelta()
        }

        def parse(setting: Setting, text: str) -> tuple[str, str, datetime]:
            name, due, until = _parse_extension(setting, text)
            if not setting.place and rules.extension_by(until) < timedelta():
                raise UsageError(
                    f"{setting.flag} {text}: this is before the class's deadline, {options.deadline}"
                )
            return name, due, until

        # One that equals the deadline takes a student out of the group's.
        for key, until in (
            *self._listed_extensions().items(),
            *self._per_student("extension", parse).items(),
        ):
            if rules.extension_by(until) >= timedelta():
                extensions[key] = until
            else:
                self.warnings[key].append(
                    f"the extension to {until:%Y-%m-%d %H:%M} has no effect, because the class's deadline is later"
                )
        return replace(rules, extensions=self._for_groups(extensions))

    def adjust(self, entries: list[Entry], maximum: float) -> None:
        """Gives the entries their adjustments. `maximum` is the gradebook's."""
        reasons = self._reasons()

        def parse(setting: Setting, text: str) -> tuple[str, str, Adjustment]:
            reason = None if setting.place else reasons.get(text)
            name, adjustment = adjustments.parse(text, setting.origin(), maximum, reason)
            return name, adjustment.setting(), adjustment

        found = self._per_student("adjust", parse)
        for entry in with_rivals(entries):
            entry.adjustment = found.get(entry.student.key)
        warn_of_unequal_partners(
            entries, "adjustments", lambda entry: entry.adjustment and replace(entry.adjustment, reason="")
        )

    def _reasons(self) -> dict[str, str]:
        """The reason for each typed adjustment. One reason is for all, and several go with them in their order."""
        typed = [each.value or "" for each in self.settings.typed if each.name == "adjust"]
        lacking, reasons = [text for text in typed if not adjustments.has_reason(text)], self.options.reason
        if len(reasons) == 1 and lacking:
            return dict.fromkeys(lacking, reasons[0])
        if reasons and len(reasons) != len(lacking):
            raise UsageError(
                f"{len(lacking)} of --adjust need a reason, but there are {len(reasons)} of --reason; "
                "give one for all, or one after each"
            )
        return dict(zip(lacking, reasons))

    def decisions(self) -> dict[str | None, str]:
        """The verdicts of `--unsearched` by the students' keys, and under None that for everyone else."""
        parts = (text.rpartition("=") for text in self.options.unsearched)
        decisions = {
            find_student(self.export.students, name, "--unsearched").key if name else None: DECISIONS[word]
            for name, _, word in parts
        }
        self.named_keys.update(filter(None, decisions))
        return decisions

    def _listed_extensions(self) -> dict[str, datetime]:
        students, path = self.export.students, self.options.extension_file
        rows = deadlines.read_extensions(path, lambda name: bool(matching(students, name))) if path else []
        listed: dict[str, datetime] = {}
        for place, name, until in rows:
            if listed.setdefault(find_student(students, name, place).key, until) != until:
                raise UsageError(f"{place} {name}: an earlier row gives this student another time")
        return listed

    def _for_groups(self, extensions: dict[str, datetime]) -> dict[str, datetime]:
        """A member without an extension gets the group's longest."""
        groups: dict[object, list[Student]] = defaultdict(list)
        for student in self.export.students:
            upload = tuple(student.attempts[-1].paths) if student.attempts else ()
            groups[student.group or upload or student.key].append(student)
        shared: dict[str, datetime] = {}
        for members in groups.values():
            if times := [extensions[each.key] for each in members if each.key in extensions]:
                shared |= dict.fromkeys((each.key for each in members), max(times, key=datetime.timestamp))
            for student in self._left_out(members, extensions):
                del shared[student.key]
                line = f"{stable_name(self.export.students, student)}={self.options.deadline}"
                self.settings.current.append(Setting("extension", "--extension", line))
            if any(each.key in self.named_keys for each in members):
                self.named_keys.update(each.key for each in members)
        return shared | extensions

    def _left_out(self, members: list[Student], extensions: dict[str, datetime]) -> list[Student]:
        """The members whom a partner's extension did not cover under ovid 0.6.0. Their grades stay as they were."""
        penalties = {it.key: self.earlier[it.key].penalty_percent for it in members if it.key in self.earlier}
        lowest = min((penalties[key] for key in penalties.keys() & extensions), default=100)
        return [it for it in members if it.key not in extensions and penalties.get(it.key, 0) > lowest]

    def _per_student(
        self, option: str, parse: Callable[[Setting, str], tuple[str, str, Value]]
    ) -> dict[str, Value]:
        """Each student's value of an option. A typed one replaces the stored one."""
        students = self.export.students
        kept: dict[str, tuple[Setting, Value]] = {}
        typed: dict[str, Value] = {}
        for setting in self.settings.named(option):
            name, text, value = parse(setting, setting.value or "")
            if not setting.place:
                student = find_student(students, name, setting.flag)
                if typed.setdefault(student.key, value) != value:
                    raise UsageError(f"{setting.flag} has two different values for {student.key}; give one")
                new = replace(setting, value=f"{stable_name(students, student)}={text}")
                kept[student.key] = new, value
                if new not in self.settings.stored:
                    self.named_keys.add(student.key)
                continue
            # A part of a name is not enough here: the `s1` who has left must not become `s10`.
            key = find_student(students, name, setting.origin()).key if named(students, name) else name
            if key in kept:
                raise UsageError(
                    f"{setting.origin()}: {kept[key][0].place} is for {key} too; remove one of the lines"
                )
            kept[key] = setting, value
        for setting in (each for each in self.settings.unset if each.name == option and each.value):
            name = setting.value or ""
            key = name if name in kept else find_student(students, name, "--unset").key
            if kept.pop(key, None) is None:
                raise UsageError(f"--unset {option}={name}: the settings have no {setting.flag} for {key}")
            self.named_keys.add(key)
        for name in sorted(kept.keys() - {student.key for student in students}):
            remedy = f"use a student's id or whole name, or pass --unset {shlex.quote(f'{option}={name}')}"
            self.unassigned.append((f"{kept[name][0].origin()} {name}", remedy))
        self.settings.put(option, [setting for setting, _ in kept.values()])
        return {key: value for key, (_, value) in kept.items()}


def _parse_extension(setting: Setting, text: str) -> tuple[str, str, datetime]:
    name, _, due = text.rpartition("=")
    if not name:
        raise UsageError(f"{setting.origin()} {text}: expected NAME=TIME")
    return name, due, deadlines.parse(due, setting.origin())


def _as_offset() -> str:
    """The local zone without its name, which only one without daylight saving time can do."""
    if time.daylight:
        raise UsageError(
            "--deadline: this machine's time zone has no name; add --time-zone, such as Europe/Paris"
        )
    minutes = abs(time.timezone) // 60
    return f"UTC{'+' if time.timezone > 0 else '-'}{minutes // 60}:{minutes % 60:02}" if minutes else "UTC"
