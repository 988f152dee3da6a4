"""Writes a lab's files into a private copy of an upload. The grader may be root, so it follows no link there."""

from __future__ import annotations

import os
import re
from fnmatch import fnmatchcase
from pathlib import Path

from ovid_grader.lab.lab_files import Files
from ovid_grader.sandbox.work_folder import remove_tree

PYTEST_FILES = ("pytest.ini", ".pytest.ini", "pytest.toml", ".pytest.toml")
SHARED_SETTINGS = ("pyproject.toml", "tox.ini", "setup.cfg")
PYTEST_SECTION = re.compile(rb"^((?:\xef\xbb\xbf)?[ \t]*\[ *(?:tool[.:])?)pytest(?= *[].])", re.MULTILINE)


def write(files: Files, tree: str, uid: int | None) -> list[str]:
    """Returns the names under which the tree had something else."""
    replaced = []
    for name, file in sorted(files.items()):
        make_folder(os.path.dirname(name), tree, uid)
        path = Path(tree, name)
        if not _has(path, file.data):
            replaced += [name] * os.path.lexists(path)
            if not path.is_symlink() and path.is_dir():
                remove_tree(str(path))
            path.unlink(missing_ok=True)
            path.write_bytes(file.data)
        _hand_over(path, file.mode, uid)
    return replaced


def make_folder(name: str, tree: str, uid: int | None) -> None:
    """Replaces whatever else is in its way."""
    for each in reversed([Path(name), *Path(name).parents]):
        folder = Path(tree, each)
        if folder.is_symlink() or not folder.is_dir():
            folder.unlink(missing_ok=True)
            folder.mkdir()
            _hand_over(folder, 0o755, uid)


def drop(patterns: tuple[str, ...], kept: set[str], tree: str) -> list[str]:
    """Deletes the files whose names match, except those in `kept`, and returns their paths."""
    found = [
        os.path.relpath(os.path.join(parent, name), tree)
        for parent, _, names in (os.walk(tree) if patterns else [])
        for name in names
        if any(fnmatchcase(name, pattern) for pattern in patterns)
    ]
    dropped = sorted(set(found) - kept)
    for name in dropped:
        os.unlink(os.path.join(tree, name))
    return dropped


def disable_pytest_settings(kept: set[str], tree: str) -> None:
    """Makes pytest ignore all files with settings, except those in `kept`. Other tools may still need them."""
    drop(PYTEST_FILES, kept, tree)
    for parent, _, names in os.walk(tree):
        for path in (Path(parent, name) for name in names if name in SHARED_SETTINGS):
            if not path.is_symlink() and os.path.relpath(path, tree) not in kept:
                text, count = PYTEST_SECTION.subn(rb"\1ignored-pytest", path.read_bytes())
                if count:
                    path.write_bytes(text)


def _has(path: Path, data: bytes) -> bool:
    is_file = not path.is_symlink() and path.is_file()
    return is_file and path.stat().st_size == len(data) and path.read_bytes() == data


def _hand_over(path: Path, mode: int, uid: int | None) -> None:
    path.chmod(mode)
    if uid is not None:
        os.chown(path, uid, uid)
