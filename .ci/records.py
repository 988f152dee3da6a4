"""The jobs of jobs.mk, and their recorded results. `tier` and `job` share this module."""

from __future__ import annotations

import fnmatch
import functools
import hashlib
import json
import os
import signal
import subprocess
from dataclasses import asdict, dataclass
from pathlib import Path

import uses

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

    def has_ended_before(self, job: str) -> bool:
        """Whatever its inputs were then."""
        return self._path(job).exists()

    def forget(self, job: str) -> None:
        self._path(job).unlink(missing_ok=True)

    def write(self, job: str, record: Record) -> None:
        draft = self._path(job).with_suffix(".draft")
        draft.parent.mkdir(parents=True, exist_ok=True)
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

    def __init__(self, hashes: dict[str, str], graph: uses.Graph) -> None:
        self._hashes, self._graph = hashes, graph
        self._covered = functools.cache(self._cover)
        self._selected = functools.cache(self._digest_of)

    @staticmethod
    def of_checkout() -> Files:
        command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard"]
        names = os.fsdecode(subprocess.run(command, capture_output=True, check=True).stdout).split("\0")
        paths = (path for path in map(Path, sorted(names)) if path.is_file())
        hashes = {
            str(it): f"{hashlib.sha256(it.read_bytes()).hexdigest()} {os.access(it, os.X_OK)}" for it in paths
        }
        return Files(hashes, uses.graph(hashes))

    @staticmethod
    def load(run: Run) -> Files:
        return Files(*json.loads(Path(run.folder, "files").read_text()))

    def save(self, run: Run) -> None:
        Path(run.folder).mkdir(parents=True, exist_ok=True)
        Path(run.folder, "files").write_text(json.dumps([self._hashes, self._graph]))

    def digest(self, job: Job) -> str:
        return hashlib.sha256(f"{job.script}\0{self._selected(job.inputs)}".encode()).hexdigest()

    def unknown(self, job: Job) -> list[str]:
        """The job's inputs that name no file, and so would hide a change."""
        rules = {it for rule in job.inputs for it in uses.reachable(self._graph, rule.removeprefix("-"))}
        return sorted(it for it in rules if not self._covered(it))

    def select(self, inputs: tuple[str, ...]) -> set[str]:
        """The last of the inputs that covers a file decides about it."""
        chosen: set[str] = set()
        for rule in inputs:
            if rule.startswith("-"):
                chosen -= self._covered(rule[1:])
            else:
                chosen |= self._covered(rule)
        return chosen

    def _digest_of(self, inputs: tuple[str, ...]) -> str:
        chosen = [(name, self._hashes[name]) for name in sorted(self.select(inputs))]
        return hashlib.sha256(json.dumps(chosen).encode()).hexdigest()

    def _cover(self, rule: str) -> set[str]:
        if rule in self._graph:
            paths = uses.reachable(self._graph, rule) - self._graph.keys()
            return {name for path in paths for name in self._covered(path)}
        if rule in self._hashes:
            return {rule}
        if "*" in rule:
            return set(fnmatch.filter(self._hashes, rule))
        folder = "" if rule == "." else f"{rule}/"
        return {name for name in self._hashes if name.startswith(folder)}
