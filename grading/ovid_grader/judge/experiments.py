"""Finds what a failing script needs: it changes one thing, runs the script again, and looks for the same failure.

Only a run that passes shows that something is needed. A run that fails in another way shows nothing.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto

from ovid_grader.judge import holds
from ovid_grader.judge.cause import Cause
from ovid_grader.judge.shrink import Shrinker, Steps
from ovid_master.script import faults, lab_file
from ovid_master.script.script import SLEEP, Command, read_through
from ovid_master.system.text import encode

QUIET_MS = 1000
CHARACTERS_MAX, NUMBERS_MAX = 50, 8
CRASH = "crash"
NOUNS = {faults.KILL: CRASH, faults.PARK: "delay", faults.UNPARK: "late delivery"}


class Outcome(Enum):
    """How a changed script has ended."""

    PASSES = auto()
    SAME = auto()
    OTHER = auto()  # another failure
    UNKNOWN = auto()


@dataclass
class Needs:
    """What the experiments have shown."""

    cause: Cause
    # The line that the failure needs, and a script that passes without it.
    line: Command | None = None
    passing: list[str] | None = None
    varied: list[str] | None = None  # passes with that line's fault at another moment or strength
    is_hold: bool = False  # whether the failure needs the run's last hold


@dataclass
class Experiments:
    """The experiments on one failure."""

    shrinker: Shrinker  # for its knowledge of the lines that belong together
    lines: list[str]
    last_line: int  # in which the failure shows
    hold_count: int
    run: Callable[[list[str]], Outcome]
    runs_max: int
    is_shrunk: bool  # whether the failure probably needs every line
    needs_commands: bool = False  # whether only the test's expected output can judge a script
    _outcomes: dict[tuple[str, ...], Outcome] = field(default_factory=dict)
    _is_cut_short: bool = False

    def __post_init__(self) -> None:
        commands = read_through(encode("\n".join(self.lines)), self.shrinker.lab)
        self._commands = {number - 1: each for number, each in commands if isinstance(each, Command)}
        self._steps = [step for step in self.shrinker.steps(self.lines) if min(step) in self._commands]

    def needs(self) -> Needs:
        """Runs them."""
        injected = [step for step in self._steps if _is_fault(self._first(step))]
        if not (needs := self._of_holds()):
            is_plain = not injected or self._try(self._without(injected)) is Outcome.SAME
            needs = self._of_commands(injected) if is_plain else self._of_faults(injected)
        needs.cause.runs, needs.cause.is_cut_short = len(self._outcomes), self._is_cut_short
        if nearest := needs.varied or needs.passing:
            needs.cause.passing_script = "".join(f"{line}\n" for line in nearest)
        return needs

    def _of_holds(self) -> Needs | None:
        """None unless the script passes with fewer holds."""
        line = next((each for each in self._commands.values() if each.word == faults.PREEMPT), None)
        if line is None or line.verb is not None:
            return None
        # Shrinking leaves a limit on the holds.
        if len(line.words) == 3 and self.hold_count:
            fewer = holds.limited(self.lines, self.hold_count - 1, keeps_collisions=True)
            if self._try(fewer) is Outcome.PASSES:
                cause = Cause("the failure needs a thread to be held up")
                cause.conditions.append("The script passes without this hold.")
                return Needs(cause, line, fewer, is_hold=True)
        if self._try(plain := holds.limited(self.lines, 0)) is not Outcome.PASSES:
            return None
        cause = Cause(f"the failure needs the held threads or colliding messages of {_quoted(line)}")
        cause.conditions.append("The script passes without that line.")
        return Needs(cause, line, plain)

    def _of_faults(self, injected: Steps) -> Needs:
        """A crash comes first, because it leads to code of its own. Otherwise the latest fault that matters does."""
        crashes = [step for step in injected if _noun(self._first(step)) == CRASH]
        removed = crashes[-1:]
        if not removed or self._try(self._without(removed)) is not Outcome.PASSES:
            passes, fails = self._bisect([], injected)
            if passes < 0:
                cause = Cause("not found, because no script with fewer faults has passed")
                if not self.needs_commands and self._try(self._without(injected)) is Outcome.OTHER:
                    cause.conditions.append("Without its faults, the script fails in another way.")
                return Needs(cause)
            removed = injected[passes:]
            if fails > passes + 1:
                cause = Cause(f"the failure needs some of the faults in {self._lines(removed)}")
                cause.conditions.append("The script passes without those lines.")
                return Needs(cause, self._first(removed[0]), self._without(removed))
        line = self._first(removed[0])
        needs = Needs(
            Cause(f"the failure needs the {_noun(line)} in {_quoted(line)}"), line, self._without(removed)
        )
        needs.cause.conditions.append(
            f"The script passes without that {_noun(line)}."
            if len(removed) == 1
            else "The script still fails without the later faults, and passes without this one too."
        )
        self._vary(needs, line)
        # The rest of the budget goes to the other faults, so its end leaves nothing unfinished.
        others = [step for step in reversed(injected) if step not in removed]
        del others[self.runs_max - len(self._outcomes) :]
        if needed := [step for step in others if self._try(self._without([step])) is Outcome.PASSES]:
            which = "the fault" if len(needed) == 1 else "any one of the faults"
            needs.cause.conditions.append(f"It also passes without {which} in {self._lines(needed)}.")
        return needs

    def _vary(self, needs: Needs, line: Command) -> None:
        """Looks for a passing script that still has the fault."""
        fault, at = line.fault, line.line - 1
        changes: list[tuple[list[str], str]] = []
        if fault and fault.kind == faults.DELAY:
            for milliseconds in (fault.delay_ms / 2, fault.delay_ms / 8):
                text = f"{line.text.rpartition(' ')[0]} {milliseconds:g}"
                changes.append(([text], f"the delay is {milliseconds:g} ms"))
        elif fault and fault.kind == faults.KILL and fault.after:
            for steps, word in ((fault.after + 1, "later"), (fault.after - 1, "earlier")):
                text = f"{faults.KILL} {fault.ids()[0]} after {steps}"
                changes.append(([text], f"the crash comes one step {word}"))
        elif _noun(line) == CRASH and not (line.verb and line.verb.does == lab_file.CRASH_LATER):
            changes.append(
                ([f"{SLEEP} {QUIET_MS}", line.text], f"the crash comes {QUIET_MS / 1000:g} s later")
            )
        for new, change in changes:
            outcome = self._try(changed := [*self.lines[:at], *new, *self.lines[at + 1 :]])
            if outcome is Outcome.SAME:
                needs.cause.conditions.append(f"It also fails if {change}.")
            elif outcome is Outcome.PASSES:
                needs.cause.conditions.append(f"It also passes if {change}.")
                needs.varied = changed
                return

    def _of_commands(self, injected: Steps) -> Needs:
        """Finds the command after which the failure is there."""
        if self.needs_commands:
            return Needs(Cause("no fault is needed"))
        last = self._commands.get(self.last_line - 1)
        steps = [
            step for step in self._steps if step not in injected and _may_be_cause(self._first(step), last)
        ]
        passes, fails = self._bisect(injected, steps)
        cause = Cause("no fault is needed")
        if fails:
            cause.sentence += f", and the failure is there after {_quoted(self._first(steps[fails - 1]))}"
            cause.sentence += " at the latest" * (passes < fails - 1)
        elif last:
            cause.sentence += f", and the failure is there at {_quoted(last)}"
        if spare := ["its faults"] * bool(injected) + [self._lines(steps[fails:])] * bool(steps[fails:]):
            cause.conditions.append(f"The script still fails without {' and '.join(spare)}.")
        if passes < 0:
            return Needs(cause)
        needed = self._lines(steps[passes:fails])
        cause.conditions.append(
            f"It passes without {needed} too." if spare else f"The script passes without {needed}."
        )
        return Needs(cause, self._first(steps[passes]), self._without([*injected, *steps[passes:]]))

    def _bisect(self, removed: Steps, steps: Steps) -> tuple[int, int]:
        """How many of the first steps pass, or -1, and how many fail. The script with all of them fails."""
        passes, fails = -1, len(steps)
        untried = list(range(len(steps)))
        while untried := [count for count in untried if passes < count < fails]:
            count = untried.pop(-1 if self.is_shrunk and fails == len(steps) else len(untried) // 2)
            outcome = self._try(self._without([*removed, *steps[count:]]))
            passes = count if outcome is Outcome.PASSES else passes
            fails = count if outcome is Outcome.SAME else fails
        return passes, fails

    def _try(self, lines: list[str] | None) -> Outcome:
        if lines is None:
            return Outcome.UNKNOWN
        if tuple(lines) not in self._outcomes:
            if len(self._outcomes) == self.runs_max:
                self._is_cut_short = True
                return Outcome.UNKNOWN
            self._outcomes[tuple(lines)] = self.run(lines)
        return self._outcomes[tuple(lines)]

    def _without(self, steps: Steps) -> list[str] | None:
        return self.shrinker.without(self.lines, steps)

    def _first(self, step: set[int]) -> Command:
        return self._commands[min(step)]

    def _lines(self, steps: Steps) -> str:
        numbers = sorted(min(step) + 1 for step in steps)
        if len(numbers) > NUMBERS_MAX:
            return f"{len(numbers)} lines from {numbers[0]} to {numbers[-1]}"
        return f"line{'s' * (len(numbers) > 1)} {', '.join(map(str, numbers))}"


def quoted(text: str) -> str:
    """The beginning of a line or a message."""
    return f"`{text[:CHARACTERS_MAX]}{'…' * (len(text) > CHARACTERS_MAX)}`"


def _is_fault(line: Command) -> bool:
    """Whether a line crashes a server or disturbs the network."""
    if line.fault is not None:
        return line.fault.kind not in (faults.AWAIT, faults.HEAL, faults.RESUME)
    verb = line.verb
    return verb is not None and (
        verb.does in (lab_file.CRASH, lab_file.CRASH_LATER) or verb.links == lab_file.CUT
    )


def _may_be_cause(line: Command, last: Command | None) -> bool:
    """Without the question that shows the failure, a script would pass only for lack of evidence."""
    is_question = line.verb is not None and line.verb.answer is not None and not line.words
    return (
        line.verb is not None
        and not is_question
        and (last is None or (line.line < last.line and line.to_send != last.to_send))
    )


def _noun(line: Command) -> str:
    if line.fault is not None:
        is_schedule = line.fault.kind in (faults.DISRUPT, faults.QUORUM)
        return "schedule of faults" if is_schedule else NOUNS.get(line.fault.kind, line.fault.kind)
    return "cut link" if line.verb and line.verb.links == lab_file.CUT else CRASH


def _quoted(line: Command) -> str:
    return f"line {line.line}, {quoted(line.text)}"
