"""The runners of the project's own checks: `.ci/tier` with a small table of jobs, and run.py."""

import os
import shutil
import signal
import subprocess
import sys

from grading_support import CHECKOUT, WithFolder, running, wait_for

HEAD = (CHECKOUT / ".ci/jobs.mk").read_text().partition("\nminutes = ")[0]
LANES = "\nminutes = 5\ninputs = .\nfirst busy compute waiting background alone grader tester services:\n"
TESTS = """import time, unittest
from tiers import release_only, size
class T(unittest.TestCase):
    def test_passes(self): pass
    def test_hangs(self):
        try: time.sleep(600)
        except Exception: pass
    def test_subtest(self):
        with self.subTest(): self.fail()
    def test_skips(self): self.skipTest("why")
    @release_only
    def test_slow(self): assert size(False, True)
class Unprepared(unittest.TestCase):
    @classmethod
    def setUpClass(cls): raise OSError
    def test_never(self): pass
"""


class Tiers(WithFolder):
    def table(self, rules):
        (self.folder / ".ci").mkdir(exist_ok=True)
        for name in ("job", "tier", "records.py", "uses.py"):
            shutil.copy(CHECKOUT / ".ci" / name, self.folder / ".ci")
        (self.folder / ".ci/jobs.mk").write_text(HEAD + LANES + rules)
        (self.folder / ".gitignore").write_text("target\n__pycache__\n")
        subprocess.run(["git", "init", "-q"], cwd=self.folder, check=True)

    def start(self, *words):
        return subprocess.Popen(
            [".ci/tier", *words], cwd=self.folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
        )

    def tier(self, *words, status):
        process = self.start(*words)
        said = process.communicate()[0]
        self.assertEqual(process.returncode, status, said)
        return said

    def ran(self):
        path = self.folder / "target/ran"
        names = sorted(path.read_text().split())
        path.write_text("")
        return names

    def test_a_failure_stops_only_what_needs_it_and_a_fix_repeats_only_what_it_can_affect(self):
        (self.folder / "code").write_text("wrong")
        self.table(
            "first: a\nbusy: b c d\nc: private inputs = . -code\nb: a\n"
            "a:\n\techo $@ >>target/ran\n\tgrep right code\n\ttrue\nb c d:\n\techo $@ >>target/ran\n"
        )
        self.assertRegex(self.tier("commit", status=1), r"(?s)FAILED .* a: exit status 1.*not run +b\n")
        self.assertEqual(self.ran(), ["a", "c", "d"])
        self.assertIn("2 passed, 1 failed, 1 not run", self.tier("commit", "--status", status=1))
        (self.folder / "code").write_text("right")
        self.assertIn("1 passed, 0 failed, 3 not run", self.tier("commit", "--status", status=1))
        self.tier("commit", status=0)
        self.assertEqual(self.ran(), ["a", "b", "d"])
        self.assertIn("4 jobs had passed before", self.tier("commit", status=0))
        self.tier("commit", "b", "c*", status=0)
        self.assertEqual(self.ran(), ["b"])
        self.assertIn("no job of this tier matches", self.tier("commit", "e", status=1))

    def test_a_part_runs_its_own_jobs_and_the_report_adds_up_their_cpu_time(self):
        spin = "python3 -c 'import time; all(iter(lambda: time.process_time() < 0.6, False))'"
        self.table(
            "busy: a b\ngrader: a\ntester: b\na b: build\nb build:\n\techo $@ >>target/ran\n"
            f"a:\n\techo $@ >>target/ran\n\t{spin}\n"
        )
        said = self.tier("commit", "grader", status=0)
        self.assertEqual(self.ran(), ["a", "build"])
        self.assertRegex(said, r" 1  a\nCPU seconds: 1 in all; grader 1, tester 0, services 0, shared 0\n")
        self.tier("commit", "grader", "tester", status=0)
        self.assertEqual(self.ran(), ["b"])

    def test_only_the_first_run_calls_quick_and_its_pieces_pass_only_if_it_passes(self):
        for first, status, repeated in (("right", 0, []), ("wrong", 1, ["quick/b"])):
            shutil.rmtree(self.folder / "target", ignore_errors=True)
            (self.folder / "code").write_text(first)
            self.table(
                "first: quick\nbusy: quick/a quick/b\nquick/b: private inputs = . -co*\n"
                "quick quick/a:\n\techo $@ >>target/ran\n\tgrep right code\nquick/b:\n\techo $@ >>target/ran\n"
            )
            self.tier("commit", status=status)
            self.assertEqual(self.ran(), ["quick"])
            (self.folder / "code").write_text("wrong again")
            self.tier("commit", status=1)
            self.assertEqual(self.ran(), ["quick/a", *repeated])

    def test_a_lane_starts_with_its_first_job_whatever_that_needs(self):
        others = " ".join(f"other{it}" for it in range(os.cpu_count() + 1))
        self.table(
            f"first: b\ncompute: longest {others}\nb: a\nlongest: b\na b longest:\n\ttouch target/$@\n"
            f"{others}: private minutes = 1\n{others}:\n\tuntil [ -e target/longest ]; do sleep 0.05; done\n"
        )
        self.tier("commit", status=0)

    def test_an_input_that_does_not_exist_is_refused(self):
        self.table("busy: a\na: private inputs = moved\na:\n\ttrue\n")
        self.assertIn("do not exist: moved", self.tier("commit", status=1))

    def test_a_job_ends_at_its_limit(self):
        self.table("busy: a\na: private minutes = 0.005\na:\n\tsleep 600\n")
        self.assertIn("over its limit", self.tier("commit", status=1))

    def test_an_interrupted_tier_leaves_no_process_and_resumes(self):
        mark = f"sleep 600.{os.getpid()}"
        self.table(
            "first: a\nbusy: b\na:\n\techo a >>target/ran\n"
            f"b:\n\techo b >>target/ran\n\t[ -e target/began ] || (touch target/began; {mark})\n"
        )
        process = self.start("release")
        self.assertTrue(wait_for((self.folder / "target/began").exists, 120))
        self.assertIn("other checks are running", self.tier("release", status=1))
        process.send_signal(signal.SIGINT)
        self.assertIn("1 passed, 0 failed, 1 not run", process.communicate()[0])
        self.assertEqual((process.returncode, running(mark)), (1, []))
        self.tier("release", status=0)
        self.assertEqual(self.ran(), ["a", "b", "b"])

    def test_the_soak_continues_with_new_seeds_and_keeps_its_failures(self):
        # The second round fails, and the fourth outlasts the command.
        script = "echo $(seed) >>target/ran; case $$(wc -l <target/ran) in 2) false;; 4|6) sleep 600;; esac"
        self.table(f"compute: a\na:\n\t{script}\n")

        def soak(rounds):
            process, ran = self.start("soak"), self.folder / "target/ran"
            self.assertTrue(wait_for(lambda: ran.exists() and len(ran.read_text().split()) == rounds, 120))
            process.send_signal(signal.SIGINT)
            return process.communicate()[0], process.returncode

        self.assertEqual(soak(4)[1], 1)
        said, status = soak(6)
        self.assertEqual(status, 0)
        self.assertRegex(said, r" 3 +1  a\nFAILED: .*a.log")
        seeds = sorted(map(int, self.ran()))
        self.assertEqual([it - seeds[0] for it in seeds], [0, 1, 2, 3, 3, 4])
        (self.folder / "target/ran").write_text("1\n2\n3\n")
        self.assertRegex(self.tier("soak", "--minutes=0.02", status=0), r" 3 +1  a\n")


class PythonTests(WithFolder):
    def run_tests(self, *words, **variables):
        (self.folder / "test_sample.py").write_text(TESTS)
        environment = {**os.environ, "PYTHONPATH": str(self.folder), "OVID_TEST_LIMIT": "600", "CI": ""}
        environment.pop("OVID_ALL_SEEDS", None)
        command = [sys.executable, CHECKOUT / "tests/python/run.py", *words]
        done = subprocess.run(
            command, env=environment | variables, capture_output=True, text=True, check=False
        )
        return done.returncode, done.stdout + done.stderr

    def test_each_test_is_reported_and_every_kind_of_failure_counts(self):
        status, said = self.run_tests("test_sample", "-k", "T.test_[ps][ak]")
        self.assertEqual(status, 0, said)
        self.assertRegex(said, r"(?s)test_passes \.\.\. ok.*test_skips \.\.\. skipped.*1 passed, 0 failed")
        for words, variables, text in (
            (["-k", "hangs"], {"OVID_TEST_LIMIT": "0.5"}, "more than 0.5 s"),
            (["-k", "subtest"], {}, "test_subtest ... FAILED"),
            (["-k", "skips"], {"CI": "true"}, "no test is skipped"),
            (["-k", "never"], {}, "OSError"),
            (["-k", "slow"], {}, "no test has run"),
            (["test_missing", "-k", "passes"], {}, "test_missing"),
        ):
            with self.subTest(words):
                status, said = self.run_tests("test_sample", *words, **variables)
                self.assertEqual((status, text in said), (1, True), said)
        self.assertRegex(
            self.run_tests("test_sample", "--release")[1], r"^test \S+test_slow ... ok.*\npython: 1 p"
        )
