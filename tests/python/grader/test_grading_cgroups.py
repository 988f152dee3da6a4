"""Control groups: whose they are, and groups of the second kind below one that has processes."""

from __future__ import annotations

import contextlib
import os
import subprocess
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
from grading_support import wait_for

from ovid_grader.sandbox import cgroups
from ovid_grader.sandbox.order import Limits

GRADING = Path(cgroups.__file__).parents[2]
SECOND_KIND = Path("/sys/fs/cgroup")
# A grader that makes one group and then waits. Its process id means nothing here.
HOLDER = """
import sys
sys.path.insert(0, {grading!r})
from ovid_grader.sandbox import cgroups
cgroups._make_locked({folder!r})
print("made", flush=True)
sys.stdin.read()
"""
# Started in a group of its own, as `systemd-run --scope` does it.
ALONE = """
import sys
sys.path.insert(0, {grading!r})
from ovid_grader.sandbox import cgroups
from ovid_grader.sandbox.order import Limits
sys.stdin.readline()
cgroups.find_parents()
parents = cgroups.find_parents()  # now from the group that the first call has made for this process
for folder in cgroups.create(parents, cgroups.PREFIX + "test", Limits(memory_bytes=1 << 26)):
    print(open(folder + "/memory.max").read().strip(), open(folder + "/pids.max").read().strip())
    with open(folder + "/cgroup.procs", "w") as file:
        file.write("0")
    print(open("/proc/self/cgroup").read().strip().rpartition("/")[2].startswith("ovid-grader-test"))
"""


class Owners(unittest.TestCase):
    """A group without processes yet, which a process id cannot protect."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.parent = Path(folder.name)
        self.group = self.parent / f"{cgroups.PREFIX}999999999-1"

    def test_group_of_a_living_grader_stays_whatever_its_process_id(self) -> None:
        inside = ["unshare", "--pid", "--fork", "--kill-child"]
        for prefix in ([], inside):
            with contextlib.suppress(OSError):
                if (
                    not prefix
                    or subprocess.run([*prefix, "true"], capture_output=True, check=False).returncode == 0
                ):
                    with self.subTest(prefix=prefix):
                        self.hold(prefix)

    def hold(self, prefix: list[str]) -> None:
        """Another grader, started by `prefix`, makes a group, which must stay as long as it lives."""
        code = HOLDER.format(grading=str(GRADING), folder=str(self.group))
        command = [*prefix, sys.executable, "-c", code]
        holder = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        with contextlib.closing(holder.stdin), contextlib.closing(holder.stdout):
            self.assertEqual(holder.stdout.readline(), b"made\n")
            cgroups._sweep(str(self.parent))
            self.assertTrue(self.group.is_dir())
            holder.kill()
            holder.wait()

        def is_gone() -> bool:
            cgroups._sweep(str(self.parent))
            return not self.group.exists()

        self.assertTrue(wait_for(is_gone))

    def test_own_group_goes_with_its_lock(self) -> None:
        cgroups._make_locked(str(self.group))
        cgroups._sweep(str(self.parent))
        self.assertTrue(self.group.is_dir())
        cgroups.remove([str(self.group)])
        self.assertFalse(self.group.exists())
        self.assertNotIn(str(self.group), cgroups._locks)

    def test_two_graders_with_one_process_id_do_not_get_in_each_others_way(self) -> None:
        parents = [cgroups.Parent(str(self.parent), 2, [])]
        with mock.patch("os.access", return_value=True):
            made = [cgroups.create(parents, f"{cgroups.PREFIX}7-1", Limits()) for _ in range(2)]
        self.assertEqual([len(folders) for folders in made], [1, 1])
        self.assertNotEqual(*made)
        for folders in made:
            cgroups.remove(folders)


class SecondKind(unittest.TestCase):
    """Version 2, where a group with processes can have no groups with limits below it."""

    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.group = Path(folder.name)
        self.write("cgroup.controllers", "cpu memory pids")
        self.write("cgroup.subtree_control", "")
        self.write("cgroup.type", "domain")

    def write(self, name: str, text: str) -> None:
        (self.group / name).write_text(text + "\n")

    def test_group_with_other_processes_is_left_alone(self) -> None:
        self.write("cgroup.procs", f"1\n{os.getpid()}")
        self.assertFalse(cgroups.make_room(str(self.group)))
        self.assertEqual((self.group / "cgroup.subtree_control").read_text(), "\n")
        self.assertEqual([path for path in self.group.iterdir() if path.is_dir()], [])

    def test_group_without_the_controllers_is_of_no_use(self) -> None:
        self.write("cgroup.procs", str(os.getpid()))
        self.write("cgroup.controllers", "cpu pids")
        self.assertFalse(cgroups.make_room(str(self.group)))

    def test_group_that_has_room_is_taken_as_it_is(self) -> None:
        self.write("cgroup.subtree_control", "cpu memory pids")
        self.assertTrue(cgroups.make_room(str(self.group)))

    def test_grader_alone_in_its_group_makes_room(self) -> None:
        """With the real thing, where the machine has it and lets us."""
        group = SECOND_KIND / f"ovid-test-{os.getpid()}"
        with contextlib.suppress(OSError):
            control = (SECOND_KIND / "cgroup.subtree_control").read_text().split()
            if {"memory", "pids"} <= set(control) and os.access(SECOND_KIND, os.W_OK):
                group.mkdir()
                self.addCleanup(self.remove, group)
        if not group.is_dir():
            self.skipTest("no control groups of version 2 with memory and pids for us")
        code = ALONE.format(grading=str(GRADING))
        process = subprocess.Popen(
            [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True
        )
        (group / "cgroup.procs").write_text(str(process.pid))
        said, _ = process.communicate("go\n", timeout=60)
        threads = Limits().threads + cgroups.OWN_PROCESSES
        self.assertEqual(said.splitlines(), [f"{1 << 26} {threads}", "True"])

    @staticmethod
    def remove(group: Path) -> None:
        def is_gone() -> bool:
            with contextlib.suppress(OSError):
                for folder in [*(path for path in group.iterdir() if path.is_dir()), group]:
                    folder.rmdir()
            return not group.exists()

        wait_for(is_gone)
