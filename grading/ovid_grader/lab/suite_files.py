"""Chooses the files of a suite whose lab.json has no "files"."""

from __future__ import annotations

import glob
import re
from pathlib import Path

from ovid_grader.lab import lab_files, suite_autograder, suite_names, system_outline
from ovid_master.script.labs import SYSTEM_FILE as FILE

TESTS = "tests"
# Without "files", the lab brings these and its test files. Other source files could be a solution.
SUITE_FILE = re.compile(r"build|.*\.toml|conftest\.py|pytest\.ini|go\.(mod|sum)")
SOURCE = re.compile(r".*\.(py|go|sh|js|ts|rb|java|rs|c|h|cc|cpp|hpp|ini|cfg)|Makefile")


def default(home: Path, required: list[str]) -> list[str]:
    """The patterns, or a ValueError if a file could be a solution. An upload brings the `required` files."""

    def is_source(path: Path) -> bool:
        with path.open("rb") as file:
            return SOURCE.fullmatch(path.name) is not None or file.read(2) == b"#!"

    paths = [path for path in sorted(home.glob("[!.]*")) if path.is_file()]
    names = [path.name for path in paths if path.name not in (*required, *lab_files.PRIVATE)]
    own = [name for name in names if SUITE_FILE.fullmatch(name) or suite_names.is_test_file(name)]
    system = system_outline.read(str(home / FILE), lab_files.File((home / FILE).read_bytes()).text)
    if suite_autograder.is_named_in(system.test.get("suite", "")):
        # The folder is the autograder's zip.
        others = {path.name for path in home.glob("*") if path.is_file() or any(path.glob("*"))}
        return [*map(glob.escape, sorted(others - {*required, *lab_files.PRIVATE, *lab_files.SKIPPED}))]
    own += system.images
    recipes = system.compose
    if unclear := [name for name in names if name not in own and (name in recipes or is_source(home / name))]:
        raise ValueError(
            f"{', '.join(unclear)} could belong to the suite or to a solution. List the suite's files in "
            '"files": they replace those of an upload, and go into the handout'
        )
    return [*map(glob.escape, own), *[TESTS] * any(home.glob(f"{TESTS}/*"))]
