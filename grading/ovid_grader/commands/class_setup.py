"""Turns the options of a class into those of its graders, and into the setup that their verdicts record."""

from __future__ import annotations

import argparse
import contextlib
import functools
import glob
import hashlib
import os
import shlex
import subprocess
from collections import Counter
from dataclasses import replace
from pathlib import Path

from ovid_grader import sources
from ovid_grader.commands import class_options
from ovid_grader.commands import options as command_line
from ovid_grader.commands.class_settings import Settings
from ovid_grader.course.class_records import Records, Setup, hash_files, hash_values
from ovid_grader.intake import scripts
from ovid_grader.lab import lab_model
from ovid_grader.lab.cases import ENDINGS, Case
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.lab_files import HIDDEN, Files
from ovid_grader.lab.system_lab import SystemLab
from ovid_master import CHECKOUT
from ovid_master.script import lab_file
from ovid_master.system import own_program

# The class sets these for each grader itself.
OWN_OPTIONS = {
    *class_options.NAMES,
    *class_options.SINGLE,
    "jobs",
    "pattern",
    "failures",
    "lab",
    "unsearched",
}
# These cannot change the verdict of a test either.
NOT_IN_SETUP = OWN_OPTIONS | {
    "tests",
    "seeds",
    "run_limit",
    "shrink_seconds",
    "explain_all",
    "autolab_problem",
    "show_hidden",
}


def grader_words(parser: argparse.ArgumentParser, options: argparse.Namespace) -> list[str]:
    """The options that all graders of the class get."""
    return [f"--lab={options.lab}", *command_line.same_options(parser, options, OWN_OPTIONS)]


def of(parser: argparse.ArgumentParser, options: argparse.Namespace, lab: GradedLab) -> Setup:
    """The setup of the verdicts that this command gives."""
    program, version = own_program.find(CHECKOUT), ""
    with contextlib.suppress(OSError):
        if program:
            said = subprocess.run(
                [program, "--version"], stdin=subprocess.DEVNULL, capture_output=True, check=False
            )
            version = said.stdout.decode(errors="replace").partition("\n")[0].removeprefix("ovid ")
    words = command_line.same_options(parser, options, NOT_IN_SETUP)
    return Setup(
        version or "of unknown version", _hash_code(lab.traits.needs_ovid), shlex.join(words), hash_lab(lab)
    )


def hash_lab(lab: GradedLab, line_end: bytes = b"\n") -> str:
    """A hash of the lab's description and model. In the files that only ovid reads, CRLF becomes `line_end`."""

    def with_line_end(files: Files, names: set[str]) -> Files:
        return {
            name: file._replace(data=file.data.replace(b"\r\n", line_end)) if name in names else file
            for name, file in files.items()
        }

    if isinstance(lab, SystemLab):
        public, hidden = (with_line_end(files, lab.systems()) for files in (lab.files, lab.hidden_files))
        lab = replace(lab, files=public, hidden_files=hidden)
    models = [
        hashlib.sha256(Path(path).read_bytes().replace(b"\r\n", line_end)).hexdigest()
        for path in _models(lab)
    ]
    return hash_values(lab.rules(), hash_values(*models))[:8]


def file_states(lab: GradedLab, cases: list[Case]) -> dict[str, tuple[int, int] | None]:
    """The time and the size of each file that a verdict depends on, or None if it does not exist."""
    hidden = [os.path.join(HIDDEN, name) for name in lab.hidden_files] if isinstance(lab, SystemLab) else []
    paths = [os.path.join(lab.home(), name) for name in (lab_file.FILE, scripts.BUILD, *lab.files, *hidden)]
    paths += [*_models(lab), *(case.path + ending for case in cases if case.path for ending in ENDINGS)]
    states: dict[str, tuple[int, int] | None] = dict.fromkeys(paths)
    for path in paths:
        with contextlib.suppress(OSError):
            status = os.stat(path)
            states[path] = status.st_mtime_ns, status.st_size
    return states


def _models(lab: GradedLab) -> list[str]:
    return sorted(glob.glob(os.path.join(glob.escape(lab.home()), lab_model.FILES)))


def keeps_unlisted_tests(options: argparse.Namespace, lab: GradedLab) -> bool:
    """Whether the class keeps the tests of an earlier version, which did not learn them from a run of the suite."""
    if options.regrade or options.out is None:
        return False
    is_found = False
    for records in (Records(folder, lab.name()) for folder in (options.out, *options.merge)):
        for record in filter(None, map(records.load, records.keys())):
            if record.is_listed():
                return False
            codes = {outcome.setup.code for outcome in record.outcomes.values()}
            is_found = is_found or bool(codes - {_hash_code(lab.traits.needs_ovid)})
    return is_found


def for_verdicts(settings: Settings) -> str:
    """The class's settings that verdicts depend on, in any order."""
    return " ".join(sorted(each.line() for each in settings.current if each.name not in NOT_IN_SETUP))


def keep_from_settings(settings: Settings, records: Records) -> None:
    """The options of a regrade of some students or tests are for that regrade, and not for the class."""
    changed = [each for each in (*settings.typed, *settings.stored) if each.name not in NOT_IN_SETUP]
    if not settings.exists:
        usual = usual_flags(records)
        changed = [each for each in changed if usual is not None and each.flag not in usual]
    settings.revert({each.name for each in changed})


def usual_flags(records: Records) -> dict[str, str] | None:
    """The options that most stored records have, as `flags` gives them. None if there are no records."""
    counts = Counter(record.setup.options for record in map(records.load, records.keys()) if record)
    return flags(counts.most_common(1)[0][0] or "") if counts else None


def flags(options: str) -> dict[str, str]:
    """Each flag in a setup's options, with all its words."""
    found: dict[str, str] = {}
    flag = ""
    for word in shlex.split(options):
        flag = word.partition("=")[0] if word.startswith("--") else flag
        found[flag] = f"{found.get(flag, '')} {shlex.quote(word)}".lstrip()
    return found


@functools.cache
def _hash_code(has_program: bool) -> str:
    """The checkers of some labs are part of the ovid program."""
    program = own_program.find(CHECKOUT) if has_program else None
    return hash_files([*sources().values(), *filter(None, [program])])
