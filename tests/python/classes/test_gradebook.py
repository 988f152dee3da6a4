"""Rosters are joined with exports, and the gradebook has the layout that each system imports."""

from __future__ import annotations

import csv
import io
from datetime import datetime, timezone

import packages  # noqa: F401

from classes import test_class_export
from classes.test_class_export import LAB, OTHER, OTHER_LAB, SOLUTION
from ovid_grader.course import filled_roster, gradebook
from ovid_grader.intake.students import PLAIN, Student
from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import plain

CANVAS = {"examplejosé_12_900_lab.zip": LAB}
CANVAS_ROSTER = """Student,ID,SIS User ID,SIS Login ID,Section,Essay (811),Paxos (812),Current Score
,,,,,,Manual Posting,
    Points Possible,,,,,10.00,"1,000.00",(read only)
"Example, José",12,007,jose,A,1,,
"Sample, Bob",13,008,bob,A,2,,
"Student, Test",14,,0a1b,A,,,
"""
MOODLE_HEADER = (
    "Identifier,Full name,Status,Group,Grade,Maximum Grade,Last modified (submission),Last modified (grade)\n"
)


class WithGradebook(test_class_export.WithExport):
    def lines(self, export):
        """The gradebook if everyone who submitted has 20 of 30 points."""
        rows = [gradebook.Row(each, 20 if each.attempts else None, "ok") for each in export.students]
        if export.roster is None:
            text = gradebook.text(rows, export.system, "paxos", 30)
            self.assertEqual(text[0], "\ufeff")
            return text[1:].splitlines()
        return plain(filled_roster.choose(export.roster, None, "paxos", 30).fill(rows)[0]).splitlines()


class Layouts(WithGradebook):
    def test_canvas_gets_only_the_columns_that_it_knows(self):
        header = "Student,ID,SIS User ID,SIS Login ID,Section,"
        self.assertEqual(
            self.lines(self.read(CANVAS)),
            [header + "paxos", "Points Possible,,,,,30", "examplejosé,12,,,,20"],
        )
        self.assertEqual(
            self.lines(self.read(CANVAS, CANVAS_ROSTER)),
            [header + '"Paxos (812)"', "Points Possible,,,,,1000", '"Example, José",12,007,jose,A,666.67'],
        )

    def test_moodle_gets_a_grading_worksheet(self):
        files = {"Ada_5_assignsubmission_file/a.zip": LAB}
        roster = MOODLE_HEADER.replace("Group,", "") + (
            'Participant 5,Ada,Submitted for grading - 2 hours late,,"60,00","Monday, 5 October 2026, 2:03 PM",-\n'
            "Participant 6,Bob,Submitted for grading,,,-,-\n"
        )
        export = self.read(files, roster)
        self.assertEqual(
            self.lines(export)[:2],
            ['Identifier,Full name,Grade,"Last modified (grade)"', "Participant 5,Ada,40,-"],
        )
        ada, bob = export.students
        self.assertEqual(ada.attempts[0].submitted_at, datetime(2026, 10, 5, 14, 3))
        self.assertTrue(ada.attempts[0].is_marked_late)
        self.assertEqual(self.graded(bob), "the roster lists a submission, but the export has none")

    def test_blackboard_gets_its_column_id(self):
        column = "Paxos [Total Pts: 30 Score] |812"
        roster = f"Last Name\tFirst Name\tUsername\t{column}\nExample\tAda\tada\t\n".encode("utf-16")
        files = {"Paxos_ada_attempt_2026-10-05-14-30-00_a.zip": LAB}
        self.assertEqual(
            self.lines(self.read(files, roster)),
            [f'"Last Name","First Name","Username","{column}"', '"Example","Ada","ada","20"'],
        )
        self.assertEqual(
            self.lines(self.read(files)),
            ['"Last Name","First Name","Username","paxos"', '"ada","","ada","20"'],
        )

    def test_names_and_remarks_are_inert_and_no_score_is_not_zero(self):
        names = ["=1+1", "@x", '-2,"3"\n4', "a;=1", "\t=1"]
        rows = [gradebook.Row(Student("k", name), 0, "ok", 100, 100, name) for name in names]
        rows.append(gradebook.Row(Student("k", "Points Possible"), None, "missing"))
        table = list(csv.DictReader(io.StringIO(gradebook.text(rows, PLAIN, "lab", 100)[1:])))
        self.assertEqual([row["lab"] for row in table], ["0"] * 5 + [""])
        self.assertEqual(table[0]["Score before penalty"], "100")
        self.assertNotIn("Points Possible", table[-1]["Student"])
        for cell in (cell for row in table for cell in row.values()):
            self.assertNotRegex(cell, r"^[-=+@\t]|\n")


class Rosters(WithGradebook):
    def test_a_roster_may_have_been_through_a_spreadsheet(self):
        def facts(export):
            maxima = [(each.header, each.maximum) for each in export.roster.columns]
            return maxima, [(each.key, each.name, each.ids) for each in export.students]

        expected = facts(self.read(CANVAS, CANVAS_ROSTER))
        self.assertEqual(expected[0], [("Essay (811)", 10), ("Paxos (812)", 1000)])
        semicolons = io.StringIO()
        csv.writer(semicolons, delimiter=";").writerows(csv.reader(io.StringIO(CANVAS_ROSTER)))
        for roster in (
            semicolons.getvalue().replace("1,000.00", "1.000,00").encode("cp1252"),
            CANVAS_ROSTER.replace("\n", "\r").encode("utf-16"),
            f"Grades,,\n\n{CANVAS_ROSTER},,,\n".encode("utf-8-sig"),
        ):
            self.assertEqual(facts(self.read(CANVAS, roster)), expected)

    def test_unusable_rosters_are_usage_errors(self):
        for roster, reason in (
            ("", "no known header row"),
            (LAB, "not a text file"),
            ("name,email\nAda,a@example.edu\n", "must be from Canvas"),
            (CANVAS_ROSTER.replace(",12,", ",15,"), "none of its students is in the export"),
            (CANVAS_ROSTER.replace(",13,", ",12,"), ":5: line 4 has the same id"),
            (CANVAS_ROSTER.replace(",13,", ",1.3E+01,"), ":5: '1.3E.01' is not a valid id"),
            (CANVAS_ROSTER.replace("10.00", "ten"), ":3: 'ten' is not a maximum score"),
            (CANVAS_ROSTER + '"Cy,15\n', "not valid CSV"),
        ):
            with self.subTest(reason), self.assertRaisesRegex(UsageError, reason):
                self.read(CANVAS, roster)

    def test_other_exports_match_by_id_or_name_but_never_by_guess(self):
        roster = CANVAS_ROSTER + '"Twin, Cy",15,,,A,,,\n"Twin, Cy",16,,,A,,,\n"Di, Di",17,009,di,A,,,\n'
        files = {
            "jose_example.zip": LAB,
            "BOB.zip": OTHER_LAB,
            "Cy Twin.zip": LAB,
            "di.zip": LAB,
            "009.zip": LAB,
        }
        students = self.read(files, roster).students
        by_id = {each.ids.get("ID"): each for each in students}
        self.assertEqual([self.graded(by_id["12"]), self.graded(by_id["13"])], [SOLUTION, OTHER])
        self.assertEqual([by_id["15"].attempts, by_id["16"].attempts], [[], []])
        self.assertEqual(self.graded(by_id["17"]), "several submissions match this student")
        self.assertEqual(by_id["17"].attempts[0].warnings, ["the matching submissions are 009, di"])
        unmatched = [each for each in students if "ID" not in each.ids]
        self.assertEqual([each.name for each in unmatched], ["009", "Cy Twin", "di"])
        self.assertIn("matches no single student", unmatched[1].attempts[0].warnings[0])
        self.assertEqual({each.gradebook for each in students}, {"Canvas"})

    def test_a_moodle_groups_number_is_not_a_participants(self):
        rows = ((5, "Ada", "Red"), (6, "Bob", "Red"), (7, "Cy", "Blue"), (8, "Di", "Green"))
        roster = MOODLE_HEADER + "".join(
            f"Participant {n},{name},,{group},,30,-,-\n" for n, name, group in rows
        )
        uploads = {"Red_7": LAB, "Blue_5": OTHER_LAB, "Gone_8": LAB}
        export = self.read(
            {f"{name}_assignsubmission_file/a.zip": data for name, data in uploads.items()}, roster
        )
        ada, bob, cy, di, gone = export.students
        self.assertEqual([self.graded(each) for each in (ada, bob, cy)], [SOLUTION, SOLUTION, OTHER])
        self.assertEqual((di.attempts, gone.ids), ([], {}))
        found = {row["Full name"]: row["Grade"] for row in csv.DictReader(self.lines(export))}
        self.assertEqual(found, {"Ada": "20", "Bob": "20", "Cy": "20"})

    def test_classroom_50_scores_are_the_roster(self):
        url = "https://github.com/org/cs-lab-ada/compare/a...b"
        scores = (
            "username,first_name,last_name,datetime,review_url,late\n"
            f"ada,Ada,Example,2026-10-06T01:00:00Z,{url},true\nada,Ada,Example,2026-10-05T01:00:00Z,{url},false\n"
            f"bob,Bob,Sample,2026-10-06T01:00:00Z,{url},true\ncy,Cy,Absent,,,\n"
        )
        files = {"scores.csv": scores.encode(), "cs-lab-ada/a.zip": LAB}
        export = self.read(
            {f"cs-lab_submissions_2026_10_07_T_10_00_00/{name}": data for name, data in files.items()}
        )
        found = {each.name: each.attempts for each in export.students}
        self.assertEqual((len(export.students), found["Cy Absent"], export.unassigned), (3, [], []))
        for (attempt,) in (found["Ada Example"], found["Bob Sample"]):
            self.assertEqual(attempt.submitted_at, datetime(2026, 10, 6, 1, tzinfo=timezone.utc))
            self.assertTrue(attempt.is_marked_late)
