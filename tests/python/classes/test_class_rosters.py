"""Brightspace, a teacher's own workbooks and groups, and copies of solutions. No sandbox starts."""

import csv
import io
import re
import zipfile

import packages  # noqa: F401
from class_support import files_of, under, workbook, write_files, zip_of
from grading_support import CHECKOUT

from classes.test_class_files import HALF, RIGHT, WithTeacher
from ovid_grader.commands import class_copies, lab_choice, starters
from ovid_grader.intake import roster_file
from ovid_grader.lab.cases import UsageError

ADA = under("ada/", RIGHT)
GRADES = """OrgDefinedId,Username,Last Name,First Name,\
Lab 2 Points Grade <Numeric MaxPoints:40 Weight:5>,End-of-Line Indicator
#72,#ada,Example,Ada,{},#
#71,#bob,Sample,Bob,{},#
"""
IMPORT = 'OrgDefinedId,Username,"Lab 2 Points Grade <Numeric MaxPoints:40 Weight:5>",End-of-Line Indicator\n'
CLASS = """Student,ID,SIS User ID,SIS Login ID,Section,chatroom (5)
    Points Possible,,,,,10
"Example, Ada",11,,ada,A,{}
"Sample, Bob",12,,bob,A,{}
"Third, Cy",13,,cy,A,{}
"""


class Brightspace(WithTeacher):
    def test_the_last_attempt_goes_to_the_students_row(self):
        files = {
            **under("71-9 - Ada Example - Mar 1, 2027 1000 AM/", HALF),
            **under("71-9 - Ada Example - Mar 1, 2027 230 PM/", RIGHT),
            "72-9 - Bob Sample- 28 February, 2027 905 - a_1_2_b - c.zip": zip_of(HALF),
            "72-9 - Bob Sample- 2 March, 2027 0010 - process": RIGHT["process"],
            "index.html": b"<html>",
        }
        late = ("--deadline", "2027-03-01", "--late-penalty", "10")
        self.run_class(files, GRADES.format("", ""), "--column", "Lab 2", *late)
        self.assertEqual((self.out / "gradebook.csv").read_text(), IMPORT + "#72,#ada,40,#\n#71,#bob,36,#\n")
        self.assertIn("Brightspace, 2 students", self.run_class(files, None, "--dry-run"))

    def test_namesakes_and_unknown_dates_get_no_score(self):
        names = ["1-9 - Ada Example - Mar 1, 2027 900 AM/", "2-9 - Ada Example - Mar 1, 2027 900 AM/"]
        names += ["3-9 - Bob Sample - 1 maaliskuuta 2027 900/", "3-9 - Bob Sample - 2 maaliskuuta 2027 900/"]
        files = {f"{name}process": RIGHT["process"] for name in names}
        self.run_class(files, GRADES.format("", ""), "--column", "Lab 2", status=1)
        self.assertEqual((self.out / "gradebook.csv").read_text(), IMPORT)


class Workbooks(WithTeacher):
    MARKS = (
        ["Name", "Email", "Lab", "Total"],
        ["Maximum", None, 40, "=C2"],
        ["Ada Example", "ada@example.edu", None, "=C3"],
        ["Max Points", "max@example.edu", 7, "=C4"],
        ["No Address"],
        ["Durchschnitt", None, "=AVERAGE(C3:C5)"],
        [None, "Median", 7],
    )

    def book(self, **sheets):
        """A workbook with MARKS in the sheet A, and further sheets."""
        listed = "".join(f'<sheet name="{name}" r:id="{name}"/>' for name in ["A", *sheets])
        targets = "".join(
            f'<Relationship Id="{name}" Target="{name.lower()}.xml"/>' for name in ["A", *sheets]
        )
        parts = {
            "xl/workbook.xml": f"<workbook><sheets>{listed}</sheets></workbook>",
            "xl/_rels/workbook.xml.rels": f'<R>{targets}<Relationship Id="s" Target="sharedStrings.xml"/></R>',
        }
        for name, rows in sheets.items():
            cells = [
                "".join(f'<c t="str">{"<f>A!D3</f>" * text.isdigit()}<v>{text}</v></c>' for text in row)
                for row in rows
            ]
            parts[f"xl/{name.lower()}.xml"] = (
                f"<w><sheetData><row>{'</row><row>'.join(cells)}</row></sheetData></w>"
            )
        return workbook(self.MARKS, {name: text.encode() for name, text in parts.items()})

    def test_the_sheet_with_the_column_is_filled_and_formulas_lose_their_results(self):
        book = self.book(B=[["Name", "Email", "Sum"], ["Ada Example", "ada@example.edu", "45"]])
        said = self.run_class(ADA, book, "--column", "Lab", "--maximum", "40")
        self.assertIn("3 students, 2 no submission, 1 graded", said)
        self.assertNotIn("warning", said)
        filled = self.out / "gradebook.xlsx"
        self.assertEqual(roster_file.read(str(filled), "Lab").entries[0].get("lab"), "40")
        with zipfile.ZipFile(io.BytesIO(filled.read_bytes())) as archive:
            xml = archive.read("xl/a.xml") + archive.read("xl/b.xml")
        self.assertEqual(re.findall(rb"f>(</?(?:x:)?[cv])", xml), [b"</x:c"] * 4 + [b"</c"])

    def test_the_teacher_chooses_among_sheets_with_the_column(self):
        book = self.book(B=[["Email", "Lab"], ["ada@example.edu"]])
        with self.assertRaisesRegex(UsageError, "pass --sheet with 'A' or 'B'"):
            self.run_class(ADA, book, "--column", "Lab")
        said = self.run_class(ADA, book, "--column", "Lab", "--sheet", "b")
        self.assertRegex(said, "(?s)--maximum scales them.*1 students, 1 graded")


class Groups(WithTeacher):
    def scores(self, files, groups, status=0):
        write_files(self.folder, {"groups.csv": groups.encode()})
        self.run_class(files, CLASS.format("", "", ""), "--groups", self.folder / "groups.csv", status=status)
        found = {row["ID"]: row["chatroom (5)"] for row in csv.DictReader(self.gradebook().splitlines())}
        return [found.get(number, "") for number in ("11", "12", "13")]

    def test_a_member_without_an_upload_gets_the_partners_grade(self):
        groups = 'name;login_id;group_name\n"Example, Ada";ada;Red\nB. Sample;bob;red\nCy Third;;\n'
        self.assertEqual(self.scores({"exampleada_11_901_lab.zip": zip_of(RIGHT)}, groups), ["10", "10", ""])
        with zipfile.ZipFile(self.out / "feedback.zip") as outer:
            page = zipfile.ZipFile(outer.open("exampleada_11_901_lab.zip")).read("feedback.html")
        self.assertIn(b"Example, Ada", page)

    def test_an_upload_may_have_the_groups_name(self):
        groups = "Group,Student\nTeam 1,Bob Sample\nTeam 1,cy\n"
        self.assertEqual(self.scores(under("team1/", HALF), groups), ["", "5", "5"])

    def test_each_of_two_uploads_counts_only_for_its_owner(self):
        files = {"a_11_901_lab.zip": zip_of(RIGHT), "b_12_902_lab.zip": zip_of(HALF)}
        self.assertEqual(self.scores(files, "id,team\n11,x\n12,x\n13,x\n", status=1), ["10", "5", ""])

    def test_mistakes_name_their_line(self):
        for rows, message in (
            ("zed,x", ":2: 'zed' matches no student"),
            ("ada,x\nada,y", ":3: an earlier row"),
        ):
            with self.assertRaisesRegex(UsageError, message):
                self.scores(ADA, f"username,group\n{rows}\n")


class Copies(WithTeacher):
    def copied(self, lab, files):
        folder = write_files(self.folder / str(len(list(self.folder.iterdir()))), files)
        return class_copies.solutions_of(lab_choice.find_lab(lab)).copied_in(str(folder))

    def test_a_copy_is_found_after_renaming_and_reformatting(self):
        text = (CHECKOUT / "labs/raft/solution/raft.py").read_text()
        text = re.sub(r'"""[\s\S]*?"""|# .*', "", text).replace("self", "me").replace("term", "epoch")
        files = {**starters.files("raft", "python"), "src/mine.py": text.replace(", ", " ,\n").encode()}
        self.assertRegex(self.copied("raft", files), r"^contains (9\d|100) % of solution/raft.py$")
        self.assertIn(
            "go/raft/main.go", self.copied("raft", files_of(CHECKOUT / "tests/python/solutions/go/raft"))
        )

    def test_starters_and_solutions_of_other_labs_are_no_copies(self):
        for files in (
            *(starters.files("raft", language) for language in starters.LANGUAGES),
            files_of(CHECKOUT / "labs/paxos/reference"),
            files_of(CHECKOUT / "tests/python/solutions/go/paxos"),
        ):
            self.assertEqual(self.copied("raft", files), "")

    def test_the_overview_names_copies_and_the_uploads_can_be_unpacked(self):
        copy = {**files_of(CHECKOUT / "labs/chatroom/reference"), **RIGHT}
        files = {**ADA, "bob.zip": zip_of(under("lab/", copy))}
        self.assertIn("copies of a reference solution:\n    bob: contains 100 %", self.run_class(files))
        section = (self.out / "index.html").read_text().split("Copies of a reference")[1].split("<h2")[0]
        self.assertEqual(re.findall(r"feedback/(\w+)", section), ["bob"])
        folder = self.folder / "unpacked"
        self.run_class(files, None, "--unpack", folder)
        self.assertEqual([files_of(folder / key) for key in ("ada", "bob")], [RIGHT, copy])
        self.assertTrue((folder / "_reference" / "server.py").is_file())
        with self.assertRaisesRegex(UsageError, "not empty"):
            self.run_class(files, None, "--unpack", folder)
