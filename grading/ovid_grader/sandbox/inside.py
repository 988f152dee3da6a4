"""The first process of a sandbox: it sets the sandbox up, runs master.py (or a build) in it, and tells what happened.

In namespaces it is process 1: nothing that it started can outlive it, and no signal from inside reaches it. Without
them the supervisor itself calls `start_payload`, and ends what was started by its own means.
"""

from __future__ import annotations

import contextlib
import errno
import importlib
import itertools
import json
import os
import resource
import select
import signal
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import NoReturn

from ovid_grader.sandbox import logs, sanitizers, session
from ovid_grader.sandbox.order import Order
from ovid_grader.sandbox.view import OUTPUT_FOLDER, View
from ovid_master.run import trials
from ovid_master.system import hosts, landlock, linux
from ovid_master.system.mounts import HOST_NAME, Files, Surroundings
from ovid_master.system.traced_host import TracedHost

LOGS_MAX = 200
# The only command of the supervisor that does not end the sandbox.
EXPLAIN = b"u"


def run_as_init(order: Order, report: int, command: int, ready: int) -> None:
    """The life of process 1. `report` takes lines of JSON, `command` ends it early, `ready` says that limits hold."""
    linux.control(linux.PR_SET_PDEATHSIG, signal.SIGKILL)
    os.read(ready, 1)
    outputs = -1
    try:
        _enter(order)
        _tell(report, entered=True)
        outputs = os.open(OUTPUT_FOLDER, os.O_RDONLY | os.O_DIRECTORY)
        # The kernel's choice when memory runs out must not be the one process that can tell of it.
        _prefer_when_memory_runs_out("-1000")
        wake, waker = os.pipe()
        os.set_blocking(waker, False)
        signal.set_wakeup_fd(waker)
        signal.signal(signal.SIGCHLD, lambda *_: None)
        payload = start_payload(order)
    except OSError as error:
        _tell(report, error=linux.describe(error))
        os._exit(1)
    except (ImportError, LookupError) as error:
        # A module or a codec is loaded at its first use, and the sandbox has a /tmp of its own.
        _tell(report, error=f"the sandbox cannot see Python's library in {sys.base_prefix} ({error})")
        os._exit(1)
    os.close(0)
    os.close(1)
    os.close(2)
    for descriptor in {order.requests_descriptor, order.record_descriptor} - {-1}:
        os.close(descriptor)
    status = _wait(payload, wake, command)
    # Who has to be ended may be a fork bomb, which grows as long as anybody looks at it.
    left = _others() if status is not None else []
    with contextlib.suppress(OSError):
        os.kill(-1, signal.SIGKILL)
        # The CPU time of a process counts only once it has been reaped. This ends with a ChildProcessError.
        while True:
            os.wait()
    _tell(report, status=status, left=left, logs=read_logs(outputs), sanitizers=sanitizers.scan(outputs))
    # The supervisor looks at the files now, copies what is wanted, and then ends this process and with it the files.
    while os.read(command, 1) == EXPLAIN:
        pass
    os._exit(0)


def _enter(order: Order) -> None:
    linux.unshare(linux.CLONE_NEWNS)
    if not order.network:
        linux.raise_loopback()
    linux.set_host_name(HOST_NAME)
    View(order).build()


def _tell(report: int, **values: object) -> None:
    os.write(report, json.dumps(values).encode() + b"\n")


def _wait(payload: int, wake: int, command: int) -> int | None:
    """The payload's exit status; orphans that come to this process are buried meanwhile."""
    while True:
        while True:
            try:
                pid, status = os.waitpid(-1, os.WNOHANG)
            except ChildProcessError:
                return None
            if pid == payload:
                return exit_status(status)
            if pid == 0:
                break
        readable, _, _ = select.select([wake, command], [], [])
        if command not in readable:
            os.read(wake, 4096)
        elif os.read(command, 1) == EXPLAIN:
            os.kill(payload, signal.SIGUSR1)
        else:
            return None


def exit_status(status: int) -> int:
    """What waitpid said, as subprocess would: negative for a signal."""
    return -os.WTERMSIG(status) if os.WIFSIGNALED(status) else os.WEXITSTATUS(status)


def _others() -> list[str]:
    """The command lines of what still lives in this namespace when it should not."""
    found = []
    for name in os.listdir("/proc"):
        if name.isdigit() and name != "1":
            with contextlib.suppress(OSError):
                with open(f"/proc/{name}/cmdline", "rb") as file:
                    words = file.read(300).decode("utf-8", "replace").split("\0")
                if words != [""]:  # those that are dead already have none
                    found.append(" ".join(words).strip())
    return found[:20]


def read_logs(folder: int) -> dict[str, str]:
    """What is shown of each output."""
    first = itertools.islice(logs.outputs(folder), LOGS_MAX)
    return {name: logs.excerpt(descriptor, size) for name, descriptor, size in first}


def start_payload(order: Order) -> int:
    """Fork what the sandbox is for, with a lower identity and limits of its own; the pid."""
    script = _as_file(order.script)
    pid = os.fork()
    if pid:
        os.close(script)
        return pid

    def run() -> int:
        _become_payload(order, script)
        return _run(order)

    _exit_after(run)


def _exit_after(function: Callable[[], int]) -> NoReturn:
    status = 70
    try:
        status = function()
    except SystemExit as error:
        status = _status_of(error)
    except BaseException:  # this process must never go on as a second supervisor
        traceback.print_exc()
    finally:
        with contextlib.suppress(Exception):
            sys.stdout.flush()
            sys.stderr.flush()
        os._exit(status)


def _as_file(text: str) -> int:
    """A descriptor to read `text` from, with no name that anybody else could open."""
    import tempfile

    with tempfile.TemporaryFile() as file:
        file.write(text.encode("utf-8", "surrogateescape"))
        file.flush()
        os.lseek(file.fileno(), 0, os.SEEK_SET)
        return os.dup(file.fileno())


def _status_of(error: SystemExit) -> int:
    if isinstance(error.code, int):
        return error.code & 0xFF
    if error.code is not None:
        print(error.code, file=sys.stderr)
        return 1
    return 0


def _become_payload(order: Order, script: int) -> None:
    os.setsid()
    for number in (signal.SIGCHLD, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, signal.SIG_DFL)
    signal.signal(signal.SIGINT, signal.default_int_handler)
    signal.set_wakeup_fd(-1)
    _prefer_when_memory_runs_out("0")
    if os.getpriority(os.PRIO_PROCESS, 0) < 0:
        os.setpriority(os.PRIO_PROCESS, 0, 0)
    if order.mode != "namespaces":
        for folder in order.cgroups:
            with open(f"{folder}/cgroup.procs", "w", encoding="ascii") as file:
                file.write(str(os.getpid()))
    os.dup2(script, 0)
    own = {order.requests_descriptor, order.record_descriptor, order.stepper_descriptor}
    _close_all_but({0, 1, 2, *own, *order.console_descriptors})
    if order.prints_result and sys.platform == "linux":
        # Otherwise a link to /proc/self/fd/1 in place of a log would have the command itself reopen the pipe.
        os.fchmod(1, 0)
    _lower_identity(order)
    _set_limits(order)
    os.umask(0o022)
    os.chdir(order.folder)
    os.environ.clear()
    os.environ.update(order.environment)


def _close_all_but(kept: set[int]) -> None:
    """The supervisor's pipes and the view's open folders are none of the payload's business."""
    try:
        opened = [int(name) for name in os.listdir("/dev/fd")]
    except OSError:
        opened = list(range(3, 1024))
    for descriptor in opened:
        if descriptor not in kept:
            with contextlib.suppress(OSError):
                os.close(descriptor)
    for descriptor in kept - {0, 1, 2, -1}:
        os.set_inheritable(descriptor, False)


def _prefer_when_memory_runs_out(score: str) -> None:
    with contextlib.suppress(OSError), open("/proc/self/oom_score_adj", "w", encoding="ascii") as file:
        file.write(score)


def _ruleset(order: Order) -> landlock.Ruleset | None:
    """Without a mount namespace: the rules that hide files. A traced submission has temporary folders of its own."""
    if order.mode != "processes" or not order.hidden or not landlock.version():
        return None
    program = os.path.realpath(order.stepper or "/")
    hidden = [path for path in (*order.hidden, *hosts.TEMPORARY, "/run") if os.path.realpath(path) != program]
    shared = hosts.TEMPORARY if order.shares_temporary and not order.surroundings else []
    return landlock.Ruleset(hidden, [*order.needed, program, "/run/current-system"], [order.private, *shared])


def _lower_identity(order: Order) -> None:
    ruleset = _ruleset(order)
    if order.uid is not None:
        os.setgroups([])
        os.setgid(order.uid)
        if order.relay:
            # Some systems allow user namespaces only with this capability. Inside the new one it is gone.
            linux.control(linux.PR_SET_KEEPCAPS, 1)
            os.setuid(order.uid)
            linux.keep_only_capability(linux.CAP_SYS_ADMIN)
            linux.enter_user_namespace()
        else:
            os.setuid(order.uid)
    elif order.mode == "namespaces":
        # Whoever is root only in this namespace gets its own identity back, without any capability over the view.
        uid, gid = int(os.environ["OVID_OUTSIDE_UID"]), int(os.environ["OVID_OUTSIDE_GID"])
        linux.unshare(linux.CLONE_NEWUSER)
        linux.map_identity(uid, 0, gid, 0)
    if sys.platform == "linux" and order.mode != "none":
        linux.control(linux.PR_SET_NO_NEW_PRIVS, 1)
        if ruleset is not None:
            ruleset.restrict_this_process()
            ruleset.close()
        if not order.command:
            # The submission has the master's identity; so it may end the master, but not look or write into it.
            linux.control(linux.PR_SET_DUMPABLE, 0)


def _set_limits(order: Order) -> None:
    wanted = {resource.RLIMIT_CORE: 0}
    if order.mode != "none":
        wanted[resource.RLIMIT_FSIZE] = order.limits.disk_bytes
        if order.uid_processes:
            wanted[resource.RLIMIT_NPROC] = order.uid_processes
    for what, value in wanted.items():
        _, hard = resource.getrlimit(what)
        most = value if hard == resource.RLIM_INFINITY else min(value, hard)
        with contextlib.suppress(OSError, ValueError):
            resource.setrlimit(what, (most, most))


def _program(order: Order) -> str:
    """The path to execute. ovid contains the solutions, so its descriptor closes when it starts."""
    if order.stepper_descriptor < 0:
        return order.command[0]
    path = f"/proc/self/fd/{order.stepper_descriptor}"
    with contextlib.suppress(PermissionError), open(path, "rb") as file:
        # The interpreter of a wrapper script has to open it.
        os.set_inheritable(order.stepper_descriptor, file.read(2) == b"#!")
    return path


def _traced_host(order: Order) -> TracedHost:
    surroundings, temporary = Surroundings.from_text(order.surroundings), order.environment["TMPDIR"]
    # The build of a suite has its folder and its TMPDIR in one mount, so that it can rename between them.
    is_joined = surroundings.folder == order.private
    home = Path(temporary, "ovid-hosts", "all")
    files = Files(Path(order.private if is_joined else order.folder), home, surroundings, is_copy=False)
    network = None if order.network else home / "network"
    host = TracedHost(order.stepper_descriptor, files.folder, files, network)
    if is_joined:
        host.directory, host.environment["TMPDIR"] = Path(order.folder), temporary
    return host


def _run(order: Order) -> int:
    if order.trial:
        trials.run(order.trial)
        return 0
    if order.command and order.surroundings:
        _traced_host(order).become(order.command)
    if order.command:
        for descriptor in order.console_descriptors:
            os.set_inheritable(descriptor, True)
        try:
            try:
                os.execve(_program(order), order.command, order.environment)
            except OSError as error:
                if error.errno != errno.ENOEXEC:
                    raise
                # Without a `#!` it is a shell's script, as for every shell.
                os.execve("/bin/sh", ["/bin/sh", *order.command], order.environment)
        except OSError as error:
            print(f"{order.command[0]}: {error.strerror}", file=sys.stderr)
            return 127
    sys.path.insert(0, os.path.dirname(order.master))
    if order.is_session:
        session.serve(order, lambda own: _exit_after(lambda: _run_master(own)))
        return 0
    return _run_master(order)


def _run_master(order: Order) -> int:
    """The master runs in this process and not in a new interpreter: it starts at once, and stays unreadable."""
    sys.argv = [order.master, *order.arguments, "--record", f"/dev/fd/{order.record_descriptor}"]
    return int(importlib.import_module("master").program())
