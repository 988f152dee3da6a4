"""Tells a student's own files from everything else that collects in the folder where they work.

`--watch` follows the own files, and `--pack` hands them in. A folder's .gitignore has the last word, so `!NAME`
there keeps a file that would be left out.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from dataclasses import dataclass
from pathlib import Path

from ovid_grader.intake import archives, ignore_rules, outputs, scripts, secret_files
from ovid_grader.intake.ignore_rules import Rule
from ovid_master.system.text import plain

# Why something is not among the own files. Nobody would look for the first kind in an upload.
INCIDENTAL, BUILT, IGNORED = "incidental", "generated or installed", "in .gitignore"


@dataclass(frozen=True)
class Entry:
    """A file, a link or a folder."""

    name: str  # relative, and with a slash at the end of a folder's
    path: str
    why_not: str = ""  # empty for an own one
    is_wanted: bool = False  # whether .gitignore keeps it by name. A pattern such as `!*.py` keeps no secret.


def walk(root: str, written: Collection[str] = ()) -> Iterator[Entry]:
    """The entries, without those inside a folder that is not own. `written` are real paths that ovid writes to.

    It judges by names, and opens only the .gitignore files. Files can come and go meanwhile.
    """
    waiting: list[tuple[str, str, list[Rule]]] = [("", os.path.realpath(root), [])]
    while waiting:
        prefix, folder, rules = waiting.pop()
        try:
            with os.scandir(folder) as found:
                items = sorted(found, key=lambda item: item.name)
            if any(item.name == ignore_rules.FILE and item.is_file() for item in items):
                rules = rules + ignore_rules.parse(
                    plain(Path(folder, ignore_rules.FILE).read_bytes()), prefix
                )
        except (FileNotFoundError, NotADirectoryError):
            continue
        for item in items:
            name = prefix + item.name + "/" * item.is_dir(follow_symlinks=False)
            rule = ignore_rules.deciding(rules, name)
            parts = name.rstrip("/").split("/")
            is_result = name == outputs.UPLOAD or outputs.is_output(parts)
            if item.path in written or is_result or archives.is_junk(parts):
                entry = Entry(name, item.path, INCIDENTAL)
            elif rule and rule.is_literal and not rule.ignores:
                entry = Entry(name, item.path, is_wanted=True)
            else:
                entry = Entry(
                    name, item.path, _by_name(name, item.path) or IGNORED * bool(rule and rule.ignores)
                )
            yield entry
            if name.endswith("/") and not entry.why_not:
                waiting.append((name, item.path, rules))


def generated_folders(root: str) -> list[str]:
    """The outermost folders that a tool has filled, by their relative names."""
    entries = (entry for entry in walk(root) if entry.why_not in (BUILT, IGNORED))
    return [entry.name.removesuffix("/") for entry in entries if entry.name.endswith("/")]


def secrets_of(entries: list[Entry]) -> secret_files.Secrets:
    """The secrets among the entries of a walk, also those that .gitignore names."""
    secrets, folders = secret_files.Secrets(), tuple[str, ...]()
    for entry in entries:
        if not entry.is_wanted and (
            entry.name.startswith(folders) or secret_files.has_secret_name(entry.name)
        ):
            secrets.learn_file(entry.name, entry.path)
            folders += (entry.name,) if entry.name.endswith("/") else ()
    return secrets


def why_not_handed_in(entry: Entry, secrets: secret_files.Secrets) -> str:
    """Like `why_not`, but it also looks for secrets, and into a file. The submission may well use a secret."""
    if entry.why_not or entry.is_wanted:
        return entry.why_not
    if secret_files.has_secret_name(entry.name):
        return secret_files.SECRET
    if os.path.islink(entry.path) or entry.name.endswith("/"):
        return ""
    if not os.path.isfile(entry.path):
        return INCIDENTAL
    return BUILT if scripts.head(entry.path, 4).startswith(COMPILED) else secrets.why_not(entry.path)


def _by_name(name: str, path: str) -> str:
    if ignore_rules.ignores(INCIDENTAL_NAMES, name):
        return INCIDENTAL
    is_marked = name.endswith("/") and any(os.path.exists(os.path.join(path, mark)) for mark in FOLDER_MARKS)
    return BUILT if is_marked or ignore_rules.ignores(BUILT_NAMES, name) else ""


def _rules(patterns: str) -> list[Rule]:
    return ignore_rules.parse("\n".join(patterns.split()))


# Vim creates `4913` to see whether it can write, and JetBrains' editors save through `___jb_tmp___`.
INCIDENTAL_NAMES = _rules(
    r"""*~ .*.sw? .#* \#*# 4913 *___jb_*___ .idea/ .vscode/ .devcontainer/ .hg/ .svn/ .jj/ .pids/ nohup.out
    __pycache__/ *.pyc .mypy_cache/ .pytest_cache/ .ruff_cache/ .ovid-* ovid_toolkit*.whl"""
)
BUILT_NAMES = _rules("*.class *.o *.log node_modules/ .gradle/ *.dSYM/")
# Those of a virtual environment, of conda, of a cache such as Cargo's `target`, and of CMake's build folder.
FOLDER_MARKS = ("pyvenv.cfg", "conda-meta", "CACHEDIR.TAG", "CMakeCache.txt")
# ELF, and Mach-O for one architecture. A Java class begins like Mach-O for several.
COMPILED = (scripts.ELF_MARK, b"\xcf\xfa\xed\xfe", b"\xca\xfe\xba\xbe")
