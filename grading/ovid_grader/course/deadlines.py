"""Deadlines and extensions."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import datetime, timedelta, tzinfo

from ovid_grader.intake import extension_file
from ovid_grader.lab.cases import UsageError

TIME = re.compile(r"(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d)(:\d\d)? ?(Z|[+-]\d\d:\d\d)?)?")


def parse(text: str, option: str) -> datetime:
    """The last second that is on time. A date includes its whole day, and a time its whole minute."""
    found = TIME.fullmatch(text.strip())
    if found:
        date, minute, second, zone = found.groups("")
        try:
            time = datetime.fromisoformat(
                f"{date}T{minute or '23:59'}{second or ':59'}{zone.replace('Z', '+00:00')}"
            )
            time.astimezone()  # The first and the last day of the calendar cannot be converted.
            return time
        except (ValueError, OverflowError):
            pass
    raise UsageError(
        f"{option} {text}: expected a time such as 2027-03-01, 2027-03-01T17:00 or 2027-03-01T17:00-05:00"
    )


def read_extensions(path: str, is_student: Callable[[str], bool]) -> list[tuple[str, str, datetime]]:
    """The place, the student and the last second that is on time for each row of a file."""
    return [(place, name, parse(time, place)) for place, name, time in extension_file.read(path, is_student)]


@dataclass(frozen=True)
class Deadlines:
    """When submissions are due."""

    default: datetime | None = None
    extensions: dict[str, datetime] = field(default_factory=dict)  # by the student's key

    def extension_by(self, time: datetime) -> timedelta:
        """How far `time` is after the deadline of the class; negative if it is before."""
        return self.delay(time, self.default)

    def delay(self, submitted_at: datetime | None, due: datetime | None) -> timedelta:
        """How late an upload is; 0 if either time is unknown."""
        if due is None or submitted_at is None:
            return timedelta()
        return self._lateness(submitted_at.replace(microsecond=0), due)

    def _lateness(self, time: datetime, due: datetime) -> timedelta:
        """The time that has passed or the difference on the wall clock. They differ if the clocks have changed."""
        # Most exports without a time zone are in the course's zone, which is that of the deadline. An offset says
        # nothing about changes of clocks, so this machine's zone stands in for it if the two agree.
        is_local = self.default is None or self.default.utcoffset() == self.default.astimezone().utcoffset()
        zone = self.default.tzinfo if self.default and not is_local else None
        end, start = (_aware(each, zone).astimezone(zone) for each in (time, due))
        return min(end - start, end.replace(tzinfo=None) - start.replace(tzinfo=None))


def _aware(time: datetime, zone: tzinfo | None) -> datetime:
    """`time` with a zone: its own, or else `zone`, or else this machine's."""
    if time.tzinfo is not None:
        return time
    return time.replace(tzinfo=zone) if zone else time.astimezone()
