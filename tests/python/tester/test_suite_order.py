"""`ovid test -- COMMAND` varies the order of tests, finds the test that another depends on, and names one that hangs."""

import json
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
SHOP = """import random, unittest
seen = []
class Stock(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        assert "class" not in seen
        seen.append("class")
    def test_buys(self): seen.append("bought")
    def test_counts(self): pass
    def test_sells(self): assert "bought" in seen
class Steps(unittest.TestCase):
    def test_1_first(self): seen.append(1)
    def test_2_second(self): assert 1 in seen
"""
COIN = """import random, unittest
class Coin(unittest.TestCase):
    def test_a(self): random.random()
    def test_b(self): assert random.random() < 0.5
"""
MARKED = """import pytest
def test_a(): pass
def test_b(): pass
def test_c(): pass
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
RUST = "#[test] fn a() {}\n#[test] fn b() {}\n#[test] fn c() {}\n#[test] fn d() {}\n"


class Order(WithSuite):
    def order_of(self, order, *words):
        """The tests of one run, as they have ended."""
        report = self.search("--holds", 0, "--machine", f"plain,order={order}", *words, status=0, seeds=1)
        return [test["name"] for test in report["seeds"][0]["tests"]]
