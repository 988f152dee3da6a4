"""`ovid test` with any runner: a verdict per test where there is a report, and no success after an early exit."""

import json
import shlex

from tester.test_suites import UNITTEST, WithSuite, verdicts

NODE = """const { describe, it, test } = require("node:test");
test("adds", () => console.log("not ok 7 - invented"));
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
    assert!(env::current_exe().unwrap().parent().unwrap().ends_with("deps"));
}
"""
GO = """package a
import ("fmt"; "testing")
func TestPlain(t *testing.T) {}
func TestNoisy(t *testing.T) {
    fmt.Println("=== RUN VOTE ===\\n--- FAIL: ping to 2")
    t.Log("it printed:\\n--- FAIL: TestPlain (0.00s)")
}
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
        expected = {"adds": "passed", "rows": "passed", "empty": "skipped"}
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
        self.put("b/b_test.go", 'package b\nimport "testing"\nfunc TestMain(*testing.M) {}\n')
        found = self.once("--", "go", "test", "./...", status=0)
        self.assertEqual(found, {"a.TestPlain": "passed", "a.TestNoisy": "passed", "b.TestMain": "skipped"})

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
