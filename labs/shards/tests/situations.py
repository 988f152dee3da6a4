"""Plays every pair of situations in a few scripts, and shrinks one that fails.

This file knows nothing about the store, so any lab from a suite can use it. A situation has one value of each factor.
The first value of a factor is its simplest.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from itertools import combinations, product

Situation = dict[str, str]
Pair = tuple[tuple[str, str], tuple[str, str]]

CANDIDATES = 40
# Each attempt starts all servers again, and the grader's limit on CPU time includes them.
ATTEMPTS_MAX = 10


@dataclass
class Plan:
    factors: Mapping[str, Sequence[str]]
    is_possible: Callable[[Situation], bool] = lambda situation: True
    related: Sequence[str] = ()  # factors of which every combination occurs

    def scripts(self, count: int) -> list[list[Situation]]:
        """Together, they have every possible pair of values from two factors. No seed changes them."""
        rng, chosen, covered = random.Random(0), list[Situation](), set[Pair]()
        # The largest factors need the most situations, and the others fit in beside them.
        names = sorted(self.factors, key=lambda name: -len(self.factors[name]))
        for group in filter(None, (self.related, *combinations(names, 2))):
            for values in product(*(self.factors[name] for name in group)):
                wanted = dict(zip(group, values))
                if not any(wanted.items() <= each.items() for each in chosen):
                    drawn = (self._draw(rng) | wanted for _ in range(CANDIDATES))
                    if possible := list(filter(self.is_possible, drawn)):
                        chosen.append(max(possible, key=lambda each: len(pairs_of(each) - covered)))
                        covered |= pairs_of(chosen[-1])
        return [chosen[first::count] for first in range(count)]

    def check(self, script: list[Situation], begin: Callable[[], Callable[[Situation], None]]) -> None:
        """Raises the failure of the simplest script that was seen to fail.

        `begin` empties the servers, and returns the function that plays one situation on them.
        """
        latest = _play(random.sample(script, len(script)), begin)
        if latest is None:
            return
        played, error = latest
        attempts = 0

        def attempt(simpler: list[Situation]) -> None:
            nonlocal attempts, latest, played, error
            attempts, latest = attempts + 1, _play(simpler, begin)
            played, error = latest or (played, error)

        for count in (1, 2):
            if count < len(played):
                attempt(played[-count:])
        for name, (simplest, *_) in self.factors.items() if len(played) == 1 else []:
            simpler = played[0] | {name: simplest}
            if simpler != played[0] and self.is_possible(simpler) and attempts < ATTEMPTS_MAX:
                attempt([simpler])
        # The page and the logs open at the end of the run.
        if latest is None:
            attempt(played)
        # A report quotes only the end of a long message.
        lines = [f"  {self._describe(situation)}" for situation in played[-3:]]
        heading = (
            f"It happened in the last of {len(played)} situations:" if len(played) > 1 else "The situation:"
        )
        lines += ["It does not fail each time, and the run ends with an attempt that has passed."] * (
            latest is None
        )
        raise AssertionError("\n".join([str(error), heading, *lines])).with_traceback(error.__traceback__)

    def _draw(self, rng: random.Random) -> Situation:
        return {name: rng.choice(values) for name, values in self.factors.items()}

    def _describe(self, situation: Situation) -> str:
        unusual = (f"{name}: {value}" for name, value in situation.items() if value != self.factors[name][0])
        return "; ".join(unusual) or "the simplest one"


def pairs_of(situation: Situation) -> set[Pair]:
    return set(combinations(sorted(situation.items()), 2))


def _play(
    script: list[Situation], begin: Callable[[], Callable[[Situation], None]]
) -> tuple[list[Situation], AssertionError] | None:
    """The situations up to the one that fails, with its failure."""
    count = 0
    try:
        play = begin()
        for situation in script:
            count += 1
            play(situation)
    except AssertionError as error:
        return script[: max(1, count)], error
    return None
