"""The files that a local call of the grader leaves for debugging, with one folder for each test."""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import tempfile
import threading
import time
from pathlib import Path

from ovid_grader.judge import traces
from ovid_grader.judge.findings import TRACE, Finding, for_operator
from ovid_grader.sandbox import redaction
from ovid_grader.sandbox.work_folder import remove_tree
from ovid_master.system import trace_files
from ovid_master.system.text import encode, printable

DEFAULT, NONE = "ovid-runs", "none"
LATEST, VERDICT, PAGE = "latest", "verdict.txt", "page.html"
RUN = re.compile(r"\d{4}-\d\d-\d\d_\d{6}_\w+")
# For the earlier runs together.
RUNS_MAX, BYTES_MAX = 10, 200 << 20


class RunFolder:
    """One run in the folder of all runs. Creating it deletes the oldest ones, or raises OSError."""

    def __init__(self, parent: str) -> None:
        self.parent = create_parent(parent)
        _prune(parent)
        self.path = tempfile.mkdtemp(prefix=time.strftime("%Y-%m-%d_%H%M%S_"), dir=parent)
        self._shown = os.path.join(parent, LATEST)
        try:
            os.symlink(os.path.basename(self.path), link := f"{self.path}.link")
            os.replace(link, self._shown)
        except OSError:  # Not every file system has links.
            self._shown = self.path
        self._saved: dict[str, bool] = {}  # whether the saved run of each test is correct
        self._lock = threading.Lock()

    def save(
        self, test: str, is_correct: bool, verdict: str, files: str | None, command: str = ""
    ) -> list[Finding]:
        """Saves a run with the `files` of its attempt. Of several runs, the first wrong one stays.

        With --stop-at, the `command` must stop this very run.
        """
        folder = Path(self.path, *test.split("/"))
        try:
            with self._lock:
                if test in self._saved and (is_correct or not self._saved[test]):
                    return []
                self._saved[test] = is_correct
                folder.mkdir(parents=True, exist_ok=True)
                for old in filter(Path.is_file, folder.iterdir()):
                    old.unlink()
                (folder / VERDICT).write_bytes(encode(f"{verdict}\n"))
                if files:
                    _take(files, folder, test, command)
        except OSError as error:
            return [for_operator(TRACE, f"cannot save the files of this test: {error.strerror} (--runs)")]
        what = "page, log and output" if (folder / PAGE).exists() else "files"
        return [] if is_correct else [for_operator(TRACE, f"{what}: {self.shown(test)}/")]

    def shown(self, test: str = "") -> str:
        """The path of a test's folder, for people."""
        return printable(os.path.join(self._shown, test).rstrip("/"))


def create_parent(parent: str) -> str:
    """Creates the folder of all runs unless it exists, and returns it."""
    with contextlib.suppress(FileExistsError):
        os.makedirs(parent)
        Path(parent, ".gitignore").write_text("*\n")
    return parent


def _take(files: str, folder: Path, test: str, command: str) -> None:
    redaction.mask_files(files)
    if traces.has_trace(files) and (problem := traces.draw(files, str(folder / PAGE), test, command)):
        with open(folder / VERDICT, "ab") as file:
            has_log = os.path.exists(os.path.join(files, trace_files.LOG))
            file.write(encode(f"no page{'' if has_log else ' and no log'}: {problem}\n"))
    for path in Path(files).iterdir():
        if path.suffix != ".jsonl" and path.stat().st_size:
            shutil.move(path, folder / path.name)


def _prune(parent: str) -> None:
    runs = [path for path in Path(parent).iterdir() if RUN.fullmatch(path.name) and not path.is_symlink()]
    total = 0
    for number, run in enumerate(sorted(runs, key=lambda path: path.name, reverse=True), 1):
        with contextlib.suppress(OSError):  # Another grader may be deleting it too.
            total += sum(path.lstat().st_blocks * 512 for path in run.rglob("*"))
        if number > RUNS_MAX or total > BYTES_MAX:
            remove_tree(str(run))
