"""Sandboxes are forked from one process per grader, and share nothing through it."""

import concurrent.futures
import gc
import os
import signal
import sys
import tempfile
import unittest
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
from grading_support import InSandbox

from ovid_grader.sandbox import census, detection, forkserver, isolation
from ovid_grader.sandbox.order import Limits, Order
from ovid_grader.sandbox.sandbox import Sandboxes


def children():
    return {each.pid for each in census.processes() if each.parent == os.getpid() and each.name != "ps"}


class ForkServerTest(unittest.TestCase):
    def setUp(self):
        temporary = tempfile.TemporaryDirectory()
        self.addCleanup(temporary.cleanup)
        self.folder = Path(temporary.name).resolve()
        (self.folder / "output").mkdir()
        self.others = children()
        self.sandboxes = Sandboxes()

    def order(self, **fields):
        folder = str(self.folder)
        return Order("none", folder, folder, Limits(), {"PATH": os.defpath}, private=folder, **fields)

    def shell(self, command, **fields):
        return self.sandboxes.run(self.order(command=["/bin/sh", "-c", command], **fields))

    def test_concurrent_sandboxes_get_their_own_input_output_and_status(self):
        def run(number):
            return self.shell(f"cat; echo e{number} >&2; exit {number}", script=f"i{number}" * 50_000)

        with concurrent.futures.ThreadPoolExecutor(16) as pool:
            for number, finished in enumerate(pool.map(run, range(16))):
                self.assertEqual(finished.outcome.status, number)
                self.assertEqual(finished.stdout, b"i%d" % number * 50_000)
                self.assertEqual(finished.stderr, b"e%d\n" % number)
        self.assertEqual(len(children() - self.others), 1)

    def test_a_program_inherits_no_pipe_of_the_server(self):
        probe = "import os; print([each for each in range(3, 64) if os.path.exists(f'/dev/fd/{each}')])"
        finished = self.sandboxes.run(self.order(command=[sys.executable, "-c", probe]))
        self.assertEqual(finished.stdout, b"[]\n")

    def test_a_killed_server_is_replaced(self):
        self.shell("true")
        (server,) = children() - self.others
        os.kill(server, signal.SIGKILL)
        self.assertEqual(self.shell("exit 3").outcome.status, 3)

    def test_the_server_exits_with_its_sandboxes_object(self):
        self.shell("true")
        self.assertTrue(children() - self.others)
        del self.sandboxes
        gc.collect()
        self.assertFalse(children() - self.others)

    def test_a_sandbox_that_starts_after_the_stop_is_interrupted(self):
        self.sandboxes.stop()
        outcome = self.shell("sleep 600").outcome
        self.assertEqual((outcome.interrupted, outcome.error), (True, None))

    def test_a_copy_of_the_master_imports_its_own_modules(self):
        (self.folder / "master.py").write_text("import grid")
        (self.folder / "grid.py").write_text("print('the copy')")
        finished = self.sandboxes.run(self.order(master=str(self.folder / "master.py")))
        self.assertEqual(finished.stdout, b"the copy\n")


SLOW_JAIL = f"""
import runpy, sys, time
sys.path.insert(0, {str(Path(forkserver.JAIL).parents[2])!r})
from ovid_grader.sandbox.view import View
build = View.build
View.build = lambda view: (time.sleep(0.5), build(view))
runpy.run_path({forkserver.JAIL!r}, run_name="__main__")
"""


class SlowStartTest(InSandbox):
    def test_a_sandbox_is_not_charged_with_the_processes_of_the_machine(self):
        found = isolation.base("namespaces")
        self.addCleanup(found.release)
        with tempfile.TemporaryDirectory() as folder:
            jail = Path(folder, "jail.py")
            jail.write_text(SLOW_JAIL)
            order = detection._order(found, folder)
            order.command, order.limits = ["/bin/sh", "-c", "exit 7"], Limits(processes=1)
            with mock.patch.object(forkserver, "JAIL", str(jail)):
                outcome = Sandboxes().run(order).outcome
        self.assertEqual((outcome.status, outcome.limit), (7, None))
