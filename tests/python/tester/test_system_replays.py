"""`ovid test`: a seed gives the same run everywhere, a replay checks that, and sanitizers work."""

import json
import platform
import shlex
import subprocess
import sys
import unittest
from pathlib import Path

import restricted
from systems import InFolder

PROGRAMS = Path(__file__).parents[1] / "programs"
DOCKER = restricted.command("docker")
needs_x86 = unittest.skipUnless(platform.machine() == "x86_64", "the emulation of Docker needs x86-64")


class WithCommand(InFolder):
    def once(self, command):
        self.put("system.toml", f"[test]\nonce = {json.dumps(command)}\n")

    def compile(self, name, *flags):
        subprocess.run(
            ["cc", "-pthread", *flags, PROGRAMS / f"{name}.c", "-o", self.folder / name], check=True
        )

    def observe(self, *words, status=0, prefix=()):
        """The output and the hash of the first seed."""
        shown = self.report("--seed", 1, *words, status=status, prefix=prefix)["shown"]
        self.assertTrue(shown["repeatable"], shown["text"])
        logs = sorted((self.folder / "store/latest/node-logs").iterdir())
        return "".join(log.read_text() for log in logs), shown["hash"]


class Replays(WithCommand):
    def setUp(self):
        super().setUp()
        self.once("sh check")
        self.put("check", 'echo first; test -n "$JAVA_HOME"')
        self.words = shlex.split(self.report("--seed", 1, status=1, JAVA_HOME="")["shown"]["replay"])[2:]

    def replay(self, status, home=""):
        return self.ovid(*self.words, "--json", "report.json", status=status, JAVA_HOME=home)

    def test_the_same_run_fails_again(self):
        self.assertIn("--hash", self.words)
        self.assertNotIn("NOT THE SAME", self.replay(1))

    def test_another_run_is_not_valid_and_names_the_cause(self):
        said = self.replay(2, home="/opt")
        self.assertRegex(said, "NOT THE SAME RUN: .* differ in the environment variables[.]")
        self.assertIn("The first difference is in line", said)
        self.put("check", "true")
        self.assertIn("differ in the files under test.", self.replay(2))
        self.assertEqual(json.loads((self.folder / "report.json").read_text())["valid"], "unknown")

    def test_another_failure_still_counts(self):
        self.put("check", "echo second; exit 3")
        self.assertIn("NOT THE SAME RUN", self.replay(1))

    def test_a_hash_must_be_whole_and_belong_to_one_seed(self):
        for wrong in "abc", "0" * 16 + ".12", "0" * 16 + ".12é":
            self.assertIn("16 hexadecimal digits", self.ovid("--seed", 1, "--hash", wrong, status=2))
        self.assertIn("cannot be used with", self.ovid(*self.words, "--seeds", 2, status=2))


class Summaries(WithCommand):
    def test_a_summary_names_the_seeds_that_depend_on_real_time(self):
        self.once("cat /proc/self/schedstat")
        self.assertRegex(
            self.ovid("--seeds", 3, status=0), "In seed 1 and 2 others, .* reads /proc/.*schedstat"
        )


class Machines(WithCommand):
    @needs_x86
    def test_a_container_has_the_addresses_of_an_ordinary_machine(self):
        self.once("sh -c './addresses one && ulimit -s 500000 && ./addresses'")
        for flag in "-pie", "-no-pie", "-static", "-Wl,-z,max-page-size=0x200000":
            with self.subTest(flag):
                self.compile("addresses", flag)
                expected = self.observe()
                self.assertEqual(expected[0].count("done at"), 2)
                self.assertTrue(self.observe(prefix=DOCKER) == expected)
        self.assertTrue(self.observe("--syscall-log", prefix=DOCKER) == expected)

    @needs_x86
    def test_a_run_repeats_on_a_kernel_that_cannot_move_the_stack(self):
        self.once(f"{sys.executable} -Sc 'print(id(None), [id(bytes(99999)) for _ in range(9)])'")
        self.assertIn("]", self.observe(prefix=restricted.command("docker,no-set-mm"))[0])

    def test_the_limits_of_the_machine_do_not_show(self):
        self.once("bash -c 'ulimit -Sa; ulimit -Ha; ulimit -n 10032 && cat /proc/self/limits'")
        expected = self.observe()
        self.assertRegex(expected[0], "Max open files +10032 +10032 +files")
        lower = ["bash", "-c", 'ulimit -n 900 -l 32 -i 500 -s 9000 -c 0 && exec "$@"', "bash"]
        self.assertEqual(self.observe(prefix=lower), expected)

    def test_the_limit_on_processes_counts_only_the_program(self):
        self.once(f"{sys.executable} -S limit.py")
        self.put("limit.py", LIMITED)
        self.assertIn("started 2", self.observe()[0])


@needs_x86
class Sanitizers(WithCommand):
    def check(self, sanitizer, **reports):
        self.compile("mistakes", f"-fsanitize={sanitizer}")
        self.once("./mistakes")
        self.assertEqual(self.observe(prefix=DOCKER), self.observe())
        for mistake, report in reports.items():
            self.once(f"./mistakes {mistake}")
            self.assertIn(report, self.observe(status=1)[0])

    def test_address_sanitizer_finds_overflows_and_leaks(self):
        self.check("address", overflow="heap-buffer-overflow", leak="detected memory leaks")

    def test_thread_sanitizer_finds_a_race(self):
        self.check("thread", race="data race")

    def test_the_race_detector_of_go_finds_a_race(self):
        self.require("go")
        self.put(
            "race.go",
            "package main\nfunc main() { n, c := 0, make(chan int); go func() { n++; c <- 0 }(); n++; <-c }",
        )
        subprocess.run(["go", "build", "-race", "race.go"], cwd=self.folder, check=True)
        self.once("./race")
        self.assertIn("DATA RACE", self.observe(status=1, prefix=DOCKER)[0])


LIMITED = """import os, resource, threading, time
if os.getuid() == 0:
    os.setuid(65534)
resource.setrlimit(resource.RLIMIT_NPROC, (3, 3))
try:
    for count in range(9):
        threading.Thread(target=time.sleep, args=[1]).start()
except RuntimeError:
    print("started", count)
"""
