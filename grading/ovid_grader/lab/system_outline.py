"""Asks `ovid test` what a system file says. The grader has no reader of its own for these files.

The program checks only the syntax here, and opens no other file. A run reports all other mistakes.
"""

from __future__ import annotations

import functools
import json
import posixpath
import shutil
import subprocess
from dataclasses import dataclass

from ovid_grader.lab.cases import UsageError
from ovid_master.system import own_program
from ovid_master.system.text import printable

SECONDS_MAX = 120


@dataclass(frozen=True)
class Outline:
    """The parts of a system file that define a lab. Each keeps the order of the file."""

    keys: list[str]  # at the top of the file
    test: dict[str, str]  # the text under each key of [test], except for the cases
    cases: dict[str, str]  # the command of each
    images: list[str]
    compose: list[str]
    profiles: list[str]
    images_with_commands: list[str]  # the images that a command can replace
    cases_with_runners: list[str]  # those whose command ends with a known runner
    suite_has_runner: bool  # whether that of `suite` does

    def has_servers(self) -> bool:
        """Whether the file starts servers. Otherwise its suite runs the student's code itself."""
        return bool(self.compose) or "servers" in self.keys or "containers" in self.keys

    def has_suite(self) -> bool:
        """Whether a command may report several tests."""
        return "suite" in self.test or ("once" in self.test and not self.cases)


class InvalidSyntax(ValueError):
    """The text is not TOML."""

    def __init__(self, line: int, what: str) -> None:
        super().__init__(f"line {line}: {what}")
        self.line, self.what = line, what


def read(name: str, text: str) -> Outline:
    """The outline of the file `name`. A mistake in it, or a missing program, is a UsageError."""
    try:
        return _of_text(text.replace("\r\n", "\n"))
    except InvalidSyntax as mistake:
        raise UsageError(printable(f"{name}:{mistake.line}: {mistake.what}")) from mistake
    except OSError as error:
        raise UsageError(printable(f"cannot read {name}: {error}")) from error


@functools.cache
def _of_text(text: str) -> Outline:
    found = json.loads(_ask(text))
    if "error" in found:
        raise InvalidSyntax(found["line"], found["error"])
    images, compose, profiles = (
        [posixpath.normpath(path) for path in found[key]] for key in ("images", "compose", "profiles")
    )
    test, cases = dict(found["test"]), dict(found["cases"])
    with_commands, with_runners = found["images_with_commands"], found.get("cases_with_runners", [])
    has_runner = found.get("suite_has_runner", False)
    return Outline(
        found["keys"], test, cases, images, compose, profiles, with_commands, with_runners, has_runner
    )


def _ask(text: str) -> bytes:
    # For a Gradescope zip, OVID_BIN may name a program that this machine cannot run.
    programs = filter(None, [own_program.find_full(), shutil.which(own_program.PROGRAM)])
    causes = []
    for program in dict.fromkeys(programs):
        try:
            return _run(program, text)
        except (OSError, subprocess.TimeoutExpired) as error:
            causes.append(f"{own_program.TOO_OLD}: {error}")
    raise OSError(causes[0] if causes else own_program.NOT_FOUND)


def _run(program: str, text: str) -> bytes:
    done = subprocess.run(
        [program, "test", "--only-outline"],
        input=text.encode(errors="replace"),
        capture_output=True,
        timeout=SECONDS_MAX,
        check=False,
    )
    if done.returncode != 0 or not done.stdout.startswith(b"{"):
        said = done.stderr.decode(errors="replace").strip().partition("\n")[0]
        raise OSError(f"{program} gave no outline ({said or f'exit status {done.returncode}'})")
    return done.stdout
