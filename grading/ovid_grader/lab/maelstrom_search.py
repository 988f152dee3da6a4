"""The runs with which a test of Gossip Glomers searches: short ones, with another network and other clients.

They keep the test's workload, nodes, faults and checker, so a solution may rely on those. The ranges below are part of
the assignment, labs/glomers/README.md.
"""

from __future__ import annotations

import math
import random
import shlex
from dataclasses import dataclass, replace

from ovid_grader.lab.cases import Case
from ovid_grader.lab.lab_model import PROMISES_ONLY


@dataclass(frozen=True)
class Shape:
    """One kind of run. A pair is a range, from which the seed chooses."""

    latency_ms: tuple[int, int]
    distribution: str
    clients_per_node: tuple[int, int]
    keys: tuple[int, int]
    writes_per_key: int
    seconds: int  # All runs send equally many requests, so this decides the rate.


def runs(case: Case, budget: int) -> list[Case]:
    """The runs of a test's search, for `--search budget`. Like generated scripts, they have no file."""
    _, own = _split(case.script, {"--node-count", "--nodes"})
    nodes = own["--nodes"].count(",") + 1 if "--nodes" in own else int(own.get("--node-count", 5))
    count = math.ceil(budget * min(1, NODES_PER_RUN / nodes))
    return [_run(case, number) for number in range(count)]


def hurried(run: Case) -> Case:
    """The same run with earlier final reads. Idle nodes can cost more than a short run's requests do."""
    kept, own = _split(run.script, {"--recovery"})
    seconds = min(HURRIED_SECONDS, int(own.get("--recovery", HURRIED_SECONDS)))
    return replace(run, script=shlex.join(_with_flags(kept, ["--recovery", str(seconds)])))


def _run(case: Case, number: int) -> Case:
    kept, own = _split(case.script, REPLACED)
    requests = max(REQUESTS_MIN, float(own.get("--rate", 5)) * float(own.get("--time-limit", 60)) * SHARE)
    rng = random.Random(f"{case.script} {case.seed} {number + 1}")
    shape = SHAPES[number % len(SHAPES)]
    flags = {
        "--time-limit": shape.seconds,
        "--rate": round(min(requests, REQUESTS_MAX) / shape.seconds),
        "--concurrency": f"{rng.randint(*shape.clients_per_node)}n",
        "--latency": max(rng.randint(*shape.latency_ms), int(own.get("--latency", 0))),
        "--latency-dist": shape.distribution,
        "--key-count": rng.randint(*shape.keys),
        "--max-writes-per-key": shape.writes_per_key,
    }
    words = [str(word) for pair in flags.items() for word in pair]
    script = shlex.join(_with_flags(kept, words))
    return replace(case, script=script, expected=PROMISES_ONLY, seed=rng.randrange(10**6))


def _split(arguments: str, flags: set[str]) -> tuple[list[str], dict[str, str]]:
    """The words without these flags, and the values of the flags."""
    kept: list[str] = []
    values: dict[str, str] = {}
    words = iter(shlex.split(arguments))
    for word in words:
        flag, has_value, value = word.partition("=")
        if word == "--":
            kept += [word, *words]
        elif flag in flags:
            values[flag] = value if has_value else next(words, "")
        else:
            kept.append(word)
    return kept, values


def _with_flags(words: list[str], flags: list[str]) -> list[str]:
    """The words after `--` are for the nodes."""
    end = words.index("--") if "--" in words else len(words)
    return [*words[:end], *flags, *words[end:]]


# They take turns, so that a default grade has each of them whatever the seed.
SHAPES = (
    # Many requests for one key overtake each other on their way to other nodes or to a store.
    Shape((2, 5), "exponential", (5, 5), (1, 1), 256, 2),
    # Whole requests overtake one message. With few clients, those that read keep up with those that write.
    Shape((2, 4), "stragglers", (3, 3), (1, 1), 256, 3),
    # A node's threads compete for one key. Many races are in the first write to a key, so keys change often.
    Shape((0, 0), "constant", (3, 5), (1, 1), 4, 1),
    # Many messages are in flight when a timer fires, and transactions cross on a few keys.
    Shape((10, 20), "uniform", (3, 5), (2, 3), 16, 2),
)
# The search sets these, or they describe only the test's own run.
REPLACED = {
    *("--time-limit", "--rate", "--concurrency", "--latency", "--latency-dist"),
    *("--key-count", "--max-writes-per-key", "--nemesis-interval"),
    *("--seed", "--test-count", "--only-requests", "--only-faults", "--hash"),
}
# A run has this share of the requests of the test's own, within these bounds.
SHARE, REQUESTS_MIN, REQUESTS_MAX = 0.1, 200, 1000
HURRIED_SECONDS = 2
# Starting the nodes is much of a short run's cost, so a larger cluster gets fewer runs.
NODES_PER_RUN = 2
