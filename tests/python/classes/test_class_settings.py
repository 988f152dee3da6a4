"""A class keeps its settings in its results folder."""

import os
import shutil
from pathlib import Path
from unittest import mock

from class_support import write_files, zip_of
from grading_support import write_tests
from term_support import RULES, WithTerm

FIRST = {"s1": 90, "s2": 50, "s3": 100, "s4": 50, "s5": 80, "s6": 80}


class WithSettings(WithTerm):
    def setUp(self):
        super().setUp()
        self.usual_uploads()
        self.settings = self.out / "settings.txt"

    def begin(self, *more):
        return self.grade(*self.FIRST, *RULES, "--groups", "groups.csv", *more)

    def lines(self):
        return [line for line in self.settings.read_text().splitlines() if not line.startswith("#")]


class Remembering(WithSettings):
    def test_later_commands_need_only_the_folder_and_what_is_new(self):
        self.assertIn("later commands need only --out results", self.begin("--seed", 7))
        self.assertEqual(self.scores(), FIRST)
        before = self.files()
        for words in ([], self.FIRST, [*self.FIRST, *RULES, "--groups", "groups.csv", "--seed=7"]):
            self.assertNotIn("changed", self.grade(*words))
            self.assertEqual((self.files(), self.ran), (before, []))
        self.assertIn("- --late-penalty 10\n    + --late-penalty 20", self.grade("--late-penalty", "20%"))
        self.assertEqual(self.scores(), {**FIRST, "s1": 80, "s5": 60, "s6": 60})

    def test_the_course_can_move_and_a_command_can_run_anywhere(self):
        self.begin("--show", "groups.csv")
        os.chdir("export")
        self.grade(out="../results")
        self.assertEqual(self.ran, [])
        os.chdir(self.folder)
        Path("term").mkdir()
        for name in ("export", "results", "tests", "roster.csv", "groups.csv"):
            shutil.move(name, "term")
        self.grade(out="term/results")
        self.assertEqual(self.scores("term/results"), FIRST)

    def test_a_labs_folder_is_not_mistaken_for_an_included_lab(self):
        Path("raft").mkdir()
        Path("raft/lab.json").write_text("{")
        self.out.mkdir()
        self.settings.write_text("--lab ../raft\n--class ../export\n")
        self.assertIn("raft/lab.json", self.refused())

    def test_the_deadline_stays_in_the_zone_of_its_first_command(self):
        self.upload("s2", "03-02", "alive")
        with mock.patch.dict(os.environ, TZ="EST5"):
            self.grade(*self.FIRST, "--deadline", "2027-03-02T12:00Z", "--late-penalty", 10, "--dry-run")
            self.grade(
                *self.FIRST, "--deadline", "2027-03-02T03:00", "--extension=s2=2027-03-02T12:00Z", *RULES[2:]
            )
        self.assertEqual(self.scores()["s2"], 45)
        with mock.patch.dict(os.environ, TZ="UTC"):
            self.assertIn("are in EST5, and not in TZ=UTC", self.grade())
        self.assertEqual(self.scores()["s2"], 45)
        self.assertIn("no such zone", self.refused("--time-zone", "Amerika/New_York"))
        self.grade("--time-zone", "UTC")
        self.assertEqual(self.scores()["s2"], 50)

    def test_settings_can_be_removed(self):
        self.begin("--extension", "s1=2027-03-04", "--extension", "5 Student=2027-03-04", "--real-time")
        self.grade("--extension", "s1=2027-03-05", "--virtual-time")
        self.assertEqual(
            [line for line in self.lines() if "extension" in line or "-time" in line.replace("--time", "")],
            ["--extension s1=2027-03-05", "--extension s5=2027-03-04", "--virtual-time"],
        )
        self.grade("--unset", "extension=s5")
        self.assertEqual(self.scores(), {**FIRST, "s1": 100})
        for name, cause in (
            ("extension=s2", "no --extension for s2"),
            ("lab", "optional"),
            ("k=x", "no such"),
        ):
            self.assertIn(cause, self.refused("--unset", name))
        self.grade("--unset", "deadline")
        self.assertEqual(self.scores(), {**FIRST, "s1": 100, "s5": 100, "s6": 100})
        self.assertNotRegex(self.settings.read_text(), "--(extension|late|time-zone|deadline)")

    def test_a_mistake_records_nothing(self):
        self.begin()
        for words in (["--deadline=soon"], ["--class=gone"], ["-k=none"], ["--column=Essay"], ["--lab=raft"]):
            self.refused("--late-penalty=50", *words)

    def test_the_extension_of_a_student_who_has_left_goes_to_nobody_else(self):
        self.grade(*self.FIRST[:6], *RULES, "--extension", "s1=2027-03-09")
        next(Path("export").glob("Lab_s1_*")).unlink()
        self.upload("s10", "03-02", "alive get")
        self.assertIn("s1: from 2 points to not in the export", said := self.grade(status=1))
        self.assertRegex(said, r"needs attention:\n.*txt:\d+: --extension s1: belongs to no student")
        self.assertEqual(self.scores()["s10"], 1.8)
        self.grade("--unset", "extension=s1")

    def test_a_setting_stays_with_a_student_whose_name_changes(self):
        shutil.rmtree("export")
        write_files("export", {"oldname_11_901_lab.zip": zip_of({"process": b"#!/bin/sh\n# alive\n"})})
        self.grade(*self.FIRST[:6], "--adjust=oldname=0", "--reason=copied")
        Path("export/oldname_11_901_lab.zip").rename("export/newname_11_901_lab.zip")
        self.assertNotIn("changed scores", self.grade())
        self.assertIn(",11,,,,0\n", (self.out / "gradebook.csv").read_text())


class Editing(WithSettings):
    def test_an_edit_counts_and_later_commands_keep_the_teachers_lines(self):
        self.begin()
        text = self.settings.read_text().replace(
            "--late-penalty 10", "--late-penalty=20%  # as Jo's syllabus says"
        )
        text += '\n# Ill.\n  --extension "1 Student=2027-03-04"\n'
        for encoding in ("utf-8-sig", "utf-16"):
            self.settings.write_bytes(text.replace("\n", "\r\n").encode(encoding))
            self.grade()
            self.assertEqual(self.scores(), {**FIRST, "s1": 100, "s5": 60, "s6": 60})
        self.grade("--late-penalty", 5)
        self.assertEqual(self.settings.read_text(), text.replace("=20%", " 5"))

    def test_a_wrong_line_is_named(self):
        self.begin()
        text = self.settings.read_text()
        for line, cause in (
            ("--column Lab 1", "in quotes"),
            ("--late-penalty 20", "contradicts or repeats results/settings.txt:"),
            ("--maximum many", "expected a number"),
            ("--pace fast", "expected one of"),
            ("--power-loss yes", "takes no value"),
            ("--seed", "needs a value"),
            ("--future", "no option of this version"),
            ("--student s1", "give it on the command line"),
            ("\u2013seed 1", "en dash"),
            ("--sheet \u201cGrades\u201d", "quotation mark"),
            ("--extension s1", "expected NAME=TIME"),
            ("--adjust s1=90", "give the reason"),
        ):
            with self.subTest(line):
                self.settings.write_text(f"{text}{line}\n")
                self.assertRegex(self.refused(), f"settings.txt:{len(text.splitlines()) + 1}: .*{cause}")

    def test_a_folder_that_has_lost_its_settings_asks_for_them(self):
        self.begin("--limit=9")
        self.settings.unlink()
        self.assertIn("has no class yet", self.refused())
        said = self.refused(*self.FIRST)
        self.assertRegex(said, "(?s)late penalties.*from --limit 9.*s6 would go from 0 to no submission")
        self.begin("--limit=9")
        self.assertEqual(self.ran, [])


class Selection(WithSettings):
    def test_k_adds_tests_to_the_class_and_never_takes_any_away(self):
        write_tests(self.tests, ["fifo"])
        self.assertIn("only 1 of the lab's 3 tests count", self.begin("-k", "alive"))
        self.assertIn("would add the test get", self.refused("-k", "get", "--student", "s1"))
        self.grade("-k", "get")
        self.assertEqual((self.ran, self.scores()), ([["get"]] * 5, FIRST))
        self.assertIn("1 of the class's 2 tests again", self.grade("-k", "al*"))
        self.assertEqual((self.ran, self.scores()), ([["alive"]] * 5, FIRST))
        self.assertEqual([line for line in self.lines() if line.startswith("-k")], ["-k alive", "-k get"])
        self.grade("--unset", "k")
        self.assertEqual((self.ran, self.scores()["s3"]), ([["fifo"]] * 5, 66.67))
        self.grade("-k", "get")
        self.assertEqual(self.scores()["s3"], 66.67)

    def test_the_options_of_one_regrade_stay_with_it(self):
        self.begin()
        shutil.copytree(self.out, "shard")
        self.assertIn("apply only to this regrade", self.grade("--student", "s3", "--limit", 9))
        self.assertNotIn("--limit", self.settings.read_text())
        self.assertIn(
            "1 of 6 students keep their verdicts from a run with the options --limit 9", self.grade()
        )
        self.assertEqual((self.ran, self.scores()), ([], {**FIRST, "s3": 0}))
        self.grade("--merge", "shard")
        self.assertEqual(self.scores()["s3"], 0)
        self.grade("--regrade")
        self.assertEqual((len(self.ran), self.scores()), (1, FIRST))


class Shards(WithSettings):
    def test_shards_and_their_merge_use_the_settings(self):
        self.begin("--shard=1/2")
        self.grade("--shard=2/2")
        self.grade("--merge", self.out)
        self.assertEqual(self.scores(), FIRST)
        self.grade("--merge", self.out, out="deeper/merged")
        self.assertEqual(self.scores("deeper/merged"), FIRST)
        self.grade(out="deeper/merged")
        self.assertEqual(self.ran, [])

    def test_a_merge_does_not_choose_between_the_rules_of_its_shards(self):
        self.grade(*self.FIRST, *RULES, "--shard=1/2", out="first")
        self.grade(*self.FIRST, *RULES[:3], 20, "--shard=2/2", out="second")
        self.assertIn("give the right --late-penalty", self.refused("--merge", "first", "second"))
        self.grade("--merge", "first", "second", "--late-penalty=10")
        self.assertEqual(self.scores()["s1"], 90)
