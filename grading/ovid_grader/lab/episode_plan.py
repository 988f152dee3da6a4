"""Decides which situations each short script plays, and which scripts each generated test runs."""

from __future__ import annotations

import math
import random
from collections.abc import Sequence
from functools import cache
from itertools import product

from ovid_grader.lab import covering
from ovid_grader.lab.episodes import NONE, Episodes, Situation
from ovid_grader.lab.lab_model import SEEDS

# The default of `--search`, at which the default tests together cover all pairs.
SEARCH = 4
Script = list[Situation]


def of_test(lab: type[Episodes], test: int, search: int) -> list[Script]:
    """The scripts of a generated test, which counts from 0. Their number grows in proportion to `search`."""
    scripts = _scripts(lab, 2)
    count = len(scripts) * search // SEARCH
    if count > len(scripts):
        scripts = scripts + _scripts(lab, 3)
    return [scripts[number % len(scripts)] for number in range(test % SEEDS, count, SEEDS)]


def is_silent(test: int, number: int) -> bool:
    """Whether a test's script, which counts from 0, does without harmless reads.

    The scripts of a grade alternate, so each cluster with two scripts has both kinds. The seed has no say,
    because a bug may show in only one situation and only one kind, and a grade should not depend on the seed.
    """
    return (test % SEEDS + number * SEEDS) % 2 == 1


def describe(lab: type[Episodes], tests: Sequence[int], search: int) -> list[str]:
    """Lines about what these tests cover, and about each pair that they do not."""
    scripts = [script for test in tests for script in of_test(lab, test, search)]
    rows, every = [row for script in scripts for row in script], list(product(*_factors(lab)))
    pairs, triples = (covering.combinations_in(rows, strength) for strength in (2, 3))
    possible = covering.combinations_in(_possible(lab), 2)
    needed = math.ceil(SEARCH * (1 + len(_scripts(lab, 3)) / len(_scripts(lab, 2))))
    lines = [
        f"{len(scripts)} short scripts with {len(rows)} episodes cover {len(pairs)} of {len(possible)} possible "
        f"pairs and {len(triples)} of {len(covering.combinations_in(_possible(lab), 3))} triples; "
        f"--search {needed} covers all triples"
    ]
    for reason, missing in (
        ("not covered", possible - pairs),
        ("excluded by the lab", covering.combinations_in(every, 2) - possible),
    ):
        partners: dict[str, list[str]] = {}
        for pair in sorted(missing):
            first, second = (f'{Situation._fields[at]} "{value}"' for at, value in pair)
            partners.setdefault(first, []).append(second)
        lines += [f"    {reason}: {first} with {', '.join(others)}" for first, others in partners.items()]
    return lines


def _factors(lab: type[Episodes]) -> list[Sequence[str]]:
    return [
        lab.CLUSTERS,
        lab.FAULTS,
        lab.TIMINGS,
        lab.LINKS,
        lab.COMMANDS,
        lab.SERVERS,
        lab.SENDERS,
        lab.SIZES,
        lab.SECOND_FAULTS,
    ]


@cache
def _possible(lab: type[Episodes]) -> list[Situation]:
    possible = list(filter(lab.is_possible, map(Situation._make, product(*_factors(lab)))))
    if not possible:
        raise ValueError(f"{lab.__name__} has no possible situation: check its factors and `is_possible`")
    return possible


@cache
def _scripts(lab: type[Episodes], strength: int) -> list[Script]:
    """The scripts for pairs, or those that triples need in addition."""
    given = [row for script in _scripts(lab, 2) for row in script] if strength > 2 else []
    # A second fault can repair what the first has left, so everything else is covered without one.
    rows = list[Situation]()
    for possible in ([each for each in _possible(lab) if each.second_fault == NONE], _possible(lab)):
        rows += map(Situation._make, covering.cover(possible, strength, given + rows))
    scripts = []
    for cluster in lab.CLUSTERS:
        own = [row for row in rows if row.cluster == cluster]
        random.Random(0).shuffle(own)
        count = math.ceil(len(own) / lab.EPISODES_MAX)
        scripts += [own[first::count] for first in range(count)]
    return scripts
