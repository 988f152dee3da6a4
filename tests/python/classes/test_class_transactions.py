"""A command is one transaction, and drops nothing that the teacher has typed."""

import errno
import fcntl
import io
import os
import shutil
import sys
from pathlib import Path
from unittest import mock

from class_support import write_files, zip_of
from grading_support import wait_for
from term_support import BROKEN, RULES, STRICT, WithTerm

from classes.test_class_settings import FIRST, WithSettings
from ovid_grader.commands import main
from ovid_grader.course import transaction
from ovid_grader.lab.cases import UsageError
from ovid_grader.lab.graded_lab import GradedLab


class Proof(WithSettings):
    def test_the_solution_runs_once_for_each_change_and_a_failure_changes_nothing(self):
        self.begin()
        self.assertEqual(self.proved, [["alive", "get"]])
        self.upload("s2", "03-01", "alive get")
        self.grade()
        self.assertEqual(self.proved, [])
        self.mark_test("get", BROKEN)
        for words in ([], ["--student=s1"], ["-k=get"], ["--regrade"], ["--shard=1/2"], ["--late-penalty=0"]):
            self.assertRegex(self.refused(*words), "own solution does not get full points:\n    get: 0 of 1")
            self.assertEqual((self.proved, self.ran), ([["get"]], []))
        self.mark_test("get", BROKEN, False)
        self.grade("--limit=9")
        self.assertEqual(self.proved, [["alive", "get"]])

    def test_an_edit_of_the_lab_during_the_tests_reaches_no_verdict(self):
        self.begin()
        self.upload("s2", "03-01", "alive get")
        self.before_grading = lambda: self.mark_test("get", BROKEN)
        with self.assertRaisesRegex(UsageError, "get.input has changed during this command"):
            self.grade()
        self.before_grading = lambda: None
        self.mark_test("get", BROKEN, False)
        self.grade()
        self.assertEqual((self.ran, self.scores()), ([["alive", "get"]], {**FIRST, "s2": 100}))

    def test_a_first_command_with_a_broken_lab_leaves_no_folder(self):
        self.mark_test("get", BROKEN)
        self.out = Path("term/results")
        self.assertIn("own solution", self.refused(*self.FIRST))
        self.assertFalse(Path("term").exists())

    def test_the_teacher_accepts_one_failure_and_not_the_next(self):
        self.mark_test("get", BROKEN)
        self.begin("--accept-failures")
        self.upload("s2", "03-01", "get")
        self.grade()
        self.mark_test("alive", BROKEN)
        self.assertIn("alive: 0 of 1", self.refused("--accept-changes"))


class ProofWithoutSolution(WithSettings):
    def setUp(self):
        super().setUp()
        patch = mock.patch.object(GradedLab, "reference", return_value="/missing")
        patch.start()
        self.addCleanup(patch.stop)

    def test_a_change_that_every_upload_fails_is_refused(self):
        self.upload("s2", "03-01", "alive get!")
        self.begin()
        self.assertEqual(len(self.ran), 5)
        self.assertIn("no upload that has passed alive passes it now", self.refused("--limit=9"))
        self.mark_test("get", BROKEN)
        self.assertIn("no upload that has passed get passes it now", self.refused())
        self.assertEqual(len(self.ran), 4)
        self.grade("--shard=1/1")
        self.assertIn("has passed get", self.refused("--merge", self.out))

    def test_one_upload_that_still_passes_is_proof_and_is_graded_only_once(self):
        self.upload("s2", "03-01", "alive get!")
        self.begin()
        self.mark_test("get", STRICT)
        self.grade()
        self.assertEqual((len(self.ran), self.scores()["s2"], self.scores()["s3"]), (5, 100, 50))

    def test_a_first_grading_in_which_nobody_earns_anything_is_refused(self):
        for name in ("alive", "get"):
            self.mark_test(name, BROKEN)
        self.assertIn("no upload earns any points", self.refused(*self.FIRST))
        self.grade(*self.FIRST, "--accept-failures")
        self.assertEqual(set(self.scores().values()), {0})


class Typed(WithSettings):
    def test_a_second_value_is_refused(self):
        self.begin()
        for words, cause in (
            (["--class=export", "--class=late"], "--class has two different values; unpack both"),
            (["--late-penalty=5", "--late-penalty=20"], "--late-penalty has two"),
            (["--adjust=s1=5", "--adjust=1 Student=6", "--reason=x"], "two different values for s1"),
            (["--extension=s1=2027-03-04", "--extension=s1=2027-03-05"], "two different values for s1"),
            (["--adjust=s1=5", "--reason=x", "--reason=y"], "there are 2 of --reason"),
            (["--adjust=s1=5: its own", "--reason=x"], "there are 1 of --reason"),
            (["--adjust=s1=1,000", "--reason=x", "--maximum=1000"], "ambiguous; write 1000 or 1"),
            (["--adjust=s1=5/1.000", "--reason=x"], "ambiguous"),
        ):
            self.assertIn(cause, self.refused(*words))

    def test_each_adjustment_has_its_own_reason(self):
        self.begin()
        self.grade("--adjust=s1=+5", "--reason=good design", "--adjust=s2=-20", "--reason=copied code")
        self.assertIn("added 5 of 100 points: good design", self.page("s1"))
        self.assertIn("deducted 20 of 100 points: copied code", self.page("s2"))
        self.assertNotIn("copied", self.page("s1"))

    def test_an_adjustment_of_one_partner_names_the_other(self):
        self.begin()
        said = self.grade("--adjust=s5=+10", "--reason=appeal")
        self.assertIn("s6: s5, s6 share an upload, but have different adjustments", said)
        self.assertNotIn("different adjustments", self.grade("--adjust=s6=+10", "--reason=the same appeal"))

    def test_an_extension_never_brings_a_deadline_forward(self):
        self.begin("--extension=s5=2027-03-02")
        self.assertIn("before the class's deadline", self.refused("--extension=s3=2026-03-04"))
        Path("late.csv").write_text("s3,2026-03-04\n")
        said = self.grade("--extension-file=late.csv", "--deadline=2027-03-05")
        self.assertEqual(self.scores(), {**FIRST, "s1": 100, "s5": 100, "s6": 100})
        self.assertRegex(said, "s3: the extension to 2026-03-04 23:59 has no effect(?s:.*)s5: the extension")

    def test_settings_in_another_encoding_are_refused(self):
        self.begin("--adjust=s1=50", "--reason=Geprüft")
        self.settings.write_bytes(self.settings.read_text().encode("cp1252"))
        self.assertRegex(self.refused(), r"settings.txt:\d+: --adjust contains .*\(ü in Windows-1252\)")

    def test_a_moved_folder_names_the_path_that_is_missing(self):
        self.begin()
        self.out = Path(shutil.move(self.out, shutil.copytree(self.tests, "old")))
        self.assertRegex(self.refused(), r"settings.txt:4: --class ../export: /.*/old/export does not exist")


class Edits(WithSettings):
    def replace(self, name, old, new):
        path = self.out / name
        self.assertIn(old, path.read_text())
        path.write_text(path.read_text().replace(old, new))

    def test_an_edit_of_a_result_stops_the_command_until_the_file_is_out_of_the_way(self):
        self.begin()
        for name, old, new, line in (
            ("gradebook.csv", '"s2","50"', '"s2","55"', "s2: it has 55 instead of 50"),
            ("gradebook.csv", '"s2","50"', '"s2","50","see me"', ""),
            ("details.csv", "graded", "excused", ""),
            ("feedback/s1.html", "</h1>", "</h1>Well done", ""),
            ("index.html", "</h1>", "</h1>Import on Monday", ""),
        ):
            self.replace(name, old, new)
            self.assertRegex(self.refused("--late-penalty=0"), f"{name} has been edited.*\n *{line}")
            (self.out / name).unlink()
            self.grade()
        self.assertEqual(self.scores(), FIRST)

    def test_an_edit_during_the_tests_is_kept_too(self):
        self.begin()
        self.upload("s1", "03-03", "get")
        self.before_grading = lambda: self.replace("gradebook.csv", '"s2","50"', '"s2","55"')
        with self.assertRaisesRegex(UsageError, "s2: it has 55"):
            self.grade()
        (self.out / "gradebook.csv").rename("mine.csv")
        self.grade()
        self.assertEqual((self.ran, self.scores()["s1"]), ([], 40))

    def test_saving_a_result_in_another_way_is_no_edit(self):
        self.begin("--adjust=s1=72.5", "--reason=x")
        path = self.out / "gradebook.csv"
        path.write_text(path.read_text().replace('"', "").replace(",", ";").replace("72.5", "72,5"), "utf-16")
        self.grade()
        self.assertEqual(self.scores()["s1"], 72.5)

    def test_a_clone_with_other_line_ends_is_the_same_class(self):
        self.begin()
        for path in (*self.out.rglob("*"), *self.tests.iterdir()):
            if path.is_file():
                path.write_bytes(path.read_bytes().replace(b"\n", b"\r\n"))
        self.grade()
        self.assertEqual((self.ran, self.proved, self.scores()), ([], [], FIRST))

    def test_a_linked_file_stays_a_link_and_keeps_its_mode(self):
        self.begin()
        for name in ("settings.txt", "ledger.jsonl", "gradebook.csv"):
            (self.out / name).rename(name)
            (self.out / name).symlink_to(f"../{name}")
        Path("settings.txt").chmod(0o600)
        self.grade("--late-penalty=20")
        self.assertIn("--late-penalty 20", Path("settings.txt").read_text())
        self.assertIn('"score": 60', Path("ledger.jsonl").read_text())
        self.assertEqual((self.scores(".")["s5"], Path("settings.txt").stat().st_mode & 0o777), (60, 0o600))


class Sharing(WithSettings):
    def modes(self):
        return {path.stat().st_mode & 0o777 for path in (self.out, *self.out.rglob("*"))}

    def test_the_files_keep_to_the_umask(self):
        self.addCleanup(os.umask, os.umask(0o077))
        self.begin()
        self.assertEqual(self.modes(), {0o700, 0o600})
        os.umask(0o007)
        self.out = Path("shared")
        self.out.mkdir()
        self.begin()
        self.grade("--regrade", "--student=s1")
        self.assertEqual(self.modes(), {0o770, 0o660})

    def test_a_folder_that_another_user_has_closed_is_refused_with_the_remedy(self):
        self.begin()
        with mock.patch.object(os, "access", lambda path, _: not path.endswith("records")):
            self.assertRegex(self.refused(), "may not write to results/records.*chmod -R g\\+rwX results")

    def test_a_second_command_waits_and_then_reads_the_settings(self):
        self.begin()
        with open(self.out / ".lock") as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            before, status = self.files(), self.start("--adjust=s2=+5", "--reason=x")
            inode = f":{os.fstat(file.fileno()).st_ino} "
            locks = Path("/proc/locks")
            self.assertTrue(wait_for(lambda: any("->" in it and inode in it for it in locks.open())))
            self.assertEqual(self.files(), before)
            self.settings.write_text(self.settings.read_text().replace("penalty 10", "penalty 0"))
        self.assertEqual((status(), self.scores()["s1"], self.scores()["s2"]), (0, 100, 55))


class FullDisks(WithSettings):
    def test_a_command_that_cannot_write_a_file_changes_none(self):
        self.begin()
        new_file, room = transaction.new_file, [0]

        def limited(*arguments):
            room[0] -= 1
            if room[0] < 0:
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
            return new_file(*arguments)

        with mock.patch.object(transaction, "new_file", limited):
            for files in range(8):
                room[0] = files
                self.assertIn("No space left", self.refused("--adjust=s2=+5", "--reason=x"))
            room[0] = 8
            self.grade("--adjust=s2=+5", "--reason=x")

    def test_an_output_on_a_full_disk_gets_one_line(self):
        self.begin()
        before, words = self.files(), ["grading.py", "--out=results", "--adjust=s2=+5", "--reason=x"]
        with (
            open("/dev/full", "w") as full,
            mock.patch.multiple(sys, argv=words, stdout=full, stderr=(said := io.StringIO())),
            mock.patch.dict(os.environ),
        ):
            self.assertEqual(main.main(), 2)
        self.assertRegex(said.getvalue(), "cannot write to the standard output: No space left on device\n$")
        self.assertEqual(self.files(), before)


class Identities(WithTerm):
    def test_a_student_whose_name_changes_keeps_the_records_the_override_and_the_history(self):
        def export(surname):
            shutil.rmtree("export", ignore_errors=True)
            write_files("export", {f"{surname}s_101_9_lab.zip": zip_of({"process": b"#!/bin/sh\n# alive\n"})})
            header = "Student,ID,SIS User ID,SIS Login ID,Section,Lab (7)\nPoints Possible,,,,,100"
            Path("roster.csv").write_text(f'{header}\n"{surname}, S",101,,s1,1,\n')

        export("old")
        self.override("olds-101", "alive get")
        self.grade(*self.FIRST)
        entries = self.entries()
        export("new")
        self.grade()
        self.assertEqual((self.ran, self.entries()), ([], entries))
        self.assertIn('"new, S",101,,s1,1,100', (self.out / "gradebook.csv").read_text())

    def test_the_details_tell_namesakes_apart(self):
        header = "Last Name,First Name,Username,Student ID,Lab [Total Pts: 100 Score] |1"
        Path("roster.csv").write_text(f"{header}\nDoe,Jo,s1,11,\nDoe,Jo,s2,12,\n")
        self.upload("s1", "03-01", "alive")
        self.grade(*self.FIRST, *RULES)
        self.assertRegex((self.out / "details.csv").read_text(), "Jo Doe,,11,s1,.*\nJo Doe,,12,s2,")


class Pages(WithSettings):
    def test_the_pages_use_the_gradebooks_unit_and_show_the_steps_to_the_score(self):
        self.begin("--adjust=s2=70", "--adjust=s1=+15", "--reason=appeal")
        overview = (self.out / "index.html").read_text()
        self.assertRegex(overview, 's2.html">2 Student</a></td><td [^>]*>70<')
        self.assertIn("lowest 50, highest 105 points", overview)
        self.assertRegex(
            self.page("s2"), "70 of 100 points.*gave 1 of their 2 points, which is 50 of 100.*set"
        )
        self.assertRegex(self.page("s1"), "105 of 100 .*100 of 100.*1 day late.*leaves 90 points.*added 15")

    def test_the_history_has_the_adjustments_of_students_without_a_score(self):
        Path("export/Lab_s2_attempt_2027-03-02-09-00-00_lab.zip").write_text("damaged")
        self.grade(*self.FIRST, status=1)
        self.grade("--adjust=s2=40", "--reason=shown in person", "--adjust=s6=+5", "--reason=effort")
        overview = (self.out / "index.html").read_text()
        for key, text in (
            ("s2", "from unusable to 40 points.*in person"),
            ("s6", "still no submission.*effort"),
        ):
            self.assertRegex(self.page(key), f"History.*{text}")
            self.assertRegex(overview, f"Changed scores.*{text}.*<h2>Commands")
