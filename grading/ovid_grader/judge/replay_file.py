"""One file that repeats a failed run: `ovid grade --replay FILE`. A feedback page has one for each failure.

The file may come from a student. So it can set only the options in `OPTIONS`, none of which opens the sandbox.
"""

from __future__ import annotations

import argparse
import json
from dataclasses import asdict, dataclass, field, replace

from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.lab.lab_model import PROMISES_ONLY
from ovid_grader.sandbox import detection
from ovid_master.system.text import plain, printable

# Only a file that has `needs` has the second format.
FORMAT, FORMAT_WITH_NEEDS = 1, 2
SUFFIX = ".replay.json"
# The options that shape a run, by their destinations.
OPTIONS: dict[str, tuple[type, ...]] = {
    "limit": (int, float),
    "power_loss": (bool,),
    "sanitizers": (str,),
    "pace": (str,),
    "one_pace": (bool,),
    "reply_framing": (str,),
    "memory_limit_mib": (int, float),
    "process_limit": (int,),
    "disk_limit_mib": (int, float),
    "output_limit_mib": (int, float),
}
# These shape a run too, but give the submission access. Each has the value with which it does not.
OPENING: dict[str, object] = {
    "env": [],
    "show": [],
    "allow_ovid": False,
    "build_network": False,
    "builder": None,
    "isolation": None,
    "relay": detection.AUTO,
}


@dataclass(frozen=True)
class ReplayFile:
    """A run that failed."""

    lab: str
    test: str
    seed: int | None  # None for real time
    hash: str
    options: dict[str, object]
    script: str | None  # None for the test's own file
    needs: list[str] = field(default_factory=list)  # the options of `OPENING` that the run had

    def text(self) -> str:
        """The contents of the file."""
        values = {"format": FORMAT_WITH_NEEDS if self.needs else FORMAT, **asdict(self)}
        if not self.needs:
            del values["needs"]
        return json.dumps(values, indent=1) + "\n"

    def missing(self, options: argparse.Namespace) -> list[str]:
        """The flags of the run that neither the file nor the command line sets."""
        return [f"--{name.replace('_', '-')}" for name in self.needs if name not in _opening(options)]

    def apply(self, options: argparse.Namespace) -> None:
        """Sets the options to those of the run."""
        vars(options).update(self.options, seed=self.seed, search=0, repeat=1)
        options.real_time, options.virtual_time = self.seed is None, self.seed is not None

    def case(self, lab_names: list[str], cases: list[Case]) -> Case:
        """The test, or a UsageError. In a handout, the chat room's tests lack the lab's name."""
        if self.lab not in lab_names:
            raise UsageError(f"--replay: the file is for the lab {self.lab}, not {lab_names[0]}; pass --lab")
        names = (self.test, self.test.removeprefix(f"{self.lab}/"))
        known = next((case for case in cases if case.name in names), None)
        if self.script is not None:
            return replace(
                known or Case(self.test, "", "", ""), path="", script=self.script, expected=PROMISES_ONLY
            )
        if known is None:
            raise UsageError(f"--replay: this copy of the lab has no test {self.test}")
        return known

    def compare(self, found: str) -> str:
        """Whether a run with the hash `found` is the recorded one."""
        if self.seed is None:
            return "the recorded run was in real time, so this run may differ from it"
        if found == self.hash:
            return f"this is the recorded run (hash {self.hash})"
        return other_run(self.hash)


def other_run(recorded: str) -> str:
    """What to say about a run that lacks the recorded hash."""
    return (
        f"this is not the recorded run (hash {recorded}), so a pass proves nothing about it: the submission, "
        "its runtime, the sandbox's mode or ovid's version differs"
    )


def of(lab: str, options: argparse.Namespace) -> ReplayFile:
    """What the files of all runs with these options share."""
    values = {name: getattr(options, name) for name in OPTIONS if getattr(options, name) is not None}
    return ReplayFile(lab, "", None, "", values, None, _opening(options))


def _opening(options: argparse.Namespace) -> list[str]:
    return [name for name, closed in OPENING.items() if getattr(options, name) != closed]


def read(path: str) -> ReplayFile:
    """The file, or a UsageError."""
    try:
        with open(path, "rb") as file:
            values = json.loads(plain(file.read()))
        if values.pop("format") not in (FORMAT, FORMAT_WITH_NEEDS):
            raise UsageError(f"--replay {path}: the file is from a later version of ovid; upgrade")
        found = ReplayFile(**values)
        is_valid = (
            all(isinstance(text, str) for text in (found.lab, found.test, found.hash, found.script or ""))
            and all(part.strip(".") for part in found.test.split("/"))  # It names the files of the run.
            and found.test == printable(found.test)
            and (found.seed is None or (isinstance(found.seed, int) and found.seed >= 0))
            and all(isinstance(value, OPTIONS[name]) for name, value in found.options.items())
            and OPENING.keys() >= set(found.needs)
        )
    except OSError as error:
        raise UsageError(f"--replay {path}: {error.strerror}") from error
    except (ValueError, KeyError, TypeError, AttributeError):
        is_valid = False
    if not is_valid:
        raise UsageError(
            f"--replay {path}: this is not a replay file; download it again from the feedback page"
        )
    return found
