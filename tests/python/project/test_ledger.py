"""The ledger of the engine's work, and the table of `--costs` that it reads."""

import json
import sys
import unittest

from grading_support import CHECKOUT

sys.path.insert(0, f"{CHECKOUT}/tests/systems")

import ledger

from ovid_master.system.costs import Costs

TABLE = b"""Costs
  CPU milliseconds
           120  ovid
  work
            40  steps
  stops, by cause
          1000  system calls
             7  interruptions by the real clock
  calls of the tracer
          3000  ptrace
          1007  waitpid
"""


class Table(unittest.TestCase):
    def test_the_tables_of_runs_add_up_and_leave_their_output(self):
        costs = Costs()
        self.assertEqual(costs.take_from(b"before\n" + TABLE + b"after\n"), b"before\nafter\n")
        self.assertEqual(f"{costs}\n".encode(), TABLE)
        self.assertEqual(costs.take_from(b"no table\n"), b"no table\n")
        costs.take_from(TABLE)
        self.assertEqual(costs.groups["work"], {"steps": 80})

    def test_only_the_last_table_is_ovids(self):
        printed = TABLE.replace(b" 40 ", b" 99 ")
        costs = Costs()
        self.assertEqual(costs.take_from(printed + TABLE), printed)
        self.assertEqual(costs.groups["work"], {"steps": 40})


class Ledger(unittest.TestCase):
    def test_it_leaves_out_what_the_real_clock_decides(self):
        expected = {"steps": 40, "stops: system calls": 1000, "calls of the tracer": 4007}
        self.assertEqual(ledger.counts_of(TABLE), expected)

    def test_a_change_of_three_percent_fails(self):
        recorded = {"a": 1000, "b": 1000, "c": 1000, "d": 1000, "gone": 5}
        counted = {"a": 1029, "b": 1030, "c": 971, "d": 970, "new": 1}
        self.assertEqual([it[0] for it in ledger.changes(recorded, counted)], ["b", "d", "gone", "new"])

    def test_elsewhere_only_a_large_rise_fails(self):
        recorded, counted = dict.fromkeys("abc", 10_000), {"a": 12_000, "b": 13_000, "c": 10, "new": 100}
        self.assertEqual(list(ledger.changes(recorded, counted, is_elsewhere=True)), [("b", 10_000, 13_000)])

    def test_every_job_has_an_entry_with_a_reason(self):
        jobs = json.loads(ledger.FILE.read_text())["jobs"]
        self.assertEqual(list(jobs), list(ledger.JOBS))
        self.assertTrue(all(job["reason"] and job["counts"]["steps"] for job in jobs.values()))
