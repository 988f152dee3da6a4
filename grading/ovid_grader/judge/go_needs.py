"""Reads from a tree's sources and scripts which parts of Go's library its build needs, and how it compiles them.

An upload may have written these files, and the commands run where the cache for all uploads is made. So a command gets
only settings that are known to be harmless, and none that names a file or a program of the upload's choice.
"""

from __future__ import annotations

import itertools
import os
import re
import shlex
from collections.abc import Iterator
from pathlib import Path

IMPORTS = re.compile(rb"^import\s*(\([^)]*\)|.*)", re.MULTILINE)
PATH = re.compile(rb'"([a-z][a-z0-9/]*)"')
COMMAND = re.compile(r"(?:\bgo|\$[({]GO[)}]) +(build|install|run|test|vet)\b")
# In a shell script or a Makefile, once its quotes are gone.
ASSIGNMENT = re.compile(r"\s*(?:export +)?(\w+) *[:?]?= *(.*)")
REFERENCE = re.compile(r"\$[({]?(\w+)[)}]?")
# With each of these, the library is compiled differently.
VARIABLE = re.compile(r"CGO_ENABLED=[01]|GOEXPERIMENT=[a-z0-9,]+|GOAMD64=v[1-4]|CC=(gcc|clang|cc)")
FLAG = re.compile(
    r"(?<![\w-])--?(race|msan|asan|trimpath|cover|vet=off|gcflags[= ]all=-N -l"
    r"|(?:buildmode|tags)[= ]\w[\w,.-]*)(?![\w=-])",
    re.ASCII,
)
FILES_MAX, HEAD_BYTES, COMMANDS_MAX, VALUE_CHARS_MAX = 20_000, 1 << 16, 8, 200


def of(tree: str, commands: str) -> tuple[set[str], set[str]]:
    """The packages that a tree may import from the library, and the commands that compile them as its scripts do.

    `commands` are those of the lab. Without a file of Go, there are no packages.
    """
    packages: set[str] = set()
    scripts = [commands]
    for path in itertools.islice(_files(tree), FILES_MAX):
        if path.suffix == ".go":
            blocks = IMPORTS.findall(_head(path))
            packages |= {"runtime", *(name.decode() for block in blocks for name in PATH.findall(block))}
        elif path.suffix == ".sh" or path.name in ("build", "Makefile"):
            scripts.append(_head(path).decode(errors="replace"))
    found = dict.fromkeys(command for script in scripts for command in _commands(script))
    return packages, set(itertools.islice(found, COMMANDS_MAX)) or {"go build"}


def _commands(script: str) -> Iterator[str]:
    """Follows the script's variables, since courses write `RACE=-race` and then `go build $RACE`."""
    values: dict[str, str] = {}
    for written in script.replace("\\\n", " ").splitlines():
        line = re.sub(r"""["']|(^|\s)#.*""", "", written)
        line = REFERENCE.sub(lambda reference: values.get(reference[1], reference[0]), line)
        if command := COMMAND.search(line):
            variables = values | dict(re.findall(r"\b(\w+)=(\S*)", line[: command.start()]))
            yield _command(command[1] in ("test", "vet"), variables, f"{values.get('GOFLAGS', '')} {line}")
        elif assignment := ASSIGNMENT.fullmatch(line):
            # A value that doubles in each line must not fill the memory.
            values[assignment[1]] = assignment[2].strip()[:VALUE_CHARS_MAX]


def _command(is_test: bool, variables: dict[str, str], words: str) -> str:
    settings = [f"{name}={value}" for name, value in sorted(variables.items())]
    flags = {re.sub(r"^(\w+) ", r"\1=", flag) for flag in FLAG.findall(words)}
    flags -= set() if is_test else {"vet=off"}
    tool = ["go", "test", "-c"] if is_test else ["go", "build"]
    return shlex.join(
        ["env", *filter(VARIABLE.fullmatch, settings), *tool, *(f"-{flag}" for flag in sorted(flags))]
    )


def _files(tree: str) -> Iterator[Path]:
    for parent, folders, names in os.walk(tree):
        folders[:] = [name for name in folders if not name.startswith(".")]
        yield from (path for name in names if not (path := Path(parent, name)).is_symlink())


def _head(path: Path) -> bytes:
    with path.open("rb") as file:
        return file.read(HEAD_BYTES)
