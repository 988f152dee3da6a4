"""Compiles Go's standard library once for all uploads. Since Go 1.20, it comes only as source.

An upload decides only what is compiled (go_needs.py). That happens in a sandbox of its own, which has none of the
upload's files. Each build then gets a private cache, whose large entries are links to files that it can only read.
"""

from __future__ import annotations

import contextlib
import fcntl
import hashlib
import os
import shutil
import time
from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from ovid_grader.judge.build_cache import GO
from ovid_grader.sandbox.work_folder import remove_tree

UNUSED_SECONDS = 30 * 86_400
SCRIPT = """set -e
go list std | grep -Ev '(^|/)(internal|vendor)(/|$)' >std
echo 'module warm' >go.mod
{ echo 'package main'; grep -Fxf wanted std | sed 's/.*/import _ "&"/'; echo 'func main() {}'; } >main.go
printf 'package main\\nimport "testing"\\nfunc TestNothing(*testing.T) {}\\n' >main_test.go
"""

# Runs a script in a copy of a folder, and returns where that copy is afterwards, or None if the script fails.
Run = Callable[[str, str], "str | None"]


@dataclass(frozen=True)
class GoCache:
    """The compiled library of one installation of Go. If it cannot be used, builds only take longer."""

    path: Path
    uid: int | None  # of the sandboxes
    can_link: bool  # whether they can read `path`

    @staticmethod
    def folder(program: str) -> Path:
        """Where the cache of the program `go` is."""
        found = os.stat(program)
        key = repr((os.path.realpath(program), found.st_mtime_ns, found.st_size, os.environ.get("GOROOT")))
        home = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
        return Path(os.path.realpath(home), "ovid", "go", hashlib.sha256(key.encode()).hexdigest()[:16])

    def extend(self, packages: set[str], commands: set[str], work: str, run: Run) -> None:
        """Compiles what is missing. Another grader that needs the same waits for it."""
        self.path.mkdir(parents=True, exist_ok=True)
        os.utime(self.path)
        if not self._missing(packages, commands):
            return
        with open(self.path / "lock", "w", encoding="ascii") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if missing := self._missing(packages, commands):
                self._compile(packages, missing, work, run)
        for other in self.path.parent.iterdir():
            if other.stat().st_mtime < time.time() - UNUSED_SECONDS:
                remove_tree(str(other))

    def lend(self, tree: str) -> None:
        """Adds the library to the private cache in a tree. An upload may have made that, so no link is followed."""
        cache = Path(tree, GO)
        self._make_folder(cache)
        for folder in self.path.glob("??"):
            self._make_folder(cache / folder.name)
            for name in os.listdir(folder):
                target = cache / folder.name / name
                with contextlib.suppress(FileNotFoundError):
                    os.unlink(target)
                # Go may write an index entry again, but not a result.
                if self.can_link and name.endswith("-d"):
                    target.symlink_to(folder / name)
                else:
                    self._write(target, (folder / name).read_bytes())
        # Otherwise Go would remove the entries that look old.
        (cache / "trim.txt").unlink(missing_ok=True)
        self._write(cache / "trim.txt", b"%d" % time.time())

    def _missing(self, packages: set[str], commands: set[str]) -> list[str]:
        wanted = packages & (self._lines("std") or packages)
        return sorted(each for each in commands if not wanted <= self._lines(_marker(each)))

    def _compile(self, packages: set[str], commands: list[str], work: str, run: Run) -> None:
        os.makedirs(work)
        if self.uid is not None:
            os.chown(work, self.uid, self.uid)
        Path(work, "wanted").write_text("".join(f"{name}\n" for name in sorted(packages)), encoding="ascii")
        self.lend(work)
        if (done := run(SCRIPT + "".join(f"{command} -o /dev/null\n" for command in commands), work)) is None:
            return
        # An index entry must not appear before its result.
        for path in [*Path(done, GO).glob("??/*-d"), *Path(done, GO).glob("??/*-a")]:
            if path.is_file() and not (target := self.path / path.parent.name / path.name).exists():
                target.parent.mkdir(exist_ok=True)
                self._store(target, path.read_bytes())
        self._store(self.path / "std", Path(done, "std").read_bytes())
        for command in commands:
            names = (packages & self._lines("std")) | self._lines(_marker(command))
            self._store(self.path / _marker(command), "\n".join(sorted(names)).encode())

    def _lines(self, name: str) -> set[str]:
        with contextlib.suppress(FileNotFoundError):
            return set((self.path / name).read_text(encoding="ascii").split())
        return set()

    def _store(self, path: Path, data: bytes) -> None:
        new = self.path / "new"
        new.write_bytes(data)
        new.chmod(0o644)
        new.rename(path)

    def _make_folder(self, path: Path) -> None:
        if path.is_symlink() or not path.is_dir():
            path.unlink(missing_ok=True)
            path.mkdir()
            self._hand_over(path)

    def _write(self, path: Path, data: bytes) -> None:
        with open(path, "xb") as file:
            file.write(data)
        self._hand_over(path)

    def _hand_over(self, path: Path) -> None:
        if self.uid is not None:
            shutil.chown(path, self.uid, self.uid)


def _marker(command: str) -> str:
    """The name of the file that lists the packages which a command has compiled."""
    return f"compiled-{hashlib.sha256(command.encode()).hexdigest()[:16]}"
