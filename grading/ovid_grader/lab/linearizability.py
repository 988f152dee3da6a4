"""Lets a lab's model check that reads, writes and compare-and-set operations on registers are linearizable.

The checker is the one behind `ovid maelstrom check`. docs/lab/promises.md describes the interface.
"""

from __future__ import annotations

import json
import subprocess
from collections.abc import Iterable
from dataclasses import asdict, dataclass
from typing import Any

from ovid_grader.lab.history import Event, History, Violation
from ovid_master.system import own_program

READ, WRITE, CAS = "read", "write", "cas"
VALID, INVALID = 0, 1
SECONDS_MAX = 120
OPERATIONS_SHOWN = 6  # of each finding
# A handout's model runs in a sandbox that hides the ovid program. There, `check` appends its arguments to this list,
# and the grader passes them to `check_deferred` afterwards.
deferred: list[dict[str, Any]] | None = None


@dataclass(frozen=True)
class Operation:
    """One request that may have taken effect. Keys and values are strings or integers."""

    kind: str
    key: str | int
    value: object  # what was read (None if the register was unset) or written; for CAS, the pair (old, new)
    request: Event
    answer: Event | None = None  # None if the outcome is unknown


def check(promise: str, history: History, operations: Iterable[Operation]) -> Violation | None:
    """A violation of `promise` if the operations have no legal order. Raises RuntimeError if that cannot be decided."""
    # Events can have equal times, so their positions in the history define the order.
    positions = {id(event): index for index, event in enumerate(history.events)}
    steps = []
    for process, operation in enumerate(operations):
        for kind, event in (("invoke", operation.request), ("ok", operation.answer)):
            if event is None:
                continue
            if id(event) not in positions:
                raise ValueError(
                    f"an operation's request and answer must be in history.events, unlike {event}"
                )
            value = [operation.key, operation.value]
            entry = {"process": process, "type": kind, "f": operation.kind, "value": value}
            steps.append((positions[id(event)], {"entry": entry, "event": asdict(event)}))
    call = {"promise": promise, "steps": [step for _, step in sorted(steps, key=lambda pair: pair[0])]}
    if deferred is None:
        return check_deferred([call])
    deferred.append(call)
    return None


def check_deferred(calls: list[dict[str, Any]]) -> Violation | None:
    """The first violation among recorded calls of `check`."""
    return next(filter(None, (_violation(call["promise"], call["steps"]) for call in calls)), None)


def _violation(promise: str, steps: list[dict[str, Any]]) -> Violation | None:
    # Without answers, every order is legal. Shrinking produces such histories.
    if all(step["entry"]["type"] != "ok" for step in steps):
        return None
    program = own_program.find_full()
    if program is None:
        raise RuntimeError(f"linearizability cannot be checked: {own_program.NOT_FOUND}")
    done = subprocess.run(
        [program, "maelstrom", "check", "--workload=lin-kv", "--json", "-"],
        input="".join(json.dumps(step["entry"]) + "\n" for step in steps),
        capture_output=True,
        encoding="utf-8",
        timeout=SECONDS_MAX,
        check=False,
    )
    if done.returncode == VALID:
        return None
    try:
        findings = json.loads(done.stdout)["findings"]
    except ValueError:
        findings = []
    lines = [each["line"] for finding in findings for each in finding["operations"][:OPERATIONS_SHOWN]]
    if done.returncode != INVALID or not lines:
        cause = done.stderr or " ".join(finding["message"] for finding in findings)
        raise RuntimeError(f"linearizability cannot be checked: {' '.join(cause.split())}")
    requests = [steps[line - 1]["entry"] for line in lines]
    processes = [request["process"] for request in requests]
    evidence = [Event(**step["event"]) for step in steps if step["entry"]["process"] in processes]
    key = requests[0]["value"][0]
    return Violation(promise, f"no order of the operations on `{key}` explains all their answers", evidence)
