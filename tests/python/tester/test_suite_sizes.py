"""`ovid test` on suites that are long, large or endless: nothing is blamed for its size."""

import json
import shlex
import sys

import tiers

from tester.test_suites import UNITTEST, WithSuite, verdicts

# After `count` tests of `seconds` each come one that runs `last`, and three more.
TESTS = """import itertools, time, unittest
class T(unittest.TestCase):
    def test_last(self):
        {last}
for number in range({count}):
    setattr(T, f"test_early_{{number}}", lambda self: time.sleep({seconds}))
for number in range(3):
    setattr(T, f"test_rest_{{number}}", lambda self: None)
"""
CHATTER = "for number in itertools.count(): print('ok', number, flush=True); time.sleep(9)"
GO = """package m
import "testing"
func TestA(t *testing.T) { panic("early") }
func TestB(t *testing.T) {}
func TestC(t *testing.T) {}
"""
TAP = """#!/bin/sh
yes '# one line of a log that is of no interest' | head -c "$2"000000
echo; echo "1..$1"; seq "$1" | sed 's/.*/ok & - the test with the number &/'
"""
# A child starts with the peak of its parent, so that must be a small process.
PEAK = """import resource, subprocess, sys
status = subprocess.call(sys.argv[1:])
print(resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss >> 10, file=sys.stderr)
sys.exit(status)
"""
# What 0.6.0 has saved when its limit on the whole suite ended the fourth of five tests.
SAVED = """version = 1
command = {command}
test = "test_t.T.test_early_3"
finding = "The test test_t.T.test_early_3 has failed. | ..."
symptom = "611457637a83e7a4"
attempts = 1

[run]
seed = 1
time-limit = 20
hash = "4bb313619e169805.b7b17dbf48ab935f4541300027dd9b"
"""


class WithScripts(WithSuite):
    def put_tests(self, count, seconds, last="pass"):
        self.put("test_t.py", TESTS.format(count=count, seconds=seconds, last=last))

    def put_suite(self, script, keys=""):
        self.put("suite.sh", script)
        self.put("system.toml", f"time-limit = 1\n[test]\ntimeout = 100\nsuite = 'sh suite.sh'\n{keys}")


class Time(WithScripts):
    def test_a_long_suite_passes_and_so_does_what_was_saved_for_its_length(self):
        self.put_tests(5, 250)
        (self.folder / "ovid-regressions").mkdir()
        self.put("ovid-regressions/old.toml", SAVED.format(command=json.dumps(shlex.join(UNITTEST))))
        said = self.ovid("--seeds", 2, "--", *UNITTEST, status=0, OVID_SAVED_FAILURES="on")
        self.assertRegex(said, r"passed +ovid-regressions/old.toml[^$]*Tests: 9 passed")

    def test_a_longer_time_limit_allows_a_slow_test_also_in_a_saved_failure(self):
        self.put_tests(4, 1000)
        (self.folder / "ovid-regressions").mkdir()
        self.put("ovid-regressions/old.toml", SAVED.format(command=json.dumps(shlex.join(UNITTEST))))
        flags = ("--saved", "ovid-regressions/old.toml", "--time-limit", 1100)
        self.ovid(*flags, "--", *UNITTEST, status=0)

    def test_only_the_test_that_hangs_is_blamed_although_it_prints(self):
        self.put_tests(4, 250, CHATTER)
        report = self.search("--seed", 1, "--", *UNITTEST, status=1, seeds=None)
        failed = [name for name, verdict in verdicts(report).items() if verdict != "passed"]
        self.assertEqual(failed, ["test_t.T.test_last"])
        seed = report["seeds"][0]
        self.assertEqual((seed["not_run"], round(seed["virtual_seconds"], -2)), (3, 1900))
        self.assertIn("no end within 900 s of its last progress (--time-limit)", self.text)
        self.assertIn("3 tests did not run", self.text)
        self.assertNotIn("`timeout`", self.text)
        stopped = self.ovid("--seed", 1, "--stop-at", "end", "--", *UNITTEST, status=2)
        for text in self.text, stopped:
            self.assertRegex(text, r"test_t\.py:4 in T.test_last")

    def test_the_tests_that_go_has_not_reached_are_counted(self):
        self.require("go")
        self.put("go.mod", "module m\n")
        self.put("m_test.go", GO)
        self.put(
            "other_test.go", GO.replace("package m", "//go:build other\n\npackage m").replace("Test", "TestX")
        )
        report = self.search("--seed", 1, "--", "go", "test", "-vet=off", status=1, seeds=None)
        self.assertEqual((verdicts(report), report["seeds"][0]["not_run"]), ({"TestA": "failed"}, 2))

    def test_progress_may_show_only_in_the_output_or_in_a_file_at_the_end(self):
        xml = """echo '<testsuite><testcase name="a"/></testsuite>' >r.xml"""
        for script, keys in [
            ("for n in $(seq 9); do sleep 90; echo ok $n; done; echo 1..9", ""),
            (f"sleep 3600; {xml}", "results = 'r.xml'"),
            (f"for n in 1 2; do sleep 4000; printf .; done; {xml}", "results = 'r.xml'"),
        ]:
            with self.subTest(script):
                self.put_suite(script, keys)
                self.search("--fail-fast", status=0)

    def test_subtests_are_progress(self):
        self.put_tests(0, 0, "for n in range(5):\n            with self.subTest(n): time.sleep(90)")
        self.put_suite(shlex.join(UNITTEST))
        self.search(status=0)

    def test_in_a_grade_the_timeout_limits_the_whole_suite(self):
        self.put_tests(5, 30)
        self.put_suite(shlex.join(UNITTEST))
        report = self.search("--for-grader", "--seed", 1, status=1, seeds=None)
        self.assertEqual(verdicts(report)["test_t.T.test_early_3"], "failed")

    def test_a_script_that_repeats_a_line_has_hung(self):
        self.put_suite("while :; do echo waiting; sleep 500; done")
        self.search("--fail-fast", status=1)
        self.assertRegex(self.text, r"no end within 7200 s of its last progress[^$]*threads were here")

    def test_a_suite_without_an_end_has_no_verdict_and_is_not_saved(self):
        self.put_suite("echo TAP version 13; while :; do echo ok; sleep 500; done")
        report = self.report("--seeds", 2, status=2, OVID_SAVED_FAILURES="on")
        self.assertEqual(set(verdicts(report).values()), {"passed"})
        self.assertIn("no end within 21600 s", report["shown"]["text"])
        self.assertNotIn("interrupted", report["shown"]["text"])
        self.assertFalse((self.folder / "ovid-regressions").exists())


class Memory(WithScripts):
    def peak_mib(self, *words):
        """That of the largest process, which is ovid."""
        return int(self.ovid(*words, status=0, prefix=(sys.executable, "-c", PEAK)).split()[-1])

    def peak_of_tap(self, *flags, tests, megabytes=0):
        self.put("tap.sh", TAP)
        return self.peak_mib("--jobs", 1, *flags, "--", "sh", "tap.sh", tests, megabytes)

    @tiers.sampled
    def test_it_does_not_grow_with_the_seeds_even_with_reports(self):
        tests, seeds = tiers.size((3000, 12), (20_000, 50))
        flags = ("--json", "r.json", "--junit", "r.xml")
        few, many = (self.peak_of_tap("--seeds", count, *flags, tests=tests) for count in (2, seeds))
        self.assertLess(many, few + 15)
        report = json.loads((self.folder / "r.json").read_text())
        self.assertEqual([len(seed["tests"]) for seed in report["seeds"]], [tests] * seeds)

    @tiers.sampled
    def test_it_does_not_grow_with_the_output(self):
        megabytes = tiers.size(20, 1100)
        little, much = (self.peak_of_tap("--seeds", 2, tests=3, megabytes=it) for it in (0, megabytes))
        # The first 32 MiB of output are kept, so that later runs can skip what they have in common.
        self.assertLess(much, little + tiers.size(65, 130))

    @tiers.release_only
    def test_ten_seeds_of_20000_tests_and_an_hour(self):
        self.put_tests(20_000, 0.18)
        self.assertLess(self.peak_mib("--jobs", 2, "--", *UNITTEST), 300)


class Messages(WithSuite):
    def test_those_about_a_command_name_no_line_of_a_file(self):
        said = self.ovid("--seed", 1, "--", "sh", "-c", "absent-program", status=2)
        self.assertIn("the command cannot run on", said)

    def test_nor_one_of_its_keys(self):
        said = self.ovid("--seed", 1, "--", "sh", "-c", "echo certificate has expired; exit 1", status=1)
        self.assertIn("Pass --date", said)
        self.assertNotIn("`date", said)
