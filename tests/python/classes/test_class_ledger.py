"""No score changes unnoticed, and none that the teacher has not asked to change."""

import functools
import html
import json
import shutil
from pathlib import Path
from unittest import mock

from class_support import write_files, zip_of
from term_support import RULES, STRICT, WithTerm

from classes.test_class_settings import FIRST, WithSettings
from ovid_grader.commands.class_machine import Machine
from ovid_grader.intake import uploads

CHECK = Machine.check


class Regrades(WithSettings):
    def test_a_regrade_of_one_student_or_test_changes_nothing_else(self):
        said = self.begin()
        self.assertRegex(said, "s1: from no score to 90 points: a late penalty of 10 %")
        self.assertRegex(said, "(?s)needs attention:.*s4: .*different uploads")
        self.grade(*self.FIRST, "--student", "s1")
        self.assertEqual((self.ran, self.scores()), ([["alive", "get"]], FIRST))
        self.grade(*self.FIRST, *RULES, "--student", "s4", "-k", "alive")
        self.assertEqual((self.ran, self.scores()), ([["alive"]], FIRST))

    def test_what_waits_for_other_students_is_named_and_left_for_the_next_command(self):
        self.begin()
        page = self.page("s2")
        self.upload("s2", "03-02", "alive get")
        self.settings.write_text(self.settings.read_text().replace("penalty 10", "penalty 20"))
        said = self.grade("--student", "s1", status=1)
        self.assertEqual((self.scores(), self.page("s2")), ({**FIRST, "s1": 80}, page))
        self.assertRegex(said, "s5: the score is outdated.*from 80 to 60 points: a late penalty of 40 %")
        self.grade("-k", "get", status=1)
        self.assertEqual(self.scores(), {**FIRST, "s1": 80})
        self.assertIn(
            "s2: from 50 to 80 points: a new upload; a late penalty of 20 % instead of 0 %", self.grade()
        )

    def test_a_regrade_refuses_what_would_change_the_whole_class(self):
        self.begin()
        roster = Path("roster.csv").read_text()
        Path("other.csv").write_text(roster.replace("Pts: 100", "Pts: 20"))
        Path("fewer.csv").write_text(roster.replace("Student,6,s6,\n", ""))
        for scope in (["--student", "s1"], ["-k", "get"]):
            for words, cause in (
                (["--show-hidden"], "--show-hidden is a setting of the whole class"),
                (["--late-penalty=0"], "--late-penalty is"),
                (["--unset=deadline"], "--deadline is"),
                (["--roster=other.csv"], "maximum is no longer 100"),
                (["--roster=fewer.csv", "--unset=groups"], "s6 is not in this export"),
            ):
                self.assertIn(cause, self.refused(*scope, *words))

    def test_partners_with_different_scores_for_one_upload_are_named(self):
        self.begin("--extension=s6=2027-03-02")
        self.override("s5", "alive")
        said = self.grade("--extension=s5=2027-03-04")
        for name in ("extensions", "overrides"):
            self.assertIn(f"s6: s5, s6 share an upload, but have different {name}", said)

    def test_an_extension_covers_the_group(self):
        self.begin()
        said = self.grade("--extension", "s5=2027-03-04", "--student", "s5")
        self.assertEqual(self.scores(), {**FIRST, "s5": 100, "s6": 100})
        self.assertIn(
            "s6: from 80 to 100 points: a late penalty of 0 % instead of 20 % (due 2027-03-04 23:59)", said
        )

    def test_a_newer_upload_does_not_make_an_override_late(self):
        self.begin()
        self.override("s2", "get")
        self.assertIn("s2: still 50 points: the teacher's copy replaces the upload", self.grade())
        self.upload("s2", "03-05", "alive get")
        for _ in range(2):
            self.assertIn("s2: overrides/s2 is older than the upload", self.grade())
            self.assertEqual(self.scores(), FIRST)
            (self.out / "overrides/s2/.DS_Store").write_text("")
        shutil.rmtree(self.out / "overrides/s2")
        self.assertIn("s2: from 50 to 60 points: the upload counts again", self.grade())
        self.override("s2", "get")
        self.assertNotIn("is older", self.grade())
        self.assertEqual(self.scores()["s2"], 30)

    def test_a_dry_run_shows_the_entries_and_writes_nothing(self):
        self.begin()
        before = self.files()
        self.upload("s2", "03-02", "alive get")
        said = self.grade("--dry-run", "--extension", "s1=2027-03-04")
        self.assertRegex(
            said, "would change:\n    s1: from 90 to 100 .*\n    s2: not known yet, because 2 tests"
        )
        self.assertEqual((self.ran, self.files()), ([], before))
        self.assertIn("s2: from 50 to 90 points", self.grade("--dry-run", "--student", "s2"))
        self.assertEqual(self.files(), before)

    def test_the_pages_show_the_history_but_no_hidden_test(self):
        (self.tests / "points.json").write_text('{"visibility": {"get": "hidden"}}')
        self.begin("--seed", 7654321)
        self.assertNotIn("History", self.page("s3"))
        self.grade("--limit", 9)
        page, overview = self.page("s3"), (self.out / "index.html").read_text()
        self.assertRegex(page, "(?s)0 of 100 points.*History.*from 100 to 0 points.*alive: correct → wrong")
        self.assertNotRegex(page, "get:|7654321")
        self.assertRegex(overview, "(?s)from 100 to 0 points.*get: correct → wrong.*is now .*--limit 9")

    def test_a_ledger_that_cannot_be_read_is_refused(self):
        self.begin()
        path = self.out / "ledger.jsonl"
        text = path.read_text()
        for line, cause in (
            ("{", "ledger.jsonl:7: this entry is damaged"),
            ('{"format": 3}', "later version"),
        ):
            path.write_text(text + line)
            self.assertIn(cause, self.refused())


class Exports(WithTerm):
    def test_moodle_gets_no_gradebook_without_its_worksheet(self):
        write_files("export", {"Red Panda_7_assignsubmission_file/process": b"#!/bin/sh\n# alive\n"})
        self.assertIn("no gradebook would be written", self.grade(*self.FIRST[:6], "--dry-run", status=1))
        self.assertIn("pass it with --roster", self.grade(*self.FIRST[:6], status=1))
        self.assertEqual({path.name for path in self.out.glob("*.[cz]*")}, {"details.csv"})

    def test_a_class_is_not_graded_without_isolation_unless_the_teacher_accepts_that(self):
        self.upload("s1", "03-01", "alive")
        found = mock.Mock(why_unsafe="no namespaces", why_no_relay=None, why_no_virtual_time=None)
        with mock.patch.object(Machine, "check", CHECK), mock.patch.object(Machine, "_isolation", found):
            self.assertRegex(self.refused(*self.FIRST), "no namespaces.*--accept-no-isolation")
            self.grade(*self.FIRST, "--accept-no-isolation")
            self.grade("--student", "s1")
        self.assertEqual(self.scores(), {"s1": 50})

    def test_an_upload_with_ovid_runs_keeps_the_verdicts_that_have_its_former_hash(self):
        files = {"process": b"#!/bin/sh\n# alive\n", "ovid-runs/latest/verdict.txt": b"wrong"}
        write_files("export", {"s1.zip": zip_of(files), "s2/process": files["process"]})
        prepare = functools.partial(uploads.prepare, keeps_outputs=True)
        with mock.patch.object(uploads, "prepare", lambda *values, **_: prepare(*values)):
            self.grade(*self.FIRST)
        self.assertEqual(len({entry["standing"]["upload_hash"] for entry in self.entries()} - {""}), 2)
        self.grade()
        self.assertEqual(self.ran, [])


class Adjustments(WithSettings):
    def test_an_adjustment_survives_regrades_and_the_teacher_hears_of_a_new_upload(self):
        self.begin()
        reason = "Jo's <b>ruling</b>: x=1 # on appeal"
        said = self.grade("--adjust", "2 Student=72,5", "--adjust", "s1=+5", "--reason", reason)
        self.assertIn(
            f"s2: from 50 to 72.5 points: the teacher has set the score to 72.5 of 100 points: {reason}", said
        )
        self.assertIn(html.escape(reason), self.page("s2"))
        self.assertNotIn("upload has changed", self.grade("--limit", 9))
        self.assertEqual([self.scores()[key] for key in ("s1", "s2")], [5, 72.5])
        self.upload("s2", "03-01", "alive! get!")
        for _ in range(2):
            self.assertIn("s2: the upload has changed since the teacher has set", self.grade())
        self.assertNotIn("upload has changed", self.grade("--adjust=s2=72.5", "--reason=confirmed"))
        self.grade("--maximum", 10)
        self.assertEqual([self.scores()[key] for key in ("s1", "s2")], [0.5, 7.25])
        self.assertIn("has removed the adjustment", self.grade("--unset", "adjust=s2"))
        self.assertEqual(self.scores()["s2"], 10)
        self.assertNotIn("ruling", self.page("s2"))

    def test_a_score_by_hand_settles_an_unusable_upload(self):
        Path("export/Lab_s6_attempt_2027-03-01-09-00-00_lab.zip").write_text("damaged")
        self.grade(*self.FIRST, status=1)
        self.grade("--adjust=s6=+5", "--reason=effort", status=1)
        self.assertNotIn("s6", self.scores())
        self.grade("--adjust=s6=40", "--reason=shown in person")
        self.assertEqual(self.scores()["s6"], 40)

    def test_mistakes(self):
        self.begin()
        for words, cause in (
            (["--adjust=s1=90"], "give the reason"),
            (["--reason=why"], "needs --adjust"),
            (["--adjust=s1=nan", "--reason=why"], "expected NAME=SCORE"),
            (["--adjust=s1=900", "--reason=why"], "out of 100"),
            (["--adjust=s=90", "--reason=why"], "matches 6 students"),
        ):
            self.assertIn(cause, self.refused(*words))


class Upgrades(WithSettings):
    def test_a_new_version_changes_nothing_until_the_teacher_asks(self):
        self.begin()
        self.version, before = "tomorrow", self.scores()
        self.upload("s2", "03-01", "alive get")
        self.assertIn("5 of 6 students keep their verdicts from ovid", self.grade())
        self.assertEqual((len(self.ran), self.scores()), (1, {**before, "s2": 100}))
        self.assertIn("4 of 5 submissions are graded again", self.grade("--regrade"))
        self.assertNotIn("keep their verdicts", self.grade("--regrade"))
        self.assertEqual(self.ran, [])

    def test_other_points_after_an_upgrade_need_consent(self):
        self.begin()
        self.version = "tomorrow"
        (self.tests / "points.json").write_text('{"points": {"alive": 3}}')
        self.assertIn("the tests gave s2 1 of 2 points, and would give 3 of 4", self.refused())
        self.assertIn(
            "s2: from 50 to 75 points: the tests are worth 4 points", self.grade("--accept-changes")
        )
        (self.tests / "points.json").unlink()
        self.grade()
        self.assertEqual(self.scores(), FIRST)


class Release060(WithTerm):
    """`released/0.6.0` has what that version wrote for the usual uploads, groups and rules, with the extension of s1.

    Its `plain` folder is from a command without the roster and the groups. `exceptions` also has an extension
    for s5, and an override for s2.
    """

    OWN = (*RULES, "--extension", "s1=2027-03-02", "--real-time")

    def restore(self, name):
        self.usual_uploads()
        shutil.copytree(Path(__file__).parents[1] / "released" / "0.6.0" / name, self.out)

    def test_a_command_that_lacks_settings_stops_and_the_whole_one_changes_nothing(self):
        self.restore("roster")
        whole, stored = [*self.FIRST, "--groups", "groups.csv", *self.OWN], self.scores()
        self.assertEqual(stored, {**FIRST, "s1": 100})
        for left_out, cause in (
            ([*RULES, "--extension", "s1=2027-03-02"], "late penalties.*s5 would go from 80 to 100"),
            (["--extension", "s1=2027-03-02"], "s1 would go from 100 to 90"),
            (["--groups", "groups.csv"], "s6 would go from 80 to no submission"),
            ([*self.FIRST[6:], "--groups", "groups.csv"], "graded with --roster"),
            (["--real-time"], "verdicts are from --real-time"),
        ):
            for more in ([], ["--student", "s3"], ["--regrade"], ["--dry-run"], ["--shard=1/6"]):
                with self.subTest(left_out=left_out, more=more):
                    words = [word for word in whole if word not in left_out]
                    self.assertRegex(self.refused(*words, *more), f"(?s){cause}")
        self.assertIn("s2 would go from 50 to 100", self.refused(*whole, "-k", "alive", "--student", "s4"))
        later = ["2027-03-04T17:00" if word == RULES[1] else word for word in whole[:-3]]
        self.assertIn("s5 would go from 80 to 100", self.refused(*later, "--real-time"))
        self.assertNotIn("changed scores", self.grade(*whole))
        self.assertEqual((self.ran, self.scores()), ([], stored))
        self.assertRegex(self.page("s2"), "(?s)History.*from 0 to 1 points.*points of the tests alone")
        self.grade("--student", "s1")
        self.assertEqual(self.scores(), stored)

    def test_a_partners_extension_and_an_older_override_count_as_they_did(self):
        self.restore("exceptions")
        stored = self.scores()
        self.assertEqual(stored, {**FIRST, "s1": 100, "s2": 100, "s5": 100})
        self.upload("s2", "03-05", "alive")
        said = self.grade(*self.FIRST, "--groups", "groups.csv", *self.OWN, "--extension=s5=2027-03-04")
        for text in (said, self.grade()):
            self.assertRegex(text, "(?s)s2 is older than the upload.*s6: s5, s6 share an upload")
        self.assertEqual((self.ran, self.scores()), ([], stored))

    def test_a_gradebook_with_only_scores_shows_its_penalties(self):
        self.restore("plain")
        (self.out / "index.html").unlink()
        self.assertIn("s5 would go from 1.6 to 2", self.refused(*self.FIRST[:6], "--real-time"))
        said = self.grade(*self.FIRST[:6], "--real-time", "--accept-changes")
        self.assertIn("s5: from 1.6 to 2 points: a late penalty of 0 % instead of 20 %", said)

    def test_the_usual_command_can_bring_news(self):
        self.restore("plain")
        self.upload("s2", "03-02", "alive get")
        (self.tests / "get.input").write_text(STRICT + (self.tests / "get.input").read_text())
        said = self.grade(*self.FIRST[:6], *self.OWN, "--extension", "s5=2027-03-04")
        self.assertEqual(self.scores(), {"s1": 1, "s2": 0.9, "s3": 1, "s4": 1, "s5": 1})
        self.assertIn("s2: from 1 to 0.9 points: a new upload", said)
        record = json.loads((self.out / "records/s3.json").read_text())
        self.assertEqual(record["outcomes"]["alive"]["setup"]["version"], "0.6.0")
