"""The ranges from which a lab's search draws sizes and times, and the plan that spreads its scripts over them.

Chance alone would let the seed decide a grade: twenty scripts often miss a corner such as the most messages of the
largest size. So the kind of a script, the ends of the ranges and the crash points follow from the script's number.
"""

from __future__ import annotations

import math
import random
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TypeVar

T = TypeVar("T")
# The chance that a draw gives the low end, and also the high end.
END_CHANCE = 0.1


class Dice(random.Random):
    """The generator of one script of the search. `turn` counts the earlier scripts of the same kind."""

    turn = 0

    @staticmethod
    def of(seed: str, turn: int) -> Dice:
        """The generator for the script that has so many predecessors."""
        dice = Dice(seed)
        dice.turn = turn
        return dice


@dataclass(frozen=True)
class Range:
    """Whole numbers from `low` to `high`. The assignment must state the same range."""

    name: str
    low: int
    high: int
    # Whether the low end goes together with the other ranges' high ends: a gap, or a size that would cost too much.
    is_reversed: bool = False

    def draw(self, rng: random.Random, high: int | None = None) -> int:
        """A value up to `high`. All orders of magnitude are equally likely, and both ends are common."""
        top, roll = max(self.low, self.high if high is None else min(high, self.high)), rng.random()
        if roll < 2 * END_CHANCE:
            return self.low if roll < END_CHANCE else top
        return min(top, int(math.exp(rng.uniform(math.log(self.low + 1), math.log(top + 2)))) - 1)

    def cover(self, rng: random.Random, high: int | None = None) -> int:
        """Like `draw`, but the first script of a kind gets the high end, and the second one the low end."""
        if not isinstance(rng, Dice) or rng.turn > 1:
            return self.draw(rng, high)
        return self.low if bool(rng.turn) != self.is_reversed else self.high


def nearest(value: int, sizes: Sequence[int]) -> int:
    """Rounds a number of servers to one of a few, so that more scripts share their start."""
    return min(sizes, key=lambda size: abs(size - value))


def choose_kind(rng: random.Random, kinds: Sequence[T]) -> T:
    """Lets the kinds of scripts take turns. A kind that is listed twice gets twice as many."""
    if not isinstance(rng, Dice):
        return rng.choice(kinds)
    rounds, place = divmod(rng.turn, len(kinds))
    rng.turn = rounds * kinds.count(kinds[place]) + kinds[:place].count(kinds[place])
    return kinds[place]


def sweep(rng: random.Random, points: Sequence[T], count: int) -> list[T]:
    """So many of the points. Each script of a kind continues where the previous one has stopped."""
    first = rng.turn * count if isinstance(rng, Dice) else rng.randrange(len(points))
    return rng.sample([points[(first + each) % len(points)] for each in range(count)], count)
