"""Reports: their shapes, from made-up results; what is odd in an output must not break them."""

from __future__ import annotations

import csv
import dataclasses
import io
import json
import os
import re
import tempfile
import unittest
import xml.etree.ElementTree
from pathlib import Path
from unittest import mock

import packages  # noqa: F401

from ovid_grader.judge.findings import BUILD_FAILED, Finding, notes
from ovid_grader.judge.run import CORRECT, NOT_RUN, WRONG, Result
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.report import report_files, reports

ODD = "bell \x07 escape \x1b[31m ]]> <&\"' half \udc80 nul \x00 # \\ café"


def summary(**values: object) -> reports.Summary:
    right = Result(Case("chatroom/right", "", "", "", points=2.0), CORRECT, 1.25, runs=1)
    wrong = Result(
        Case("chatroom/wrong #1", "", "", "", points=3.0, visibility="after_due_date"),
        WRONG,
        0.5,
        findings=notes(f"line 1 differs {ODD}\nmore"),
        came=ODD,
        runs=1,
        wrong_runs=1,
    )
    missing = Result(Case("missing", "", "", ""), NOT_RUN)
    return reports.Summary([right, wrong, missing], 3.6, 1_700_000_000.0, **values)


class Shapes(unittest.TestCase):
    def test_gradescope(self) -> None:
        report = json.loads(reports.gradescope(summary()))
        self.assertEqual((report["score"], report["execution_time"]), (2, 4))
        self.assertEqual((report["visibility"], report["stdout_visibility"]), ("visible", "hidden"))
        self.assertEqual([test["status"] for test in report["tests"]], ["passed", "failed", "failed"])
        self.assertEqual([test["score"] for test in report["tests"]], [2, 0, 0])
        self.assertEqual([test["max_score"] for test in report["tests"]], [2, 3, 1])
        self.assertEqual(report["tests"][1]["visibility"], "after_due_date")
        self.assertEqual(report["tests"][1]["number"], "2")
        self.assertIn("not run", report["tests"][2]["output"])

    def test_gradescope_takes_no_text_for_html(self) -> None:
        """Its default for the output at the top is HTML, in which `#include <stdio.h>` loses its end."""
        report = json.loads(
            reports.gradescope(summary(findings=[Finding(BUILD_FAILED, "#include <stdio.h>")]))
        )
        self.assertEqual((report["output"], report["output_format"]), ("#include <stdio.h>", "text"))
        self.assertEqual((report["test_output_format"], report["test_name_format"]), ("text", "text"))
        for test in report["tests"]:
            self.assertEqual((test["output_format"], test["name_format"]), ("text", "text"))

    def test_gradescope_leaderboard_is_for_those_who_have_all_right(self) -> None:
        some_wrong = summary()
        right = summary()
        right.results = right.results[:1]
        failed = summary(findings=[Finding(BUILD_FAILED, "")])
        failed.results = [Result(result.case, NOT_RUN) for result in failed.results]
        self.assertEqual(
            json.loads(reports.gradescope(right))["leaderboard"],
            [{"name": "Time", "value": 1.2, "order": "asc"}],
        )
        for other in (some_wrong, failed):
            self.assertNotIn("leaderboard", json.loads(reports.gradescope(other)))

    def test_gradescope_leaderboard_does_not_tell_of_hidden_tests(self) -> None:
        right = summary()
        hidden = dataclasses.replace(right.results[0].case, visibility="after_due_date")
        right.results = [right.results[0], Result(hidden, CORRECT)]
        self.assertNotIn("leaderboard", json.loads(reports.gradescope(right)))

    def test_classroom50(self) -> None:
        environment = {
            "SUBMISSION_TAG": "submit/1",
            "GITHUB_REPOSITORY": "school/lab",
            "GITHUB_SHA": "abc",
            "GITHUB_SERVER_URL": "https://example.org",
            "CLASSROOM": "room",
            "ASSIGNMENT": "chat",
        }
        with mock.patch.dict(os.environ, environment):
            report = json.loads(reports.classroom50(summary()))
        self.assertEqual(report["schema"], "classroom50/result/v1")
        self.assertEqual((report["classroom"], report["assignment"]), ("room", "chat"))
        self.assertEqual(report["submission"], "submit/1")
        self.assertEqual(report["commit"], "https://example.org/school/lab/commit/abc")
        self.assertEqual(report["release"], "https://example.org/school/lab/releases/tag/submit%2F1")
        self.assertEqual((report["score"], report["max-score"]), (2, 6))
        self.assertEqual(
            report["tests"][0], {"test-name": "chatroom/right", "passed": True, "score": 2, "max-score": 2}
        )

    def test_classroom50_takes_whole_points_only(self) -> None:
        halves = summary()
        halves.results[0].case.points, halves.results[1].case.points = 0.5, 1.0
        report = json.loads(reports.classroom50(halves))
        self.assertEqual([test["max-score"] for test in report["tests"]], [1, 2, 2])
        self.assertEqual([test["score"] for test in report["tests"]], [1, 0, 0])
        self.assertEqual((report["score"], report["max-score"]), (1, 5))
        numbers = [report["score"], report["max-score"], *(test["score"] for test in report["tests"])]
        self.assertEqual({type(number) for number in numbers}, {int})

    def test_whole_points(self) -> None:
        for points, whole in (
            ([1.0, 3.0, 0.0], [1, 3, 0]),
            ([0.5, 1.0], [1, 2]),
            ([0.1, 0.2, 0.3], [1, 2, 3]),
            ([1 / 3, 0.5], [2, 3]),
            ([2 / 7, 1.0], [2, 7]),
            ([0.333, 1.0], [333, 1000]),
            ([1.25], [5]),
            ([1 / 997, 1 / 991, 1 / 983], [1003, 1009, 1017]),  # no small factor: to a millionth
            ([], []),
        ):
            self.assertEqual(reports.whole_points(points), whole, points)

    def test_classroom50_review_is_what_its_runner_says(self) -> None:
        links = {name: f"https://example.org/{name}" for name in ("COMMIT_URL", "RELEASE_URL", "REVIEW_URL")}
        with mock.patch.dict(os.environ, links):
            report = json.loads(reports.classroom50(summary()))
        self.assertEqual([report[name] for name in ("commit", "release", "review")], list(links.values()))

    def test_prairielearn(self) -> None:
        report = json.loads(reports.prairielearn(summary()))
        self.assertIs(report["gradable"], True)
        self.assertAlmostEqual(report["score"], 2 / 6, places=5)
        self.assertEqual([test["points"] for test in report["tests"]], [2, 0, 0])
        self.assertEqual([test["max_points"] for test in report["tests"]], [2, 3, 1])

    def test_prairielearn_takes_no_attempt_for_a_failed_build(self) -> None:
        failed = summary(findings=[Finding(BUILD_FAILED, "build: exit status 4\nMain.java:3")])
        failed.results = [Result(result.case, NOT_RUN) for result in failed.results]
        report = json.loads(reports.prairielearn(failed))
        self.assertIs(report["gradable"], False)
        self.assertEqual(report["format_errors"], ["No test ran: the build failed"])
        self.assertIn("Main.java:3", report["output"])
        self.assertNotIn("format_errors", json.loads(reports.prairielearn(summary())))

    def test_prairielearn_stays_under_its_limit(self) -> None:
        many = summary()
        many.results = [
            Result(Case(f"t{number}", "", "", ""), WRONG, findings=notes("é" * 100_000))
            for number in range(200)
        ]
        text = reports.prairielearn(many)
        self.assertLessEqual(len(text.encode()), 1_000_000)
        self.assertEqual(len(json.loads(text)["tests"]), 200)

    def test_autolab_is_one_line(self) -> None:
        text = reports.autolab(summary(problem="chat"))
        self.assertEqual(text.count("\n"), 1)
        self.assertEqual(json.loads(text), {"scores": {"chat": 2}, "scoreboard": [2]})

    def test_junit(self) -> None:
        suite = xml.etree.ElementTree.fromstring(reports.junit(summary())).find("testsuite")
        counts = {name: suite.get(name) for name in ("tests", "failures", "errors", "skipped")}
        self.assertEqual(counts, {"tests": "3", "failures": "1", "errors": "0", "skipped": "1"})
        self.assertRegex(suite.get("timestamp"), r"^2023-11-14T22:13:20$")
        first, second, third = suite.findall("testcase")
        self.assertEqual((first.get("classname"), first.get("name")), ("chatroom", "right"))
        self.assertIn("line 1 differs", second.find("failure").get("message"))
        self.assertIn("café", second.find("failure").text)
        self.assertIn("café", second.find("system-out").text)
        self.assertIsNotNone(third.find("skipped"))

    def test_tap(self) -> None:
        lines = reports.tap(summary()).splitlines()
        self.assertEqual(lines[:2], ["TAP version 14", "1..3"])
        points = [line for line in lines if re.match(r"(not )?ok \d", line)]
        self.assertEqual(len(points), 3)
        self.assertRegex(points[0], r"^ok 1 - chatroom/right # time=1250ms$")
        self.assertRegex(points[1], r"^not ok 2 - chatroom/wrong \\#1 # time=500ms$")
        block = lines[lines.index(points[1]) + 1 : lines.index(points[2])]
        self.assertEqual((block[0], block[-1]), ("  ---", "  ..."))
        message = next(line for line in block if line.startswith("  message: "))
        self.assertIn("line 1 differs", json.loads(message[len("  message: ") :]))

    def test_csv(self) -> None:
        rows = list(csv.reader(io.StringIO(reports.csv_table(summary()))))
        self.assertEqual(rows[0], ["name", "score", "max_score", "seconds", "verdict"])
        self.assertEqual(rows[2], ["chatroom/wrong #1", "0", "3", "0.500", "wrong"])

    def test_names_are_no_formulas_in_a_spreadsheet(self) -> None:
        names = ["=1+1", "+1", "-1", "@SUM(1)", "\t=1", "\r=1", "＝1", "a;=1+1", 'a",=1+1', "a-b/c=d"]  # noqa: RUF001
        table = summary()
        table.results = [Result(Case(name, "", "", ""), CORRECT) for name in names]
        lines = reports.csv_table(table).splitlines()
        self.assertEqual(len(lines), 1 + len(names))
        cells = [row[0] for row in csv.reader(lines[1:])]
        self.assertEqual(cells[:4], ["'=1+1", "'+1", "'-1", "'@SUM(1)"])
        self.assertEqual(cells[4:7], ["→=1", "␍=1", "'＝1"])  # noqa: RUF001
        self.assertEqual(cells[7:], ["a;=1+1", 'a",=1+1', "a-b/c=d"])
        # Where a semicolon separates cells, too, no other cell begins in the middle of a name.
        self.assertEqual(next(csv.reader([lines[8]], delimiter=";"))[0], "a;=1+1,1,1,0.000,correct")

    def test_name_of_several_lines_stays_in_its_line(self) -> None:
        odd = summary()
        odd.results[0].case.name = "a\nok 7 - b\r\n# c \\"
        lines = reports.tap(odd).splitlines()
        self.assertEqual([line for line in lines if line.startswith("ok")], [lines[2]])
        self.assertEqual(lines[2], "ok 1 - a␤ok 7 - b␍␤\\# c \\\\ # time=1250ms")
        case = xml.etree.ElementTree.fromstring(reports.junit(odd)).find("testsuite/testcase")
        self.assertEqual(case.get("name"), "a␤ok 7 - b␍␤# c \\")

    def test_json(self) -> None:
        report = json.loads(reports.json_report(summary()))
        self.assertEqual((report["correct"], report["wrong"], report["not_run"]), (1, 1, 1))
        self.assertEqual(report["tests"][1]["verdict"], "wrong")

    def test_odd_characters_leave_every_report_readable(self) -> None:
        for name, render in reports.KINDS.items():
            text = render(summary(findings=notes(ODD)))
            text.encode("utf-8")  # no half character
            self.assertEqual(re.findall(r"[\x00-\x08\x0b-\x1f\x7f]", text), [], name)

    def test_failed_build_is_in_every_report(self) -> None:
        failed = summary(findings=[Finding(BUILD_FAILED, "build: exit status 4\nMain.java:3")])
        failed.results = [Result(result.case, NOT_RUN) for result in failed.results]
        for name in ("gradescope", "prairielearn", "junit", "tap", "json"):
            self.assertIn("Main.java:3", reports.KINDS[name](failed), name)
        self.assertEqual(json.loads(reports.gradescope(failed))["score"], 0)
        suite = xml.etree.ElementTree.fromstring(reports.junit(failed)).find("testsuite")
        self.assertEqual((suite.get("errors"), suite.get("skipped")), ("3", "0"))
        self.assertEqual(json.loads(reports.autolab(failed))["scoreboard"], [0])


class Files(unittest.TestCase):
    def setUp(self) -> None:
        self.folder = tempfile.TemporaryDirectory()
        self.addCleanup(self.folder.cleanup)
        self.path = Path(self.folder.name) / "new" / "report"

    def test_several_at_once_and_autolab_last(self) -> None:
        files = report_files.parse([f"autolab={self.path}.autolab", "csv=-", f"json={self.path}.json"])
        text, failed = files.finish(summary())
        printed = text.splitlines()
        self.assertIsNone(failed)
        self.assertEqual(printed[0], "name,score,max_score,seconds,verdict")
        self.assertEqual(json.loads(printed[-1])["scoreboard"], [2])
        self.assertEqual(sorted(os.listdir(self.path.parent)), ["report.autolab", "report.json"])

    def test_a_report_is_whole_or_as_before(self) -> None:
        self.path.parent.mkdir()
        self.path.write_text("before")
        with mock.patch("os.fsync", side_effect=OSError("full")), self.assertRaises(OSError):
            report_files.write_whole(str(self.path), b"half")
        self.assertEqual(self.path.read_text(), "before")
        self.assertEqual(os.listdir(self.path.parent), ["report"])

    def test_refusals(self) -> None:
        for text in ("json", "json=", "moodle=x", f"json={self.folder.name}"):
            with self.assertRaises(UsageError, msg=text):
                report_files.parse([text])

    def test_one_that_cannot_be_written_does_not_lose_the_others(self) -> None:
        files = report_files.parse([f"json={self.path}", f"csv={self.path}.csv", "autolab=-"])
        self.path.mkdir()
        text, failed = files.finish(summary())
        self.assertIsInstance(failed, OSError)
        self.assertEqual(json.loads(text)["scoreboard"], [2])
        self.assertTrue(Path(f"{self.path}.csv").exists())

    def test_early_reports_are_written_when_something_is_new_and_not_too_often(self) -> None:
        files = report_files.parse([f"json={self.path}", "csv=-"])
        written: list[int] = []

        def keep(state: int) -> None:
            files.keep(state, lambda: written.append(state) or summary())

        with mock.patch("ovid_grader.report.report_files.time.monotonic") as clock:
            for now, state in ((10, 0), (10.5, 1), (11.5, 1), (20, 1), (30, 2)):
                clock.return_value = now
                keep(state)
        self.assertEqual(written, [0, 1, 2])
        self.assertEqual(json.loads(self.path.read_text())["correct"], 1)
        self.assertEqual(self.path.stat().st_mode & 0o777, 0o600)  # not for a submission that still runs
        files.finish(summary())
        self.assertEqual(self.path.stat().st_mode & 0o777, 0o644)
