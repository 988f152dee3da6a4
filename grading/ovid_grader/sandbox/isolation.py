"""How a submission is separated from the grader, and its servers from each other. `detection` chooses it."""

from __future__ import annotations

import contextlib
import fcntl
import os
import pwd
import subprocess
import sys
from dataclasses import dataclass, field

from ovid_grader.sandbox import census, cgroups
from ovid_master.run import network
from ovid_master.run.trials import PTRACE
from ovid_master.system import landlock

MODES = ("namespaces", "processes", "none")
# Identities that no system hands out to people or services by default.
UIDS = range(61200, 61900)
LOCK_FOLDERS = ("/run/lock", "/tmp")


@dataclass
class Isolation:
    """The separation in use."""

    mode: str
    uid: int | None = None
    cgroup_parents: list[cgroups.Parent] = field(default_factory=list)
    why_not: str = ""  # why root has no other identity to give
    python: str = sys.executable  # what runs the supervisor and the master
    why_no_relay: str = "it has not been tried"  # empty if there is a relay
    locks: list[int] = field(default_factory=list)
    relay: str = ""  # its mechanism in real time
    why_no_namespaces: str = ""
    why_no_virtual_time: str = ""

    @property
    def is_traced(self) -> bool:
        """Whether tracing gives the submission what namespaces would: its own files, network and processes."""
        return self.mode == "processes" and self.relay == PTRACE

    @property
    def why_unsafe(self) -> str | None:
        """Why a submission could read and forge results here, if nothing keeps it from the grader's files."""
        if self.mode == "none":
            return "--isolation none runs submissions with all your rights"
        if self.mode == "namespaces" or self.uid is not None:
            return None
        if sys.platform != "linux":
            return "submissions run with all your rights, because the sandbox needs Linux"
        # Landlock does not bind root, who can for example load a kernel module.
        if os.geteuid() == 0:
            return f"there are no namespaces, and {self.why_not or 'no user id is free, so submissions run as root'}"
        if self.has_landlock():
            return None
        return (
            "submissions run with all your rights, because there are no namespaces, the kernel has no Landlock "
            "(Linux 5.19), and only root can give them a user of their own"
        )

    def release(self) -> None:
        """Give the identity back."""
        while self.locks:
            os.close(self.locks.pop())

    def side_by_side(self) -> bool:
        """Whether several tests can run at once: only with a network of their own."""
        return self.mode == "namespaces" or self.is_traced

    def level(self, has_relay: bool, is_separate: bool) -> str:
        """The master's `--isolate`."""
        if has_relay:
            return network.ALL if is_separate else network.NETWORK
        return network.FOLDERS if is_separate and self.mode != "none" else network.NONE

    def describe(self) -> str:
        """One line: what protects, and what is not protected."""
        if self.mode == "namespaces":
            who = "an unprivileged user" if self.uid is not None else "your user, read-only files"
            counted = "control groups" if self.cgroup_parents else "polling"
            return f"namespaces ({who}; limits by {counted})"
        reasons = [
            self.why_no_namespaces and f"namespaces are unavailable ({self.why_no_namespaces})",
            self.why_not,
        ]
        reason = f" because {'; '.join(filter(None, reasons))}" if any(reasons) else ""
        means = {
            "ptrace": self.is_traced,
            "Landlock": self.has_landlock(),
            "its own user": self.uid is not None,
        }
        used = ", ".join(name for name, is_used in means.items() if is_used)
        weak = "; ".join(self.unprotected())
        return f"{self.mode}{used and f' ({used})'}{reason}{weak and f'; not protected: {weak}'}"

    def has_landlock(self) -> bool:
        """Whether Landlock restricts the sandbox."""
        return self.mode == "processes" and landlock.version() > 0

    def unprotected(self) -> list[str]:
        """What a submission could do here that it could not in namespaces."""
        if self.mode == "namespaces":
            return []
        if self.is_traced and self.has_landlock():
            return ["a malicious submission can reach the network"]
        if self.is_traced:
            files = (
                "world-readable files" if self.uid is not None else "expected outputs and your other files"
            )
            return [f"a malicious submission can reach the network, other servers' files and {files}"]
        weak = ["ports are shared with the machine (one test at a time)"]
        if self.has_landlock():
            return [*weak, "the network and the temporary folders are accessible"]
        weak.append("ovid's solutions can be called")
        if self.mode == "processes" and self.uid is not None:
            weak.append("the network and world-readable files are accessible")
            return weak
        weak.append("a malicious submission can read expected outputs and kill the grader")
        if self.mode == "none":
            weak.append("memory, processes and disk have no limits")
        elif sys.platform != "linux":
            weak.append("a daemon that leaves its group and parent may survive; disk in /tmp is not limited")
        else:
            weak.append("disk outside the submission's folder is not limited")
        return weak


def base(mode: str) -> Isolation:
    """An isolation of this mode with what goes with it, before anything is tried."""
    found = Isolation(mode)
    if mode != "none" and sys.platform == "linux":
        if os.geteuid() == 0:
            found.uid = _free_identity(found)
        if found.uid is not None and mode == "processes":
            _choose_python(found)
        found.cgroup_parents = cgroups.find_parents()
    return found


def _choose_python(isolation: Isolation) -> None:
    """Without a mount namespace the lower identity needs an interpreter that others may use, too."""
    for candidate in (sys.executable, *_pythons()):
        ask = (
            "import os, sys; print(os.path.realpath(sys.executable), os.__file__, sys.version_info >= (3, 9))"
        )
        with contextlib.suppress(OSError, ValueError, subprocess.SubprocessError):
            said = subprocess.run(
                [candidate, "-I", "-S", "-c", ask], capture_output=True, text=True, timeout=20, check=True
            )
            program, library, is_new_enough = said.stdout.split()
            if is_new_enough == "True" and _passable(program) and _passable(library):
                isolation.python = candidate
                return
    isolation.uid = None
    isolation.why_not = "no Python is executable by other users, so submissions run as root"


def _pythons() -> list[str]:
    folders = [*os.environ.get("PATH", os.defpath).split(os.pathsep), "/usr/bin", "/usr/local/bin"]
    return [path for folder in folders if os.access(path := os.path.join(folder, "python3"), os.X_OK)]


def _passable(path: str) -> bool:
    """Whether any identity may read this file or folder."""
    path = os.path.realpath(path)
    if not os.stat(path).st_mode & 0o004:
        return False
    while path != os.path.dirname(path):
        path = os.path.dirname(path)
        if not os.stat(path).st_mode & 0o001:
            return False
    return True


def _free_identity(isolation: Isolation) -> int | None:
    """A user id that nobody has: not the password file, no process, no other grader at work."""
    taken = {process.uid for process in census.processes()}
    for uid in UIDS:
        if uid in taken or not _lock(isolation, f"ovid-grader-uid-{uid}"):
            continue
        try:
            pwd.getpwuid(uid)
        except KeyError:
            return uid
    return None


def _lock(isolation: Isolation, name: str) -> bool:
    """A name that one process of this machine can hold, until it ends.

    It is a file, since a network or process namespace does not keep the identities of two graders apart.
    """
    folder = next(filter(os.path.isdir, LOCK_FOLDERS))
    flags = os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW | os.O_CLOEXEC
    with contextlib.suppress(OSError):
        lock = os.open(os.path.join(folder, name), flags, 0o600)
        try:
            fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except OSError:
            os.close(lock)
            return False
        isolation.locks.append(lock)
        return True
    return False


def readable_by_others(folder: str) -> bool:
    """Whether any identity may look into a folder."""
    return _passable(folder)
