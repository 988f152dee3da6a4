"""`ovid test -- COMMAND` varies the order of tests, finds a polluter, and names a test that hangs."""

import shlex

from tester.test_suites import UNITTEST, WithSuite, verdicts

LAMP = """package lamp
import "testing"
var isOn bool
func TestStartsDark(t *testing.T) { if isOn { t.Fatal("it is on") } }
func TestColour(t *testing.T) {}
func TestSwitch(t *testing.T) { isOn = true }
func TestHeight(t *testing.T) {}
"""
SHOP = """import unittest
seen = []
class Stock(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        assert "class" not in seen
        seen.append("class")
    def test_buys(self): pass
    def test_counts(self): seen.append("counted")
    def test_ships(self): assert "counted" in seen
class Steps(unittest.TestCase):
    def test_1_first(self): seen.append(1)
    def test_2_next(self): assert 1 in seen
"""
MARKED = """import pytest
@pytest.mark.incremental
class TestSteps:
    def test_z(self): pass
    def test_y(self): pass
    def test_x(self): pass
"""
NODE = """const { describe, it } = require("node:test");
describe("door", () => {
  for (const name of ["a", "b", "c"]) it(name, () => {});
  it("knocks", () => process.env.WAITS && new Promise(() => require("net").createServer().listen(7070, "127.0.0.1")));
});
"""
# It shuffles the tests so that `test_ships` comes before `test_counts`, and would swap the steps.
SEED = 2


class Order(WithSuite):
    def order_of(self, order, *words):
        """The tests of one run, as they have ended."""
        report = self.search("--holds", 0, "--machine", f"plain,order={order}", *words, status=0, seeds=1)
        return [test["name"] for test in report["seeds"][0]["tests"]]

    def test_a_victim_is_listed_apart_unless_the_command_shuffles(self):
        self.require("go")
        self.put("go.mod", "module lamp\ngo 1.18\n")
        self.put("lamp_test.go", LAMP)
        sentence = "TestStartsDark fails after TestSwitch, and passes alone"
        report = self.search("--", "go", "test", status=0, seeds=10)
        self.assertRegex(self.text, f"only in another order.*\n.*TestStartsDark\n +{sentence}")
        (test,) = (it for it in report["tests"] if it["failures"])
        for command, status in (test["least"], 1), (test["order"]["passing"], 0):
            self.search(*shlex.split(command)[2:], status=status, seeds=None)
            self.assertNotIn("NOT ", self.text)
        self.search("--", "go", "test", "-shuffle=on", status=1, seeds=4)
        self.assertIn(f"Cause: {sentence}", self.text)

    def test_a_test_that_needs_another_is_found_while_classes_and_numbered_steps_stay_intact(self):
        self.put("test_shop.py", SHOP)
        report = self.search("--seed", SEED, "--", *UNITTEST, status=0)
        sentence = "test_shop.Stock.test_ships fails alone, and passes after test_shop.Stock.test_counts"
        self.assertEqual([it["order"]["sentence"] for it in report["tests"] if it["failures"]], [sentence])

    def test_a_system_file_keeps_the_written_order(self):
        self.put("test_shop.py", SHOP)
        self.put("system.toml", f"test.suite = '{shlex.join(UNITTEST)}'")
        report = self.search("--seed", SEED, status=0)
        self.assertEqual([it["failures"] for it in report["tests"]], [0] * 5)

    def test_pytest_keeps_the_order_of_marked_tests(self):
        self.require("pytest-3")
        self.put("test_a.py", "".join(f"def test_{name}(): pass\n" for name in "abc"))
        self.put("test_b.py", MARKED)
        names = "".join(name[-1] for name in self.order_of(3, "--", "pytest-3"))
        self.assertEqual(names, "bcazyx")

    def test_node_runs_the_chosen_tests_in_another_order(self):
        self.require("node")
        self.put("a.test.js", NODE + 'it("fails", () => process.exit(1));')
        chosen = [word for name in "abc" for word in ("--test", f"a.test.js > door > {name}")]
        names = [name[-1] for name in self.order_of(2, *chosen, "--", "node", "--test")]
        self.assertEqual(sorted(names), list("abc"))
        self.assertNotEqual(names, list("abc"))

    def test_a_hung_test_of_node_is_named_with_its_listener(self):
        self.require("node")
        self.put("a.test.js", NODE)
        found = verdicts(
            self.search("--holds", 0, "--", "env", "WAITS=1", "node", "--test", status=1, seeds=1)
        )
        expected = {"a": "passed", "b": "passed", "c": "passed", "knocks": "failed"}
        self.assertEqual(found, {f"a.test.js > door > {name}": it for name, it in expected.items()})
        self.assertIn("waits for a server that listens on port 7070, from a.test.js:4", self.text)
        self.assertNotIn("<anonymous>", self.text)
