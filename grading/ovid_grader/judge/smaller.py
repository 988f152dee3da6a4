"""Searches for a smaller failure than one that delta debugging cannot shrink.

In a run with random timers, removing a line changes all that follows, so a failure that rests on a race disappears.
But the lines just before the violation make that race likely. This search therefore tries short parts of the script,
and the script with fewer servers, with new seeds too.
"""

from __future__ import annotations

import random
import re
from collections.abc import Callable
from dataclasses import dataclass, replace

from ovid_grader.judge import waiting
from ovid_grader.judge.shrink import Shrinker, without_vain_waits
from ovid_master.run.strikes import spread
from ovid_master.script import faults, lab_file, labs
from ovid_master.script.script import Command, Mistake, read_through

# Delta debugging is cheap enough for a script of this length.
SHORT_LINES = 25
STEPS_MIN = 4
SERVERS_MIN = 3
# Several candidates run at once. Their number is fixed, so that the result is the same on every machine.
BATCH = 4
# Each round of the search stops after this many consecutive batches without a failure.
MISSES_MAX = (4, 10, 10)
# The chance that the next batch has the seed of one that has found nothing.
KEEPS_SEED = 0.6


@dataclass(frozen=True)
class Failure:
    """A script, and the seed with which it fails."""

    lines: list[str]
    seed: int


def shortest(shrinker: Shrinker, best: Failure, fails_at: Callable[[Failure], int | None]) -> Failure:
    """The shortest failure that was found in the shrinker's time. `fails_at` is like the shrinker's.

    The search and delta debugging take turns.
    """
    rng, ends_at = random.Random(best.seed), shrinker.clock() + shrinker.seconds

    def own(seed: int) -> Shrinker:
        return replace(
            shrinker,
            fails_at=lambda lines: fails_at(Failure(lines, seed)),
            seconds=ends_at - shrinker.clock(),
        )

    for turn, misses_max in enumerate(MISSES_MAX):
        found = _search(own(best.seed), best, fails_at, misses_max, rng)
        if found != best or turn == 0:
            best = Failure(own(found.seed).shrink(found.lines, len(found.lines)), found.seed)
    return best


def _search(
    shrinker: Shrinker,
    best: Failure,
    fails_at: Callable[[Failure], int | None],
    misses_max: int,
    rng: random.Random,
) -> Failure:
    ends_at, seed, misses = shrinker.clock() + shrinker.seconds, best.seed, 0
    with waiting.Pool(shrinker.jobs) as pool:
        while len(best.lines) > SHORT_LINES and shrinker.clock() < ends_at and misses < misses_max:
            steps = shrinker.steps(best.lines)
            scripts = (_variant(shrinker, best.lines, steps, rng) for _ in range(10 * BATCH))
            batch = [Failure(each, seed) for each in scripts if each][:BATCH]
            if not batch:
                break
            results = zip(batch, pool.results(fails_at, batch))
            found = [Failure(each.lines[:at], each.seed) for each, at in results if at]
            best = min([best, *found], key=lambda each: len(each.lines))
            misses = 0 if found else misses + 1
            # Runs with one seed share the servers' starts.
            seed = seed if found or rng.random() < KEEPS_SEED else rng.randrange(10**6)
    return best


def _variant(
    shrinker: Shrinker, lines: list[str], steps: list[set[int]], rng: random.Random
) -> list[str] | None:
    """A shorter script, unless the choice has led to an invalid one."""
    roll = rng.random()
    if roll < 0.2 and (fewer := _with_fewer_servers(lines, shrinker.lab, rng)):
        return shrinker.without(fewer, []) if len(fewer) < len(lines) else None
    if len(steps) <= STEPS_MIN:
        return None
    kept = round(spread(rng, max(STEPS_MIN, min(12, len(steps) / 2)), len(steps)))
    removed = max(len(steps) - kept, len(steps) // 8, 1)
    first = 0 if roll < 0.7 else rng.randrange(len(steps) - removed)
    return shrinker.without(lines, steps[first : first + removed])


def _with_fewer_servers(lines: list[str], lab: labs.Lab | lab_file.LabFile, rng: random.Random) -> list[str]:
    """The script without one or two servers, and with the others renumbered. Empty if the lab has no such size."""
    commands = [each for _, each in read_through("\n".join(lines).encode(), lab)]
    counts = {each.count for each in commands if isinstance(each, Command) and each.count}
    if len(counts) != 1 or (count := counts.pop()) <= SERVERS_MIN:
        return []
    kept = sorted(rng.sample(range(count), max(SERVERS_MIN, count - rng.randint(1, 2))))
    ids = {str(old): str(new) for new, old in enumerate(kept)}
    renamed = (None if isinstance(each, Mistake) else _renumbered(each, ids) for each in commands)
    return without_vain_waits([line for line in renamed if line], lab)


def _renumbered(command: Command, ids: dict[str, str]) -> str | None:
    """The line with the new ids, or None if it needs a server that is gone."""
    words = command.text.split(" ")
    if command.verb is not None and command.server >= 0:
        if command.count:
            words[2 + command.verb.arguments.index(lab_file.COUNT)] = str(len(ids))
        return " ".join([ids[words[0]], *words[1:]]) if words[0] in ids else None
    if command.fault is None or not command.fault.groups:
        return command.text
    first = faults.AWAIT_ID_PLACE if command.fault.kind == faults.AWAIT else 1
    for place in range(first, first + len(command.fault.groups)):
        if words[place] != "*":
            words[place] = ",".join(ids[each] for each in re.findall(r"\d+", words[place]) if each in ids)
    line = [word for word in words if word]
    is_complete = len(line) > 2 if command.fault.kind == faults.PARTITION else len(line) == len(words)
    return " ".join(line) if is_complete else None
