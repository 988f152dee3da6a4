"""Shrinks a failing script by delta debugging (Zeller and Hildebrandt, 2002).

A shorter script must stay fair to a correct server. So the end of a fault is only removed together with the fault: a
restart with its crash, `resume` with `pause`, and `heal` with the faults that it ends.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from shared import faults, lab_file, labs, survey


@dataclass(frozen=True)
class Shrinker:
    """Searches for a shorter script that fails in the same way."""

    lab: labs.Lab | lab_file.LabFile
    # Runs a script. If it fails in the same way, the number of the last line that is needed to see that.
    fails_at: Callable[[list[str]], int | None]
    jobs: int
    seconds: float

    def shrink(self, lines: list[str], last_line: int) -> list[str]:
        """The shortest failing script that was found in the time given."""
        ends_at = time.monotonic() + self.seconds
        lines, parts = lines[:last_line], 2
        tried = {tuple(lines)}
        with ThreadPoolExecutor(self.jobs) as pool:
            while time.monotonic() < ends_at:
                steps = self._steps(lines)
                parts = min(parts, len(steps))
                candidates = [
                    each for each in self._candidates(lines, steps, parts) if tuple(each) not in tried
                ]
                batch = candidates[: self.jobs]
                if not batch and parts == len(steps):
                    break
                tried.update(map(tuple, batch))
                failing = [each[:at] for each, at in zip(batch, pool.map(self.fails_at, batch)) if at]
                if failing:
                    lines = min(failing, key=len)
                elif len(candidates) <= self.jobs:
                    parts *= 2
        return lines

    def _candidates(self, lines: list[str], steps: list[set[int]], parts: int) -> list[list[str]]:
        """The script without each of `parts` runs of steps."""
        found = []
        for part in range(parts):
            removed = set().union(*steps[part * len(steps) // parts : (part + 1) * len(steps) // parts])
            candidate = _without_idle_heals([line for at, line in enumerate(lines) if at not in removed])
            if not survey.survey("\n".join(candidate).encode(), self.lab).has_mistakes:
                found.append(candidate)
        return found

    def _steps(self, lines: list[str]) -> list[set[int]]:
        """The sets of line indexes that can be removed together."""
        steps: list[set[int]] = []
        # The step that a later line belongs to, by what connects the two.
        open_steps: dict[object, set[int]] = {}
        for number, command in survey.commands("\n".join(lines).encode(), self.lab):
            joins, opens = _connections(command)
            if joins in open_steps:
                open_steps[joins].add(number - 1)
                if joins[0] != lab_file.AWAIT:
                    del open_steps[joins]
            elif joins is None:
                steps.append(open_steps.get(opens, set()) if opens else set())
                steps[-1].add(number - 1)
                if opens is not None:
                    open_steps[opens] = steps[-1]
        return list({id(step): step for step in steps}.values())


def _connections(command: object) -> tuple[tuple[object, ...] | None, tuple[object, ...] | None]:
    """The key of the earlier step that this command belongs to, and the key under which later ones join it."""
    fault, verb = getattr(command, "fault", None), getattr(command, "verb", None)
    if fault is not None:
        key = (faults.PAUSE, *fault.ids())
        if fault.kind in (faults.HEAL, faults.RESUME):
            return key, None
        return None, key if fault.kind == faults.PAUSE else None
    if verb is None:
        return None, None
    does = verb.effect if isinstance(verb, labs.Verb) else verb.does
    server, words = getattr(command, "server", -1), getattr(command, "words", ())
    if does == lab_file.START:
        return (lab_file.CRASH, server), None
    if does in (lab_file.CRASH, lab_file.CRASH_LATER):
        return None, (lab_file.CRASH, server) if server >= 0 else None
    if does == lab_file.AWAIT:
        return (lab_file.AWAIT, verb.answer, words[0]), None
    is_awaitable = words and verb.answer and verb.wait == lab_file.NOT_AT_ALL
    return None, (lab_file.AWAIT, verb.answer, words[0]) if is_awaitable else None


def _without_idle_heals(lines: list[str]) -> list[str]:
    kept, has_fault = [], False
    for line in lines:
        word = line.partition(" ")[0]
        if word != faults.HEAL or has_fault:
            kept.append(line)
        if word in (faults.PARTITION, faults.DELAY, faults.SPLIT, faults.MERGE, faults.HEAL):
            has_fault = word != faults.HEAL
    return kept
