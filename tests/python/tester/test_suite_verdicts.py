"""`ovid test` tells a flaky test from one that always fails, and from one that fails only in virtual time."""

import socket

from tester.test_suites import UNITTEST, WithSuite, verdicts

HEADER = "import os, random, socket, threading, time, unittest\nclass T(unittest.TestCase):\n"
BROKEN = "    def test_broken(self):\n        self.assertEqual(1, 2)\n"
FLAKY = "    def test_flaky(self):\n        self.assertLess(random.random(), 0.5)\n"
SOUND = "    def test_sound(self):\n        pass\n"
# Only the machine has a server on this port.
OUTSIDE = "    def test_outside(self):\n        socket.create_connection(('127.0.0.1', {})).close()\n"
WRITER = "    def test_writer(self):\n        open('written', 'w').close()\n"
MULTICAST = """    def test_multicast(self):
        with socket.socket(type=socket.SOCK_DGRAM) as member:
            member.setsockopt(socket.IPPROTO_IP, socket.IP_ADD_MEMBERSHIP, bytes([239, 1, 2, 3, 127, 0, 0, 1]))
"""
HANGING = """    def test_hanging(self):
        threading.Thread(target=sleep_forever).start()
        threading.Event().wait()
def sleep_forever():
    threading.Event().wait()
"""
WRONG = "    def test_wrong(self):\n        self.fail('unsupported operand, not implemented')\n"
COMPUTING = """    def test_computing(self):
        deadline = time.monotonic() + 0.001
        sum(range(20_000_000))
        self.assertGreater(time.monotonic(), deadline)
"""
TAP = """import ctypes
print("1..3\\nnot ok 1 - early", flush=True)
ctypes.CDLL(None).msgget(0, 0o600)
print("not ok 2 - queue", flush=True)
print("not ok 3 - late", flush=True)
"""
GO = """package a
import ("syscall"; "testing"; "time")
func TestEarlyWrong(t *testing.T) { t.Fail() }
func TestQueue(t *testing.T) {
    if _, _, errno := syscall.Syscall(syscall.SYS_MSGGET, 0, 0600, 0); errno != 0 { t.Fail() }
}
func TestLateWrong(t *testing.T) { t.Fail() }
func TestLeak(t *testing.T) {
    answers := make(chan int)
    go func() { answers <- 42 }()
    go func() { time.Sleep(time.Hour) }()
    time.Sleep(time.Second)
}
"""
RUST = """extern "C" { fn msgget(key: i32, flags: i32) -> i32; }
#[test] fn a_queue_can_be_opened() { assert!(unsafe { msgget(0, 0o600) } >= 0) }
#[test] fn wrong() { std::thread::sleep(std::time::Duration::from_secs(1)); panic!() }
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
        # The notice on standard error precedes the other seeds.
        self.assertRegex(
            self.text, r"(?s)seed 1 fails in test_t.T.test_broken.*1 != 2.*running the other seeds"
        )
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

    def test_the_run_on_linux_has_its_own_reports_of_maven(self):
        xml = "<testsuite><testcase classname='A' name='b'><failure/></testcase></testsuite>"
        self.put("new", xml)
        self.put(
            "mvnw", "#!/bin/sh\nmkdir -p target/surefire-reports; cp new target/surefire-reports/TEST-A.xml\n"
        )
        report = self.search("--compare", "--", "./mvnw", "test", status=1)
        self.assertEqual(report["not_flaky"], [{"name": "A.b", "linux": "failed"}])

    def test_a_refused_call_does_not_end_the_search(self):
        self.suite(MULTICAST, SOUND)
        report = self.search("--", *UNITTEST, status=2, seeds=3)
        self.assertEqual(len(report["seeds"]), 3)
        self.assertEqual(
            verdicts(report), {"test_t.T.test_multicast": "unknown", "test_t.T.test_sound": "passed"}
        )

    def test_a_refused_call_excuses_only_the_test_that_makes_it(self):
        self.suite(BROKEN, MULTICAST, WRONG)
        found = verdicts(self.search("--", *UNITTEST, status=1))
        names = [f"test_t.T.test_{name}" for name in ("broken", "multicast", "wrong")]
        self.assertEqual([found[name] for name in names], ["failed", "unknown", "failed"])
        self.assertIn("joins a multicast group", self.text)

    def test_a_refused_call_hides_no_other_failure_in_tap(self):
        self.put("tap.py", TAP)
        found = verdicts(self.search("--", UNITTEST[0], "tap.py", status=1, seeds=1))
        self.assertEqual(found, {"early": "failed", "queue": "unknown", "late": "failed"})

    def test_a_missing_call_excuses_only_a_test_that_names_its_error(self):
        openat2 = """    def test_missing(self):
        libc = __import__("ctypes").CDLL(None, use_errno=True)
        libc.syscall(437, 0, 0, 0, 0)
        self.fail(os.strerror(__import__("ctypes").get_errno()))
"""
        self.suite(openat2, WRONG)
        found = verdicts(self.search("--", *UNITTEST, status=1, seeds=1))
        self.assertEqual(found, {"test_t.T.test_missing": "unknown", "test_t.T.test_wrong": "failed"})

    def test_an_invented_figure_or_a_limit_of_the_host_excuses_only_a_test_that_may_depend_on_it(self):
        tests = """    def test_counter(self):
        self.assertNotIn("syscr: 0", open("/proc/self/io").read())
    def test_size(self):
        self.assertIn("VmRSS: 1 kB", open("/proc/self/status").read())
    def test_threads(self):
        self.assertEqual(open("/proc/self/stat").read().split()[19], "2")
    def test_watchers(self):
        libc = __import__("ctypes").CDLL(None, use_errno=True)
        for _ in range(200):
            self.assertNotEqual(libc.inotify_init(), -1, os.strerror(24))
"""
        self.suite(tests, WRONG)
        found = verdicts(self.search("--", *UNITTEST, status=1, seeds=1))
        failed = [name.removeprefix("test_t.T.test_") for name in found if found[name] != "unknown"]
        self.assertEqual((len(found), sorted(failed)), (5, ["threads", "wrong"]))
        self.assertIn("asks for more than 128 inotify instances", self.text)

    def test_a_refused_call_in_an_import_excuses_all_later_tests(self):
        self.suite(
            WRONG, MULTICAST.replace("test_multicast", "send"), "try: T().send()\nexcept OSError: pass\n"
        )
        self.assertEqual(verdicts(self.search("--", *UNITTEST, status=2)), {"test_t.T.test_wrong": "unknown"})

    def test_go_has_the_same_rule_and_a_note_on_blocked_goroutines(self):
        self.require("go")
        self.put("go.mod", "module example.org/a\ngo 1.18\n")
        self.put("a_test.go", GO)
        self.assertEqual(
            verdicts(self.search("--", "go", "test", status=1, seeds=1)),
            {
                "TestEarlyWrong": "failed",
                "TestQueue": "unknown",
                "TestLateWrong": "failed",
                "TestLeak": "passed",
            },
        )
        self.search("--test", "TestLeak", "--", "go", "test", status=0)
        self.assertRegex(self.text, r"still blocked in `chan send` .*\n +a_test\.go:10 in a\.TestLeak")
        self.assertEqual(self.text.count("A goroutine"), 1)

    def test_the_parallel_tests_of_rust_are_told_apart_by_their_threads(self):
        self.require("cargo")
        self.put("Cargo.toml", '[package]\nname = "a"\nversion = "0.1.0"\n')
        self.put("src/lib.rs", RUST)
        found = verdicts(self.search("--", "cargo", "test", status=1, seeds=1))
        self.assertEqual(found, {"a_queue_can_be_opened": "unknown", "wrong": "failed"})

    def test_a_test_that_may_time_a_computation_gets_a_note(self):
        # No stall of a slow machine lasts that long.
        self.suite(BROKEN, COMPUTING.replace("0.001", "10"))
        self.search("--", *UNITTEST, status=1, seeds=5)
        self.assertRegex(self.text, r"test_computing\n +Note: it computes for long")

    def test_a_hang_shows_every_stack(self):
        self.suite(HANGING)
        self.search("--", *UNITTEST, status=1, seeds=1)
        stacks = self.text.partition("its threads were here")[2]
        self.assertRegex(stacks, r"test_t\.py:\d+ in T.test_hanging")
        self.assertRegex(stacks, r"test_t\.py:\d+ in sleep_forever")
        self.assertNotRegex(stacks, "ovid_reporter|_testMethodName")
