"""Shrinks a failing script by delta debugging (Zeller and Hildebrandt, 2002).

A shorter script must stay fair to a correct server. So the end of a fault is only removed together with the fault: a
restart with its crash, `resume` with `pause`, and `heal` with the faults that it ends. The exception is a `heal` at the
end, or before a partition, which replaces the previous one anyway.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import dataclass

from ovid_grader.judge import waiting
from ovid_master.script import faults, lab_file, labs, survey
from ovid_master.script.script import PACE, Command, Mistake, read_through

# A line that asks opens a step too, but later lines belong to it only if one of them awaits the answer.
OPENS, ASKS, JOINS, CLOSES = "opens", "asks", "joins", "closes"
# Shorter runs of steps are not worth a pass of their own.
RUN_STEPS_MIN = 4

Steps = list[set[int]]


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
        ends_at, batch = self.clock() + self.seconds, self.batch or self.jobs
        lines = lines[:last_line]
        size, tried = len(self.steps(lines)), {tuple(lines)}
        while self.clock() < ends_at:
            was_coarse, size = size >= RUN_STEPS_MIN, min(size, len(self.steps(lines))) // 2
            if size < RUN_STEPS_MIN:
                size = 1
                if was_coarse:
                    lines = self._remove(lines, _by_kind(lines, self.steps(lines)), tried)
            # The later a line, the less its removal changes. Going backwards also keeps the place in the script.
            length = end = len(lines)
            while self.clock() < ends_at and (steps := self.steps(lines)[:end]):
                stops = range(len(steps), 0, -size)[:batch]
                lines = self._remove(lines, [steps[max(0, stop - size) : stop] for stop in stops], tried)
                end = max(0, stops[-1] - size)
            if size == 1 and len(lines) == length:
                break
        return lines

    def _remove(self, lines: list[str], parts: list[Steps], tried: set[tuple[str, ...]]) -> list[str]:
        """The script without all the parts that the failure does not need, or else without one of them."""
        spare = self._failing(lines, parts, tried)
        if len(spare) > 1:
            spare = self._failing(lines, [[step for part, _ in spare for step in part]], tried) or spare
        return min((rest for _, rest in spare), key=len, default=lines)

    def _failing(
        self, lines: list[str], parts: list[Steps], tried: set[tuple[str, ...]]
    ) -> list[tuple[Steps, list[str]]]:
        """Each part without which the script still fails, with what remains."""
        new = []
        for part in parts:
            if (rest := self.without(lines, part)) is not None and tuple(rest) not in tried:
                tried.add(tuple(rest))
                new.append((part, rest))
        with waiting.Pool(self.jobs) as pool:
            results = pool.results(self.fails_at, (rest for _, rest in new))
        return [(part, rest[:at]) for (part, rest), at in zip(new, results) if at]

    def without(self, lines: list[str], steps: Steps) -> list[str] | None:
        """The script without these steps, or None if that is not a valid script."""
        removed = set().union(*steps)
        rest = _without_idle_lines([line for at, line in enumerate(lines) if at not in removed])
        return None if survey.survey("\n".join(rest).encode(), self.lab).has_mistakes else rest

    def steps(self, lines: list[str]) -> Steps:
        """The sets of line indexes that can be removed together."""
        steps: Steps = []
        open_steps: dict[str, set[int]] = {}
        commands = read_through("\n".join(lines).encode(), self.lab)
        roles = {number: _role(command) for number, command in commands}
        awaited = {key for role, key in roles.values() if role == JOINS}
        for number, (role, key) in roles.items():
            if key in open_steps:
                open_steps[key].add(number - 1)
                if role == CLOSES:
                    del open_steps[key]
            elif role in (OPENS, ASKS) or _is_spare_heal(*lines[number - 1 : number + 1]):
                steps.append({number - 1})
                if key and (role == OPENS or key in awaited):
                    open_steps[key] = steps[-1]
        return steps


def without_vain_waits(lines: list[str], lab: labs.Lab | lab_file.LabFile) -> list[str]:
    """Drops each line that awaits the answer to a request that no earlier line sends."""
    asked, kept = set[str](), []
    for number, command in read_through("\n".join(lines).encode(), lab):
        role, key = _role(command)
        asked.update([key] if role == ASKS else [])
        kept += [lines[number - 1]] if role != JOINS or key in asked else []
    return kept


def _by_kind(lines: list[str], steps: Steps) -> list[Steps]:
    """The steps of each command that occurs more than once, such as all delays."""
    kinds: dict[str, Steps] = {}
    for step in steps:
        word = next((each for each in lines[min(step)].split() if each.isalpha()), "")
        kinds.setdefault(word, []).append(step)
    return [each for each in kinds.values() if len(each) > 1]


def _role(command: Command | Mistake) -> tuple[str, str]:
    """Whether a line opens a step or belongs to an earlier one, and the key that connects the two.

    A line that closes no step, such as a server's first start, is never removed.
    """
    if isinstance(command, Mistake):
        return OPENS, ""
    fault, verb = command.fault, command.verb
    if command.word == PACE or (command.word == faults.PREEMPT and verb is None):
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
        return JOINS if does == lab_file.AWAIT else ASKS, f"{verb.answer} {words[0]}"
    return OPENS, ""


def _is_spare_heal(line: str, following: str | None = None) -> bool:
    return line == faults.HEAL and (following is None or following.startswith(f"{faults.PARTITION} "))


def _without_idle_lines(lines: list[str]) -> list[str]:
    """Drops each `heal` that ends no fault, and each `pace` that changes nothing."""
    kept: list[str] = []
    has_fault = False
    for line in lines:
        word = line.partition(" ")[0]
        if word == PACE and kept and kept[-1].startswith(f"{PACE} "):
            kept.pop()
        if word == PACE:
            is_needed = line != next((each for each in reversed(kept) if each.startswith(f"{PACE} ")), None)
        else:
            is_needed = word != faults.HEAL or has_fault
        if is_needed:
            kept.append(line)
        if word in (*faults.LASTING, faults.DISRUPT, faults.HEAL):
            has_fault = word != faults.HEAL
    return kept
