#!/usr/bin/env python3
"""Runs Python tests with unittest. Each gets a time limit, and a line with its result and its duration.

With `CI` set, a skipped test counts as a failure.
"""

import argparse
import fnmatch
import os
import signal
import sys
import time
import unittest
from pathlib import Path

import tiers

HERE = Path(__file__).resolve().parent
# It detects hangs, and must be above grading_support.PATIENCE_SECONDS, which has a better message.
LIMIT_SECONDS = float(os.environ.get("OVID_TEST_LIMIT", "600"))
# The only skip that CI accepts. A machine has only one version, so the other is tested with mock files.
ACCEPTED_SKIP = "no control groups of version 2"


class TimeLimit(BaseException):
    """No Exception, which a test could catch."""


def on_limit(_number, _frame):
    raise TimeLimit(f"the test has taken more than {LIMIT_SECONDS:g} s")


def cpu_seconds():
    return sum(os.times()[:4])


class Result(unittest.TestResult):
    def restart_clock(self):
        self.began, self.began_cpu = time.monotonic(), cpu_seconds()
        # It repeats, since a test goes on after a subtest has failed.
        signal.setitimer(signal.ITIMER_REAL, LIMIT_SECONDS, LIMIT_SECONDS / 10)

    def startTest(self, test):
        super().startTest(test)
        self.known_problems, self.known_skips = len(self.problems()), len(self.skipped)
        self.restart_clock()

    def addSkip(self, test, reason):
        if os.environ.get("CI") and ACCEPTED_SKIP not in reason:
            self.failures.append((test, f"no test is skipped when CI is set: {reason}\n"))
        else:
            super().addSkip(test, reason)
            print(f"SKIPPED {test.id()}: {reason}", flush=True)

    def stopTest(self, test):
        super().stopTest(test)
        has_failed, is_skipped = (
            len(self.problems()) > self.known_problems,
            len(self.skipped) > self.known_skips,
        )
        word = "FAILED" if has_failed else "skipped" if is_skipped else "ok"
        cost = f"{time.monotonic() - self.began:.1f} s, {cpu_seconds() - self.began_cpu:.1f} CPU s"
        print(f"test {test.id()} ... {word} ({cost})", flush=True)
        self.restart_clock()

    def problems(self):
        unexpected = [(test, "it was expected to fail\n") for test in self.unexpectedSuccesses]
        return self.errors + self.failures + unexpected


def flattened(suite):
    return [test for it in suite for test in (flattened(it) if isinstance(it, unittest.TestSuite) else [it])]


def in_package(name):
    """Completes `test_master.Class`, or a file's path, to the name of a module in one of the subjects' packages."""
    name = Path(name).stem if name.endswith(".py") else name
    files = HERE.glob(f"*/{name.partition('.')[0]}.py")
    return next((f"{file.parent.name}.{name}" for file in files), name)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "names", nargs="+", metavar="NAME", help="such as test_master, or test_master.Class.test"
    )
    parser.add_argument("-k", metavar="PATTERN", default="*", help="only tests whose full name contains this")
    parser.add_argument(
        "--release", action="store_true", help="only the tests that a release runs; see tiers.py"
    )
    options = parser.parse_args()
    if options.release:
        os.environ[tiers.ALL_SEEDS] = "1"
    os.chdir(HERE.parents[1])
    tests = flattened(unittest.defaultTestLoader.loadTestsFromNames(map(in_package, options.names)))
    tests = [
        test
        for test in tests
        # A module that cannot be imported becomes a test that fails.
        if type(test).__module__ == "unittest.loader"
        or (fnmatch.fnmatchcase(test.id(), f"*{options.k}*") and tiers.selects(test, options.release))
    ]
    result = Result()
    signal.signal(signal.SIGALRM, on_limit)
    result.restart_clock()
    unittest.TestSuite(tests).run(result)
    signal.setitimer(signal.ITIMER_REAL, 0)
    for test, text in result.problems():
        print(f"\n{'=' * 70}\nFAILED: {test.id()}\n{text}", end="")
    failed = {getattr(test, "test_case", test).id() for test, _ in result.problems()}
    skipped = {getattr(test, "test_case", test).id() for test, _ in result.skipped} - failed
    passed = max(0, result.testsRun - len(failed | skipped))
    print(f"python: {passed} passed, {len(failed)} failed, {len(skipped)} skipped")
    return bool(failed) or (not tests and "no test has run")


if __name__ == "__main__":
    sys.exit(main())
