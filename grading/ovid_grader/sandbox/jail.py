"""The supervisor of one sandbox: forked from `jail.py`, which forkserver.py starts. Never run it by hand.

It reads one order on standard input, starts what is ordered with the strongest separation that the order names, and
watches the limits from outside. The rest of standard input are orders to stop: `o` because of too much output, `i`
because the grader is interrupted; its end means that the grader is gone. The outcome is one line of JSON.
"""

from __future__ import annotations

import contextlib
import importlib
import json
import os
import resource
import select
import signal
import sys
import time

# An isolated interpreter has no folder of ours on its path.
sys.path.insert(0, os.path.dirname(os.path.dirname(os.path.dirname(os.path.realpath(__file__)))))

from ovid_grader import MASTER
from ovid_grader.sandbox import census, cgroups, forkserver, sanitizers, system_results
from ovid_grader.sandbox.census import size_of
from ovid_grader.sandbox.inside import EXPLAIN, exit_status, read_logs, run_as_init, start_payload
from ovid_grader.sandbox.order import Order, Outcome
from ovid_grader.sandbox.overtime import Overtime
from ovid_grader.sandbox.spares import Spares
from ovid_grader.sandbox.view import OUTPUT_FOLDER, RUN_FOLDER, TooLarge, copy_tree
from ovid_master.system import console, linux, own_program, trace_files

WATCH_SECONDS = 0.05
TRACED_WATCH_SECONDS = 0.2
"""Counting a traced test's processes more often would take a tenth of the test's CPU time."""
COLLECT_SECONDS = 5.0
STOPALL_SECONDS = 5.0
EXPLAIN_SECONDS = 15.0
DISK_FULL_BYTES = 64 * 1024
"""A disk with less free space counts as full, since the process that filled it may have removed a small file."""
STORAGE_SECONDS = 0.5
"""How often folders are gone through."""


class Supervisor:
    """One order, from start to outcome; the two ways of carrying it out derive from it."""

    def __init__(self, order: Order) -> None:
        self.order = order
        self.outcome = Outcome()
        self.overtime = Overtime(order.limits)
        self.asked_at: float | None = None  # when the command was asked to explain the limit
        self.terminated = False
        self.wake, waker = os.pipe()
        os.set_blocking(waker, False)
        signal.set_wakeup_fd(waker)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        for number in (signal.SIGTERM, signal.SIGINT, signal.SIGHUP):
            signal.signal(number, self._terminate)

    def _terminate(self, *_: object) -> None:
        self.terminated = True

    def let_go_of_pipes(self) -> None:
        """Only the sandbox writes to the grader's pipes now, so that their ends mean its end."""
        for descriptor in (1, 2, self.order.requests_descriptor, self.order.record_descriptor):
            if descriptor >= 0:
                os.close(descriptor)

    def must_stop(self) -> bool:
        """Whether a limit has been reached or the grader has interrupted the run. The outcome records which."""
        if self.terminated:
            self.outcome.interrupted = True
        elif self.outcome.limit is None and not self.outcome.interrupted:
            self.outcome.limit = self.limit_reached()
        return self.outcome.interrupted or self.outcome.limit is not None

    def look_at_storage(self) -> None:
        """At the end: all may have been over before anybody looked."""
        if self.outcome.limit is None and not self.outcome.interrupted:
            self.outcome.limit = self.storage_limit() or (None if self.asked_at is None else "time")

    def keep_traces(self, outputs: str, root: str = "") -> None:
        """Copies the traces, and the servers' output in the folder `outputs`, from below `root`."""
        if self.order.traces is None:
            return
        try:
            folder = os.path.join(self.order.environment["TMPDIR"], trace_files.FOLDER)
            trace_files.collect(root + folder, self.order.traces)
            # The master leaves its capture, and ovid the log that it has made of its own.
            last = trace_files.LOG if self.order.command else trace_files.CAPTURE
            trace_files.collect(root + folder, self.order.traces, (last,))
            words = [*self.order.arguments, *self.order.command]
            if "--syscall-log" in words:
                trace_files.collect(root + folder, self.order.traces, (trace_files.CALL_LOG,))
            trace_files.collect(root + outputs, self.order.traces, trace_files.OUTPUTS)
            is_stopped = any(word.startswith("--stop-at") for word in words)
            if self.order.command[1:2] == ["test"]:
                system_results.collect(root + self.order.environment["TMPDIR"], self.order.traces, is_stopped)
            if is_stopped:
                trace_files.collect(
                    root + folder, self.order.traces, trace_files.DUMPS, trace_files.DUMP_BYTES_MAX
                )
        except OSError as error:
            self.outcome.notes.append(f"cannot save the traces: {error}")

    def take_control(self) -> None:
        """What the grader says while the sandbox runs."""
        word = os.read(0, 1)
        if word == b"o":
            self.outcome.limit = "output"
        else:
            self.outcome.interrupted = True

    def limit_reached(self) -> str | None:
        """The limit that the sandbox has run into, if any."""
        limits = self.order.limits
        if self.asked_at is None and self.is_time_up():
            if not self.order.explains_limit:
                return "time"
            self.asked_at = time.monotonic()
            self.ask_to_explain()
        if self.asked_at is not None and time.monotonic() > self.asked_at + EXPLAIN_SECONDS:
            return "time"
        reached = cgroup_limit(self.order.cgroups)
        if reached is not None:
            return reached
        # No control group can tell a process from a thread, of which honest servers have many.
        processes_max = limits.processes + cgroups.OWN_PROCESSES
        if self.order.cgroups:
            if processes_in(self.order.cgroups) > processes_max:
                return "processes"
        elif self.order.mode != "none":
            members = self.members()
            if len(members) > processes_max:
                return "processes"
            if sum(member.threads for member in members) >= limits.threads:
                return "threads"
            if sum(member.memory_bytes for member in members) > limits.memory_bytes:
                return "memory"
        return self.storage_limit()

    def members(self) -> list[census.Process]:
        """The processes in the sandbox."""
        raise NotImplementedError

    def is_time_up(self) -> bool:
        """Whether the sandbox has had its time."""
        raise NotImplementedError

    def ask_to_explain(self) -> None:
        """Sends SIGUSR1 to the command."""
        raise NotImplementedError

    def storage_limit(self) -> str | None:
        """Disk and output."""
        raise NotImplementedError


def processes_in(groups: list[str]) -> int:
    """How many processes are in the control groups, which all have the same."""
    counts = [0]
    for folder in groups:
        with contextlib.suppress(OSError), open(f"{folder}/cgroup.procs", encoding="ascii") as file:
            counts.append(sum(1 for _ in file))
    return max(counts)


def cgroup_limit(groups: list[str]) -> str | None:
    """What the control groups, of the first or the second kind, have refused so far."""
    for folder in groups:
        for name, key, limit in (
            ("pids.events", "max", "threads"),
            ("memory.oom_control", "oom_kill", "memory"),
            ("memory.events", "oom_kill", "memory"),
        ):
            with contextlib.suppress(OSError, ValueError):
                with open(f"{folder}/{name}", encoding="ascii") as file:
                    values = dict(line.split() for line in file)
                if int(values.get(key, "0")) > 0:
                    return limit
    return None


class InNamespaces(Supervisor):
    """Everything in namespaces of its own: what is started there ends with their first process."""

    has_own_root = False
    """Until the first process has changed its root, its `/proc` and `/run` are those of the whole machine."""

    def run(self) -> None:
        try:
            self._start()
        except OSError as error:
            self.outcome.error = linux.describe(error)
            return
        self.let_go_of_pipes()
        final = self._watch()
        if final is not None:
            self.outcome.status = final.get("status")
            self.outcome.left = final["left"]
            self.outcome.logs = final["logs"]
            self.outcome.sanitizers = final["sanitizers"]
            self.look_at_storage()
            if self.order.keep is not None and self.outcome.status == 0 and not self.must_stop():
                self._keep()
            self.keep_traces(OUTPUT_FOLDER, f"/proc/{self.init}/root")
        elif self.outcome.error is None and not self.must_stop():
            self.outcome.error = "the first process of the sandbox was killed from outside"
        with contextlib.suppress(OSError):
            os.kill(self.init, signal.SIGKILL)
        os.waitpid(self.init, 0)
        if self.outcome.limit is None:
            self.outcome.limit = cgroup_limit(self.order.cgroups)

    def _start(self) -> None:
        flags = linux.CLONE_NEWPID | linux.CLONE_NEWIPC | linux.CLONE_NEWUTS
        if not self.order.network:
            flags |= linux.CLONE_NEWNET
        uid, gid = os.geteuid(), os.getegid()
        if uid == 0:
            linux.unshare(flags)
        else:
            os.environ.update(OVID_OUTSIDE_UID=str(uid), OVID_OUTSIDE_GID=str(gid))
            linux.unshare(flags | linux.CLONE_NEWUSER)
            linux.map_identity(0, uid, 0, gid)
        self.report, report = os.pipe()
        command, self.command = os.pipe()
        ready, set_ready = os.pipe()
        self.init = os.fork()
        if self.init == 0:
            for descriptor in (self.report, self.command, set_ready, self.wake):
                os.close(descriptor)
            run_as_init(self.order, report, command, ready)
        for descriptor in (report, command, ready):
            os.close(descriptor)
        for folder in self.order.cgroups:
            with open(f"{folder}/cgroup.procs", "w", encoding="ascii") as file:
                file.write(str(self.init))
        self.overtime = Overtime(self.order.limits)
        os.write(set_ready, b"r")
        os.close(set_ready)

    def _watch(self) -> dict | None:
        """Until the last report of process 1, or nothing when there is none."""
        said = b""
        told_to_end = None
        while True:
            readable, _, _ = select.select([0, self.report, self.wake], [], [], WATCH_SECONDS)
            if self.wake in readable:
                os.read(self.wake, 4096)
            if self.report in readable:
                data = os.read(self.report, 65536)
                said += data
                for line in said.split(b"\n")[:-1]:
                    report = json.loads(line)
                    self.has_own_root |= "entered" in report
                    if "error" in report:
                        self.outcome.error = report["error"]
                    if "left" in report:
                        return report
                said = said.rpartition(b"\n")[2]
                if not data:
                    return None
            if told_to_end is None and 0 in readable:
                self.take_control()
            if told_to_end is None and self.must_stop():
                os.write(self.command, b"e")
                told_to_end = time.monotonic()
            if told_to_end is not None and time.monotonic() > told_to_end + COLLECT_SECONDS:
                return None

    def _keep(self) -> None:
        """The folder as the build left it. Nothing runs in the sandbox any more, so nothing moves meanwhile."""
        source = f"/proc/{self.init}/root{self.order.folder}"
        spares, target = Spares(self.order.spares), self.order.keep or ""
        try:
            unchanged = spares.unchanged(source)
            copy_tree(source, target, self.order.uid, [os.path.join(source, name) for name in unchanged])
            spares.add_to(target, unchanged)
        except (OSError, TooLarge) as error:
            self.outcome.error = f"cannot save the build output: {error}"

    def members(self) -> list[census.Process]:
        with contextlib.suppress(OSError):
            return census.processes(f"/proc/{self.init}/root/proc") if self.has_own_root else []
        return []

    def is_time_up(self) -> bool:
        proc = f"/proc/{self.init}/root/proc"
        # Until it has its own root, the first process is the only one.
        return self.overtime.is_over(
            lambda: [f"{proc}/{member.pid}" for member in self.members()] or [f"/proc/{self.init}"]
        )

    def ask_to_explain(self) -> None:
        os.write(self.command, EXPLAIN)

    def storage_limit(self) -> str | None:
        if not self.has_own_root:
            return None
        inside = f"/proc/{self.init}/root"
        with contextlib.suppress(OSError):
            disk = os.statvfs(inside + RUN_FOLDER)
            if disk.f_bavail * disk.f_frsize < DISK_FULL_BYTES or disk.f_ffree == 0:
                return "disk"
            if size_of(inside + OUTPUT_FOLDER) > self.order.limits.output_bytes:
                return "output"
        return None


class WithProcesses(Supervisor):
    """Without namespaces: what was started is found again by its identity, its ancestors and its groups."""

    def run(self) -> None:
        if sys.platform == "linux":
            # An orphan becomes this process's child, so a process cannot escape by forking twice.
            # gVisor refuses this, but a traced process dies with its tracer anyway.
            with contextlib.suppress(OSError):
                linux.control(linux.PR_SET_CHILD_SUBREAPER, 1)
        # Traced tests run in parallel with one identity.
        self.identity = None if self.order.surroundings or self.order.trial else self.order.uid
        self.strangers: set[int] = set()
        self.groups: set[int] = set()
        self.buried: dict[int, int] = {}
        self.storage_seen_at = -STORAGE_SECONDS
        outputs = os.path.join(self.order.private, "output")
        try:
            outputs_descriptor = os.open(outputs, os.O_RDONLY | os.O_DIRECTORY)
            payload = start_payload(self.order)
        except OSError as error:
            self.outcome.error = linux.describe(error)
            return
        self.let_go_of_pipes()
        self.payload = payload
        self.groups.add(payload)
        self._watch(payload)
        self.storage_seen_at = -STORAGE_SECONDS
        self.look_at_storage()
        # A fork bomb would grow meanwhile.
        is_growing = self.outcome.limit in ("processes", "threads")
        if not is_growing and (self.outcome.status is None or self.outcome.status < 0):
            self._stop_all()
        self.outcome.left = (
            [census.command_line(member) for member in self.members()][:20]
            if self.outcome.status is not None
            else []
        )
        if not self._end_all():
            self.outcome.notes.append("some processes could not be killed")
        self.outcome.logs = read_logs(outputs_descriptor)
        self.outcome.sanitizers = sanitizers.scan(outputs_descriptor)
        self.keep_traces(outputs)
        if self.outcome.limit is None:
            self.outcome.limit = cgroup_limit(self.order.cgroups)

    def _watch(self, payload: int) -> None:
        while True:
            self._bury()
            if payload in self.buried:
                self.outcome.status = exit_status(self.buried[payload])
                return
            readable, _, _ = select.select(
                [0, self.wake], [], [], TRACED_WATCH_SECONDS if self.order.surroundings else WATCH_SECONDS
            )
            if self.wake in readable:
                os.read(self.wake, 4096)
            if 0 in readable:
                self.take_control()
            if self.must_stop():
                return

    def is_time_up(self) -> bool:
        buried = os.times()
        return self.overtime.is_over(
            lambda: [f"/proc/{member.pid}" for member in self.members()],
            buried.children_user + buried.children_system,
        )

    def ask_to_explain(self) -> None:
        os.kill(self.payload, signal.SIGUSR1)

    def _bury(self) -> None:
        with contextlib.suppress(ChildProcessError):
            while True:
                pid, status = os.waitpid(-1, os.WNOHANG)
                if pid == 0:
                    return
                self.buried[pid] = status

    def _stop_all(self) -> None:
        """The submission's own stopall, which the master did not come to call."""
        path = os.path.join(self.order.folder, "stopall")
        if not os.access(path, os.X_OK) or self.order.command or self.order.surroundings:
            return
        quiet = Order(**{**self.order.__dict__, "command": [path], "script": "", "record_descriptor": -1})
        quiet.console_descriptors = []
        pid = start_payload(quiet)
        self.groups.add(pid)
        ends_at = time.monotonic() + STOPALL_SECONDS
        while pid not in self.buried and time.monotonic() < ends_at:
            select.select([self.wake], [], [], WATCH_SECONDS)
            self._bury()

    def _end_all(self) -> bool:
        """Kills until no process is left. A child that is forked meanwhile is found in the next round."""
        ends_at = time.monotonic() + COLLECT_SECONDS
        while True:
            if self.identity is not None:
                self._kill_identity()
            members = self.members()
            for member in members:
                with contextlib.suppress(OSError):
                    os.kill(member.pid, signal.SIGKILL)
            self._bury()
            if not members:
                return True
            if time.monotonic() > ends_at:
                return False
            select.select([], [], [], 0.01)

    def _kill_identity(self) -> None:
        """All of the submission's identity at once, which no fork can outrun."""
        pid = os.fork()
        if pid == 0:
            with contextlib.suppress(OSError):
                os.setgid(self.order.uid or 65534)
                os.setuid(self.order.uid or 65534)
                os.kill(-1, signal.SIGKILL)
            os._exit(0)
        with contextlib.suppress(ChildProcessError):
            os.waitpid(pid, 0)

    def members(self) -> list[census.Process]:
        everyone = census.processes(strangers=self.strangers)
        own = {member.pid: member for member in census.descendants(everyone, os.getpid())}
        # The number of a group that has ended may be given to a stranger. Traced processes cannot get away.
        self.groups |= {member.group for member in own.values()} - {0, os.getpgrp()}
        self.groups &= set() if self.order.surroundings else {process.group for process in everyone}
        in_cgroups: set[int] = set()
        for folder in self.order.cgroups:
            with contextlib.suppress(OSError), open(f"{folder}/cgroup.procs", encoding="ascii") as file:
                in_cgroups |= {int(line) for line in file} - {os.getpid()}
        for process in everyone:
            is_same = process.uid == self.identity
            # A group is known from its members' ancestors; the system may show none of those any more.
            if is_same or process.pid in in_cgroups or process.group in self.groups:
                own[process.pid] = process
        if self.order.surroundings:
            # Reading all processes of the machine each time would cost more than a test. A process whose parent was
            # not seen may be an orphan that has just come to this supervisor.
            seen = {0, *self.strangers, *(process.pid for process in everyone)}
            self.strangers |= {each.pid for each in everyone if each.pid not in own and each.parent in seen}
        own.pop(os.getpid(), None)
        return list(own.values())

    def storage_limit(self) -> str | None:
        if self.order.mode == "none" or time.monotonic() < self.storage_seen_at + STORAGE_SECONDS:
            return None
        self.storage_seen_at = time.monotonic()
        if size_of(os.path.join(self.order.private, "output")) > self.order.limits.output_bytes:
            return "output"
        # The folder began with `tree` in it, which is not the test's doing; but it is small beside the limit.
        if size_of(self.order.private) > self.order.limits.disk_bytes:
            return "disk"
        return None


def supervise(requests: int, record: int, report: int, *person: int) -> None:
    """Carry out the order on standard input. The master writes to `record`, and the outcome goes to `report`."""
    if sys.platform == "linux":
        linux.control(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
    with contextlib.suppress(OSError):
        # As root: what watches is not starved by what it watches. The payload goes back to 0.
        os.setpriority(os.PRIO_PROCESS, 0, -10)
    data = b""
    while b"\n" not in data:
        more = os.read(0, 65536)
        if not more:
            return
        data += more
    line, _, early_words = data.partition(b"\n")
    order = Order.from_line(line)
    os.environ["TMPDIR"] = order.private or "/tmp"
    order.console_descriptors = list(person)
    order.environment.update(console.variables(order.console_descriptors))
    if order.is_session:
        order.requests_descriptor = requests
    else:
        os.close(requests)
    if order.command:
        os.close(record)
    else:
        order.record_descriptor = record
    if order.stepper and sys.platform == "linux":
        order.stepper_descriptor = os.open(order.stepper, os.O_PATH)
    if order.stepper and not order.command:
        order.environment[own_program.DESCRIPTOR_VARIABLE] = str(order.stepper_descriptor)
    if order.master and not order.master.startswith(os.path.join(MASTER, "")):
        forget_master()
    supervisor = InNamespaces(order) if order.mode == "namespaces" else WithProcesses(order)
    try:
        if early_words:  # Nothing has run that could have printed too much, so this is an interruption.
            supervisor.outcome.interrupted = True
        else:
            supervisor.run()
    except Exception as error:  # whatever it is, the grader must hear of it
        supervisor.outcome.error = f"{type(error).__name__}: {error}"
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    supervisor.outcome.cpu_seconds = sum(usage.ru_utime + usage.ru_stime for usage in usages)
    with os.fdopen(report, "wb") as file:
        file.write(supervisor.outcome.to_line())


def preload_master() -> None:
    """Import what every run of the master needs, once for all sandboxes."""
    for name in ("master", "locale", *(["ovid_master.relay.relay"] if sys.platform == "linux" else [])):
        importlib.import_module(name)


def forget_master() -> None:
    """A copy of the master imports its own modules, since they find files relative to their paths."""
    for name in list(sys.modules):
        if name.partition(".")[0] in ("master", "ovid_master"):
            del sys.modules[name]


if __name__ == "__main__":
    preload_master()
    forkserver.serve(supervise)
