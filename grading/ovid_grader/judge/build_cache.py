"""Keeps the compilers' caches between the local runs of one submission, whose sandboxes are otherwise fresh."""

from __future__ import annotations

import contextlib
import hashlib
import os
import tempfile
from dataclasses import dataclass
from pathlib import Path

from ovid_grader.sandbox.view import TooLarge, copy_tree
from ovid_grader.sandbox.work_folder import remove_tree

FOLDER = ".build-cache"
# In the submission's folder during the build.
GO, CARGO = ".ovid-go-cache", "target"
CACHES_MAX, BYTES_MAX = 3, 500 << 20


@dataclass(frozen=True)
class BuildCache:
    """The cache of one submission. If it cannot be read or written, the build only takes longer."""

    path: Path

    @staticmethod
    def of(submission: str, runs: str) -> BuildCache | None:
        """Another submission that is unpacked in the same place has a new `build` file, and so another cache."""
        try:
            build = os.lstat(os.path.join(submission, "build"))
        except OSError:
            return None
        key = repr((os.path.realpath(submission), build.st_ino, build.st_ctime_ns))
        return BuildCache(Path(runs, FOLDER, hashlib.sha256(key.encode()).hexdigest()[:16]))

    def restore(self, tree: str, uid: int | None) -> None:
        """Adds the caches to a copy of the submission."""
        for name in (GO, CARGO):
            if (self.path / name).is_dir() and not os.path.lexists(target := os.path.join(tree, name)):
                try:
                    copy_tree(str(self.path / name), target, uid, [])
                except (OSError, TooLarge):
                    remove_tree(target)

    def keep(self, built: str) -> None:
        """Takes the caches from a finished build."""
        names = [GO, CARGO] if Path(built, "Cargo.toml").exists() else [GO]
        # The links lead to the shared library, which the next build gets anyway, and which may be gone by then.
        if not Path(built, GO).is_symlink():
            for path in Path(built, GO).glob("??/*-d"):
                if path.is_symlink() and not path.parent.is_symlink():
                    path.unlink()
        folders = [path for name in names if (path := Path(built, name)).is_dir() and not path.is_symlink()]
        if folders:
            with contextlib.suppress(OSError, TooLarge):
                self._replace(folders)

    def _replace(self, folders: list[Path]) -> None:
        self.path.parent.mkdir(mode=0o700, exist_ok=True)
        with tempfile.TemporaryDirectory(dir=self.path.parent) as new:
            for folder in folders:
                copy_tree(str(folder), os.path.join(new, "cache", folder.name), None, [], BYTES_MAX)
            remove_tree(str(self.path))
            os.rename(os.path.join(new, "cache"), self.path)
        for old in sorted(self.path.parent.iterdir(), key=os.path.getmtime)[:-CACHES_MAX]:
            remove_tree(str(old))
