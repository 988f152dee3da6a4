"""The rules that lead from a student's attempts to a score. Nothing here reads a file or a clock.

`Policy.lateness` prices a delay, `Policy.candidates` selects the attempts that have to be graded, and `best` picks the
one that counts. Invariant: a shorter delay never costs more.
"""

from __future__ import annotations

import math
import re
from collections.abc import Sequence
from dataclasses import dataclass
from datetime import timedelta

MINUTE, HOUR, DAY, WEEK = timedelta(minutes=1), timedelta(hours=1), timedelta(days=1), timedelta(weeks=1)
UNITS = {"minute": MINUTE, "hour": HOUR, "day": DAY, "week": WEEK}
NUMBER = r"\d{1,4}(?:\.\d+)?"
DURATION = re.compile(rf"({NUMBER})? *(m|min|minute|h|hour|d|day|w|week)s?")
PENALTY = re.compile(
    rf"({NUMBER} *%?(?: *\+ *{NUMBER} *%?)*)(?: *(?:/|per ) *(.+?))?( +of (?:the )?maximum)?"
)
LAST, BEST = "last", "best"


@dataclass(frozen=True)
class Penalty:
    """What each started interval after the deadline costs."""

    steps: tuple[float, ...] = (0.0,)  # in percent; the last one repeats
    interval: timedelta = DAY
    is_of_maximum: bool = False  # otherwise, it is a share of the student's own score

    def percent(self, delay: timedelta) -> float:
        """The sum for a delay, which may exceed 100."""
        count = max(0, math.ceil(delay / self.interval))
        repeats = max(0, count - len(self.steps))
        return round(sum(self.steps[:count]) + repeats * self.steps[-1], 9)

    def __str__(self) -> str:
        """As in the settings."""
        text = "+".join(f"{step:.15g}" for step in self.steps)
        if self.interval != DAY:
            text += f"/{duration_text(self.interval).removeprefix('1 ')}"
        return f"{text} of maximum" if self.is_of_maximum else text


@dataclass(frozen=True)
class Lateness:
    """What the time of one attempt costs."""

    delay: str = ""  # in words; empty if the attempt is on time
    percent: float = 0.0
    late_days: int = 0  # that it spends
    is_of_maximum: bool = False

    def applied(self, score: float, maximum: float) -> float:
        """The score after the penalty. Deductions can make a score negative, which a penalty must not raise."""
        positive = max(0.0, score)
        base = maximum if self.is_of_maximum and self.percent < 100 else positive
        return round(score - min(positive, base * self.percent / 100), 6)


@dataclass(frozen=True)
class Policy:
    """A class's settings for late work and for several attempts."""

    grace: timedelta = timedelta()
    penalty: Penalty = Penalty()
    penalty_max: float = 100.0
    limit: timedelta | None = None  # a later attempt earns nothing, even with late days
    takes_best: bool = False

    def lateness(self, delay: timedelta, late_days: int, is_commit: bool = False) -> Lateness:
        """The price of an attempt that came `delay` after the deadline, for a student who may spend `late_days`."""
        delay -= self.grace
        if delay <= timedelta():
            return Lateness()
        unit = max(each for each in (MINUTE, HOUR, DAY) if each <= max(MINUTE, self.penalty.interval))
        words = duration_text(math.ceil(delay / unit) * unit, unit)
        spent = min(late_days, math.ceil(delay / DAY))
        percent = min(self.penalty_max, self.penalty.percent(delay - spent * DAY))
        # Students go on committing after a deadline, so that counts only if the class has a rule for late work.
        is_closed = is_commit and self.limit is None and not any(self.penalty.steps)
        if percent >= 100 or is_closed or (self.limit is not None and delay > self.limit):
            return Lateness(words, 100.0)
        return Lateness(words, percent, spent, self.penalty.is_of_maximum and percent > 0)

    def candidates(self, attempts: Sequence[Lateness], are_commits: bool, kept: int | None) -> list[int]:
        """The indices of the attempts that may count, beginning with the one that an override replaces.

        `attempts` are oldest first. `kept` has counted so far, and the student has added no attempt since. It stays a
        candidate, because otherwise a later deadline could replace it with a worse attempt that was too late before.
        """
        accepted = [index for index, each in enumerate(attempts) if each.percent < 100]
        if not accepted:
            return [len(attempts) - 1]
        if are_commits:
            # A commit is no deliberate upload, so a late one counts only if it is worth its price.
            last_by_price = {
                (attempts[index].percent, attempts[index].late_days): index for index in accepted
            }
            found = [index for _, index in sorted(last_by_price.items())]
        else:
            found = accepted[::-1] if self.takes_best else accepted[-1:]
        return [*found, kept] if kept in accepted and kept not in found else found


def best(attempts: Sequence[tuple[float, Lateness]]) -> int:
    """The index of the candidate that counts, given each one's score after its penalty. A tie spends fewest days."""
    ranks = [(score, -lateness.late_days, -lateness.percent) for score, lateness in attempts]
    return ranks.index(max(ranks))


def parse_penalty(text: str) -> Penalty:
    """The inverse of `str`, or ValueError."""
    found = PENALTY.fullmatch(text.strip().lower())
    if found is None:
        raise ValueError(
            "expected a percentage for each day, or a rule such as 1/hour, 10+20+30 or '10 of maximum'"
        )
    steps = tuple(map(float, re.findall(NUMBER, found[1])))
    if max(steps) > 100:
        raise ValueError("must be from 0 to 100")
    interval = parse_duration(found[2]) if found[2] else DAY
    if not interval:
        raise ValueError("the interval must be longer than 0")
    return Penalty(steps, interval, bool(found[3]))


def parse_duration(text: str, usual_unit: str = "") -> timedelta:
    """A time such as `90min` or `3 days`, or ValueError. A number alone is in the usual unit."""
    text = text.strip().lower()
    found = DURATION.fullmatch(text + usual_unit if re.fullmatch(NUMBER, text) else text)
    if found is None:
        raise ValueError("expected a time such as 15min, 48h or 3days")
    unit = next(each for name, each in UNITS.items() if name.startswith(found[2]))
    return round(float(found[1] or 1) * unit / MINUTE) * MINUTE


def duration_text(duration: timedelta, unit_max: timedelta = DAY) -> str:
    """A whole number of the largest unit that fits."""
    name = next(name for name, unit in reversed(UNITS.items()) if unit <= unit_max and not duration % unit)
    count = duration // UNITS[name]
    return f"{count} {name}" if count == 1 else f"{count} {name}s"
