"""Shrinks a failing script by delta debugging (Zeller and Hildebrandt, 2002).

A shorter script must stay fair to a correct server. So the end of a fault is only removed together with the fault: a
restart with its crash, `resume` with `pause`, and `heal` with the faults that it ends.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

from ovid_master.script import faults, lab_file, labs, survey
from ovid_master.script.script import PACE, Command, Mistake, read_through

OPENS, JOINS, CLOSES = "opens", "joins", "closes"


@dataclass(frozen=True)
class Shrinker:
    """Searches for a shorter script that fails in the same way."""

    lab: labs.Lab | lab_file.LabFile
    # Runs a script. If it fails in the same way, the number of the last line that is needed to see that.
    fails_at: Callable[[list[str]], int | None]
    jobs: int
    seconds: float
    clock: Callable[[], float] = time.monotonic
    # The number of candidates in each round, if it must not depend on `jobs`.
    batch: int | None = None

    def shrink(self, lines: list[str], last_line: int) -> list[str]:
        """The shortest failing script that was found in the time given."""
        ends_at = self.clock() + self.seconds
        lines, parts = lines[:last_line], 2
        tried = {tuple(lines)}
        with ThreadPoolExecutor(self.jobs) as pool:
            while self.clock() < ends_at:
                steps = self.steps(lines)
                parts = min(parts, len(steps))
                candidates = [
                    each for each in self._candidates(lines, steps, parts) if tuple(each) not in tried
                ]
                batch = candidates[: self.batch or self.jobs]
                if not batch and parts == len(steps):
                    break
                tried.update(map(tuple, batch))
                failing = [each[:at] for each, at in zip(batch, pool.map(self.fails_at, batch)) if at]
                if failing:
                    lines = min(failing, key=len)
                elif len(candidates) == len(batch):
                    parts *= 2
        return lines

    def _candidates(self, lines: list[str], steps: list[set[int]], parts: int) -> list[list[str]]:
        """The script without each of `parts` runs of steps."""
        runs = (steps[part * len(steps) // parts : (part + 1) * len(steps) // parts] for part in range(parts))
        # The later a line, the less its removal changes.
        return [each for each in (self.without(lines, run) for run in runs) if each is not None][::-1]

    def without(self, lines: list[str], steps: list[set[int]]) -> list[str] | None:
        """The script without these steps, or None if that is not a valid script."""
        removed = set().union(*steps)
        rest = _without_idle_lines([line for at, line in enumerate(lines) if at not in removed])
        return None if survey.survey("\n".join(rest).encode(), self.lab).has_mistakes else rest

    def steps(self, lines: list[str]) -> list[set[int]]:
        """The sets of line indexes that can be removed together."""
        steps: list[set[int]] = []
        open_steps: dict[str, set[int]] = {}
        for number, command in read_through("\n".join(lines).encode(), self.lab):
            role, key = _role(command)
            if key in open_steps:
                open_steps[key].add(number - 1)
                if role == CLOSES:
                    del open_steps[key]
            elif role == OPENS:
                steps.append({number - 1})
                if key:
                    open_steps[key] = steps[-1]
        return steps


def _role(command: Command | Mistake) -> tuple[str, str]:
    """Whether a line opens a step or belongs to an earlier one, and the key that connects the two.

    A line that closes no step, such as a server's first start, is never removed.
    """
    if isinstance(command, Mistake):
        return OPENS, ""
    fault, verb = command.fault, command.verb
    if command.word == PACE:
        return CLOSES, ""
    if fault is not None and fault.kind == faults.KILL:
        return OPENS, f"crash {fault.ids()[0]}"
    if fault is not None:
        is_pause = fault.kind in (faults.PAUSE, faults.RESUME)
        role = CLOSES if fault.kind in (faults.HEAL, faults.RESUME) else OPENS
        return role, f"pause {fault.ids()}" if is_pause else ""
    if verb is None:
        return OPENS, ""
    does, server, words = verb.does, command.server, command.words
    if does in (lab_file.START, lab_file.CRASH, lab_file.CRASH_LATER):
        return CLOSES if does == lab_file.START else OPENS, f"crash {server}" if server >= 0 else ""
    if words and (does == lab_file.AWAIT or verb.wait == lab_file.NOT_AT_ALL):
        return JOINS if does == lab_file.AWAIT else OPENS, f"{verb.answer} {words[0]}"
    return OPENS, ""


def _without_idle_lines(lines: list[str]) -> list[str]:
    """Drops each `heal` that ends no fault, and each `pace` that the next line overrides."""
    kept: list[str] = []
    has_fault = False
    for line in lines:
        word = line.partition(" ")[0]
        if word == PACE and kept and kept[-1].startswith(f"{PACE} "):
            kept.pop()
        if word != faults.HEAL or has_fault:
            kept.append(line)
        if word in (faults.PARTITION, faults.DELAY, faults.SPLIT, faults.MERGE, faults.DISRUPT, faults.HEAL):
            has_fault = word != faults.HEAL
    return kept
