"""The scripts of the search. A model may write its own; any generated script can be made into one."""

from __future__ import annotations

import random

from ovid_grader.lab.lab_model import Model
from ovid_grader.lab.ranges import choose_kind
from ovid_master.script import faults, lab_file, labs
from ovid_master.script.script import SLEEP, Command, Mistake, read_through
from ovid_master.system.text import encode

# Whether `explore` writes each of ten scripts, if the model has it. The other one is a disrupted generated script.
IS_EXPLORED = (*[True] * 9, False)
LONG_WAIT_MS = (5_000, 40_000)


def script(model: Model, lab: labs.Lab | lab_file.LabFile, rng: random.Random) -> list[str]:
    """The lines of one script. The model must have `generate`."""
    assert model.generate is not None
    if model.explore is not None and choose_kind(rng, IS_EXPLORED):
        return model.explore(rng)
    return _disrupted(model.generate(rng), lab, rng)


def _disrupted(lines: list[str], lab: labs.Lab | lab_file.LabFile, rng: random.Random) -> list[str]:
    """Adds a long wait, and faults around some commands. It shortens no pause, since a model may rely on them."""
    commands = [
        each for _, each in read_through(encode("\n".join(lines)), lab) if not isinstance(each, Mistake)
    ]
    kinds = _safe_kinds(commands, lab)
    long_wait = rng.choice(commands) if commands else None
    settle_ms = 1000 * (lab.seconds.line if isinstance(lab, lab_file.LabFile) else lab.quiet_seconds)

    def disrupt() -> str:
        return f"{faults.DISRUPT} {rng.randint(20, 800)} {rng.randrange(10**6)} {','.join(kinds)}"

    result = []
    for command, following in zip(commands, [*commands[1:], None]):
        verb = command.verb
        # The answer may need the server that starts next, and `heal` would wait for it first.
        precedes_start = following and following.verb and following.verb.does == lab_file.START
        if (
            verb
            and verb.does == lab_file.SEND
            and verb.links == lab_file.KEEP
            and kinds
            and rng.random() < 0.4
            and not precedes_start
        ):
            # Behind a partition, the script would wait for the answer in vain.
            may_hang = verb.answer and verb.wait == lab_file.UNTIL_ANSWER and faults.PARTITION in kinds
            result += [
                *[disrupt()] * (not may_hang),
                command.text,
                disrupt(),
                faults.HEAL,
                f"{SLEEP} {settle_ms:g}",
            ]
        else:
            result.append(command.text)
        if command is long_wait:
            result.append(f"{SLEEP} {rng.randint(*LONG_WAIT_MS)}")
    return result


def _safe_kinds(commands: list[Command], lab: labs.Lab | lab_file.LabFile) -> list[str]:
    """The lab's faults. If it does not list any, only those that its own script uses are known to be fair."""
    allowed = lab.fault_model.allowed
    if isinstance(lab, lab_file.LabFile) and not lab.lists_faults:
        allowed = tuple(kind for kind in allowed if any(command.word == kind for command in commands))
    # A restart takes longer than the script expects, and may change the roles that it relies on.
    return [kind for kind in allowed if kind != faults.KILL]
