"""What the grader orders from the supervisor of one sandbox, and what the supervisor reports back.

Both sides run different programs (`grading.py` and `jail.py`), so this is the wire between them: one line of JSON
each way.
"""

from __future__ import annotations

import dataclasses
import json
import sys
from dataclasses import dataclass, field

from ovid_grader.sandbox.sanitizers import Reports

MIB = 1024 * 1024
# A Java machine has 20 to 130 threads, by the number of cores, and a server may have some for each link.
THREADS_PER_PROCESS = 32
THREADS_MIN = 4096
# A run that gets less than one part in so many of a CPU ends before it has used its limit.
LOAD_MAX = 20
# Where a host of `ovid test` has its files.
NODE_FOLDER = "/tmp/node"
# In the temporary folder of a test.
HOSTS_FOLDER = "ovid-hosts"


@dataclass
class Limits:
    """What one test, or one build, may use in total."""

    seconds: float | None = 120.0  # None: the caller sets no limit, which only a build can be without
    memory_bytes: int = 2048 * MIB
    processes: int = 512
    disk_bytes: int = 1024 * MIB
    output_bytes: int = 16 * MIB
    # See overtime.py. Without it, `seconds` is a deadline.
    counts_cpu: bool = True
    waiting_seconds: float = 0.0  # how much longer a run may last that does not compute

    @property
    def real_seconds_max(self) -> float:
        """The real time after which a run ends on any machine."""
        assert self.seconds is not None
        return self.seconds * (LOAD_MAX if self.counts_cpu else 1) + self.waiting_seconds

    @property
    def threads(self) -> int:
        """More than any honest grid has: it only stops who starts threads, or processes, faster than anybody counts."""
        return max(THREADS_MIN, THREADS_PER_PROCESS * self.processes)


@dataclass
class Order:
    """One sandbox: what runs in it, what it sees, and what it may use."""

    mode: str  # "namespaces", "processes" or "none"
    folder: str  # where the submission appears; the working directory
    tree: str  # where its files are: read only in namespaces, a copy of its own otherwise
    limits: Limits
    environment: dict[str, str]
    command: list[str] = field(default_factory=list)  # a program to execute, or nothing: master.py is run
    master: str = ""
    arguments: list[str] = field(default_factory=list)  # of master.py
    script: str = ""  # the standard input, never a file that the submission could open
    stepper: str = (
        ""  # the program ovid, which is opened before it is hidden: for the master, or as `command[0]`
    )
    uid: int | None = None  # who the submission is, where the grader is root
    uid_processes: int = 0  # threads that this identity may have in all, other sandboxes included
    keep: str | None = None  # where to copy the submission's folder afterwards
    spares: str = ""  # the folders that need not be copied there again; see `spares`
    traces: str | None = None  # where to copy the servers' traces afterwards
    hidden: list[str] = field(default_factory=list)  # seen as empty
    needed: list[str] = field(default_factory=list)  # seen whatever lies above them
    cgroups: list[str] = field(default_factory=list)
    network: bool = False  # the machine's network instead of a private one
    shares_temporary: bool = (
        True  # without namespaces: whether the machine's temporary folders are open to it
    )
    # In namespaces: whether /tmp starts as the parent of `tree`, so that it is one file system with `folder`.
    joins_temporary: bool = False
    explains_limit: bool = False  # whether the command answers SIGUSR1 by saying how far it has come
    prints_result: bool = False  # whether the command's standard output decides a verdict
    relay: bool = False  # whether the master may create namespaces for the servers
    surroundings: str = ""  # without namespaces: the view that ovid gives to what it traces
    trial: str = ""  # what to try in place of running the master; see `detection`
    output: str = ""  # the folder for the servers' output
    is_session: bool = False  # whether the master runs for each request; see `session`
    snapshot_bytes: int = 0  # what a session may keep between two runs
    requests_descriptor: int = -1
    record_descriptor: int = -1
    stepper_descriptor: int = -1
    # For a person who debugs; see the master's console.py. The supervisor gets them under other numbers.
    console_descriptors: list[int] = field(default_factory=list)
    python: str = sys.executable
    private: str = ""  # without namespaces: a folder of this test's own for files that vanish

    def to_line(self) -> bytes:
        """The order as one line."""
        return json.dumps(dataclasses.asdict(self)).encode() + b"\n"

    @staticmethod
    def from_line(line: bytes) -> Order:
        """The order that `to_line` wrote."""
        values = json.loads(line)
        values["limits"] = Limits(**values["limits"])
        return Order(**values)


@dataclass
class Outcome:
    """What became of it."""

    status: int | None = None  # exit status, negative for a signal; None when it had to be ended
    limit: str | None = None  # which limit ended it: time, memory, processes, threads, disk, output
    interrupted: bool = False
    error: str | None = None  # the sandbox itself could not be set up
    logs: dict[str, str] = field(default_factory=dict)  # what is shown of the servers' outputs
    left: list[str] = field(default_factory=list)  # command lines of processes that lived on
    notes: list[str] = field(default_factory=list)
    sanitizers: Reports | None = None
    cpu_seconds: float = 0.0  # of the supervisor, and of all that it has started

    def to_line(self) -> bytes:
        """The outcome as one line."""
        return json.dumps(dataclasses.asdict(self)).encode() + b"\n"

    @staticmethod
    def from_line(line: bytes) -> Outcome:
        """The outcome that `to_line` wrote."""
        return Outcome(**json.loads(line))


@dataclass
class Finished:
    """All that came out of one sandbox."""

    outcome: Outcome
    stdout: bytes
    stderr: bytes
    record: bytes
    seconds: float
