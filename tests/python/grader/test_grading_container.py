"""The memory of the grader's own container, read from made-up control groups."""

from __future__ import annotations

import tempfile
import unittest
from pathlib import Path
from unittest import mock

import packages  # noqa: F401

from ovid_grader.sandbox import container
from ovid_grader.sandbox.order import MIB, Limits

NO_LIMIT = "9223372036854771712"


class Memory(unittest.TestCase):
    def setUp(self) -> None:
        folder = tempfile.TemporaryDirectory()
        self.addCleanup(folder.cleanup)
        self.point = Path(folder.name) / "point"
        (self.point / "above" / "own").mkdir(parents=True)

    def read(self, kind: str, root: str, group: str, **limits: str) -> int | None:
        """The limit with the files `name=contents` at the mount point, above the own group and in it."""
        name = "memory.max" if kind == "cgroup2" else "memory.limit_in_bytes"
        for place, folder in (("point", "."), ("above", "above"), ("own", "above/own")):
            path = self.point / folder / name
            path.unlink(missing_ok=True)
            if place in limits:
                path.write_text(limits[place] + "\n")
        (self.point.parent / name).write_text("1")  # above the mount point there is nothing of ours
        groups = {"": group} if kind == "cgroup2" else {"memory": group, "": "/elsewhere"}
        options = ["rw"] if kind == "cgroup2" else ["rw", "memory"]
        mounts = [(root, str(self.point), kind, options)]
        with mock.patch.multiple(
            "ovid_grader.sandbox.cgroups", _own_groups=lambda: groups, _mounts=lambda: mounts
        ):
            return container.memory_max()

    def test_second_kind(self) -> None:
        self.assertEqual(self.read("cgroup2", "/", "/above/own", above="5000", own="max"), 5000)
        self.assertEqual(self.read("cgroup2", "/", "/above/own", above="5000", own="4000"), 4000)
        self.assertIsNone(self.read("cgroup2", "/", "/above/own", above="max"))

    def test_first_kind(self) -> None:
        self.assertEqual(self.read("cgroup", "/", "/above/own", point=NO_LIMIT, own="5000"), 5000)
        self.assertIsNone(self.read("cgroup", "/", "/above/own", point=NO_LIMIT, own=NO_LIMIT))

    def test_a_container_that_sees_its_own_group_as_the_root(self) -> None:
        self.assertEqual(self.read("cgroup", "/docker/7", "/docker/7", point="5000"), 5000)

    def test_a_test_gets_what_the_grader_leaves(self) -> None:
        limits = Limits(memory_bytes=2048 * MIB)
        self.assertEqual(container.fit(limits, 768 * MIB).memory_bytes, 704 * MIB)
        for enough in (None, 4096 * MIB):
            self.assertIs(container.fit(limits, enough), limits)
