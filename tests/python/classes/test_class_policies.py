"""Late work, several attempts, commits and manual marks, with scores that were worked out by hand."""

import os
import subprocess
import unittest
from datetime import timedelta
from pathlib import Path

from class_support import workbook, write_files
from term_support import RULES, WithTerm

from classes.test_class_settings import FIRST, WithSettings
from ovid_grader.course.late_policy import Policy, parse_duration, parse_penalty


class Prices(unittest.TestCase):
    def test_what_an_upload_with_80_of_100_points_earns(self):
        for penalty, more, late_days, expected in (
            ("10", {}, 0, {0: 80, 1 / 3600: 72, 24: 72, 24.01: 64, 240: 0}),
            ("10%/day", {"grace": "15min"}, 0, {0.25: 80, 0.26: 72, 24.25: 72}),
            ("2 per hour", {"penalty_max": 50}, 0, {0.5: 78.4, 3: 75.2, 25: 40, 999: 40}),
            ("5/6h", {"limit": "1day"}, 0, {6: 76, 7: 72, 24: 64, 24.1: 0}),
            ("10+15+25", {}, 0, {24: 72, 48: 60, 72: 40, 96: 20}),
            ("30 of maximum", {}, 0, {24: 50, 48: 20, 72: 0}),
            ("10", {"limit": "3d"}, 2, {48: 80, 49: 72, 73: 0}),
        ):
            times = {name: parse_duration(it) if isinstance(it, str) else it for name, it in more.items()}
            policy = Policy(penalty=parse_penalty(penalty), **times)
            self.assertEqual(parse_penalty(str(policy.penalty)), policy.penalty)
            found = {it: policy.lateness(timedelta(hours=it), late_days).applied(80, 100) for it in expected}
            self.assertEqual(found, expected, penalty)


class LateWork(WithSettings):
    def test_a_list_of_steps_and_a_limit_in_hours(self):
        self.grade(*self.FIRST, *RULES[:2], "--late-penalty=10+30")
        self.assertEqual([self.scores()[key] for key in ("s1", "s5")], [90, 60])
        self.grade("--late-penalty=1/hour", "--late-limit=16h")
        self.assertEqual([self.scores()[key] for key in ("s1", "s5")], [84, 0])

    def test_the_policy_is_a_setting_like_any_other(self):
        self.grade(
            *self.FIRST, *RULES[:2], "--late-penalty=1% per hour", "--grace=2h", "--late-penalty-max=30"
        )
        self.assertEqual([self.scores()[key] for key in ("s1", "s5")], [86, 70])
        self.assertIn("--late-penalty 1/hour", self.lines())
        self.assertRegex(self.page("s1"), "14 hours late.*penalty of 14 % leaves 86 points")
        self.grade("--late-limit=1", "--grace=0")
        self.assertEqual([self.scores()[key] for key in ("s1", "s5")], [84, 0])
        self.assertIn("--late-days-max needs --late-days", self.refused("--late-days-max=1"))
        self.grade("--unset=deadline")
        self.assertNotRegex(self.settings.read_text(), "--(late|grace)")

    def test_the_best_attempt_counts_after_its_penalty(self):
        self.upload("s1", "03-04", "alive")
        self.upload("s2", "03-07", "alive get")
        self.upload("s3", "03-03", "alive get")
        self.upload("s4", "03-02", "alive get")
        self.begin()
        self.assertEqual(self.scores(), {**FIRST, "s1": 35, "s2": 40, "s3": 80, "s4": 90})
        last = self.scores()
        said = self.grade("--attempt=best")
        self.assertEqual((len(self.ran), self.scores()), (3, {**FIRST, "s4": 90}))
        self.assertIn("s1: from 35 to 90 points: attempt 2027-03-02-09-00-00 counts", said)
        self.assertNotIn("changed", self.grade())
        self.grade("--attempt=last")
        self.assertEqual((self.ran, self.scores()), ([], last))
        for index in (1, 2):
            words = ("--groups=groups.csv", "--attempt=best", f"--shard={index}/2")
            self.grade(*self.FIRST, *RULES, *words, out=f"shard-{index}")
        self.grade("--merge", "shard-1", "--merge", "shard-2", out="merged")
        self.assertEqual(self.scores("merged"), {**FIRST, "s4": 90})

    def test_a_later_deadline_keeps_a_punctual_upload_until_the_student_replaces_it(self):
        self.upload("s3", "03-12", "alive")
        self.begin()
        for _ in range(2):
            self.grade("--deadline=2027-03-12")
            self.assertEqual(self.scores()["s3"], 100)
        self.upload("s3", "03-13", "get")
        self.grade()
        self.assertEqual(self.scores()["s3"], 45)

    def test_late_days_are_spent_across_a_term(self):
        def scores(number, *words):
            self.grade(*words, out=f"lab{number}")
            return [self.scores(f"lab{number}")[key] for key in ("s1", "s5")]

        rules = (*self.FIRST, *RULES, "--late-days=3")
        self.assertEqual(scores(1, *rules), [100, 100])
        self.assertEqual(scores(2, *rules, "--previous=lab1"), [100, 90])
        self.assertEqual(scores(3, *rules, "--previous=lab2"), [100, 80])
        self.assertIn("cost you 2 late days, and you have 1 left", Path("lab1/feedback/s5.html").read_text())
        self.assertEqual(scores(1, "--late-days-max=1"), [100, 90])
        self.assertEqual(scores(2), [100, 100])
        self.out = Path("lab1")
        self.assertIn("form a circle", self.refused("--previous=lab3"))
        self.assertIn("not the --out folder", self.refused("--previous=export"))

    def test_an_upload_that_earns_nothing_costs_no_late_day(self):
        self.grade(*self.FIRST, *RULES[:2], "--late-penalty=100", "--late-days=1")
        days = {entry["student"]: entry["standing"]["late_days"] for entry in self.entries()}
        self.assertEqual((days["s1"], days["s5"], self.scores()["s5"]), (1, 0, 0))


class Commits(WithTerm):
    def commit(self, key, time, program, **files):
        folder = write_files(f"export/lab-{key}", {"process": f"#!/bin/sh\n# {program}\n".encode(), **files})
        variables = {**os.environ, "GIT_COMMITTER_DATE": f"2027-{time}", "GIT_CONFIG_GLOBAL": os.devnull}
        for words in ("init -q", "add -A", "-c user.name=x -c user.email=x@example.org commit -qm x"):
            subprocess.run(
                ["git", *words.split()], cwd=folder, env=variables, check=True, capture_output=True
            )

    def setUp(self):
        super().setUp()
        self.commit("s1", "03-01T17:00:59", "alive")
        self.commit("s1", "03-01T17:01:00", "alive get")
        self.commit("s2", "02-20T09:00:00", "alive get", **{".gitattributes": b"process export-ignore\n"})
        self.commit("s2", "03-03T09:00:00", "alive get and a note")

    def test_the_last_commit_before_the_deadline_counts_and_a_later_one_if_it_is_worth_its_penalty(self):
        self.commit("s3", "03-02T09:00:00", "alive get")
        self.grade(*self.FIRST)
        self.assertEqual(self.scores(), {"s1": 100, "s2": 100, "s3": 100})
        self.assertIn("commit dates, which students can set", self.grade(*RULES[:2]))
        self.assertEqual(self.scores(), {"s1": 50, "s2": 100, "s3": 0})
        self.assertRegex(self.page("lab-s1"), "Upload: commit [0-9a-f]{10}, submitted 2027-03-01 17:00")
        self.grade(*RULES[2:])
        self.assertEqual((self.ran, self.scores()), ([], {"s1": 90, "s2": 100, "s3": 90}))

    def test_a_backdated_commit_after_a_late_one_needs_attention(self):
        self.commit("s2", "03-01T09:00:00", "get")
        self.assertRegex(self.grade(*self.FIRST, *RULES[:2]), "s2: commit .* follows a commit of 2027-03-03")

    def test_a_repository_runs_no_program_and_reads_no_other_repository(self):
        with open("export/lab-s1/.git/config", "a") as file:
            file.write(
                f'[filter "x"]\nsmudge = touch {self.folder}/ran\n[tar "tar"]\ncommand = touch {self.folder}/ran\n'
            )
        Path("export/lab-s1/.git/info/attributes").write_text("* filter=x\n")
        Path("export/lab-s3").mkdir()
        Path("export/lab-s3/.git").symlink_to("../lab-s2/.git")
        subprocess.run(
            ["git", "clone", "-q", "--depth=1", f"file://{self.folder}/export/lab-s2", "export/lab-s4"],
            check=True,
        )
        said = self.grade(*self.FIRST, *RULES[:2], status=1)
        self.assertRegex(
            said, "s3: unusable: .*refers to files elsewhere(?s:.*)s4: unusable: .*git fetch --unshallow"
        )
        self.assertEqual((self.scores(), Path("ran").exists()), ({"s1": 50, "s2": 100}, False))


class Marks(WithSettings):
    ROWS = (
        "username,team,item,points,comment\n"
        's1,,Design,15/20,"Clear, <b>but</b> long"\ns1,,Style,-5,Tabs\ns2,,design,20,\n'
        ",A,Design,10,\n,B,Design,20,Well argued\ns6,B,Design,5,Absent\n"
    )
    # The tests are worth 80 of the 100 points, and the late penalty applies to the sum.
    SCORES = {"s1": 81, "s2": 60, "s3": 90, "s4": 50, "s5": 80, "s6": 68}  # noqa: RUF012

    def marked(self, table, status=0):
        Path("marks.csv").write_bytes(table if isinstance(table, bytes) else table.encode())
        return self.grade(*self.FIRST, *RULES, "--groups=groups.csv", "--marks=marks.csv", status=status)

    def test_a_row_for_each_mark(self):
        self.assertIn("80 points for the tests and 20 for the marks", self.marked(self.ROWS))
        self.assertEqual(self.scores(), self.SCORES)
        self.assertRegex(
            self.page("s1"), "80 of 80.*makes 90 points.*15 of 20.*Clear, &lt;b&gt;but.*-5.*Tabs"
        )
        self.assertNotIn("Absent", self.page("s5"))
        said = self.marked(self.ROWS.replace("design,20", "design,18"))
        self.assertIn("s2: from 60 to 58 points: the teacher has given marks: design 18 of 20", said)
        self.grade("--adjust=s2=+5", "--adjust=s3=77", "--reason=x")
        self.assertEqual(self.scores(), {**self.SCORES, "s2": 63, "s3": 77})

    def test_a_column_for_each_item(self):
        rows = [["Name", "Design (20)", "Comment", "Style", "Total"], ["1 Student", 15, "Long", -5, "=B2+D2"]]
        rows += [["s2", 20], ["A", 10], ["B", 20], ["s6", 5], ["Average", 14]]
        self.marked(workbook(rows))
        self.assertEqual(self.scores(), self.SCORES)
        self.assertRegex(self.page("s1"), "15 of 20.*Long")

    def test_without_a_roster_the_marks_add_to_the_maximum(self):
        Path("marks.csv").write_text("username;Design / 3\n" + "".join(f"s{it};1,5\n" for it in range(1, 6)))
        self.grade(*self.FIRST[:6], "--marks=marks.csv")
        self.assertEqual(self.scores()["s2"], 2.5)
        self.assertIn("2.5 of 5 points", self.page("s2"))

    def test_a_missing_mark_is_no_zero(self):
        said = self.marked(self.ROWS.replace("s2,,design,20", "s2,,design,"), status=1)
        self.assertIn("s2: unmarked: --marks has no points for Design", said)
        self.assertNotIn("s2", self.scores())

    def test_mistakes(self):
        self.begin()
        for row, cause in (
            ("s,,Design,1", "marks.csv:8: no student or team"),
            ("s1,,Design,1", "marks.csv:8: marks.csv:2 has a mark of s1"),
            ("s3,,Design,good", "expected points such as"),
            ("s3,,Design,5/10", "maximum 20"),
            ("s3,,Design,85", "out of 20 points"),
            ("s3,,Report,5/80", "leaves the tests nothing"),
            ("s3,,Section,2", "Section has no maximum"),
            ("s3,,,5", "needs an item"),
        ):
            Path("marks.csv").write_text(f"{self.ROWS}{row}\n")
            self.assertIn(cause, self.refused("--marks=marks.csv"))
