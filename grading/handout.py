#!/usr/bin/env python3
"""`ovid lab init`: writes a lab's handout for students, or a copy of the whole lab for a teacher.

The Rust command parses the arguments and passes them on. handout_contents.py decides what a handout contains.
"""

from __future__ import annotations

import argparse
import contextlib
import itertools
import os
import shlex
import sys
from pathlib import Path

# With -I or -P, Python does not put this folder on the path.
sys.path.insert(0, os.path.dirname(os.path.realpath(__file__)))

from ovid_grader.commands import dev_container, handout_contents, handout_version, lab_choice
from ovid_grader.commands.handout_contents import Contents
from ovid_grader.commands.lab_choice import CHATROOM
from ovid_grader.lab import maelstrom_lab, system_lab
from ovid_grader.lab.cases import UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.suite_listing import Listing
from ovid_grader.report.progress import Progress
from ovid_master import VERSION
from ovid_master.script import handout_file, labs
from ovid_master.script.lab_file import LabMistake
from ovid_master.system.calling import quiet_on_closed_pipe
from ovid_master.system.text import printable

PROGRAM = "ovid lab init"
USAGE = 2
BACKUP = "before-refresh"


def main() -> int:
    """The program."""
    parser = argparse.ArgumentParser(prog=PROGRAM)
    parser.add_argument("folder", type=Path)
    parser.add_argument("--lab")
    parser.add_argument("--language")
    parser.add_argument("--whole", action="store_true")
    parser.add_argument("--refresh", action="store_true")
    options = parser.parse_args()
    try:
        if options.refresh:
            lines = refresh(options.folder, options.lab)
        else:
            lines = init(options.folder, options.lab, options.language, options.whole)
    except (UsageError, LabMistake) as error:
        print(printable(f"{PROGRAM}: {error}"), file=sys.stderr)
        return USAGE
    for line in lines:
        print(printable(line))
    return 0


def init(folder: Path, name: str | None, language: str | None, is_whole: bool) -> list[str]:
    """Writes the files, and returns what to tell the user."""
    others = sorted(
        path.parent.name for path in labs.FOLDER.glob("*/README.md") if path.parent.name != CHATROOM
    )
    lines = []
    if name is None:
        name = folder.name if folder.name in others else CHATROOM
        if name != folder.name:
            lines.append(
                f"Wrote the default lab, {CHATROOM}. --lab selects another one: {', '.join(others)}."
            )
    if name not in (CHATROOM, *others) and not os.path.isdir(name):
        if (whole := name.rpartition("-")[0]) in others and maelstrom_lab.find(name):
            raise UsageError(f"--lab {name}: a handout has all challenges, so use --lab {whole}")
        raise UsageError(f"--lab {name}: there is no such lab or folder; `ovid lab list` lists the labs")
    lab = lab_choice.find_lab(name, lister=system_lab.no_listing if is_whole else _list_tests)
    contents = handout_contents.whole(lab, language) if is_whole else handout_contents.handout(lab, language)
    _keep_own_settings(folder, contents)
    has_container = any(map(dev_container.is_part, contents.optional))
    if has_container:
        wheels = dev_container.wheels_in(Path())
        contents.files |= {name: data for name, data in wheels.items() if not os.path.lexists(folder / name)}
    write(folder, contents)
    contents.notes += [dev_container.status(folder)] if has_container else []
    for warning in contents.warnings:
        print(printable(f"warning: {warning}"), file=sys.stderr)
    return lines + (_next_for_teacher(folder) if is_whole else _next_for_student(folder, lab, contents))


def _keep_own_settings(folder: Path, contents: Contents) -> None:
    """Drops the optional files that the folder has already. A container's files only work together."""
    kept = [each for each in sorted(contents.optional) if os.path.lexists(folder / each)]
    has_container = any(map(dev_container.is_part, kept)) or (folder / dev_container.LOOSE_FILE).exists()
    contents.warnings += [f"kept {folder / each} in place of the handout's settings" for each in kept]
    for each in sorted(contents.optional):
        if each in kept or (has_container and dev_container.is_part(each)):
            del contents.files[each]
            contents.optional.remove(each)


def refresh(folder: Path, name: str | None) -> list[str]:
    """Brings the lab's files in a handout up to date. A file that is replaced moves to a backup folder."""
    earlier = _handout_in(folder)
    contents = handout_contents.handout(_lab_of(earlier, name), None, earlier)
    backups = (folder / f"{BACKUP}-{number}" for number in itertools.count(1))
    backup = next(path for path in backups if not os.path.lexists(path))
    lines = []
    # The version comes last, so that a handout whose refresh was interrupted still asks for one.
    for each, data in sorted(contents.files.items(), key=lambda item: item[0] == handout_file.FILE):
        path = folder / each
        try:
            if path.is_file() and path.read_bytes() == data:
                continue
            if not path.parent.resolve().is_relative_to(folder.resolve()):
                raise UsageError(f"{path.parent} is a link that leaves the handout; replace it with a copy")
            lines.append(f"{'replaced' if os.path.lexists(path) else 'added'} {each}")
            if os.path.lexists(path):
                (backup / each).parent.mkdir(parents=True, exist_ok=True)
                path.rename(backup / each)
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_bytes(data)
            if each in contents.executables:
                path.chmod(0o755)
        except OSError as error:
            raise UsageError(f"cannot write {path}: {error.strerror}") from error
    # A test that the lab has dropped or hidden looks like one that the student added.
    present = [
        *folder.glob(f"{handout_file.TESTS}/**/*.input"),
        *folder.glob(f"{handout_file.LAB_FOLDER}/*.py"),
    ]
    others = sorted({str(path.relative_to(folder)) for path in present} - contents.files.keys())
    lines += [f"kept {each}, which is not part of the lab's handout" for each in others]
    lines += [f"The files that were replaced are in {backup}."] if backup.exists() else []
    return [*lines, f"The handout has the assignment and the tests of ovid {VERSION}."]


def _list_tests(lab: system_lab.SystemLab) -> Listing | None:
    from ovid_grader.commands import lab_listing, options

    return lab_listing.find(lab, options.make_parser().parse_args([]), Progress())


def _handout_in(folder: Path) -> handout_file.Handout:
    """The handout in a folder, if this version can refresh it."""
    handout = handout_file.find(folder)
    if (
        handout is None
        and (folder / handout_file.ASSIGNMENT).is_file()
        and (folder / handout_file.TESTS).is_dir()
    ):
        handout = handout_file.Handout(folder, CHATROOM)  # Its first handouts had nothing else.
    if handout is None:
        raise UsageError(f"{folder} is not a handout; without --refresh, this command writes a new one")
    if handout_version.is_later(handout):
        raise UsageError(str(handout_version.advice(handout)))
    return handout


def _lab_of(handout: handout_file.Handout, name: str | None) -> GradedLab:
    """The lab of a handout. A teacher's own lab has to be named."""
    if handout.is_own and name is None:
        raise UsageError(
            f"{handout.lab} is your teacher's own lab: ask for a new handout. Teachers add --lab DIR"
        )
    lab = lab_choice.find_lab(name, lister=_list_tests) if name else lab_choice.included_lab(handout)
    if lab.name() != handout.lab:
        raise UsageError(f"{handout.folder} is a handout of {handout.lab}, not of {lab.name()}")
    return lab


def write(folder: Path, contents: Contents) -> None:
    """Writes all files or none, and overwrites nothing."""
    for name in sorted(contents.files):
        if os.path.lexists(folder / name):
            raise UsageError(
                f"{folder / name} exists already, and nothing was written: choose another folder"
            )
    created: list[Path] = []
    for name, data in sorted(contents.files.items()):
        path = folder / name
        mode = 0o777 if data.startswith(b"#!") or name in contents.executables else 0o666
        try:
            for parent in reversed(path.parents):
                if not parent.is_dir():
                    parent.mkdir()
                    created.append(parent)
            with os.fdopen(os.open(path, os.O_WRONLY | os.O_CREAT | os.O_EXCL, mode), "wb") as file:
                created.append(path)
                file.write(data)
        except OSError as error:
            for each in reversed(created):
                with contextlib.suppress(OSError):
                    (each.rmdir if each.is_dir() else each.unlink)()
            place = error.filename or path
            raise UsageError(f"cannot write {place}, and nothing was written: {error.strerror}") from error


def _next_for_teacher(folder: Path) -> list[str]:
    return [
        f"{folder} is now your own lab; README.md is its assignment. After each change, run:",
        f"  ovid lab check {_quoted(folder)}",
        "To write its handout for students:",
        f"  ovid lab init handout --lab {_quoted(folder, is_lab=True)}",
    ]


def _next_for_student(folder: Path, lab: GradedLab, contents: Contents) -> list[str]:
    parts = (
        "(ASSIGNMENT.md), its tests and starter code"
        if contents.language
        else "(ASSIGNMENT.md) and its tests"
    )
    lines = [*contents.notes, f"{folder} contains the {lab.name()} assignment {parts}. Next:"]
    lines.append(f"  cd {_quoted(folder)}")
    if lab.folder is None:
        return [
            *lines,
            "  ovid grade -k alive-single  # builds your server and runs one test; omit -k to run all",
            "  ./build && ovid master      # send commands by hand: try `0 start 1 10000`, then `0 alive`",
        ]
    if not contents.language:
        lines.append("  # write your server, then run its tests")
    lines.append("  ovid grade --list       # lists the tests")
    lines.append("  ovid grade --fail-fast  # builds your server, and runs them up to the first failure")
    lines.append("  ovid grade              # runs all of them; -k NAME runs one")
    return lines


def _quoted(folder: Path, is_lab: bool = False) -> str:
    """The folder as a word of a command, which cannot be taken for an option or for an included lab."""
    text = str(folder)
    is_ambiguous = text.startswith("-") or (is_lab and (labs.FOLDER / text).is_dir() and os.sep not in text)
    return shlex.quote(f"./{text}" if is_ambiguous else text)


if __name__ == "__main__":
    sys.exit(quiet_on_closed_pipe(main))
