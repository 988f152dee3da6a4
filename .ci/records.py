"""The jobs of jobs.mk, and their recorded results. `tier` and `job` share this module."""

from __future__ import annotations

import functools
import hashlib
import json
import os
import signal
import subprocess
from dataclasses import asdict, dataclass
from pathlib import Path

PASSED, FAILED, NOT_RUN = "passed", "FAILED", "not run"
# The variable through which `tier` gives a `Run` to `job`.
VARIABLE = "OVID_CI_RUN"
# These interrupt a run.
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@dataclass(frozen=True)
class Job:
    """A rule of jobs.mk."""

    name: str
    minutes: float
    inputs: tuple[str, ...]
    script: str

    @staticmethod
    def of(arguments: list[str]) -> Job:
        """Reads the arguments that make gives to its shell."""
        name, minutes, *inputs, script = arguments
        return Job(name, float(minutes), tuple(inputs), script)


@dataclass(frozen=True)
class Record:
    """How a job has ended. One that was interrupted has no record."""

    state: str
    why: str
    seconds: float
    cpu_seconds: float
    digest: str  # of its script and its inputs
    run: str


@dataclass(frozen=True)
class Run:
    """One command of the user's."""

    id: str
    folder: str  # for records and logs
    forced: list[str]  # the jobs that run even if they have passed
    repeats_failures: bool
    deadline: float | None  # as `time.time`

    def export(self) -> dict[str, str]:
        return {VARIABLE: json.dumps(asdict(self))}

    @staticmethod
    def inherited() -> Run:
        return Run(**json.loads(os.environ[VARIABLE]))

    def log(self, job: str) -> Path:
        return Path(self.folder, f"{job}.log")

    def record(self, job: Job, files: Files) -> Record | None:
        """The result that still holds for the job. That of a job without inputs lasts only for one run."""
        record = read(self._path(job.name))
        if record and record.digest == files.digest(job) and (job.inputs or record.run == self.id):
            return record
        return None

    def forget(self, job: str) -> None:
        self._path(job).unlink(missing_ok=True)

    def write(self, job: str, record: Record) -> None:
        draft = self._path(job).with_suffix(".draft")
        draft.write_text(json.dumps(asdict(record)))
        draft.replace(self._path(job))

    def _path(self, job: str) -> Path:
        return Path(self.folder, f"{job}.json")


def read(path: Path) -> Record | None:
    try:
        return Record(**json.loads(path.read_text()))
    except (OSError, ValueError, TypeError):
        return None


class Files:
    """The hash of each file that Git would commit, as it was when the run began."""

    def __init__(self, hashes: dict[str, str]) -> None:
        self._hashes = hashes
        self._selected = functools.cache(self._select)

    @staticmethod
    def of_checkout() -> Files:
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = os.fsdecode(subprocess.run(command, capture_output=True, check=True).stdout).split("\0")
        paths = (path for path in map(Path, sorted(names)) if path.is_file())
        return Files(
            {
                str(it): f"{hashlib.sha256(it.read_bytes()).hexdigest()} {os.access(it, os.X_OK)}"
                for it in paths
            }
        )

    @staticmethod
    def load(run: Run) -> Files:
        return Files(json.loads(Path(run.folder, "files").read_text()))

    def save(self, run: Run) -> None:
        Path(run.folder).mkdir(parents=True, exist_ok=True)
        Path(run.folder, "files").write_text(json.dumps(self._hashes))

    def digest(self, job: Job) -> str:
        return hashlib.sha256(f"{job.script}\0{self._selected(job.inputs)}".encode()).hexdigest()

    def unknown(self, job: Job) -> list[str]:
        """The job's inputs that name no file, and so would hide a change."""
        return [it for it in job.inputs if not any(_covers(it, name) for name in self._hashes)]

    def _select(self, inputs: tuple[str, ...]) -> str:
        """The last of the inputs that covers a file decides about it."""

        def is_input(name: str) -> bool:
            return not next((it for it in reversed(inputs) if _covers(it, name)), "-").startswith("-")

        chosen = [entry for entry in self._hashes.items() if is_input(entry[0])]
        return hashlib.sha256(json.dumps(chosen).encode()).hexdigest()


def _covers(rule: str, name: str) -> bool:
    path = rule.removeprefix("-")
    return path in (".", name) or name.startswith(f"{path}/")
