"""`ovid test` tells a flaky test from one that always fails, and from one that fails only in virtual time."""

import socket
import unittest

from test_suites import UNITTEST, WithSuite, verdicts

HEADER = "import os, random, socket, threading, unittest\nclass T(unittest.TestCase):\n"
BROKEN = "    def test_broken(self):\n        self.assertEqual(1, 2)\n"
FLAKY = "    def test_flaky(self):\n        self.assertLess(random.random(), 0.5)\n"
SOUND = "    def test_sound(self):\n        pass\n"
# Only the machine has a server on this port.
OUTSIDE = "    def test_outside(self):\n        socket.create_connection(('127.0.0.1', {})).close()\n"
WRITER = "    def test_writer(self):\n        open('written', 'w').close()\n"
URGENT = """    def test_urgent(self):
        with socket.create_server(("127.0.0.1", 0)) as server, socket.create_connection(server.getsockname()) as link:
            link.send(b"!", socket.MSG_OOB)
"""
HANGING = """    def test_hanging(self):
        threading.Thread(target=sleep_forever).start()
        threading.Event().wait()
def sleep_forever():
    threading.Event().wait()
"""


class Verdicts(WithSuite):
    def suite(self, *tests):
        (self.folder / "test_t.py").write_text(HEADER + "".join(tests))

    def saved(self):
        return list(self.folder.glob("ovid-regressions/*.toml"))

    def outside(self):
        listener = socket.create_server(("127.0.0.1", 0))
        self.addCleanup(listener.close)
        return OUTSIDE.format(listener.getsockname()[1])

    def test_a_test_that_always_fails_is_not_flaky_and_not_saved(self):
        self.suite(BROKEN, FLAKY, SOUND)
        report = self.search("--saved-failures", "on", "--", *UNITTEST, status=1, seeds=8)
        self.assertEqual(report["not_flaky"], [{"name": "test_t.T.test_broken"}])
        self.assertEqual(verdicts(report)["test_t.T.test_flaky"], "failed")
        self.assertEqual(self.saved(), [])
        self.assertIn("add --compare", self.text)
        self.assertIn("Result: INVALID, with a failure in 8 of 8 seeds.", self.text)

    def test_a_few_seeds_call_no_test_steady(self):
        self.suite(BROKEN)
        self.assertNotIn("not_flaky", self.search("--", *UNITTEST, status=1))

    def test_a_test_that_passes_only_on_linux_has_no_verdict(self):
        self.suite(self.outside(), SOUND, WRITER)
        report = self.search("--compare", "--", *UNITTEST, status=2)
        [failure] = report["not_flaky"]
        self.assertEqual((failure["name"], failure["linux"]), ("test_t.T.test_outside", "passed"))
        self.assertIn("servers that run on this machine", failure["difference"])
        self.assertEqual(verdicts(report)["test_t.T.test_outside"], "unknown")
        self.assertNotIn("INVALID", self.text)
        self.assertEqual((self.folder / "written").exists(), "in its real folder" in self.text)

    def test_a_test_that_fails_on_linux_too_still_fails(self):
        self.suite(BROKEN, self.outside())
        report = self.search("--compare", "--", *UNITTEST, status=1)
        self.assertEqual([failure["linux"] for failure in report["not_flaky"]], ["failed", "passed"])
        self.assertEqual(
            verdicts(report), {"test_t.T.test_broken": "failed", "test_t.T.test_outside": "unknown"}
        )

    def test_a_refused_call_does_not_end_the_search(self):
        self.suite(URGENT, SOUND)
        report = self.search("--", *UNITTEST, status=2, seeds=3)
        self.assertEqual(len(report["seeds"]), 3)
        self.assertEqual(
            verdicts(report), {"test_t.T.test_urgent": "unknown", "test_t.T.test_sound": "passed"}
        )

    def test_a_hang_shows_every_stack(self):
        self.suite(HANGING)
        self.search("--", *UNITTEST, status=1, seeds=1)
        stacks = self.text.partition("its threads were here")[2]
        self.assertRegex(stacks, r"test_t\.py:\d+ in T.test_hanging")
        self.assertRegex(stacks, r"test_t\.py:\d+ in sleep_forever")
        self.assertNotRegex(stacks, "ovid_reporter|_testMethodName")


if __name__ == "__main__":
    unittest.main()
