"""What a whole script needs and whether its lab allows it, found without running it."""

from __future__ import annotations

import itertools
from dataclasses import dataclass, field

from ovid_master.script import lab_file
from ovid_master.script.faults import Fault
from ovid_master.script.labs import Lab
from ovid_master.script.script import PACE, Command, Mistake, read_through


@dataclass
class Survey:
    """The servers and faults of a script."""

    servers: set[int] = field(default_factory=set)
    faults: dict[int, Fault] = field(default_factory=dict)  # by line
    # Why the fault of a line is outside the lab's fault model.
    objections: dict[int, str] = field(default_factory=dict)
    has_mistakes: bool = False


def opening(data: bytes, lab: Lab | lab_file.LabFile) -> list[str]:
    """The first lines of a script, as long as they only start servers."""
    commands = (each for _, each in read_through(data, lab) if not isinstance(each, Mistake))
    return [command.text for command in itertools.takewhile(is_opening, commands)]


def is_opening(command: Command) -> bool:
    """Whether the command can be part of the `opening`."""
    return bool(command.port) or command.word == PACE


def survey(data: bytes, lab: Lab | lab_file.LabFile) -> Survey:
    """Reads a script."""
    found = Survey()
    for number, command in read_through(data, lab):
        if isinstance(command, Mistake):
            found.has_mistakes = True
        elif command.fault is not None:
            found.faults[number] = command.fault
            if objection := lab.fault_model.objection(command.fault):
                found.objections[number] = objection
        elif command.port:
            # Without ids in the script, servers are numbered as they start.
            found.servers.add(command.server if command.server >= 0 else len(found.servers))
    return found
