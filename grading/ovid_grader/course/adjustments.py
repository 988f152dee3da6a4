"""Scores that a teacher sets or changes by hand. They are in the gradebook's unit, which is what teachers see."""

from __future__ import annotations

import re
from dataclasses import dataclass

from ovid_grader.intake import written_numbers
from ovid_grader.intake.written_numbers import NUMBER
from ovid_grader.lab.cases import UsageError

# The name ends at the first `=` before a score, since a reason can have one too.
FORM = re.compile(rf"(.+?) *= *([+-]?) *({NUMBER})(?: */ *({NUMBER}))? *(?::(.*))?", re.DOTALL)


@dataclass(frozen=True)
class Adjustment:
    """A student's final score, or with a sign an addition to the score after the late penalty."""

    sign: str
    amount: float
    maximum: float  # of the gradebook when the teacher gave the amount, so that it follows a new scale
    reason: str

    def applied(self, score: float | None, total: float) -> float | None:
        """The adjusted score. Both are out of the lab's `total`."""
        amount = self.amount * total / self.maximum if self.maximum else self.amount
        if not self.sign:
            return amount
        if score is None:
            return None
        return score + amount if self.sign == "+" else max(min(score, 0.0), score - amount)

    def setting(self) -> str:
        """The value of `--adjust` after the student's name."""
        return f"{self.sign}{self.amount:.15g}/{self.maximum:.15g}: {self.reason}"

    def describe(self) -> str:
        """For the teacher and the student."""
        amount = f"{self.amount:g} of {self.maximum:g} points"
        action = {"": f"set the score to {amount}", "+": f"added {amount}", "-": f"deducted {amount}"}
        return f"the teacher has {action[self.sign]}: {self.reason}"


def parse(text: str, place: str, maximum: float, reason: str | None) -> tuple[str, Adjustment]:
    """The student's name and the adjustment in `NAME=SCORE[/MAXIMUM][: REASON]`. The arguments fill the gaps."""
    found = FORM.fullmatch(text.strip())
    if found is None:
        raise UsageError(f"{place} {text}: expected NAME=SCORE, NAME=+POINTS or NAME=-POINTS")
    name, sign, amount, own_maximum, own_reason = found.groups()
    reason = " ".join((own_reason or reason or "").split())
    if not reason:
        raise UsageError(f"{place} {text}: give the reason with --reason; the student's page shows it")
    try:
        out_of = written_numbers.parse(own_maximum) if own_maximum else maximum
        adjustment = Adjustment(sign, written_numbers.parse(amount), out_of, reason)
    except ValueError as error:
        raise UsageError(f"{place} {text}: {error}") from None
    # Extra credit is possible, but this is a score in another unit or a slip.
    if adjustment.maximum and adjustment.amount > 2 * adjustment.maximum:
        raise UsageError(
            f"{place} {text}: the gradebook's scores are out of {adjustment.maximum:g}; "
            f"for a percentage, write {name}={sign}{amount}/100"
        )
    return name, adjustment


def has_reason(text: str) -> bool:
    """Whether the value of `--adjust` ends with its own reason."""
    found = FORM.fullmatch(text.strip())
    return bool(found and found[5] and found[5].strip())
