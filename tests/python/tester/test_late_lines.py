"""A plain suite tries each of its lines alone, with threads that are late there, and tells bugs from lateness."""

import json
import shutil
import sys

from systems import CHECKOUT, InFolder

DESKS = CHECKOUT / "tests/systems/late"
ON_DUTY, PANICS = "TestOnlyTheDeskOnDutyIssuesTickets", "TestNoDeskPanics"
# The wait outlasts the holds of a seed. It ends within that of a try, even if its timer is 2 ms late.
RECEIPT = """import queue, threading, unittest
class Shop(unittest.TestCase):
    def test_an_order_is_booked_when_it_has_its_receipt(self):
        receipts, booked = queue.Queue(), []
        def serve():
            receipts.put("receipt")
            booked.append(str("order"))
        threading.Thread(target=serve).start()
        receipts.get()
        threading.Event().wait(0.0015)
        self.assertEqual(booked, ["order"])
    def test_without_threads(self):
        pass
"""
# The first test is usually over before the second begins.
VARIABLE = """#[test]
fn it_is_metric_by_default() {
    std::env::remove_var("UNITS");
    assert!(std::env::var("UNITS").is_err());
}

#[test]
fn the_variable_chooses_the_units() {
    std::env::set_var("UNITS", "imperial");
    assert!(std::env::var("UNITS").is_ok());
    std::env::remove_var("UNITS");
}
"""


def findings(report, counts):
    return [it for it in report["late_lines"]["findings"] if it["counts"] == counts]


class Desks(InFolder):
    def setUp(self):
        super().setUp()
        self.require("go")
        shutil.copytree(DESKS, self.folder, dirs_exist_ok=True)
        lines = (DESKS / "desk.go").read_text().splitlines()
        self.stale = next(f"desk.go:{at}" for at, line in enumerate(lines, 1) if "STALE" in line)

    def search(self, test, *words, status, **variables):
        return self.report(
            "--seeds", 10, "--test", test, *words, "--", "go", "test", status=status, **variables
        )

    def test_a_long_hold_shows_a_stale_check_whose_saved_failure_passes_only_after_the_fix(self):
        report = self.search(ON_DUTY, status=1, OVID_SAVED_FAILURES="on")
        self.assertEqual({it["valid"] for it in report["seeds"]}, {"valid"})
        (bug,) = findings(report, True)
        self.assertEqual(bug["lines"], [self.stale])
        self.assertIn("wrong: a ticket", bug["test"]["message"])
        self.assertIn(self.stale, report["shown"]["cause"]["sentence"])
        self.assertEqual([it["verdict"] for it in report["tests"]], ["failed"])
        self.check_replay(report["shown"])

        (saved,) = (self.folder / "ovid-regressions").glob("*.toml")
        self.assertIn("version = 5", saved.read_text())
        check = ["--jobs=1", "--saved", saved, "--", "go", "test"]
        self.edit("desk.go", "package late\n", "package late\n\n// An edit moves\n// the line.\n")
        self.edit("desk_test.go", "time.Sleep(200 *", "time.Sleep(210 *")
        self.assertIn("still fails", self.ovid(*check, status=1))
        self.assertIn("each fault or hold happened", self.ovid(*check, status=0, FIXED="1"))

    def test_a_missed_deadline_is_only_mentioned_and_the_shards_share_the_lines(self):
        for shard in 1, 2:
            self.search(ON_DUTY, "--shard", f"{shard}/2", status=0, FIXED="1")
            (self.folder / "report.json").rename(self.folder / f"{shard}.json")
        tried = [json.loads((self.folder / f"{it}.json").read_text())["late_lines"]["tries"] for it in (1, 2)]
        self.assertEqual([line for line, count in tried[0].items() if count and tried[1][line]], [])
        self.assertGreater(tried[0][self.stale] + tried[1][self.stale], 1)
        text = self.ovid("--merge", "1.json", "2.json", status=0)
        self.assertRegex(text, r"lines tried with a late thread +\d+ of \d+, in \d+ runs")
        self.assertRegex(text, r"These do not count.*\n  desk.go:\d+.*late: no ticket")

    def test_a_count_that_grows_with_the_hold_is_only_mentioned(self):
        report = self.search("TestATicketTakesFewPolls", status=0)
        self.assertRegex(findings(report, False)[0]["test"]["message"], r"\d+ polls")

    def test_a_panic_is_named_among_many_goroutines(self):
        report = self.search(PANICS, "--shrink-limit=0", status=1, GOTRACEBACK="all")
        (bug,) = findings(report, True)
        self.assertEqual(bug["lines"], [self.stale])
        self.assertIn("panic: two desks in one shift", report["shown"]["text"])

    def test_the_lines_of_a_harness_get_no_long_holds(self):
        self.edit("desk.go", '\t"time"\n)\n', '\t"testing"\n\t"time"\n)\n\nvar _ *testing.T\n')
        self.assertEqual(self.search(ON_DUTY, status=0)["late_lines"]["findings"], [])


class BriefHolds(InFolder):
    def test_a_python_thread_is_late_after_its_reply(self):
        self.put("test_shop.py", RECEIPT)
        words = ["--seeds", 2, "--budget", 200, "--shrink-limit=0", "--", sys.executable, "-m", "unittest"]
        report = self.report(*words, status=1)
        (bug,) = findings(report, True)
        self.assertEqual(bug["lines"], ["test_shop.py:7"])
        self.assertEqual({it.partition(":")[0] for it in report["late_lines"]["tries"]}, {"test_shop.py"})
        self.check_replay(report["shown"])

    def test_parallel_tests_of_rust_race_for_a_variable(self):
        self.require("cargo")
        self.put("Cargo.toml", '[package]\nname = "units"\nversion = "0.1.0"\nedition = "2021"\n')
        self.put("src/lib.rs", VARIABLE)
        report = self.report("--seeds", 10, "--shrink-limit=0", "--", "cargo", "test", "--lib", status=1)
        self.assertTrue(findings(report, True), report["late_lines"])
        self.assertLessEqual(len(report["late_lines"]["tries"]), len(VARIABLE.splitlines()))
