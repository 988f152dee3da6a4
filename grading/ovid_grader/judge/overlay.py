"""Writes a lab's files into a private copy of an upload. The grader may be root, so it follows no link there."""

from __future__ import annotations

import os
from fnmatch import fnmatchcase
from pathlib import Path

from ovid_grader.lab.lab_files import Files
from ovid_grader.sandbox.work_folder import remove_tree


def write(files: Files, tree: str, uid: int | None) -> list[str]:
    """Returns the names under which the tree had something else."""
    replaced = []
    for name, file in sorted(files.items()):
        for parent in reversed(Path(name).parents):
            folder = Path(tree, parent)
            if folder.is_symlink() or not folder.is_dir():
                folder.unlink(missing_ok=True)
                folder.mkdir()
                _hand_over(folder, 0o755, uid)
        path = Path(tree, name)
        if not _has(path, file.data):
            replaced += [name] * os.path.lexists(path)
            if not path.is_symlink() and path.is_dir():
                remove_tree(str(path))
            path.unlink(missing_ok=True)
            path.write_bytes(file.data)
        _hand_over(path, file.mode, uid)
    return replaced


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


def _has(path: Path, data: bytes) -> bool:
    is_file = not path.is_symlink() and path.is_file()
    return is_file and path.stat().st_size == len(data) and path.read_bytes() == data


def _hand_over(path: Path, mode: int, uid: int | None) -> None:
    path.chmod(mode)
    if uid is not None:
        os.chown(path, uid, uid)
