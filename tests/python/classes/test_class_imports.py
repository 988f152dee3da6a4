"""A gradebook holds what its import needs and nothing that the system would misread, and groups are known."""

from __future__ import annotations

import csv
import io
import time
import zipfile
from unittest import mock

import packages  # noqa: F401
from class_support import tar_of, under, workbook, write_files

from classes.test_class_export import LAB, OTHER_LAB, WithExport
from classes.test_class_files import CANVAS, RIGHT, WithTeacher
from ovid_grader.course import filled_roster, gradebook
from ovid_grader.intake import class_export
from ovid_grader.intake.students import Student
from ovid_grader.lab.cases import UsageError

POINTS = 30
UPLOADS = {
    "Canvas": "a_11_901_a.zip",
    "Blackboard": "L_ada_attempt_2027-03-01-10-00-00_a.zip",
    "Brightspace": "ada.zip",
    "Moodle": "Ada Example_11_assignsubmission_file/a.zip",
    "Moodle in German": "Ada Example_11_assignsubmission_file/a.zip",
    "plain": "ada.zip",
}
# Ada has uploaded, and Bob has an old score. The lab's column is out of 60.
ROSTERS = {
    "Canvas": """Student,ID,Section,Notes,Essay (76),Lab (77),Override Score
Points Possible,,,,10,60,
Ada Example,11,A,shy,3,,91
Bob Sample,12,A,,4,50,""",
    "Blackboard": """Last Name,First Name,Username,Last Access,Essay [Total Pts: 10] |1,Lab [Total Pts: 60] |2
Example,Ada,ada,,3,
Sample,Bob,bob,,4,50""",
    "Brightspace": """Username,Email,Essay Points Grade <Numeric MaxPoints:10>,Lab Points Grade <Numeric MaxPoints:60>
#ada,ada@example.edu,3,
#bob,bob@example.edu,4,50""",
    "Moodle": """Identifier,Full name,Grade,Maximum grade,Last modified (grade),Feedback comments
Participant 11,Ada Example,,60,2 March 2027 9:00,old
Participant 12,Bob Sample,50,60,-,""",
    "Moodle in German": """ID,Name,Status,Bewertung,Bestwertung,Abgabe,Bewertet,Kommentar
Teilnehmer/in11,Ada Example,,,60,1. März 2027 9:00,2. März 2027 9:00,alt
Teilnehmer/in12,Bob Sample,,50,60,-,-,""",
}
IMPORTS = {
    "Canvas": """Student,ID,SIS User ID,SIS Login ID,Section,Lab (77)
Points Possible,,,,,60
Ada Example,11,,,A,{}""",
    "Blackboard": "Last Name,First Name,Username,Lab [Total Pts: 60] |2\nExample,Ada,ada,{}",
    "Brightspace": "Username,Lab Points Grade <Numeric MaxPoints:60>,End-of-Line Indicator\n#ada,{},#",
    "Moodle": "Identifier,Full name,Grade,Last modified (grade)\nParticipant 11,Ada Example,{},2 March 2027 9:00",
    "Moodle in German": "ID,Name,Bewertung,Bewertet\nTeilnehmer/in11,Ada Example,{},2. März 2027 9:00",
}


def table(text):
    return list(csv.reader(io.StringIO(text)))


class Imports(WithExport):
    def fill(self, system, score, roster=None, maximum=None):
        """The target, the file and the remarks if Ada has this score."""
        export = self.read({UPLOADS[system]: LAB}, roster or ROSTERS[system])
        target = filled_roster.choose(export.roster, None, "Lab", POINTS, maximum)
        rows = [gradebook.Row(each, score if each.attempts else None, "") for each in export.students]
        data, conflicts = target.fill(rows)
        return target, data, [each.text for each in conflicts]

    def assert_import(self, data, system, score):
        self.assertEqual(table(data.decode("utf-8-sig")), table(IMPORTS[system].format(score)))

    def test_only_the_ids_and_new_scores_go_back_however_the_roster_was_saved(self):
        for system, roster in ROSTERS.items():
            for form, saved in {
                "as exported": roster,
                "with a title, in UTF-16": f"Grades\n\n{roster}".replace(",", "\t").encode("utf-16"),
                "with semicolons": roster.replace(",", ";").replace(";50", ";50,5").encode("cp1252"),
                "as a workbook": workbook([[cell or None for cell in row] for row in table(roster)]),
                "with totals": f"{roster}\nTotal,23,,50\n,Average,,25",
            }.items():
                with self.subTest(system=system, form=form):
                    target, data, remarks = self.fill(system, 20.25, saved)
                    self.assert_import(data, system, 40.5)
                    self.assertEqual((target.suffix, target.scaled(20.25), remarks), (".csv", 40.5, []))
                    self.assertEqual(len(target.roster.entries), 2)

    def test_a_row_of_no_student_is_named(self):
        for system in ("Canvas", "Blackboard", "Moodle"):
            with (
                self.subTest(system),
                self.assertRaisesRegex(UsageError, r":\d: .*delete the row if it is not"),
            ):
                self.fill(system, 1, ROSTERS[system] + "\nchecked by the assistant")

    def test_brightspace_needs_an_id(self):
        with self.assertRaisesRegex(UsageError, "without OrgDefinedId or Username"):
            self.fill("Brightspace", 1, ROSTERS["Brightspace"].replace("Username", "Name"))

    def test_extra_credit_and_deductions_arrive_or_are_named(self):
        for system, score, value, remark in (
            ("Canvas", 34, 68, ""),
            ("Canvas", -1.25, -2.5, ""),
            ("Canvas", -0.001, 0, ""),
            ("Blackboard", 34, 68, ""),
            ("Blackboard", -3, -6, ""),
            ("Brightspace", 34, 68, "cuts 68 to 60 unless"),
            ("Moodle", 30, 60, ""),
            ("Moodle", 34, 60, "68 became 60; enter the other 8"),
            ("Moodle", -3, 0, "-6 became 0; enter the other -6"),
        ):
            with self.subTest(system=system, score=score):
                target, data, remarks = self.fill(system, score)
                self.assert_import(data, system, value)
                self.assertEqual(target.scaled(score), value)
                self.assertEqual([remark in each for each in remarks], [True] if remark else [])

    def test_moodles_own_maximum_is_the_limit_whatever_the_scale(self):
        self.assert_import(self.fill("Moodle", 34, maximum=30)[1], "Moodle", 34)
        self.assertIn("100 became 60", self.fill("Moodle", 30, maximum=100)[2][0])

    def test_a_negative_score_is_a_number_in_every_table(self):
        text = gradebook.text([gradebook.Row(Student("k", "-1+1"), -3, "", -3)], "plain", "Lab", POINTS)
        self.assertEqual(table(text)[1][:6], ["'-1+1", "", "", "", "", "-3"])
        rows = [["name", "login", "Lab"], ["Ada", "ada"]]
        filled = self.fill("plain", -3, workbook(rows))[1]
        self.assertEqual(self.fill("plain", -3, filled)[2], [])
        with zipfile.ZipFile(io.BytesIO(filled)) as archive:
            self.assertIn(b"<x:v>-3</x:v>", archive.read("xl/a.xml"))

    def test_without_a_roster_blackboard_gets_no_empty_score(self):
        rows = [gradebook.Row(Student("k", "Ada", {"Username": "ada"}), None, "unusable")]
        self.assertEqual(len(table(gradebook.text(rows, "Blackboard", "Lab", POINTS))), 1)


class MoodleGroups(WithExport):
    def test_only_the_worksheet_says_whose_number_a_folder_has(self):
        files = {
            "Blue Whales_11_assignsubmission_file/a.zip": LAB,
            "Bob Sample_12_assignsubmission_file/a.zip": LAB,
        }
        self.assertIn("pass it with --roster", self.read(files).why_no_gradebook)
        # The column of groups has been deleted from this worksheet.
        export = self.read(files, ROSTERS["Moodle"])
        self.assertEqual(export.why_no_gradebook, "")
        found = {each.name: [it.is_unmatched for it in each.attempts] for each in export.students}
        self.assertEqual(found, {"Ada Example": [], "Blue Whales": [True], "Bob Sample": [False]})


class Feedback(WithTeacher):
    def test_the_same_pages_give_the_same_bytes(self):
        files = {**CANVAS, "cy_13_903_lab.tgz": tar_of(RIGHT)}
        self.run_class(files)
        before = (self.out / "feedback.zip").read_bytes()
        with mock.patch.object(time, "time", return_value=time.time() + 60):
            self.run_class(files)
        self.assertEqual((self.out / "feedback.zip").read_bytes(), before)


class Groups(WithExport):
    ROSTER = "name,login,sid\nAda,ada,1\nBob,bob,2\nCy,cy,3\nDi,di,4\n"

    def groups(self, files, roster=None, groups=None):
        """For each student's name, the group and whether its uploads differ."""
        tables = {name: text.encode() for name, text in (("roster", roster), ("groups", groups)) if text}
        folder = write_files(self.new_folder(), {**under("export/", files), **tables})
        paths = {name: str(folder / name) for name in tables}
        export = class_export.read(str(folder / "export"), str(self.new_folder()), **paths)
        return {
            each.name: (
                each.group,
                any("different uploads" in text for it in each.attempts for text in it.warnings),
            )
            for each in export.students
        }

    def test_named_groups_with_different_uploads_need_attention(self):
        files = {"ada.zip": LAB, "bob.zip": OTHER_LAB, "cy.zip": LAB, "di.zip": LAB}
        expected = {"Ada": ("Red", True), "Bob": ("Red", True), "Cy": ("B", False), "Di": ("B", False)}
        listed = "group,sid\nRed,1.0\nred,2.0\nB,3.0\nB,4.0\nTotal,10\n"
        self.assertEqual(self.groups(files, self.ROSTER, listed), expected)
        roster = "name,login,group\nAda,ada,Red\nBob,bob,red\nCy,cy,B\nDi,di,B\n"
        self.assertEqual(self.groups(files, roster), expected)

    def test_a_placeholder_and_a_tutorial_section_are_no_groups(self):
        listed = "login,group\nada,n/a\nbob,N/A\ncy,-\ndi,1\n"
        found = self.groups({"ada.zip": LAB}, self.ROSTER, listed)
        self.assertEqual([group for group, _ in found.values()], ["", "", "", "1"])
        names = [f"s{number}" for number in range(8)]
        roster = "login,group\n" + "".join(f"{name},Monday\n" for name in names)
        found = self.groups({f"{name}/process": name.encode() for name in names}, roster)
        self.assertEqual(set(found.values()), {("", False)})

    def test_similar_numbers_are_not_one_group(self):
        with self.assertRaisesRegex(UsageError, r":3: the groups '1.1' and '11' differ only in punctuation"):
            self.groups({"ada.zip": LAB}, self.ROSTER, "login,group\nada,1.1\nbob,11\n")

    def test_moodle_exports_a_group_once_or_for_each_member(self):
        roster = "Identifier,Full name,Group,Grade\nParticipant 5,Ada,Red,\nParticipant 6,Bob,Red,\n"
        for names in (["Red_7"], ["Red-Ada_5", "Red-Bob_6"]):
            files = {f"{name}_assignsubmission_file/a.zip": LAB for name in names}
            self.assertEqual(self.groups(files, roster), {"Ada": ("Red", False), "Bob": ("Red", False)})

    def test_a_gradescope_partner_submits_again_alone(self):
        metadata = "".join(
            f"submission_{day}:\n  :created_at: 2027-03-0{day} 10:00:00 Z\n  :submitters:\n"
            + "".join(f"  - :name: {name}\n" for name in names)
            for day, names in ((1, ["Ada", "Bob"]), (2, ["Bob"]), (3, ["Cy"]))
        )
        files = {f"submission_{day}/process": bytes([day]) for day in (1, 2, 3)}
        expected = {"Ada": ("submission_1", True), "Bob": ("submission_1", True), "Cy": ("", False)}
        files["submission_metadata.yml"] = metadata.encode()
        self.assertEqual(self.groups(files), expected)
        self.assertEqual(self.groups(files, self.ROSTER), {**expected, "Di": ("", False)})

    def test_classroom_50_lists_one_repository_for_a_group(self):
        url = "https://github.com/org/cs-ada/compare/a...b"
        scores = f"username,review_url\nada,{url}\nbob,{url}\ncy,\n"
        files = under("cs_submissions_2027/", {"scores.csv": scores.encode(), "cs-ada/a.zip": LAB})
        self.assertEqual(
            self.groups(files), {"ada": ("ada", False), "bob": ("ada", False), "cy": ("", False)}
        )
