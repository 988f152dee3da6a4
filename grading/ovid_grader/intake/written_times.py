"""Dates as people and spreadsheets write them. A text that can mean two days yields both, and the caller refuses it."""

from __future__ import annotations

import contextlib
import re
from datetime import date, datetime, time

from ovid_grader.intake import students

# English, German, French, Spanish, Italian, Portuguese and Dutch, without accents.
MONTH_NAMES = (
    "january januar janner janvier enero gennaio janeiro januari",
    "february februar fevrier febrero febbraio fevereiro februari",
    "march marz mars marzo marco maart",
    "april avril abril aprile",
    "may mai mayo maggio maio mei",
    "june juni juin junio giugno junho",
    "july juli juillet julio luglio julho",
    "august aout agosto augustus",
    "september septembre septiembre settembre setembro",
    "october oktober octobre octubre ottobre outubro",
    "november novembre noviembre novembro",
    "december dezember decembre diciembre dicembre dezembro",
)
MONTHS = {name: number for number, names in enumerate(MONTH_NAMES, 1) for name in names.split()}
CLOCK = re.compile(
    r"(?P<hour>\d\d?):(?P<minute>\d\d)(?::(?P<second>\d\d)(?:[.,]\d+)?)?(?:\s*(?P<half>[ap])\.?\s?m\b\.?)?",
    re.IGNORECASE,
)
# With dots, the day comes first, unless the year does.
DOTTED = re.compile(r"(?<!\d)\d\d?\. ?\d\d?\. ?\d")
ABBREVIATION_LETTERS_MIN = 3
YEARS = range(1971, 2100)


def days_in(text: str) -> list[date]:
    """Every day that a date without a time can mean, in order: two for 3/4/2027, and one for 13/4/2027."""
    numbers = re.findall(r"\d{1,9}", text)
    months = _months(students.words(text))
    if len(months) == 1 and len(numbers) == 2:
        day, year = reversed(numbers) if len(numbers[0]) == 4 else numbers
        readings = [(year, str(min(months)), day)]
    elif not months and len(numbers) == 3:
        first, second, third = numbers
        readings = [(first, second, third), (third, second, first), (third, first, second)]
        if DOTTED.search(text):
            readings = [(third, second, first)]
    else:
        return []
    found = set()
    for year, month, day in readings:
        with contextlib.suppress(ValueError):
            found.add(date(int(year) + 2000 * (len(year) == 2), int(month), int(day)))
    return sorted(each for each in found if each.year in YEARS)


def time_of_day(clock: re.Match[str]) -> time | None:
    """The hour and the minute of a match of CLOCK, or None if there is no such time."""
    hour = int(clock["hour"])
    if clock["half"]:
        hour = hour % 12 + 12 * (clock["half"].lower() == "p")
    try:
        return time(hour, int(clock["minute"]))
    except ValueError:
        return None


def time_in(text: str) -> datetime | None:
    """A time such as "Monday, 1 March 2027, 4:10 PM". None if the month is unknown or could be the day."""
    clock = CLOCK.search(text)
    if clock is None:
        return None
    days, minute = days_in(text[: clock.start()]), time_of_day(clock)
    return datetime.combine(days[0], minute) if len(days) == 1 and minute is not None else None


def _months(words: list[str]) -> set[int]:
    """A whole name counts before an abbreviation, because "mar" is also a Tuesday in Spanish."""
    whole = {MONTHS[word] for word in words if word in MONTHS}
    starts = tuple(word for word in words if len(word) >= ABBREVIATION_LETTERS_MIN)
    return whole or {number for name, number in MONTHS.items() if name.startswith(starts)}
