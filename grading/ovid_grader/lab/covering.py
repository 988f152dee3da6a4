"""Covering arrays: few rows in which every pair, or every triple, of values from different columns occurs.

The construction is greedy, after Cohen et al., *The AETG System* (1997). It uses no seed of the grader, so every grade
gets the same rows.
"""

from __future__ import annotations

import random
from collections.abc import Iterable, Sequence
from itertools import combinations

Row = tuple[str, ...]
# Values, each with the number of its column.
Combination = tuple[tuple[int, str], ...]


def combinations_in(rows: Iterable[Row], strength: int) -> set[Combination]:
    """The combinations of so many values that occur in these rows."""
    columns = list(enumerate(zip(*rows)))
    return {
        tuple(zip((number for number, _ in chosen), values))
        for chosen in combinations(columns, strength)
        for values in set(zip(*(column for _, column in chosen)))
    }


def cover(possible: Sequence[Row], strength: int, given: Sequence[Row] = ()) -> list[Row]:
    """Some of the possible rows. Together with the given ones, they have every combination that is possible."""
    rng, allowed, rows = random.Random(0), set(possible), list[Row]()
    values = [list(dict.fromkeys(column)) for column in zip(*possible)]
    shuffled = rng.sample(possible, len(possible))
    missing = combinations_in(possible, strength) - combinations_in(given, strength)

    def gain(row: Row) -> int:
        return len(missing.intersection(combinations(enumerate(row), strength)))

    def rank(combination: Combination) -> tuple[int, list[tuple[int, int]]]:
        """The columns with the most values need the most rows, and the others fit in beside them."""
        places = [(at, values[at].index(value)) for at, value in combination]
        return -sum(len(values[at]) for at, _ in places), places

    for wanted in sorted(missing, key=rank):
        if wanted not in missing:
            continue
        row = next(each for each in shuffled if all(each[at] == value for at, value in wanted))
        free = [at for at in range(len(values)) if at not in dict(wanted)]
        for at in rng.sample(free, len(free)) * 2:
            changed = ((*row[:at], value, *row[at + 1 :]) for value in values[at])
            # Of equally good values, the first one wins.
            row = max((each for each in changed if each in allowed), key=gain)
        rows.append(row)
        missing.difference_update(combinations(enumerate(row), strength))
    return rows
