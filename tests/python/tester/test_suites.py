"""`ovid test` on suites: a verdict per test, and no success for a suite that has not really passed."""

import json
import os
import shlex
import shutil
import subprocess
import sys
from xml.etree import ElementTree

from systems import InFolder

UNITTEST = [sys.executable, "-m", "unittest"]
PYTEST = ["/usr/bin/python3", "-m", "pytest", "-qq"]
DICE = """import random, sys, unittest
class Dice(unittest.TestCase):
    def test_even(self):
        self.assertEqual(random.randrange(2), 0, "it is odd")
    def test_noisy(self):
        for stream in sys.stdout, sys.stderr:
            print("test_fake (a.B.test_fake) ... ok\\n--- FAIL: TestFake (0s)\\nFAILED", file=stream)
    @unittest.skip("no dice")
    def test_later(self):
        pass
"""
# Answers requests. With `once`, it refuses all of them after a restart.
SERVER = f"""#!{sys.executable} -S
import os, socket, sys
is_stuck = "once" in sys.argv and os.path.exists("started")
open("started", "w").close()
listener = socket.create_server(("0.0.0.0", 6000))
while True:
    try:
        with listener.accept()[0] as link:
            link.sendall(b"no\\n" if is_stuck else b"yes\\n")
    except OSError:
        pass
"""
CALLER = """import os, socket, time, unittest
class Calls(unittest.TestCase):
    def test_answers(self):
        for _ in range(30):
            with socket.create_connection((os.environ["TARGET"], 6000)) as link:
                answer = link.recv(9)
            if answer == b"no\\n" and "LENIENT" in os.environ:
                self.skipTest("not served")
            self.assertEqual(answer, b"yes\\n")
            time.sleep(0.1)
    def test_nothing(self):
        pass
"""


def verdicts(report):
    return {test["name"]: test["verdict"] for test in report["tests"]}


class WithSuite(InFolder):
    def search(self, *words, status, seeds=2):
        """Returns the JSON report, and keeps the terminal's as `self.text`."""
        flags = ["--seeds", seeds] if seeds else []
        flags += ["--shrink-limit", 0, "--crash-points", 0, "--jobs", 1, "--json", "report.json"]
        self.text = self.ovid(*flags, *words, status=status)
        return json.loads((self.folder / "report.json").read_text() or "null")

    def replay(self, test):
        again = self.search(*shlex.split(test["replay"])[2:], status=1, seeds=None)
        self.assertEqual(verdicts(again)[test["name"]], "failed")
        self.assertNotIn("NOT ", self.text)


class Python(WithSuite):
    def test_a_flaky_test_gets_a_rate_and_a_seed_also_under_once(self):
        self.put("test_dice.py", DICE)
        self.put("system.toml", f"[test]\nonce = '{shlex.join(UNITTEST)}'")
        report = self.search("--junit", "r.xml", status=1, seeds=12)
        flaky, steady, skipped = report["tests"]
        failing = [seed["seed"] for seed in report["seeds"] if seed["tests"][0]["outcome"] == "failed"]
        self.assertEqual((flaky["runs"], flaky["failures"], flaky["seed"]), (12, len(failing), failing[0]))
        self.assertLess(len(failing), 12)
        self.assertEqual((steady["verdict"], steady["runs"], skipped["runs"]), ("passed", 12, 0))
        self.assertRegex(
            self.text,
            rf"FAILED in {len(failing)} of 12 +test_dice.Dice.test_even\n +needs .*random numbers.*\n +ovid test",
        )
        failure = ElementTree.parse(self.folder / "r.xml").find(
            f".//testcase[@name='{flaky['name']}']/failure"
        )
        self.assertRegex(failure.text, "it is odd\novid test")
        self.replay(flaky)

    def test_only_named_tests_run_and_each_must_pass(self):
        self.put("test_dice.py", DICE.replace("self.assertEqual(", "__import__('os').abort(); ("))
        name = "test_dice.Dice.test_noisy"
        self.assertEqual(verdicts(self.search("--test", name, "--", *UNITTEST, status=0)), {name: "passed"})
        report = self.search("--test", name, "--test", "absent", "--", *UNITTEST, status=2)
        self.assertEqual(verdicts(report), {name: "passed", "absent": "unknown"})

    def test_unittest_cannot_pass_without_passing(self):
        for body, status, verdict, text in [
            ("def test_a(self): os._exit(0)", 1, "failed", "did not finish"),
            ("def test_a(self): time.sleep(9999)", 1, "failed", "no end within"),
            ("def test_a(self):\n  with self.subTest(n=1): 1 / 0", 1, "failed", "ZeroDivision"),
            (
                "def test_a(self): pass\n setUpClass = classmethod(lambda _: 1 / 0)",
                1,
                "failed",
                "ZeroDivision",
            ),
            ("def test_a(self): self.skipTest('offline')", 2, "skipped", "Every test was skipped"),
            ("def test_a(self): self._outcome.result.stop()\n def test_b(self): pass", 1, "passed", "1 of 2"),
            ("import absent", 1, None, "No module named"),
            ("pass", 2, None, "ran no tests"),
            ("os._exit(0)", 2, None, "reported no tests"),
        ]:
            with self.subTest(body):
                self.put("test_x.py", f"import os, time, unittest\nclass X(unittest.TestCase):\n {body}\n")
                self.put("system.toml", f"[test]\nsuite = 'PYTHONPATH=. {shlex.join(UNITTEST)} || true'")
                report = self.search("--fail-fast", status=status)
                self.assertEqual(verdicts(report).get("test_x.X.test_a"), verdict)
                self.assertIn(text, self.text)

    def test_once_may_still_ignore_failures_but_not_skip_everything(self):
        self.put("test_dice.py", DICE.replace("random.randrange(2)", "1"))
        self.put("system.toml", f"[test]\nonce = '{shlex.join(UNITTEST)} || true'")
        self.search(status=0)
        self.edit("system.toml", "|| true", f"; {shlex.join(UNITTEST)} -k noisy")
        self.search(status=0)
        self.put("system.toml", f"[test]\nonce = 'sleep 1; {shlex.join(UNITTEST)} -k later'")
        self.search(status=2)
        self.assertIn("no dice", self.text)

    def test_pytest(self):
        self.require("pytest-3")
        source = """import os, pytest
@pytest.fixture
def leaky():
    yield
    raise OSError("still open")
@pytest.mark.parametrize("word", ["a b", "c"])
def test_word(word): assert word == "c"
def test_teardown(leaky): pass
@pytest.mark.xfail
def test_known(): assert 0
def test_exit(): pytest.exit("enough", 0)
"""
        self.put("test_x.py", source)
        found = verdicts(self.search("--fail-fast", "--", *PYTEST, status=1))
        expected = dict.fromkeys(["word[a b]", "teardown", "exit"], "failed")
        expected.update({"word[c]": "passed", "known": "skipped"})
        self.assertEqual(found, {f"test_x.py::test_{name}": it for name, it in expected.items()})
        self.search("--test", "test_x.py::test_word[c]", "--", *PYTEST, status=0)


GO = """package a
import ("fmt"; "os"; "sync"; "syscall"; "testing")
var total int
func TestRace(t *testing.T) {
    var all sync.WaitGroup
    for i := 0; i < 4; i++ {
        all.Add(1)
        go func() { defer all.Done(); for j := 0; j < 200; j++ { total++ } }()
    }
    all.Wait()
    if total != 800 { t.Fatal("lost an update") }
}
func TestData(t *testing.T) {
    t.Parallel()
    fmt.Print("--- PASS: TestInvented (0.00s)\\nno newline")
    if _, err := os.Stat("a_test.go"); err != nil { t.Fatal(err) }
}
func TestTable(t *testing.T) { t.Run("row", func(t *testing.T) { t.Skip() }) }
func TestEnd(t *testing.T) {
    switch os.Getenv("END") {
    case "lie": fmt.Println("--- PASS: TestEnd (0.00s)"); t.Fail()
    case "exit": fmt.Println("--- PASS: TestEnd (0.00s)"); syscall.Exit(0)
    case "panic": go panic("elsewhere"); select {}
    }
}
"""


class Compiled(WithSuite):
    def put_go(self):
        self.require("go")
        self.put("go.mod", "module example\ngo 1.18\n")
        self.put("store/a_test.go", GO)

    def test_go_compiles_once_and_holds_find_a_race(self):
        self.put_go()
        self.put("b/b_test.go", 'package b\nimport "testing"\nfunc TestData(t *testing.T) {}\n')
        self.put("go", f'#!/bin/sh\necho >>{self.folder}/calls\nexec {shutil.which("go")} "$@"\n')
        found = verdicts(self.search("--holds", 0, "--", "./go", "test", "./...", status=0, seeds=4))
        passed = dict.fromkeys(["b.TestData", "store.TestData", "store.TestRace", "store.TestEnd"], "passed")
        self.assertEqual(found, {**passed, "store.TestTable": "skipped"})
        self.assertEqual((self.folder / "calls").read_text(), "\n")
        if os.uname().machine == "x86_64":
            words = ["--fail-fast", "--test", "store.TestRace", "--", "go", "test", "./..."]
            (race,) = self.search(*words, status=1, seeds=300)["tests"]
            self.assertIn("lost an update", race["message"])
            self.replay(race)
        self.put("b/b.go", "package b\nvar x int = missing\n")
        self.search("--", "go", "test", "./...", status=2)
        self.assertIn("undefined: missing", self.text)

    def test_a_go_binary_cannot_pass_by_printing_or_crashing(self):
        self.put_go()
        subprocess.run(
            ["go", "test", "-c", "-ldflags=-s", "-o", "checks"], cwd=self.folder / "store", check=True
        )
        (self.folder / "store").rename(self.folder / "a")
        for end in "lie", "exit", "panic":
            self.put("system.toml", f"[test]\nsuite = 'cd a && END={end} ./checks'")
            found = verdicts(self.search("--holds", 0, "--fail-fast", status=1))
            self.assertEqual([name for name in found if found[name] == "failed"], ["TestEnd"], end)
        self.assertEqual(verdicts(self.search("--test", "TestData", status=0)), {"TestData": "passed"})

    def test_a_program_that_only_mentions_the_test_package_of_go_gets_no_flags(self):
        self.require("cc")
        self.put(
            "a.c", 'char name[] = "testing/internal/testdeps.";\nint main(int count) { return count - 1; }'
        )
        subprocess.run(["cc", "-w", "a.c"], cwd=self.folder, check=True)
        self.put("system.toml", "[test]\nonce = './a.out'")
        self.search(status=0)

    def test_cached_results_of_go_are_no_evidence(self):
        self.put("output", "=== RUN   TestA\n--- PASS: TestA (0.00s)\nPASS\nok  \texample\t0.1s\n")
        self.put("system.toml", "[test]\nsuite = 'cat output'")
        self.search(status=0)
        self.edit("output", "0.1s", "(cached)")
        self.search(status=2)

    def test_cargo(self):
        self.require("cargo")
        self.put("Cargo.toml", '[package]\nname = "sums"\nversion = "0.1.0"\nedition = "2021"\n')
        source = """#[test] fn right() {}
#[test] fn wrong() { println!("test invented ... ok"); panic!("too small") }
#[test] #[ignore] fn slow() {}
#[test] #[should_panic] fn panics() { panic!() }
"""
        self.put("src/lib.rs", source)
        self.put("tests/outer.rs", "#[test] fn leaves() { std::process::exit(0) }")
        report = self.search("--fail-fast", "--", "cargo", "test", "-q", status=1)
        expected = {"sums::right": "passed", "sums::panics": "passed", "sums::slow": "skipped"}
        self.assertEqual(verdicts(report), {**expected, "sums::wrong": "failed", "outer::leaves": "failed"})
        self.assertIn("too small", report["tests"][1]["message"])
        self.search("--test", "sums::right", "--", "cargo", "test", status=0)


class Formats(WithSuite):
    def test_junit_xml_must_be_new_complete_and_without_failures(self):
        good = '<testsuite><testcase classname="A" name="b&amp;c"/></testsuite>'
        self.put("out/r.xml", good)
        for command, xml, status, text in [
            ("cp new out/r.xml", good, 0, "A.b&c"),
            ("true", good, 2, "wrote no results"),
            ("touch out/r.xml", good, 2, "not JUnit XML"),
            ("cp new out/r.xml; exit 3", good, 1, "exit status 3"),
            ("cp new out/r.xml", good[:-12], 2, "not JUnit XML"),
            ("cp new out/r.xml", "<testsuite/>", 2, "ran no tests"),
            ("cp new out/r.xml", good.replace("<testsuite", '<testsuite errors="1"'), 1, "outside its tests"),
            ("cp new out/r.xml", good.replace("/>", "><failure>1 &lt; 2</failure></testcase>"), 1, "1 < 2"),
            ("cp new out/r.xml", good.replace("/>", "><skipped/></testcase>"), 2, "skipped"),
        ]:
            for results in "out/r.xml", "out":
                with self.subTest(command=command, xml=xml, results=results):
                    self.put("new", xml)
                    self.put("system.toml", f"[test]\nsuite = '{command}'\nresults = '{results}'")
                    self.search(status=status)
                    self.assertIn(text, self.text)

    def test_xml_of_an_earlier_phase_does_not_count(self):
        self.put("new", '<testcase name="a"/>')
        self.put(
            "system.toml",
            "[test]\nsuite = 'mv new r.xml; :'\nresults = 'r.xml'\nphases = ['before', 'after']",
        )
        self.search(status=2)

    def test_shrinking_does_not_turn_a_failure_into_a_timeout(self):
        self.put("system.toml", "[test]\ntimeout = 1\nsuite = 'sleep 10; exit 3'")
        self.assertIn("exit status 3", self.report("--seeds", 2, status=1)["shown"]["findings"][0])

    def test_cases_are_built_once_and_shards_merge(self):
        text = """[test]
build = "echo fine >>built"
pass = "^fine$"
timeout = 1
[test.cases]
hangs = "echo fine; sleep 99"
quiet = "echo not fine"
good = "cat built"
coin = "echo fine; [ $(od -An -N1 -tu1 /dev/urandom) -lt 128 ]"
"""
        self.put("system.toml", text)
        whole = self.search(status=1, seeds=16)
        self.assertEqual((self.folder / "built").read_text(), "fine\n")
        self.assertEqual(
            verdicts(whole), {"hangs": "failed", "quiet": "failed", "good": "passed", "coin": "failed"}
        )
        for shard in 1, 2:
            self.search("--shard", f"{shard}/2", status=1, seeds=16)
            (self.folder / "report.json").rename(self.folder / f"{shard}.json")
        merged = self.report("--merge", "2.json", "1.json", status=1)
        for key in "name", "verdict", "runs", "failures", "seed":
            self.assertEqual([it[key] for it in merged["tests"]], [it[key] for it in whole["tests"]])
        self.search("--shard", "2/2", "--test", "good", status=0, seeds=16)
        self.assertIn("other seeds or flags", self.ovid("--merge", "1.json", "report.json", status=2))


class WithServers(WithSuite):
    def put_system(self, test, mode="", target="n1"):
        self.put("server", SERVER)
        self.put("test_calls.py", CALLER)
        top = f"faults = ['kill']\ntime-limit = 3\nfault-interval = 0.4\nprogress-timeout = 3\nenv.TARGET = '{target}'"
        self.put("system.toml", f"{top}\n[servers]\nrun = './server {mode}'\n[test]\n{test}")

    def test_phases_allow_errors_only_under_faults(self):
        suite = f"suite = '{shlex.join(UNITTEST)}'\n"
        self.put_system(suite)
        self.search("--fail-fast", status=1, seeds=20)
        suite += "phases = ['before', 'during', 'after']\n"
        self.put_system(suite)
        self.search(status=0, seeds=4)
        self.assertIn("allowed failures of tests", self.text)
        self.put_system(suite, "once")
        self.search("--fail-fast", status=1, seeds=20)
        self.assertIn("after the faults had ended", self.text)
        self.put("started", "")
        self.search("--fail-fast", status=1)
        self.assertIn("before any fault", self.text)
        (self.folder / "started").unlink()
        self.put_system(suite + "env.LENIENT = 1", "once")
        self.search(status=2)
        self.assertIn("After the faults, the suite skipped", self.text)

    def test_a_suite_that_reaches_no_server_is_not_a_failure_of_the_servers(self):
        for key, target, text in (
            ("once", "localhost", "127.0.0.1:6000"),
            ("suite", "127.0.0.9", "127.0.0.9:6000"),
        ):
            self.put_system(f"{key} = '{shlex.join(UNITTEST)}'", target=target)
            self.assertEqual(verdicts(self.search(status=2))["test_calls.Calls.test_answers"], "unknown")
            self.assertIn(text, self.text)

        self.put(
            "test_calls.py",
            CALLER.replace(
                "class Calls",
                "@unittest.skipIf(socket.socket().connect_ex(('localhost', 81)), '')\nclass Calls",
            ),
        )
        self.search(status=2)
        self.assertIn("127.0.0.1:81", self.text)

    def test_the_test_that_runs_when_a_server_exits_has_failed(self):
        servers = "[servers]\nrun = 'sleep 5'\nready = 'true'\n"
        self.put("system.toml", servers + "[test.cases]\na = 'true'\nb = 'sleep 9'")
        self.assertEqual(verdicts(self.search(status=1)), {"a": "passed", "b": "failed"})

    def test_unavailable_is_allowed_until_the_faults_end(self):
        self.put("call", "#!/bin/bash\nread -r answer </dev/tcp/n1/6000 && [ $answer = yes ] || exit 69\n")
        self.put_system("run = './call'\nrate = 8\nunavailable = 69")
        self.search(status=0, seeds=4)
        self.assertIn("unavailable requests", self.text)
        self.put_system("run = './call'\nunavailable = 69", "once")
        self.search(status=1, seeds=20)
        self.assertIn("stayed unavailable", self.text)


class Checks(WithSuite):
    def test_failed_tries_are_quoted_and_a_check_can_run_once(self):
        self.put(
            "late", "#!/bin/sh\n[ $(date +%s) -gt $(cat began) ] || (echo $((6 * 7)) lost; sleep 1; false)"
        )
        self.put("system.toml", "[test]\nonce = 'date +%s >began'\ncheck = './late'")
        self.assertEqual(self.search(status=0)["seeds"][0]["failed_tries"][0]["count"], 1)
        self.assertRegex(self.text, r"failed 2 times in 2 seeds.*\n +\| 42 lost")
        self.edit("system.toml", "check", "check-once")
        self.search("--", "system.toml", status=1)

    def test_a_check_must_not_pass_because_of_its_own_failed_try(self):
        self.put("system.toml", "[test]\ncheck = '[ -e seen ] || (touch seen; exit 75)'")
        self.assertIn("its own try may have repaired", self.ovid("--seed=1", status=2))
        self.edit("system.toml", "check", "unavailable = 75\ncheck")
        self.ovid("--seed=1", status=0)

    def test_a_second_command_does_not_become_arguments(self):
        self.put("one", "#!/bin/sh\n")
        self.put("two", "#!/bin/sh\n")
        for lines in (
            "./one a\n./two",
            "  ./one\n  ./one b",
            "# first\n./two",
            "./one\ngrep a b",
            "cd .\n./two",
            "./one\novid-control heal",
            "./one\ntest -e a",
            "./one\n    grep a b",
        ):
            self.put("system.toml", f"[test]\ncheck-once = '''\n{lines}\n'''")
            self.assertRegex(self.ovid(status=2), "system.toml:4: .* second command")
        joined = ["./one &&\n./two", "./one \\\n./two", "./one\n--all", "sh\n./two"]
        for lines in [*joined, "timeout 5\n./two", './one "\n./two"', "./one\n./system.toml"]:
            self.put("system.toml", f"[test]\ncheck-once = '''\n{lines}\n'''")
            self.search(status=0)


class Combinations(WithSuite):
    ASK = "bash -c 'grep yes </dev/tcp/n1/6000'"

    def test_an_unused_spare_excuses_no_failed_check(self):
        self.put("server", SERVER)
        self.put(
            "system.toml",
            f'''faults = ["kill"]
            progress-timeout = 2
            servers = [
                {{run = "./server once", ready = "{self.ASK}"}},
                {{run = "./server", count = 2, start = false, faults = []}},
            ]
            test = {{setup = "ovid-control start n2", run = "{self.ASK} || true", rate = 0.5}}''',
        )
        self.search(status=1, seeds=5)
        self.assertIn("n1 is not ready", self.text)

    def test_a_test_that_is_cut_short_under_faults_leaves_nothing_down(self):
        self.put("server", SERVER)
        for verb, seconds in ("kill", 0), ("kill", 40), ("pause", 0), ("disconnect", 0):
            self.put(
                "system.toml",
                f'''servers.run = "./server"
                [test]
                timeout = 50
                phases = ["during", "after"]
                cases.asks = "{self.ASK}"
                cases.quits = "test -e done || (touch done; ovid-control {verb} n1; sleep {seconds}; false)"''',
            )
            self.search(status=0)

    def test_a_case_does_not_cover_for_an_empty_suite(self):
        self.put("system.toml", f'test = {{suite = "{shlex.join(UNITTEST)}", cases.fine = "true"}}')
        self.search(status=2)
        self.search("--test=fine", status=0)

    def test_each_case_has_the_same_time(self):
        self.put("system.toml", 'test = {timeout = 2, cases.a = "sleep 15", cases.b = "sleep 1"}')
        self.assertEqual(verdicts(self.search(status=1)), {"a": "failed", "b": "passed"})

    def test_a_script_cannot_hide_a_failure_by_its_python_path(self):
        self.put("test_dice.py", DICE.replace("random.randrange(2)", "1"))
        self.put("all", f"#!/bin/sh\nPYTHONPATH=. {shlex.join(UNITTEST)}\n{shlex.join(UNITTEST)} -k noisy\n")
        self.edit("test_dice.py", "--- FAIL", "")
        self.search("--", "./all", status=2)
        self.assertIn("FAILED (failures=1", self.text)

    def test_a_program_is_not_taken_for_go_by_its_name(self):
        self.put("script", "#!/bin/sh\nexit $#\n")
        self.put("system.toml", 'test = {setup = "cp script smoke.test", once = "./smoke.test"}')
        self.search(status=0)

    def test_shards_share_one_build_and_one_folder_of_servers(self):
        self.put(
            "system.toml",
            f'servers.run = "./server"\ntest = {{build = "mkdir out", cases.a = "ls out && {self.ASK}"}}',
        )
        self.ovid("--only-build", status=0)
        for shard in "12":
            (self.folder / shard).mkdir()
            self.put(f"{shard}/server", f"{SERVER}# {shard}")
            self.ovid(
                "--no-build",
                f"--shard={shard}/2",
                f"--server-folder={shard}",
                f"--json={shard}.json",
                status=0,
            )
        self.ovid("--merge", "1.json", "2.json", status=2)
