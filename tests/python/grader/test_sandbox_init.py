"""The first process of a sandbox reports why it cannot start, and never returns into its supervisor's code."""

import json
import os
import sys
import unittest
from unittest import mock

import packages  # noqa: F401

from ovid_grader.sandbox import inside


class FirstProcess(unittest.TestCase):
    def test_a_python_that_the_sandbox_cannot_see_is_named(self):
        report, reporting = os.pipe()
        with open(os.devnull, "rb") as ready, os.fdopen(report) as reports:
            if not (child := os.fork()):
                try:
                    with mock.patch.object(inside, "_enter", side_effect=LookupError("unknown encoding")):
                        inside.run_as_init(None, reporting, -1, ready.fileno())
                finally:
                    os._exit(99)
            os.close(reporting)
            self.assertEqual(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]), 1)
            self.assertIn(f"library in {sys.base_prefix}", json.load(reports)["error"])
