"""The interface of a kind of lab. Each kind also has a `Tester` in the package `judge`, which runs its tests."""

from __future__ import annotations

import os
from abc import ABC, abstractmethod
from dataclasses import dataclass, field
from typing import ClassVar

from ovid_grader.lab import lab_model
from ovid_grader.lab.cases import Case
from ovid_grader.lab.lab_files import Files
from ovid_master import CHECKOUT
from ovid_master.script import labs
from ovid_master.system import own_program


@dataclass(frozen=True)
class Traits:
    """What a kind of lab needs and supports."""

    uses_relay: bool
    needs_ovid: bool  # whether the program ovid runs and checks the tests, in real time too
    needs_stopall: bool
    has_power_loss: bool
    check_jobs: int  # how many tests `--check` runs at once by default


@dataclass
class GradedLab(ABC):
    """What the grader knows of a lab."""

    folder: str | None  # None for the chat room, which is spread over the checkout
    tests: str
    solution: str
    programs: list[str]  # the executables that a submission must have
    part: str = ""  # only tests whose names begin so are run
    model: lab_model.Model | None = None
    sources: list[str] = field(default_factory=list)  # the other files that a submission must have
    files: Files = field(default_factory=dict)  # that the lab brings, and that students may see
    traits: ClassVar[Traits]

    @abstractmethod
    def cases(self, tests: str | None = None, seeds: int = 0) -> list[Case]:
        """The tests of the lab, or those in another folder, and `seeds` generated ones."""

    @abstractmethod
    def rules(self) -> object:
        """The settings that verdicts depend on besides the tests and the model, as a JSON value."""

    @abstractmethod
    def fault_tests(self, cases: list[Case]) -> list[str]:
        """The names of the tests that need the relay."""

    @abstractmethod
    def check_faults(self, cases: list[Case]) -> None:
        """A UsageError for a test that injects a fault which the lab's servers need not tolerate."""

    def name(self) -> str:
        """What users call the lab."""
        return os.path.basename(self.home())

    def required(self) -> list[str]:
        """The files by which a submission is found in an upload."""
        return [*self.programs, *self.sources]

    def supplied(self) -> Files:
        """The files that are written over a submission before its build."""
        return self.files

    def unlisted(self) -> list[str]:
        """The student's programs that are also in the lab's folder, which the teacher may have meant to supply."""
        return [name for name in self.programs if os.path.isfile(os.path.join(self.home(), name))]

    def dropped(self) -> tuple[str, ...]:
        """Patterns for the names of a submission's files that are left out."""
        return ()

    def commands(self) -> str:
        """Text that names the programs which a test runs, besides those in the submission's scripts."""
        return ""

    def home(self) -> str:
        """The folder with the lab's model, its reference solution and its wrong submissions."""
        return self.folder or os.path.join(CHECKOUT, "labs", labs.CHATROOM.name)

    def reference(self) -> str:
        """The solution that folders in `wrong/` may run: `reference`, or else the only one."""
        reference = os.path.join(self.home(), "reference")
        return reference if os.path.isdir(reference) else self.solution

    def owns(self, submission: str) -> bool:
        """Whether a submission is part of the lab."""
        path, home = os.path.realpath(submission), os.path.realpath(self.home())
        is_solution = path in map(os.path.realpath, (self.solution, self.reference()))
        return is_solution or os.path.dirname(path) in (f"{home}/wrong", f"{home}/variants")

    def shown_to(self, submission: str) -> list[str]:
        """What the lab's own submissions run: the reference solution, and the servers that master/build makes."""
        built = [os.path.join(CHECKOUT, path) for path in own_program.BUILT]
        return [self.reference(), *built] if self.owns(submission) else []

    def hidden(self) -> list[str]:
        """What no submission of this lab may see, apart from its own folder."""
        return [self.folder, self.solution, os.path.join(self.folder, "wrong")] if self.folder else []
