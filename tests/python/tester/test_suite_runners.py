"""`ovid test` with any runner: a verdict per test where there is a report, and no success after an early exit."""

import json
import os
import shlex
from unittest import mock

from tester.test_suites import UNITTEST, WithSuite, verdicts

NODE = """const { describe, it, test } = require("node:test");
test("adds", () => console.log("not ok 7 - invented"));
test("adds", () => {});
test("rows", async (t) => { await t.test("one", { skip: true }); await t.test("two"); });
test("empty", async (t) => { await t.test("one", { skip: true }); });
describe("sums", () => { it("carries", () => { throw new Error("too small"); }); it.todo("rounds"); });
"""
UPLOAD = 'require("./upload.js");\nrequire("node:test")("odd", () => {});\n'
SUBTESTS = """import os, signal, sys, unittest
class A(unittest.TestCase):
    def rows(self, *skips):
        for skip in skips:
            with self.subTest(skip):
                if skip:
                    self.skipTest("optional")
    def test_some(self): self.rows(False, True)
    def test_none(self): self.rows(True, True)
    def test_interpreter(self):
        assert not sys.dont_write_bytecode
        signal.signal(signal.SIGFPE, signal.signal(signal.SIGFPE, signal.SIG_IGN))
        self.assertNotIn("ovid-suite", os.environ.get("PYTHONPATH", ""))
        self.assertNotIn("Watcher", repr(sys.meta_path))
"""
RUST = """use std::{env, sync::Barrier};
static BOTH: Barrier = Barrier::new(2);
#[test] fn first() { BOTH.wait(); }
#[test] fn second() { BOTH.wait(); }
#[test] fn variables() {
    assert_eq!(env::var("MODE").unwrap() + &env::var("CARGO_PKG_NAME").unwrap(), "testsums");
    assert_eq!(env::current_dir().unwrap().as_os_str(), env::var_os("CARGO_MANIFEST_DIR").unwrap());
    assert!(env::current_exe().unwrap().ancestors().any(|it| it.ends_with("debug")));
}
"""
GO = """package a
import ("fmt"; "os"; "testing")
func TestPlain(t *testing.T) {
    if name, _ := os.ReadFile(fmt.Sprint("/proc/", os.Getppid(), "/comm")); string(name) != "go\\n" { t.Fail() }
}
func TestNoisy(t *testing.T) {
    fmt.Println("=== RUN VOTE ===\\n--- FAIL: ping to 2")
    t.Log("it printed:\\n--- FAIL: TestPlain (0.00s)")
}
"""
DOCTESTS = """//! ```
//! assert_eq!(sums::half(3), 2);
//! ```
//! ```should_panic
//! sums::half(0);
//! ```
//! ```should_panic
//! panic!();
//! ```
//! ```no_run
//! panic!();
//! ```
//! ```compile_fail
//! sums::half(0);
//! ```
pub fn half(count: u32) -> u32 { count / 2 }
"""
MERGED = """//! ```
//! assert!(std::time::UNIX_EPOCH.elapsed().unwrap().as_secs() < 1_000_000_000);
//! ```
//! ```
//! std::process::exit(3);
//! ```
"""
# As flaky does, it logs only the last try.
RETRIES = """from _pytest.runner import runtestprotocol
def pytest_runtest_protocol(item, nextitem):
    runtestprotocol(item, log=False, nextitem=nextitem)
    item._initrequest()
"""
PERL = {
    "t/sums.t": "use Test::More tests => 3; ok(!$ENV{PERL5OPT}); is(2, 3, 'carries'); TODO: { local $TODO = 1; fail }",
    "t/dies.t": "use Test::More; pass; die 'no database';",
    "t/later.t": "use Test::More skip_all => 'offline';",
}
# It calls the hooks as Mocha does for a test with a second try, and writes the XML of the last.
MOCHA_WITH_XML = """const { mochaHooks } = require(process.argv.find((it) => it.startsWith("--require=")).slice(10));
const currentTest = { title: "counts", parent: { fullTitle: () => "vote" }, state: "passed", currentRetry: () => 1 };
mochaHooks.afterEach.call({ currentTest });
const broken = "<testcase name='broken'><failure/></testcase>";
require("fs").writeFileSync("r.xml", `<testsuite><testcase classname='vote' name='counts'/>${broken}</testsuite>`);
"""
# It emits the events that Mocha does for a test with a second try.
MOCHA = """const runner = new (require("events"))();
new (require(process.argv.find((it) => it.startsWith("--reporter=")).slice(11)))(runner);
const test = { title: "counts", parent: { fullTitle: () => "vote" } };
for (const name of ["start", "test", "retry", "test", "pass", "end"]) runner.emit(name, test, new Error("tied"));
"""


class Runners(WithSuite):
    def once(self, *words, status):
        return verdicts(self.search("--holds", 0, *words, status=status, seeds=1))

    def test_a_command_is_one_test(self):
        self.assertEqual(verdicts(self.search("--", "true", status=0)), {"true": "passed"})
        self.assertIn("judged only by its exit status", self.text)
        self.assertEqual(self.once("--", "false", status=1), {"false": "failed"})
        self.once("--test", "other", "--", "true", status=2)
        self.put("system.toml", "test.suite = 'true'")
        self.once(status=2)

    def test_a_runner_that_exits_early_passes_neither_behind_a_script_nor_as_a_case(self):
        self.put("test_a.py", "import sys\nsys.exit(0)\n")
        line = shlex.join([*UNITTEST, "test_a"])
        self.put("all", f"#!/bin/sh\n{line}\n")
        self.once("--", "./all", status=2)
        self.put("test_b.py", SUBTESTS)
        good = shlex.join([*UNITTEST, "test_b.A.test_some"])
        self.put("system.toml", f"[test.cases]\na = '{line}'\nb = '{good}'")
        self.assertEqual(self.once(status=1), {"a": "failed", "b": "passed"})
        self.once("--test", "b", status=0)

    def test_python_has_its_own_handlers_and_the_rule_for_subtests(self):
        self.put("test_a.py", SUBTESTS)
        expected = {"some": "passed", "none": "skipped", "interpreter": "passed"}
        found = self.once("--", *UNITTEST, status=0)
        self.assertEqual(found, {f"test_a.A.test_{name}": it for name, it in expected.items()})

    def test_a_name_stands_for_all_its_parameters(self):
        self.require("pytest-3")
        self.put("test_a.py", "import pytest\n@pytest.mark.parametrize('n', [1, 2])\ndef test_n(n): pass\n")
        found = self.once("--test", "test_a.py::test_n", "--", "pytest-3", status=0)
        self.assertEqual(found, {"test_a.py::test_n[1]": "passed", "test_a.py::test_n[2]": "passed"})

    def test_node_reports_from_behind_npm(self):
        self.require("npm")
        self.put("a.test.js", NODE)
        self.put("package.json", json.dumps({"scripts": {"test": "NODE_OPTIONS=--no-warnings node --test"}}))
        expected = {"adds": "passed", "adds[2]": "passed", "rows": "passed", "empty": "skipped"}
        expected.update({"sums > carries": "failed", "sums > rounds": "skipped"})
        found = self.once("--", "npm", "test", status=1)
        self.assertEqual(found, {f"a.test.js > {name}": it for name, it in expected.items()})
        self.assertIn("too small", self.text)

    def test_a_file_of_node_cannot_pass_by_exiting(self):
        self.require("node")
        self.put("a.test.js", UPLOAD)
        self.put("upload.js", "process.exit(0);")
        self.put("r.xml", "")
        self.put("new", "<testcase name='a.test.js'/>")
        self.put("system.toml", "[test]\nsuite = 'node --test && cp new r.xml'\nresults = 'r.xml'")
        for words in ["--", "node", "--test"], []:
            self.once(*words, status=1)
            self.assertIn("a.test.js exited before its tests had ended", self.text)
        self.put("upload.js", "")
        self.once(status=0)

    def test_report_folders_count_only_if_the_command_writes_them(self):
        xml = "<testsuite><testcase classname='A' name='b'/></testsuite>"
        self.put("new", xml)
        self.put("core/target/surefire-reports/TEST-Old.xml", xml.replace("'A'", "'Old'"))
        self.put("mvnw", '#!/bin/sh\n[ "$2" ] || cp new core/target/surefire-reports/TEST-A.xml\n')
        self.assertEqual(self.once("--", "./mvnw", "test", status=0), {"A.b": "passed"})
        self.once("--", "./mvnw", "test", "-DskipTests", status=2)

    def test_go_output_invents_no_tests_and_test_main_may_skip_a_package(self):
        self.require("go")
        self.put("go.mod", "module example\ngo 1.18\n")
        self.put("a/a_test.go", GO)
        self.put("a/other_test.go", 'package a_test\nimport "testing"\nfunc TestPlain(*testing.T) {}\n')
        self.put("b/b_test.go", 'package b\nimport "testing"\nfunc TestMain(*testing.M) {}\n')
        found = self.once("--", "go", "test", "./...", status=0)
        passed = dict.fromkeys(["a.TestPlain", "a.TestNoisy", "a.TestPlain[2]"], "passed")
        self.assertEqual(found, {**passed, "b.TestMain": "skipped"})

    def test_cargos_tests_run_as_under_cargo(self):
        self.require("cargo")
        package = '[package]\nname = "{}"\nversion = "0.1.0"\nedition = "2021"\n'
        rest = '[workspace]\nmembers = ["derive"]\n[[test]]\nname = "plain"\nharness = false\n'
        self.put("Cargo.toml", package.format("sums") + rest)
        self.put(".cargo/config.toml", 'env.MODE = "test"\n')
        self.put("src/lib.rs", RUST)
        self.put("tests/plain.rs", "fn main() {}")
        self.put("derive/Cargo.toml", package.format("derive") + "[lib]\nproc-macro = true\n")
        self.put("derive/src/lib.rs", "#[test] fn loads() {}")
        names = ["sums::first", "sums::second", "sums::variables", "plain", "derive::loads"]
        found = self.once("--", "cargo", "test", "--workspace", status=0)
        self.assertEqual(found, dict.fromkeys(names, "passed"))
        self.put("system.toml", "test.suite = 'cargo test'")
        self.once("--test", "plain", status=0)
        self.once("--test", "plain", "--for-grader", status=2)

    def test_documentation_tests_run_in_virtual_time(self):
        self.require("cargo")
        package = '[package]\nname = "{}"\nversion = "0.1.0"\nedition = "{}"\n'
        self.put("Cargo.toml", package.format("sums", 2021) + '[workspace]\nmembers = ["new"]\n')
        self.put("src/lib.rs", DOCTESTS)
        self.put("new/Cargo.toml", package.format("new", 2024))
        self.put("new/src/lib.rs", MERGED)
        lines = {1: "failed", 4: "failed", 7: "passed", 10: "passed", 13: "failed"}
        expected = {f"src/lib.rs - (line {line})": verdict for line, verdict in lines.items()}
        expected.update({"new/src/lib.rs - (line 1)": "passed", "new/src/lib.rs - (line 4)": "failed"})
        command = ["cargo", "test", "-q", "--workspace", "--", "--test-threads", 2]
        self.assertEqual(self.once("--date", "2001-01-01", "--", *command, status=1), expected)

    def test_a_second_try_hides_no_failure(self):
        self.require("pytest-3")
        self.require("node")
        self.put("conftest.py", RETRIES)
        self.put("test_a.py", "tries = [True, False]\ndef test_a(): assert tries.pop()\ndef test_b(): pass\n")
        self.put("mocha/bin/mocha.js", MOCHA)
        self.put("all", "#!/bin/sh\npytest-3 && node mocha/bin/mocha.js\n")
        expected = {"test_a.py::test_a": "failed", "test_a.py::test_b": "passed", "vote.counts": "failed"}
        self.assertEqual(self.once("--", "./all", status=1), expected)
        self.put("system.toml", "[test]\nsuite = 'pytest-3 --junitxml r.xml'\nresults = 'r.xml'")
        self.assertEqual(self.once(status=1)["test_a.py::test_a"], "failed")
        self.put("mocha/bin/mocha.js", MOCHA_WITH_XML)
        self.put("all", "#!/bin/sh\nnode mocha/bin/mocha.js\n")
        self.put("system.toml", "[test]\nsuite = './all'\nresults = 'r.xml'")
        self.assertEqual(self.once(status=1), {"vote.counts": "failed", "broken": "failed"})

    def test_perls_harness_reports_each_point_of_each_file(self):
        self.require("prove")
        for name, text in PERL.items():
            self.put(name, text)
        self.put("all", "#!/bin/sh\nperl -MTest::Harness -e 'runtests(@ARGV)' t/*.t | tail -1\n")
        report = self.search("--holds", 0, "--", "./all", status=1, seeds=1)
        expected = {"t/sums.t[1]": "passed", "t/sums.t[2]": "failed", "t/sums.t[3]": "skipped"}
        expected.update({"t/dies.t[1]": "passed", "t/dies.t[2]": "failed", "t/later.t": "skipped"})
        self.assertEqual(verdicts(report), expected)
        messages = {test["name"]: test["message"] for test in report["tests"]}
        self.assertRegex(messages["t/sums.t[2]"], r"(?s)got: '2'.*not ok 2 - carries")
        self.assertIn("no database", messages["t/dies.t[2]"])
        self.assertEqual(
            self.once("--test", "t/later.t", "--", "prove", "-v", status=2), {"t/later.t": "skipped"}
        )

    def test_build_tools_behind_a_script_run_and_name_their_tests(self):
        xml = "<testsuite><testcase classname='A' name='b'/></testsuite>"
        report, state = "build/test-results/test/TEST-A.xml", "build/test-results/test/binary/results.bin"
        for name, text in ("new", xml), (report, xml), (state, ""), ("settings.gradle", ""), ("go.mod", ""):
            self.put(name, text)
        self.put("gradlew", f"#!/bin/sh\n[ -e {state} ] || cp new {report}\n")
        verbose = r"=== RUN   TestA\n--- PASS: TestA (0s)\nPASS\n"
        self.put("bin/go", f'#!/bin/sh\n[ "$*" != "test -v -count=1 ./..." ] || printf "{verbose}"\n')
        self.put("all", "#!/bin/sh\n./gradlew build && go test ./...\n")
        with mock.patch.dict(os.environ, PATH=f"{self.folder}/bin:{os.environ['PATH']}"):
            self.assertEqual(self.once("--", "./all", status=0), {"A.b": "passed", "TestA": "passed"})
            # The filter hides both the test and the exit status.
            self.put("bin/go", f'#!/bin/sh\nprintf "{verbose.replace("PASS", "FAIL")}"; exit 1\n')
            self.assertEqual(self.once("--", "sh", "-c", "go test | wc", status=1), {"TestA": "failed"})
