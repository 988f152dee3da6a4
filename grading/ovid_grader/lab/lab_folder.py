"""Labs with a master: where their tests are, how outputs are compared, and what the master has to know."""

from __future__ import annotations

import json
import os
from dataclasses import dataclass
from typing import Any

from ovid_grader import MASTER
from ovid_grader.lab import comparison, lab_files, lab_model
from ovid_grader.lab.cases import Case, UsageError, find_cases
from ovid_grader.lab.graded_lab import GradedLab, Traits
from ovid_master import CHECKOUT
from ovid_master.script import lab_file, labs, survey
from ovid_master.system.text import encode, printable


@dataclass
class ScriptLab(GradedLab):
    """A lab whose tests are scripts for the master. The defaults are those of the chat room."""

    # For `--lab` of the master, which in a sandbox cannot read the lab's folder.
    for_master: str = labs.CHATROOM.name
    compare: str = lab_file.EXACT
    framing: str = lab_file.NEWLINE
    file: lab_file.LabFile | None = None
    # A check has hundreds of runs, and scripts mostly wait.
    traits = Traits(uses_relay=True, needs_ovid=False, needs_stopall=True, has_power_loss=True, check_jobs=4)

    def cases(self, tests: str | None = None, seeds: int = 0) -> list[Case]:
        """The tests of the lab, or those in another folder, and `seeds` generated ones."""
        generated = self.model.cases(seeds) if self.model else []
        found = find_cases(os.path.abspath(tests or self.tests), None if tests else self.points(), generated)
        if tests and self.file and self.file.visibility:
            # A hidden test stays hidden if --tests selects its folder.
            own = find_cases(self.tests, self.points(), generated)
            hidden = {_identity(case): case.visibility for case in own if case.is_hidden}
            for case in found:
                case.visibility = hidden.get(_identity(case), case.visibility)
        self.check(found)
        return found

    def name(self) -> str:
        """What users call the lab."""
        return self.file.name if self.file else super().name()

    def rules(self) -> object:
        """The lab's description without its title and points."""
        description = json.loads(self.for_master) if self.file else {}
        if self.files:
            description["files"] = lab_files.digests(self.files)
        return {key: value for key, value in description.items() if key != "title"}

    def supplied(self) -> lab_files.Files:
        """A student whose servers are all started by the lab's programs need not know about `stopall`."""
        stopall = {"stopall": lab_files.File(b"#!/bin/sh\n", is_executable=True)}
        return stopall | self.files if self.files and not self.programs else self.files

    def survey(self, case: Case) -> survey.Survey:
        """The servers and faults of a test's script."""
        return survey.survey(encode(case.script), labs.find(self.for_master))

    def fault_tests(self, cases: list[Case]) -> list[str]:
        """The names of the tests that inject faults."""
        return [case.name for case in cases if self.survey(case).faults]

    def check_faults(self, cases: list[Case]) -> None:
        """A UsageError for the first fault outside the lab's fault model."""
        for case in cases:
            for line, objection in self.survey(case).objections.items():
                raise UsageError(printable(f"{case.path or case.name}.input:{line}: {objection}"))

    def points(self) -> tuple[str, dict[str, Any]] | None:
        """The points that the lab's description has, with the file's path for messages."""
        if self.folder is None or self.file is None or not (self.file.points or self.file.visibility):
            return None
        tables = {"points": self.file.points, "visibility": self.file.visibility}
        return os.path.join(self.folder, lab_file.FILE), tables

    def check(self, cases: list[Case], has_other_model: bool = False) -> None:
        """A UsageError for a line of an expected output that is no rule."""
        for case in cases:
            if lab_model.is_promises_only(case) and self.model is None and not has_other_model:
                raise UsageError(
                    printable(f"{case.path}.output: `(promises only)` needs a {lab_model.FILE} in the lab")
                )
            if lab_model.is_promises_only(case) or self.compare == lab_file.EXACT:
                continue
            try:
                comparison.expected_lines(case.expected)
            except comparison.RuleMistake as mistake:
                raise UsageError(printable(f"{case.path}.output:{mistake}")) from mistake


def public_description(lab: lab_file.LabFile) -> str:
    """lab.json without the tables that name tests. A submission may be able to read the master's arguments."""
    entries = {**json.loads(lab.text), "name": lab.name}
    public = {key: value for key, value in entries.items() if key not in ("points", "visibility")}
    return json.dumps(public, indent=4) + "\n"


def find(name: str, loads_model: bool = True) -> ScriptLab:
    """The lab of this name or in this folder, or a UsageError."""
    try:
        found = labs.folder_of(name)
        if found is None:
            chatroom = ScriptLab(None, os.path.join(CHECKOUT, "tests"), MASTER, ["process"])
            chatroom.model = lab_model.load(chatroom.home())
            return chatroom
        lab = lab_file.read(found)
    except lab_file.LabMistake as mistake:
        raise UsageError(str(mistake)) from mistake
    folder, files = str(found), lab_files.read(found, lab.files)
    return ScriptLab(
        folder,
        os.path.join(folder, "tests"),
        os.path.join(folder, "solution"),
        [name for name in lab.programs() if name not in files],
        files=files,
        for_master=public_description(lab),
        compare=lab.compare,
        framing=lab.framing,
        file=lab,
        model=lab_model.load(folder) if loads_model else None,
    )


def _identity(case: Case) -> str:
    """Unlike a test's name, this does not depend on the folder in which the search for tests began."""
    return os.path.realpath(case.path) if case.path else case.name
