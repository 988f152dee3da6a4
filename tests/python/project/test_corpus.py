"""The manifest of the corpus, and how its runs are counted and judged."""

import sys
import tempfile
import unittest
from pathlib import Path

from grading_support import CHECKOUT

sys.path.insert(0, str(CHECKOUT / "tests/corpus"))

import manifest
from judging import Answer, InOvid, OnLinux, Row, meets_goals
from measuring import costs_of_seeds
from runners import passed_tests
from sources import SOURCES

NODE_OUTPUT = """\
    ok 1 - a subtest
      ---
      type: 'test'
      ...
ok 1 - a test
  ---
  type: 'test'
  ...
    ok 1 - a test in a suite
      ---
      duration_ms: 1.5
      type: 'test'
      ...
    ok 2 - a skipped one # SKIP
      ---
      type: 'test'
      ...
ok 2 - a suite
  ---
  type: 'suite'
  ...
"""


def row(verdict="valid", tests=10, failed=(), seed_cpu_s=(1, 1), evidence=()):
    in_ovid = InOvid(verdict, tests, list(failed), list(seed_cpu_s))
    return Row("pypi/example", dict.fromkeys(evidence, "under load"), OnLinux(tests=10, cpu_s=1), in_ovid)


class Manifest(unittest.TestCase):
    def test_it_is_large_and_a_fifth_has_every_source(self):
        entries = manifest.read(manifest.PACKAGES)
        self.assertGreaterEqual(len(entries), 120)
        fifth = manifest.quick_fifth(entries)
        self.assertEqual({entry.source for entry in fifth}, set(SOURCES))
        self.assertAlmostEqual(len(fifth), len(entries) / 5, delta=len(SOURCES) / 2)

    def test_mistakes_are_refused(self):
        for text, message in {
            '[cpan.a]\nversion = "1"': "not one of the sources",
            "[pypi.a]": "needs a version",
            '[pypi.a]\nversion = "1"\ncomand = "b"': "unknown key `comand`",
            '[pypi.a]\nversion = "1"\ncommand = "./check"': "its `runner`",
            '[pypi.a]\nversion = "1"\nevidence.test_b = ""': "fails on Linux",
        }.items():
            with self.subTest(text), tempfile.TemporaryDirectory() as folder:
                path = Path(folder, "packages.toml")
                path.write_text(text)
                self.assertRaisesRegex(manifest.ManifestError, message, manifest.read, path)


class Judging(unittest.TestCase):
    def test_valid_is_right_only_with_all_tests(self):
        self.assertEqual(row().answer(), Answer.RIGHT)
        self.assertEqual(row(tests=9).answer(), Answer.OTHER_COUNT)
        self.assertEqual(row("unknown").answer(), Answer.NO_VERDICT)
        self.assertEqual(row("cut off").answer(), Answer.NO_VERDICT)

    def test_each_failed_test_needs_evidence(self):
        self.assertEqual(row("INVALID", failed="a", evidence="ab").answer(), Answer.TRUE_FAILURE)
        self.assertEqual(row("INVALID", failed="ab", evidence="a").answer(), Answer.FALSE_ALARM)
        self.assertEqual(row("INVALID", evidence="a").answer(), Answer.FALSE_ALARM)

    def test_the_goals_allow_few_misses_and_no_false_alarm_or_dear_seed(self):
        right = [row(seed_cpu_s=[7])] * 49
        self.assertTrue(meets_goals([*right, row("unknown")]))
        self.assertFalse(meets_goals([*right[1:], row("unknown")]))
        self.assertFalse(meets_goals([*right, row("INVALID")]))
        self.assertFalse(meets_goals([*right, row(seed_cpu_s=[1, 7.1, 1])]))
        self.assertFalse(meets_goals([*right, Row("pypi/not-installed", {})]))

    def test_a_seed_does_not_pay_for_the_rerun_of_the_one_before(self):
        marks = [
            ("seed 1 shows no violation (1 of 3)", 2),
            ("seed 2 fails; running the other seeds, which --fail-fast would leave out", 10),
            ("seed 3 shows no violation (3 of 3)", 13),
        ]
        costs = costs_of_seeds(marks)
        self.assertEqual((costs[1], costs[3]), (2, 3))

    def test_skipped_tests_and_subtests_do_not_count(self):
        for runner, output in {
            "pytest": "== 7 passed in 0.1s ==\n== 1 passed, 4 skipped, 1 xpassed, 5 subtests passed in 0.2s ==",
            "unittest": "Ran 5 tests in 0.1s\n\nOK (skipped=3)",
            "go": "--- PASS: TestA (0s)\n    --- PASS: TestA/b (0s)\n--- SKIP: TestC (0s)\n--- PASS: TestD (0s)",
            "node": NODE_OUTPUT,
            "tap": "1..3\nok 1 - a\nok 2 - b # SKIP\nok 3 - c",
            "prove": "ok 1\nok 2 # skip no IPv6\nok 3\nok\nFiles=1, Tests=3,  0 wallclock secs",
            "rspec": "3 examples, 0 failures, 1 pending",
        }.items():
            with self.subTest(runner):
                self.assertEqual(passed_tests(runner, output), 2)
