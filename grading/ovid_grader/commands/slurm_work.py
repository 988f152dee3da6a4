"""Turns a command line of `ovid grade` or `ovid test` into those of its shards and of their merge."""

from __future__ import annotations

import argparse
import os
import re
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from ovid_grader import GRADER
from ovid_grader.commands import options as command_line
from ovid_grader.commands.class_run import ALL_GRADED, SOME_OPEN
from ovid_grader.course.class_results import Results
from ovid_grader.course.job_array import INDEX, Work
from ovid_grader.lab.cases import UsageError
from ovid_master.system import own_program


def of_class(words: list[str], shards_max: int) -> Work:
    """All shards write to the folder of --out, so a second attempt grades only what the first has left."""
    _refuse(words, "--shard", "--merge", "--student", "--dry-run", "--unpack", "--doctor")
    parser = command_line.make_parser()
    parser.prog = "ovid grade"
    if parser.parse_args(words).out is None:
        raise UsageError("grade needs --class EXPORT and --out DIR, because the shards are parts of a class")
    options = command_line.parse(parser, words)
    is_installed = command_line.PROGRAM != command_line.SCRIPT
    command = [*([_ovid(), "grade"] if is_installed else [sys.executable, GRADER]), *words]
    students = re.search(r", (\d+) students; ", _check([*command, "--dry-run", "--shard=1/1"]))
    shards = min(shards_max, int(students[1])) if students else shards_max
    results = Results(os.path.realpath(options.out), options.lab, [])
    results.check_apart_from(options.export, options.roster)
    results.create()
    return Work(
        results=Path(results.folder),
        folder=_new_folder(results.folder),
        shards=shards,
        shell_line=_shard_line(command, shards),
        is_finished=lambda _, status: status in (ALL_GRADED, SOME_OPEN),
        merge=[*command, f"--merge={options.out}"],
        item=r"^ *\d+/\d+  (.*)\n",
        items_name="submissions graded",
    )


def of_seeds(words: list[str], shards_max: int) -> Work:
    """The logs and the shards' reports are in the store, which hosts do not see, so they cannot change a run."""
    end = words.index("--") if "--" in words else len(words)
    flags, suite = words[:end], words[end:]
    _refuse(flags, "--shard", "--merge", "--init", "--only-build")
    test = [_ovid(), "test"]
    _check([*test, *flags, "--help"])
    parser = argparse.ArgumentParser(
        "ovid slurm test", usage="%(prog)s --seeds COUNT [ARGUMENT ...]", add_help=False, allow_abbrev=False
    )
    parser.add_argument("--seeds", type=command_line.at_least_one, required=True)
    parser.add_argument("--store", default="store")
    parser.add_argument("--json")
    parser.add_argument("--junit")
    options, others = parser.parse_known_args(flags)
    reports = {flag: path for flag, path in (("--json", options.json), ("--junit", options.junit)) if path}
    for path in reports.values():
        _clear(Path(path), ["system.toml", *others])
    # The tasks share the folder, so their builds would disturb each other.
    if subprocess.run(
        [*test, *others, "--only-build", *suite], stdin=subprocess.DEVNULL, check=False
    ).returncode:
        raise UsageError("nothing was submitted")
    others += [] if _has(others, "--no-build") else ["--no-build"]
    shards, folder = min(shards_max, options.seeds), _new_folder(options.store)
    parts = [folder / f"{index}.json" for index in range(1, shards + 1)]
    line = _shard_line([*test, *others, f"--seeds={options.seeds}", f"--store={options.store}"], shards)

    def is_finished(index: int, status: int) -> bool:
        # Status 2 is an undecided test if there is a report, and otherwise an error.
        return status in (0, 1, 2) and parts[index - 1].is_file() and parts[index - 1].stat().st_size > 0

    return Work(
        results=folder,
        folder=folder,
        shards=shards,
        shell_line=f"{line} --json={shlex.quote(str(folder))}/{INDEX}.json {shlex.join(suite)}",
        is_finished=is_finished,
        merge=[*test, *(f"{flag}={path}" for flag, path in reports.items()), "--merge", *map(str, parts)],
        item=r"^seed (\d+) ",
        items_name="seeds passed",
    )


def _shard_line(command: list[str], shards: int) -> str:
    # Not every cluster confines a task to the CPUs that it was given.
    jobs = "" if _has(command, "--jobs") else " --jobs=${SLURM_CPUS_ON_NODE:-1}"
    return f"{shlex.join(command)} --shard={INDEX}/{shards}{jobs}"


def _has(words: list[str], flag: str) -> bool:
    return any(word.partition("=")[0] == flag for word in words)


def _refuse(words: list[str], *flags: str) -> None:
    for flag in flags:
        if _has(words, flag):
            raise UsageError(f"{flag} cannot be split into shards; omit it, or run the command without Slurm")


def _ovid() -> str:
    program = own_program.find_full()
    if program is None:
        raise UsageError(own_program.NOT_FOUND)
    return program


def _check(command: list[str]) -> str:
    """Finds a mistake in the arguments before a job has waited in the queue. Returns the standard error."""
    done = subprocess.run(
        command, stdin=subprocess.DEVNULL, capture_output=True, errors="replace", check=False
    )
    if done.returncode not in (0, 1):
        raise UsageError(f"nothing was submitted:\n{done.stderr.strip()}")
    return done.stderr


def _clear(report: Path, inputs: list[str]) -> None:
    """Empties a report as `ovid test` does, so that a run without a merge leaves no earlier success behind."""
    if report.exists() and any(os.path.exists(path) and report.samefile(path) for path in inputs):
        raise UsageError(f"a report would overwrite {report}")
    report.parent.mkdir(parents=True, exist_ok=True)
    report.write_bytes(b"")


def _new_folder(results: str) -> Path:
    parent = Path(results, "slurm").resolve()
    parent.mkdir(parents=True, exist_ok=True)
    return Path(tempfile.mkdtemp(prefix=time.strftime("%Y-%m-%d_%H%M%S_"), dir=parent))
