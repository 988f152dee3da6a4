"""`--class` returns the teacher's own files, filled in. The verdicts are made up, so no sandbox starts."""

import errno
import io
import os
import shutil
import tarfile
import time
import zipfile
from types import MappingProxyType
from unittest import mock

import packages  # noqa: F401
from class_support import tar_of, under, workbook, write_files, zip_of
from term_support import WithCommands

from ovid_grader.intake import roster_file, unpacking
from ovid_grader.lab.cases import UsageError

RIGHT, HALF = {"process": b"#!/bin/sh\n# alive get\n"}, {"process": b"#!/bin/sh\n# alive\n"}
CANVAS = {"exampleada_11_901_lab.zip": zip_of(RIGHT), "samplebob_LATE_12_902_process": HALF["process"]}
CANVAS_ROSTER = """Student,ID,SIS User ID,SIS Login ID,Section,Essay (76),chatroom (77),Current Score
    Points Possible,,,,,10.00,75.00,(read only)
"Example, Adá",11,0011,ada,A,=1+1,{},90
"Sample, Bob",12,0012,bob,A,7.00,{},80
"Excused, Cy",13,0013,cy,A,,EX,70
"Absent, Di",14,0014,di,A,,85.00,85
"""
CANVAS_IMPORT = """\ufeffStudent,ID,SIS User ID,SIS Login ID,Section,"{}"
Points Possible,,,,,{}
"Example, Adá",11,0011,ada,A,{}
"Sample, Bob",12,0012,bob,A,{}
"""
MOODLE_IMPORT = """Identifier,Full name,Grade,"Last modified (grade)"
Participant 11,Ada Example,{},
Participant 12,Bob Sample,{},
"""
MOODLE = {
    **under("Ada Example_11_assignsubmission_file/", RIGHT),
    **under("Bob Sample_12_assignsubmission_file/", RIGHT),
}
WORKSHEET = """Identifier,"Full name",Status,Grade,"Maximum grade","Last modified (submission)","Feedback comments"
"Participant 11","Ada Example","{}",{},100.00,"{}","two
lines"
"Participant 12","Bob Sample",Submitted,{},100.00,"Monday, 1 March 2027, 4:05 PM",
"""
GERMAN = """ID,"Vollständiger Name",E-Mail-Adresse,Status,Bewertung,Bestwertung,Änderbar,Abgabe,Bewertet
Teilnehmer/in11,"Ada Example",a@example.edu,"Abgegeben - Verlängert bis: {}",{},"27,50",Ja,"Do, 4. März 2027, 19:00",-
Teilnehmer/in12,"Bob Sample",b@example.edu,Abgegeben,{},"27,50",Ja,"Montag, 1. März 2027, 17:01",-
"""
LATE = ("--deadline", "2027-03-01T17:00", "--late-penalty", "10")
THURSDAY = "Thursday, 4 March 2027, 7:00 PM"


class WithTeacher(WithCommands):
    def setUp(self):
        super().setUp()
        self.out = self.folder / "results"

    def run_class(self, files, roster=None, *more, status=0):
        """Returns all that the run printed. Each run has only its own settings."""
        (self.out / "settings.txt").unlink(missing_ok=True)
        write_files(self.folder, {"export.zip": zip_of(files)})
        words = ["--lab", "chatroom", "--tests", self.tests, "--class", self.folder / "export.zip"]
        if roster is not None:
            write_files(self.folder, {"roster": roster if isinstance(roster, bytes) else roster.encode()})
            words += ["--roster", self.folder / "roster"]
        found, output = self.command(*words, "--out", self.out, "--accept-changes", *more)
        self.assertEqual(found, status, output)
        return output

    def gradebook(self):
        return (self.out / "gradebook.csv").read_bytes().decode()

    def overview(self):
        return (self.out / "index.html").read_text()


class Filling(WithTeacher):
    def test_only_the_scores_change_in_a_teachers_own_table_however_it_was_saved(self):
        table = (
            'Name,Login,Essay,chatroom,Sum\n"Example, Adá",ada,=1+1,{},9.50\nBob,bob,7.00,{},8\nCy,cy,,EX,7\n'
        )
        files = {**under("ada/", RIGHT), **under("bob/", HALF)}

        def tabs(text):
            return text.replace(",", "\t").replace("\t ", ", ")

        for name, save in {
            "as exported": str.encode,
            "with a mark and CRLF": lambda text: text.replace("\n", "\r\n").encode("utf-8-sig"),
            "in UTF-16 with tabs": lambda text: b"\xfe\xff" + tabs(text).encode("utf-16-be"),
            "by a German Excel": lambda text: (
                tabs(text).replace("\t", ";").replace(".", ",").encode("cp1252")
            ),
            "in capitals": lambda text: text.upper().encode(),
            "with a title": lambda text: f'"Grades" of 2027,,\n\n{text},,\n\n'.encode(),
            "on an old Mac": lambda text: text.rstrip().replace("\n", "\r").encode("mac-roman"),
        }.items():
            with self.subTest(name):
                self.run_class(files, save(table.format("", "")), "--maximum=75")
                self.assertEqual((self.out / "gradebook.csv").read_bytes(), save(table.format("75", "37.5")))

    def test_replaced_scores_are_listed_and_an_excused_student_stays_excused(self):
        output = self.run_class(CANVAS, CANVAS_ROSTER.format("60.00", "EX"))
        self.assertEqual(self.gradebook().splitlines()[2:], ['"Example, Adá",11,0011,ada,A,75'])
        for text in (output, self.overview()):
            self.assertIn("60.00 is replaced by 75", text)
            self.assertIn("EX is kept, although the score is 37.5", text)
        same = CANVAS_ROSTER.format("75.00", "37.50")
        self.assertNotIn("replaced", self.run_class(CANVAS, same))
        self.assertEqual(self.gradebook(), CANVAS_IMPORT.format("chatroom (77)", 75, 75, 37.5))

    def test_an_upload_without_a_score_clears_no_grade(self):
        files = {**CANVAS, "exampleada_11_901_lab.zip": b"damaged"}
        self.run_class(files, CANVAS_ROSTER.format("60", ""), status=1)
        self.assertEqual(self.gradebook().splitlines()[2:], ['"Sample, Bob",12,0012,bob,A,37.5'])
        self.run_class(files, status=1)
        self.assertEqual(self.gradebook().splitlines()[1:], ["Points Possible,,,,,2", "samplebob,12,,,,1"])

    def test_an_uncertain_column_is_never_guessed(self):
        roster = CANVAS_ROSTER.replace("chatroom", "Lab 1: Chat")
        for more in ([], ["--column", "chat"]):
            with self.assertRaisesRegex(
                UsageError, r"--column .*\n    Essay \(76\)\n    Lab 1: Chat \(77\)$"
            ):
                self.run_class(CANVAS, roster.format("", ""), *more)
        with self.assertRaisesRegex(UsageError, "2 columns are named"):
            self.run_class(CANVAS, CANVAS_ROSTER.replace("Essay", "Chatroom"))
        self.assertFalse(self.out.exists())
        for column in ("Lab 1: Chat (77)", "lab 1 chat", "77"):
            self.run_class(CANVAS, roster.format("", ""), "--column", column)
            self.assertEqual(self.gradebook(), CANVAS_IMPORT.format("Lab 1: Chat (77)", 75, 75, 37.5))
        self.run_class(CANVAS, roster, "--column", "new")
        self.assertEqual(self.gradebook(), CANVAS_IMPORT.replace('"{}"', "chatroom").format(2, 2, 1))

    def test_a_plain_list_gets_a_column_in_every_row_of_a_student(self):
        output = self.run_class(under("ada/", HALF), "name;login;room\nAda;ada\nBob;bob;7\nAda;ada;8\n")
        self.assertEqual(self.gradebook(), "name;login;room;chatroom\nAda;ada;;1\nBob;bob;7;\nAda;ada;8;1\n")
        self.assertIn("no maximum, so they are out of the lab's 2 points", output)
        self.assertIn("Ada,,,ada,,1,2,,graded", (self.out / "details.csv").read_text())

    def test_a_translated_blackboard_roster(self):
        roster = (
            '"Nachname"\t"Vorname"\t"Benutzername"\t"chatroom [Punkte: 30] |8"\n"E"\t"Ada"\t"ada"\t"{}"\n'
        )
        files = {"Chat_ada_attempt_2026-10-05-14-30-00_a.zip": zip_of(RIGHT)}
        self.assertNotIn("replaced", self.run_class(files, roster.format("Needs Grading").encode("utf-16")))
        self.assertEqual(self.gradebook(), roster.format("30").replace("\t", ","))

    def test_a_translated_worksheet_takes_no_group_for_a_participant(self):
        files, roster = (
            under("Rot_12_assignsubmission_file/", RIGHT),
            GERMAN.replace("E-Mail-Adresse", "Ryhmä"),
        )
        with self.assertRaisesRegex(UsageError, "download it in English"):
            self.run_class(files, roster.replace("a@example.edu", "Rot").format("", "", ""))
        roster = roster.replace("Ryhmä", "Gruppe").replace("a@example.edu", "Rot")
        self.run_class(files, roster.format("", "", ""))
        self.assertEqual(self.gradebook(), "ID,Bewertung,Bewertet\nTeilnehmer/in11,27.5,-\n")

    def test_three_decimals_in_moodle_are_no_thousands(self):
        roster = WORKSHEET.replace("100.00", "10.005")
        self.run_class(MOODLE, roster.format("", "", "-", ""))
        self.assertEqual(self.gradebook(), MOODLE_IMPORT.format(10, 10))

    def test_the_roster_is_never_overwritten(self):
        self.run_class(CANVAS, CANVAS_ROSTER)
        with self.assertRaisesRegex(UsageError, "would be overwritten"):
            self.run_class(CANVAS, None, "--roster", self.out / "gradebook.csv")


class Workbooks(WithTeacher):
    FILES = MappingProxyType({**under("11/", RIGHT), **under("12/", HALF)})

    def rows(self, ada, bob):
        return [
            ["Grades"],
            ["Student", "Student ID", "Section", "chatroom (77)", "Total"],
            ["Example, <Ada>", 11, "A", ada, "=D3"],
            ["Sample, Bob", 12, "A", bob],
            ["Excused, Cy", 13, None, "EX"],
        ]

    def test_a_workbook_comes_back_with_only_the_scores_changed(self):
        self.run_class(self.FILES)
        output = self.run_class(self.FILES, workbook(self.rows(None, 3)), "--maximum=7.125")
        self.assertIn("3 is replaced by 3.56", output)
        with (
            zipfile.ZipFile(self.out / "gradebook.xlsx") as found,
            zipfile.ZipFile(io.BytesIO(workbook(self.rows(7.12, 3.56)))) as expected,
        ):
            self.assertEqual(found.namelist(), expected.namelist())
            for name in expected.namelist():
                self.assertEqual(found.read(name), expected.read(name).replace(b"f><x:v>0</x:v>", b"f>"))
        self.assertFalse((self.out / "gradebook.csv").exists())

    def test_a_workbook_gets_a_new_column(self):
        self.run_class(under("ada/", HALF), workbook([["name", "login"], ["Ada", "ada"], ["Bob", "bob"]]))
        rows = roster_file.read(str(self.out / "gradebook.xlsx")).sheet.rows
        self.assertEqual([row.cell(2) for row in rows], ["chatroom", "1", ""])

    def test_unusable_workbooks_are_refused_with_the_cause(self):
        rows = self.rows(None, None)
        for data, cause in (
            (workbook(self.rows("=1+1", None)), ':3: the column "chatroom .77." has a formula'),
            (workbook(rows)[:-30], "readable xlsx workbook"),
            (workbook(rows, {"xl/workbook.xml": b'<!DOCTYPE a [<!ENTITY b "c">]><a/>'}), "document type"),
            (workbook(rows, {"big": bytes(65 << 20)}), "more than 64 MiB"),
        ):
            with self.subTest(cause), self.assertRaisesRegex(UsageError, cause):
                self.run_class(self.FILES, data)


class Deadlines(WithTeacher):
    def assert_adas_score(self, score, status, submitted, *more):
        output = self.run_class(MOODLE, WORKSHEET.format(status, "", submitted, ""), *more)
        self.assertEqual(self.gradebook(), MOODLE_IMPORT.format(score, 100))
        return output

    def test_an_extension_in_moodle_counts_unless_the_teacher_gives_another(self):
        status = "Submitted for grading - Extension granted until: {}"
        self.assert_adas_score("60", "Submitted", THURSDAY, *LATE)
        self.assert_adas_score("100", status.format(THURSDAY), THURSDAY, *LATE)
        self.assertIn("extended to 2027-03-04 19:00", self.overview())
        self.assert_adas_score("90", status.format("Thursday, March 4, 2027, 12:00 PM"), THURSDAY, *LATE)
        self.assert_adas_score("60", status.format("1 February 2027, 5:00 PM"), THURSDAY, *LATE)
        self.assert_adas_score("80", status.format(THURSDAY), THURSDAY, *LATE, "--extension=ada=2027-03-02")
        output = self.assert_adas_score("60", status.format("05/03/2027, 17:00"), THURSDAY, *LATE)
        self.assertIn("if it is an extension, pass --extension", output)

    def test_an_overridden_due_date_counts(self):
        roster = WORKSHEET.replace("Status", "Due date")
        self.run_class(MOODLE, roster.format(THURSDAY, "", THURSDAY, ""), *LATE)
        self.assertEqual(self.gradebook(), MOODLE_IMPORT.format(100, 100))

    def test_a_german_worksheet_has_times_extensions_and_decimal_commas(self):
        until = "Freitag, 5. März 2027, 17:00"
        self.run_class(MOODLE, GERMAN.format(until, "", ""), *LATE)
        self.assertEqual(
            self.gradebook().splitlines()[1:],
            ["Teilnehmer/in11,Ada Example,27.5,-", "Teilnehmer/in12,Bob Sample,24.75,-"],
        )

    def test_extensions_from_a_file(self):
        path = self.folder / "extensions.csv"
        for text in (
            "ada example,2027-03-04",
            "Extensions\nStudent;Until\nAda;2027-03-04 19:00;ill, excused\n",
        ):
            path.write_text(text, encoding="utf-16")
            self.assert_adas_score("100", "", THURSDAY, *LATE, "--extension-file", path)
        for text, cause in (
            ("", "expected rows"),
            ("Ada,3/4/2027\nBob,2027-03-04", ":1: 3/4/2027: this date is ambiguous"),
            ("Ada,\nBob,2027-03-04", ":1: .*expected a time"),
            ("Zoe,2027-03-04", ":1: Zoe: no student"),
            ("Ada,2027-03-04\nAda,2027-03-05", ":2: Ada: an earlier row"),
        ):
            path.write_text(text)
            with self.subTest(cause), self.assertRaisesRegex(UsageError, cause):
                self.assert_adas_score("", "", THURSDAY, *LATE, "--extension-file", path)

    def test_a_change_of_clocks_costs_no_day(self):
        self.addCleanup(time.tzset)
        with mock.patch.dict(os.environ, TZ="EST5EDT,M3.2.0,M11.1.0"):
            time.tzset()
            for deadline, submitted, score in (
                ("2027-11-06T20:00", "7 November 2027, 7:30 PM", "90"),
                ("2027-11-06T20:00-04:00", "7 November 2027, 7:30 PM", "90"),
                ("2027-11-06T20:00-04:00", "2027-11-08T00:30:00Z", "90"),
                ("2027-11-06T20:00", "7 November 2027, 8:01 PM", "80"),
                ("2027-03-13T20:00", "14 March 2027, 8:30 PM", "90"),
            ):
                with self.subTest(deadline=deadline, submitted=submitted):
                    self.assert_adas_score(score, "", submitted, "--deadline", deadline, "--late-penalty=10")

    def test_commit_dates_come_with_a_warning(self):
        files = {"scores.csv": b"username,datetime\nada,2027-03-01T01:00:00Z\n", **under("cs-ada/", RIGHT)}
        output = self.run_class(under("cs_submissions_2027_03_02_T_10_00_00/", files), None, *LATE)
        for text in (output, self.overview()):
            self.assertIn("commit dates, which students can set", text)
        self.assertNotIn("commit dates", self.assert_adas_score("60", "", THURSDAY, *LATE))


class Feedback(WithTeacher):
    def packed(self):
        with zipfile.ZipFile(self.out / "feedback.zip") as archive:
            return {name: archive.read(name) for name in archive.namelist()}

    def page(self, key):
        return (self.out / "feedback" / f"{key}.html").read_bytes()

    def test_canvas_gets_each_page_under_the_name_and_in_the_format_of_an_upload(self):
        more = {"exampleada_11_900_a.pdf": b"", "excusedcy_13_903_linked.tgz": tar_of(RIGHT)}
        self.run_class({**CANVAS, **more}, CANVAS_ROSTER)
        packed = self.packed()
        self.assertEqual(set(packed), {*CANVAS, "excusedcy_13_903_feedback-linked.tgz"})
        self.assertEqual(packed["samplebob_LATE_12_902_process"], self.page("samplebob-12"))
        with zipfile.ZipFile(io.BytesIO(packed["exampleada_11_901_lab.zip"])) as archive:
            self.assertEqual(archive.read("feedback.html"), self.page("exampleada-11"))
        with tarfile.open(fileobj=io.BytesIO(packed["excusedcy_13_903_feedback-linked.tgz"])) as archive:
            self.assertEqual(archive.extractfile("feedback.html").read(), self.page("excusedcy-13"))

    def test_moodle_gets_a_page_for_each_member_of_a_group(self):
        roster = "Identifier,Full name,Group,Grade\nParticipant 5,../A_9_b,Red,\nParticipant 6,Bob,Red,\n"
        files = {**under("Red_7_assignsubmission_file/", RIGHT), **under("X_8_assignsubmission_file/", HALF)}
        self.run_class(files, roster, status=1)
        expected = {"A 9 b_5": self.page("a-9-b-5"), "Bob_6": self.page("bob-6")}
        self.assertEqual(
            self.packed(),
            {f"{name}_assignsubmission_file_feedback.html": expected[name] for name in expected},
        )
        self.run_class(under("ada/", RIGHT))
        self.assertFalse((self.out / "feedback.zip").exists())


class Attention(WithTeacher):
    def test_a_second_solution_inside_the_first_needs_attention(self):
        output = self.run_class(under("ada/", {**HALF, **under("my-solution/", RIGHT)}))
        self.assertIn(
            "needs attention:\n    ada: the upload has a second, different submission in my-s", output
        )
        self.assertIn("second, different submission", self.overview())

    def test_two_students_with_one_name_are_told_apart(self):
        self.run_class(CANVAS, CANVAS_ROSTER.replace("Sample, Bob", "Example, Adá"))
        students = self.overview().partition("<h2>Students")[2]
        self.assertRegex(students, r"(?s)Adá</a><span[^>]*> \(ada\).*Adá</a><span[^>]*> \(bob\)")
        self.assertNotIn("(cy)", students)

    def test_a_dry_run_lists_the_uploads_and_writes_nothing(self):
        files = {**CANVAS, "absentdi_14_904_a.zip": b"", "notes.txt": b""}
        output = self.run_class(files, CANVAS_ROSTER, "--dry-run", status=1)
        for line in (
            "exampleada-11 (Example, Adá): lab.zip\n",
            "excusedcy-13 (Excused, Cy): no submission\n",
            "needs attention: unusable: a.zip: it is empty\n",
            "notes.txt: belongs to no student",
            '"chatroom (77)", scaled from 2 to 75 points\n',
            "4 students, 2 with an upload",
        ):
            self.assertIn(line, output)
        self.assertFalse(self.out.exists())

    def test_an_export_that_does_not_fit_is_refused_before_it_is_unpacked(self):
        files = {"ada/process": bytes(2 << 20), "bob/process": bytes(1 << 20)}
        with (
            mock.patch.object(shutil, "disk_usage", return_value=mock.Mock(free=4 << 20)),
            mock.patch.object(unpacking.Unpacker, "add", side_effect=AssertionError),
            self.assertRaisesRegex(UsageError, "needs 6 MiB, but .* has 4 MiB free; .*TMPDIR"),
        ):
            self.run_class(files)

    def test_a_disk_that_fills_up_is_not_the_students_fault(self):
        for step in ("add", "add_all"):
            with (
                mock.patch.object(unpacking.Unpacker, step, side_effect=OSError(errno.ENOSPC, "full")),
                self.assertRaisesRegex(UsageError, "filled up .*TMPDIR"),
            ):
                self.run_class(CANVAS)
        self.assertFalse(self.out.exists())
