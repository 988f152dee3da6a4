"""Exports of each system become students with attempts, and nothing is lost or given to the wrong student."""

from __future__ import annotations

import os
import tempfile
from datetime import datetime, timedelta, timezone
from pathlib import Path
from unittest import mock

import packages  # noqa: F401
from class_support import ABSENT, EXPORTS, SHAPES, files_of, tar_of, under, write_files, zip_of
from grading_support import WithFolder

from ovid_grader.intake import class_export, unpacking, uploads
from ovid_grader.lab.cases import UsageError

SOLUTION = {
    "build": b"#!/bin/sh\nexit 0\n",
    "process": b"#!/bin/sh\nexec tools/run\n",
    "server.py": b"print()\n",
    "tools/run": b"#!/bin/sh\nexec python3 server.py\n",
}
OTHER = {**SOLUTION, "server.py": b"print(2)\n"}
LAB, OTHER_LAB = zip_of(SOLUTION), zip_of(OTHER)


class WithExport(WithFolder):
    def new_folder(self):
        return Path(tempfile.mkdtemp(dir=self.folder))

    def read(self, files, roster=None, pack=zip_of):
        folder = write_files(self.new_folder(), {"export": pack(files)} if pack else under("export/", files))
        if roster is not None:
            (folder / "roster.csv").write_bytes(roster if isinstance(roster, bytes) else roster.encode())
        return class_export.read(
            str(folder / "export"),
            str(self.new_folder()),
            None if roster is None else str(folder / "roster.csv"),
        )

    def graded(self, student):
        """The files that would be graded, or the cause why none would."""
        try:
            prepared = uploads.prepare(student.attempts[-1], str(self.new_folder() / "copy"), ["process"])
        except uploads.Unusable as error:
            return str(error)
        return files_of(prepared.folder)


class MessyExports(WithExport):
    def test_every_shape_of_every_system_gives_the_solution(self):
        solution = write_files(self.folder / "solution", SOLUTION)
        for system, build in EXPORTS.items():
            built = build(solution, self.new_folder(), 30)
            before = files_of(built.path.parent)
            export = class_export.read(str(built.path), str(self.new_folder()))
            self.assertEqual((export.system, len(export.students), export.unassigned), (system, 30, []))
            for student in export.students:
                with self.subTest(system=system, student=student.key):
                    files = self.graded(student)
                    self.assertEqual(
                        {**files, "onlinetext.html": None}, {**SOLUTION, "onlinetext.html": None}
                    )
                    self.assertRegex(student.key, r"^\w[\w-]*$")
                    self.assertEqual(student.key, student.key.lower())
            self.assertEqual(files_of(built.path.parent), before)

    def test_a_roster_adds_names_and_absent_students_and_keeps_the_keys(self):
        solution = write_files(self.folder / "solution", SOLUTION)
        for system, build in EXPORTS.items():
            built = build(solution, self.new_folder(), len(SHAPES))
            if built.roster is None:
                continue
            with self.subTest(system=system):
                bare = class_export.read(str(built.path), str(self.new_folder())).students
                full = class_export.read(str(built.path), str(self.new_folder()), str(built.roster)).students
                self.assertEqual([each.key for each in full if each.attempts], [each.key for each in bare])
                name = (
                    (lambda each: f"{each.last}, {each.first}")
                    if system == "Canvas"
                    else lambda each: each.name
                )
                self.assertEqual([each.name for each in full if not each.attempts], [name(ABSENT)])
                self.assertCountEqual([each.name for each in full if each.attempts], map(name, built.people))

    def test_keys_do_not_depend_on_the_other_students(self):
        solution = write_files(self.folder / "solution", SOLUTION)
        for system, build in EXPORTS.items():
            few, many = (
                class_export.read(str(build(solution, self.new_folder(), count).path), str(self.new_folder()))
                for count in (2, 6)
            )
            self.assertLess({each.key for each in few.students}, {each.key for each in many.students}, system)


class Names(WithExport):
    def test_names_that_differ_in_case_or_accents_stay_apart(self):
        names = ["ada", "Ada", "Adá", "a da", "a-da", "index", "CON"]
        keys = [each.key for each in self.read({f"{name}.zip": LAB for name in names}).students]
        self.assertEqual(len({key.casefold() for key in keys}), len(names))
        self.assertIn("ada", keys)
        self.assertNotIn("index", keys)

    def test_names_that_are_no_text_can_be_printed_and_stored(self):
        export = self.read({"Jos\udce9\x1b.zip": LAB, "\udcff": b""}, pack=tar_of)
        self.assertEqual(self.graded(export.students[0]), SOLUTION)
        self.assertTrue(
            f"{export.students[0].name}{export.students[0].key}{export.unassigned[0][0]}".isprintable()
        )

    def test_canvas_names(self):
        export = self.read(
            {
                "de_la_ada_LATE_12_900_lab_2_3_final.zip": LAB,
                "bob_13_901_ada_12_999_lab.zip": OTHER_LAB,
                "cy_14_text.html": b"<p>",
                "LATE_anon_aB3x9_902_lab.zip": LAB,
            }
        )
        anonymous, bob, cy, ada = export.students
        self.assertEqual(
            [each.ids for each in export.students], [{}, {"ID": "13"}, {"ID": "14"}, {"ID": "12"}]
        )
        self.assertEqual(
            [each.attempts[-1].is_marked_late for each in export.students], [True, False, False, True]
        )
        self.assertEqual([self.graded(each) for each in (anonymous, bob, ada)], [SOLUTION, OTHER, SOLUTION])
        self.assertIn("it contains text.html", self.graded(cy))

    def test_canvas_uploads_are_ordered_by_their_ids(self):
        for later in ("12_1000_lab-1.zip", "12_1000_lab.zip", "LATE_12_1000_fixed.zip"):
            (ada,) = self.read({f"ada_{later}": LAB, "ada_12_999_lab.zip": OTHER_LAB}).students
            self.assertEqual((len(ada.attempts), self.graded(ada)), (2, SOLUTION), later)
        (ada,) = self.read({"ada_12_1000_a.zip": LAB, "ada_12_999_b.zip": OTHER_LAB}).students
        self.assertIn("2 different submissions (a.zip, b.zip)", self.graded(ada))

    def test_dates_in_names_are_not_canvas_ids(self):
        export = self.read({"ada_2026_10_lab.zip": LAB, "bob_2026_10_lab.zip": LAB})
        self.assertEqual((export.system, len(export.students)), ("plain", 2))

    def test_a_time_in_a_name_is_blackboards_only_with_the_word_or_the_text_file(self):
        names = [f"lab_{name}_2026-10-05-14-30-00_a.zip" for name in ("ada", "bob")]
        self.assertEqual(len(self.read(dict.fromkeys(names, LAB)).students), 2)
        prefix = "Lab_ada_poging_2026-10-05-14-30-00"
        (ada,) = self.read({f"{prefix}_a.zip": LAB, f"{prefix}.txt": b"Naam: Ada Example (ada)"}).students
        self.assertEqual((ada.key, ada.name), ("ada", "Ada Example"))

    def test_blackboard_times_and_original_names(self):
        prefix = "Lab_a_b_attempt_2026-10-05-14-30-00"
        receipt = f"Name: Ada (Jr) (a_b)\r\n\tOriginal filename: my é.py\r\n\tFilename: {prefix}_my20e.py\r\n"
        files = {f"{prefix}.txt": receipt.encode(), f"{prefix}_my20e.py": b"", f"{prefix}_process": b""}
        (ada,) = self.read(files).students
        self.assertEqual((ada.name, ada.ids), ("Ada (Jr)", {"Username": "a_b"}))
        self.assertEqual(ada.attempts[0].submitted_at, datetime(2026, 10, 5, 14, 30))
        self.assertEqual(set(self.graded(ada)), {"my é.py", "process"})

    def test_gradescope_groups_times_and_gaps(self):
        metadata = r"""---
submission_1:
  :submitters:
  - :name: "Ada \xC9xample \U0001F600"
    :sid: '007'
    :email: ada@example.edu
  - :name: 'Bob: O''Sample, who has a
      long name'
    :sid:
    :email: bob@example.edu
  :created_at: &1 2026-10-05 14:30:00.123456000 -07:00
  :results:
    output: |
      submission_9:
        :submitters:
        - :name: Mallory
  :history:
  - :created_at: 2020-01-01 00:00:00.000000000 Z
    :submitters:
    - :name: Former Partner
submission_2:
  :submitters:
  - :name: Cy
  :created_at: *1
"""
        files = {
            "submission_metadata.yml": metadata.encode(),
            "submission_1/a.zip": LAB,
            "submission_3/a.zip": LAB,
        }
        export = self.read(files)
        ada, bob, cy = export.students
        self.assertEqual((ada.name, bob.name), ("Ada Éxample 😀", "Bob: O'Sample, who has a long name"))
        self.assertEqual(ada.ids, {"SIS User ID": "007", "Email address": "ada@example.edu"})
        time = datetime(2026, 10, 5, 14, 30, tzinfo=timezone(timedelta(hours=-7)))
        self.assertEqual([each.attempts[0].submitted_at for each in export.students], [time] * 3)
        self.assertEqual([self.graded(ada), self.graded(bob)], [SOLUTION] * 2)
        self.assertEqual(self.graded(cy), "submission_2 is missing from the export")
        self.assertEqual(export.unassigned, [("submission_3", "submission_metadata.yml does not list it")])

    def test_attempts_of_unknown_order_are_not_guessed(self):
        metadata = "".join(f"submission_{n}:\n  :submitters:\n  - :name: Ada\n" for n in (1, 2)).encode()
        files = {
            "submission_metadata.yml": metadata,
            "submission_1/a.zip": LAB,
            "submission_2/a.zip": OTHER_LAB,
        }
        self.assertIn("does not say which attempt is the last", self.graded(self.read(files).students[0]))
        (ada,) = self.read({"ada.zip": LAB, "ada (1).zip": OTHER_LAB}).students
        self.assertIn("2 different submissions", self.graded(ada))

    def test_entries_added_by_hand_are_graded_or_listed(self):
        files = {"a_1_5_x.zip": LAB, "b_2_6_x.zip": LAB, "by mail.zip": LAB, "notes.txt": b""}
        export = self.read({**files, "Cy_3_assignsubmission_file/x.zip": LAB})
        self.assertEqual([name for name, _ in export.unassigned], ["notes.txt"])
        self.assertEqual([each.ids for each in export.students], [{"ID": "1"}, {"ID": "2"}, {}, {}])
        self.assertEqual([self.graded(each) for each in export.students], [SOLUTION] * 4)
        self.assertIn("no id for this student", export.students[2].attempts[0].warnings[0])

    def test_the_runs_of_a_teachers_trial_are_no_student(self):
        files = {"ada.zip": LAB, "ben.zip": LAB, "ovid-runs/latest/verdict.txt": b"wrong"}
        for pack in (zip_of, None):
            export = self.read(files, pack=pack)
            self.assertEqual(
                ([each.key for each in export.students], export.unassigned), (["ada", "ben"], [])
            )

    def test_a_class_of_one(self):
        for pack in (zip_of, tar_of, None):
            for name in ("Ada_1_assignsubmission_file/x.zip", "class/ada/process", "ada.zip"):
                (ada,) = self.read({name: LAB}, pack=pack).students
                self.assertEqual(ada.name.lower(), "ada")


class BadExports(WithExport):
    def test_unusable_exports_are_usage_errors(self):
        for files, pack, reason in (
            ({}, zip_of, "no submissions found"),
            ({"a.pdf": b""}, None, "no submissions found"),
            (SOLUTION, zip_of, "is one submission"),
            (under("lab/", {"build": b"", "x/y": b""}), lambda files: zip_of(files)[:-30], "corrupt"),
            ({}, lambda _: b"<html>", "not a zip or tar archive"),
            ({"submission_metadata.yml": b"<html>"}, zip_of, "lists no submissions"),
        ):
            with self.subTest(reason), self.assertRaisesRegex(UsageError, reason):
                self.read(files, pack=pack)

    def test_one_students_bomb_or_damage_stops_nobody_else(self):
        files = {
            "a/big": bytes(3 << 20),
            "a/process": b"",
            **under("b/", SOLUTION),
            "c/../b/process": b"",
            "../d": b"",
        }
        for pack in (zip_of, tar_of):
            with mock.patch.object(unpacking, "BYTES_MAX", 2 << 20):
                export = self.read(files, pack=pack)
            a, b, c = map(self.graded, export.students)
            self.assertIn("more than 2 MiB", a)
            self.assertEqual(b, SOLUTION)
            self.assertIn("points outside", c)
            self.assertEqual(export.unassigned, [("../d", "it points outside the export")])
        damaged = zip_of({"a/process": b"first", "b.zip": LAB}).replace(b"PK\3\4", b"XX\3\4", 1)
        a, b = self.read({}, pack=lambda _: b"PK\3\4" + damaged).students
        self.assertIn("corrupt", self.graded(a))
        self.assertEqual(self.graded(b), SOLUTION)

    def test_links_do_not_reach_another_student(self):
        for a, b in (("a", "b"), ("A_1_assignsubmission_file", "B_2_assignsubmission_file")):
            for pack in (zip_of, tar_of, None):
                files = {f"{a}/build": b"", f"{a}/server.py": f"../{b}/server.py", f"{a}/all": ".."}
                export = self.read({**files, **under(f"{b}/", SOLUTION)}, pack=pack)
                prepared = uploads.prepare(
                    export.students[0].attempts[0], str(self.new_folder() / "c"), ["process"]
                )
                self.assertEqual(os.listdir(prepared.folder), ["build"])
                self.assertIn("server.py (a link to", str([prepared.notes, export.unassigned]))
