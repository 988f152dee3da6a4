"""Derives a job's inputs from the source. jobs.mk can name these beside paths:

crate:NAME    the source of the crate ovid-NAME and of the crates that it depends on
tests:NAME    what the tests of that crate are built from, and the files that they read
part:NAME     what the program runs for the commands of `tester`, `grader` or `services`
python:NAME   the test file NAME.py, the test files that it imports, the paths that they name, and their parts

Every test starts the one program that has all parts. A part's jobs ignore the other parts all the same: code that a
command does not run can break it only by breaking the build or every command, which its own part's jobs notice.
"""

from __future__ import annotations

import os
import re
from collections.abc import Collection, Iterator
from pathlib import Path, PurePath

import tomllib

# For each name, the paths and the other names that it stands for.
Graph = dict[str, list[str]]

# The services that only their own commands and agent types run, with the words that select them.
APPLICATIONS = {"chat": "chat|messenger", "gossip": "gossip", "herd": "herd", "kvs": "kvs"}
# The server serves the tester's pages, and prints every command's errors.
TESTER = ["crate:systems", "crate:maelstrom", "crate:engine", "crate:server"]
# build.rs embeds the last three in the program.
GRADER = [
    *("part:tester", "crate:course", "crate:labs", "grading", "master", "labs", "killall.sh"),
    *("tests/chatroom", "tests/python/solutions", "docs/lab/chatroom.md"),
]
# What a Python file uses because of its folder. The tests of the project's own scripts may use nothing.
FOLDERS = {"tester": ["part:tester"], "services": ["crate:testbed", "crate:service"], "project": []}
# What precedes a command's name in a list of words, a call or a line for the shell.
COMMAND = r'(?i:ovid)(\)?[,(]\s*"|\}? )'
# What a Python file uses if it has such a line.
SIGNS = {
    r"^\s*(import packages|from ovid_|import ovid_)|\b(grade\(|GRADER|MASTER|InSandbox|copy_checkout)": "part:grader",
    rf"{COMMAND}(grade|killall|lab|master|slurm)\b": "part:grader",
    rf"{COMMAND}(backup|bench|cert|chaos|grid|log|new|sim)\b": "part:services",
    **{
        rf'"({words})\b(?! room)|{COMMAND}{name}\b|configs/{name}': f"crate:{name}"
        for name, words in APPLICATIONS.items()
    },
}
IMPORT = re.compile(r"^\s*(?:from ([\w.]+) )?import (\([^)]*\)|.*)", re.MULTILINE)
IN_CHECKOUT = re.compile(r'(?:CHECKOUT|ROOT|parents\[[23]\])((?:\s*/\s*f?"[^"]+")+)')
QUOTED_PATH = re.compile(r'"((?:docs|crates|clients|\.ci)/[^"]*)"')
RELATIVE_PATH = re.compile(r'"(\.\./[^"]+)"')


def graph(names: Collection[str]) -> Graph:
    """`names` are the files of the checkout."""
    existing = {*names, *(str(folder) for name in names for folder in PurePath(name).parents[:-1])}
    found = _crates(names) | _python_files(names, existing)
    if found:
        services = [f"crate:{it.name}" for it in sorted(Path("crates/services").iterdir())]
        found |= {"part:tester": TESTER, "part:grader": GRADER, "part:services": services}
    return found


def reachable(edges: Graph, start: str) -> set[str]:
    found, waiting = {start}, [start]
    while waiting:
        new = set(edges.get(waiting.pop(), ())) - found
        found |= new
        waiting += new
    return found


def _crates(names: Collection[str]) -> Graph:
    found = {}
    for manifest in (it for it in names if re.fullmatch(r"crates/[^/]+/[^/]+/Cargo.toml", it)):
        folder, table = os.path.dirname(manifest), tomllib.loads(Path(manifest).read_text(encoding="utf-8"))
        name = table["package"]["name"].removeprefix("ovid-")
        tables = [table, *table.get("target", {}).values()]
        used = {
            kind: [
                f"crate:{it.removeprefix('ovid-')}"
                for each in tables
                for it in each.get(kind, {})
                if it.startswith("ovid")
            ]
            for kind in ("dependencies", "build-dependencies", "dev-dependencies")
        }
        files = [it for it in names if it.startswith(f"{folder}/")]
        entries = {f"{folder}/{PurePath(it).relative_to(folder).parts[0]}" for it in files}
        source = sorted(entries - {f"{folder}/tests", f"{folder}/examples"})
        found[f"crate:{name}"] = [*source, *used["dependencies"], *used["build-dependencies"]]
        included = sorted({path for it in files if it.endswith(".rs") for path in _included(it)} & {*names})
        found[f"tests:{name}"] = [folder, f"crate:{name}", *used["dev-dependencies"], *included]
    return found


def _included(file: str) -> Iterator[str]:
    for path in RELATIVE_PATH.findall(Path(file).read_text(encoding="utf-8", errors="replace")):
        yield os.path.normpath(os.path.join(os.path.dirname(file), path))


def _python_files(names: Collection[str], existing: set[str]) -> Graph:
    """A test file also stands for its imports, which may be test files of another part."""
    files = {
        match[1].replace("/", "."): name
        for name in names
        if (match := re.fullmatch(r"tests/python/(\w+|\w+/test_\w+)\.py", name))
    }
    found = {}
    for module, file in files.items():
        text = Path(file).read_text(encoding="utf-8")
        uses = [file, *(f"python:{it.rpartition('.')[2]}" for it in _imports(text) if it in files)]
        # This one only offers the grader to the files that import it, and those have the signs.
        if module != "grading_support":
            uses += [use for sign, use in SIGNS.items() if re.search(sign, text, re.MULTILINE)]
            uses += _named_paths(text, existing)
        if folder := module.rpartition(".")[0]:
            uses += [f"tests/python/{folder}/__init__.py", *FOLDERS.get(folder, ["part:grader"])]
        found[f"python:{module.rpartition('.')[2]}"] = uses
    return found


def _imports(text: str) -> Iterator[str]:
    for package, words in IMPORT.findall(text):
        yield package
        yield from (f"{package}.{it}".lstrip(".") for it in re.findall(r"[\w.]+", words))


def _named_paths(text: str, existing: set[str]) -> Iterator[str]:
    """A path with a variable part counts as its nearest folder."""
    joined = ("/".join(re.findall(r'"([^"]+)"', it)) for it in IN_CHECKOUT.findall(text))
    for path in map(PurePath, (*joined, *QUOTED_PATH.findall(text))):
        if nearest := next((it for it in map(str, (path, *path.parents)) if it in existing), None):
            yield nearest
