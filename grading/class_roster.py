"""Joins an export with a roster: the gradebook or grading worksheet that the same course's system exports."""

from __future__ import annotations

from cases import UsageError
from students import Student


def read(path: str) -> list[Student]:
    raise UsageError(f"{path}: rosters are not supported yet")


def apply(roster: list[Student], students: list[Student], system: str) -> list[Student]:
    raise UsageError("rosters are not supported yet")
