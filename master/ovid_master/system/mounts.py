"""The files that a traced host sees: the same as with a mount namespace, but by rewriting the paths of system calls."""

from __future__ import annotations

import contextlib
import dataclasses
import json
import os
import re
import shutil
from dataclasses import dataclass, field
from pathlib import Path, PurePath
from typing import NamedTuple

from ovid_master.system import hosts, landlock

# As in the grader's namespaces.
HOME, HOST_NAME = "/tmp/home", "grid"
HOSTS_FILE = "/etc/hosts"


def write_hosts_file(path: Path) -> None:
    """Writes the machine's table of names, in which `HOST_NAME` is another name of 127.0.0.1.

    That is where the master and the peers look for a server that binds to its own name.
    """
    machine = re.sub(rf"(?i)(?<=\s){HOST_NAME}(?!\S)".encode(), b"", Path(HOSTS_FILE).read_bytes())
    path.write_bytes(machine + f"\n127.0.0.1 {HOST_NAME}\n".encode())
    path.chmod(0o444)
    os.utime(path, (0, 0))  # Resolvers read the time, and each run must see the same.


@dataclass
class Surroundings:
    """The view that the grader's sandbox would have if it had namespaces."""

    folder: str  # where the submission appears
    hidden: list[str] = field(default_factory=list)  # seen as empty
    needed: dict[str, str] = field(
        default_factory=dict
    )  # seen inside hidden folders, each with its real path

    def to_text(self) -> str:
        """The value of the master's `--surroundings`."""
        return json.dumps(dataclasses.asdict(self))

    @staticmethod
    def from_text(text: str) -> Surroundings:
        """The reverse of `to_text`."""
        return Surroundings(**json.loads(text))


class Mount(NamedTuple):
    """A real file or folder, and where a server sees it."""

    shown: str
    real: str
    is_writable: bool


class Files:
    """A view in which only the submission's folder, /tmp and /dev/shm are writable. The latter two are in `home`."""

    def __init__(
        self,
        submission: Path,
        home: Path,
        surroundings: Surroundings | None,
        is_copy: bool,
        is_virtual: bool = False,
    ) -> None:
        """With `is_copy`, the host has its own copy of the submission. An earlier run may have made `home`.

        In virtual time the engine copies a file when a host changes it, so one real copy serves all hosts.
        """
        self._home, is_new = home, not (home / "stepper").exists()
        for name in ("tmp", "shm", "covers", "stepper"):
            (home / name).mkdir(parents=True, exist_ok=True)
        self.folder = home / "files" if is_copy else submission
        if is_copy and is_virtual:
            self.folder = home.parent / "image"
            if not self.folder.exists():
                hosts.copy_submission(submission, self.folder, home, self._link)
        elif is_copy and is_new:
            hosts.copy_submission(submission, self.folder, home, self._link)
        self.shown_folder = surroundings.folder if surroundings else str(submission)
        self.host_name = HOST_NAME if surroundings else None
        self.temporary = home / "stepper"
        self.environment, self.traces = hosts.private_environment(home)
        if surroundings:
            self.environment["HOME"] = HOME
        else:
            carried = map(str, hosts.needed_in_tmp(submission, home.parent))
            surroundings = Surroundings(self.shown_folder, [], {path: path for path in carried})
        self.mounts: dict[str, Mount] = {}
        self._plan(surroundings)
        if self.host_name and os.path.exists(HOSTS_FILE):
            if not (home / "hosts").exists():
                write_hosts_file(home / "hosts")
            shown = os.path.realpath(HOSTS_FILE)
            self.mounts[shown] = Mount(shown, str(home / "hosts"), False)
        self._make_placeholder(self.environment.get("HOME", os.environ.get("HOME", "/")), True)

    def shown_command(self, words: list[str]) -> list[str]:
        """A command whose program has the path by which the host sees it."""
        with contextlib.suppress(ValueError):
            return [str(self.shown_folder / Path(words[0]).relative_to(self.folder)), *words[1:]]
        return words

    def ruleset(self) -> landlock.Ruleset | None:
        """Rules that keep a server inside the view even if it deceives its supervisor."""
        if not landlock.version():
            return None
        mounts = self.mounts.values()
        # A link that is shown, such as a virtual environment's lib64, must not hide its target.
        hidden = [it.shown for it in mounts if it.shown != it.real and os.path.realpath(it.shown) != it.real]
        readable = [mount.real for mount in mounts if not mount.is_writable]
        writable = [mount.real for mount in mounts if mount.is_writable and mount.real != "/dev"]
        return landlock.Ruleset(hidden, readable, [*writable, str(self.temporary)])

    def _plan(self, surroundings: Surroundings) -> None:
        for path, is_writable in (("/", False), ("/dev", True), ("/proc", True)):
            self.mounts[path] = Mount(path, path, is_writable)
        for path, name in reversed(hosts.TEMPORARY.items()):
            if os.path.isdir(path) and not os.path.islink(path):
                self.mounts[path] = Mount(path, str(self._home / name), True)
        # Outer paths come first. A path that is both needed and hidden is hidden.
        steps = {**surroundings.needed, **dict.fromkeys([*surroundings.hidden, str(self._home.parent)], "")}
        for path, real in sorted({**steps, self.shown_folder: str(self.folder)}.items()):
            if real and os.path.exists(real):
                self._show(Mount(path, os.path.realpath(real), path == self.shown_folder))
            elif not real and path not in self.mounts and os.path.exists(self._real(path)):
                self._cover(path)

    def _show(self, mount: Mount) -> None:
        for parent in map(str, reversed(PurePath(mount.shown).parents)):
            if self._real(parent) == parent and not os.access(parent, os.X_OK):
                self._cover(parent)
        self._make_placeholder(mount.shown, os.path.isdir(mount.real))
        self.mounts[mount.shown] = mount

    def _cover(self, path: str) -> None:
        empty = self._home / "covers" / str(len(self.mounts))
        if os.path.isdir(self._real(path)):
            empty.mkdir(exist_ok=True)
        else:
            empty.touch()
        self.mounts[path] = Mount(path, str(empty), False)

    def _make_placeholder(self, path: str, is_folder: bool) -> None:
        """Makes a path appear in the listings of the folders above it."""
        real = Path(self._real(path))
        if self._home in real.parents and not real.exists():
            (real if is_folder else real.parent).mkdir(parents=True, exist_ok=True)
            if not is_folder:
                real.touch()

    def _real(self, path: str) -> str:
        above = path
        while above not in self.mounts:
            above = os.path.dirname(above) or "/"
        mount = self.mounts[above]
        return path if mount.shown == mount.real else mount.real + path[len(above) :]

    def _link(self, source: str, goal: str) -> None:
        """Shares a large file between the hosts. Their supervisors copy it before a server writes to it."""
        shared = self._home.parent / "shared" / str(os.stat(source).st_ino)
        if not shared.exists():
            shared.parent.mkdir(exist_ok=True)
            shutil.copy2(source, shared)
        with contextlib.suppress(OSError):
            os.link(shared, goal)
            return
        shutil.copy2(source, goal)
