"""One command undoes another, also in a class of ovid 0.7.0."""

import shutil
from pathlib import Path

from term_support import STRICT, WithTerm

from classes.test_class_settings import FIRST, WithSettings


class Undo(WithSettings):
    def test_the_settings_and_the_verdicts_come_back_without_a_test(self):
        self.begin()
        settings = self.settings.read_text()
        self.assertIn("--undo 2 takes this command back", self.grade("--limit=9", "--late-penalty=50"))
        changed, before = self.scores(), self.files()
        self.assertIn("s3: from 0 to 100 points", self.grade("--undo", "--dry-run"))
        self.assertEqual(self.files(), before)
        self.assertIn(
            "s3: from 0 to 100 points: the teacher has undone the changes since", self.grade("--undo")
        )
        self.assertEqual((self.ran, self.scores(), self.settings.read_text()), ([], FIRST, settings))
        self.assertRegex(self.page("s3"), "100 of 100 points.*Passed tests.*from 0 to 100.*from 100 to 0")
        self.assertNotIn("changed", self.grade())
        self.assertEqual(self.ran, [])
        self.grade("--undo")
        self.assertEqual((self.ran, self.scores()), ([], changed))
        self.grade("--undo=2")
        self.assertEqual(self.scores(), FIRST)
        self.assertIn("<code>--out results --undo=2</code>", (self.out / "index.html").read_text())

    def test_an_edit_of_the_settings_and_a_wrong_export_are_undone(self):
        self.begin()
        self.settings.write_text(self.settings.read_text().replace("penalty 10", "penalty 20") + "# Mine.\n")
        self.grade()
        shutil.copytree("export", "late", ignore=shutil.ignore_patterns("*_s[1-4]_*"))
        self.grade("--class=late")
        shutil.rmtree("late")
        self.grade("--undo=2")
        self.assertEqual((self.ran, self.scores()), ([], FIRST))
        self.assertIn("# Mine.", self.settings.read_text())

    def test_a_score_that_the_teachers_files_no_longer_give_is_held_and_named(self):
        self.begin()
        self.mark_test("get", STRICT)
        self.upload("s2", "03-02", "alive get!")
        self.grade()
        said = self.grade("--undo", status=1)
        self.assertEqual((self.ran, self.scores()), ([], FIRST))
        self.assertRegex(said, "s2: the score is outdated.*a new upload(?s:.*)s3: the score is outdated")
        self.assertRegex(self.page("s3"), ">100 of 100 points")
        self.mark_test("get", STRICT, False)
        self.grade()
        self.assertEqual((self.ran, self.scores()), ([["get"]], {**FIRST, "s2": 90}))

    def test_mistakes(self):
        self.begin()
        self.assertIn("no command after its first", self.refused("--undo"))
        self.grade("--late-penalty=0")
        self.assertIn("from 2 to 2", self.refused("--undo=1"))
        self.assertIn("cannot be used with --late-penalty", self.refused("--undo", "--late-penalty=5"))
        self.assertIn("cannot be used with --regrade", self.refused("--undo", "--regrade"))


class Release070(WithTerm):
    """`released/0.7.0` has what that version wrote for these uploads, without its pages.

    The first command had the groups, the rules and an extension for s5. The second had an override for s4, and
    added 5 points for s2.
    """

    SCORES = {"s1": 90, "s2": 55, "s3": 100, "s4": 100, "s5": 100, "s6": 100}  # noqa: RUF012

    def setUp(self):
        super().setUp()
        self.usual_uploads()
        self.upload("s3", "03-12", "alive")  # Too late to count.
        self.stored = Path(__file__).parents[1] / "released" / "0.7.0"
        shutil.copytree(self.stored, self.out)

    def test_it_opens_with_its_grades(self):
        self.assertNotIn("changed", self.grade())
        self.assertEqual((self.ran, self.proved, self.scores()), ([], [], self.SCORES))
        for name in ("gradebook.csv", "settings.txt"):
            self.assertEqual((self.out / name).read_bytes(), (self.stored / name).read_bytes())
        self.assertTrue(
            (self.out / "ledger.jsonl").read_text().startswith((self.stored / "ledger.jsonl").read_text())
        )

    def test_its_first_command_cannot_replace_a_punctual_upload_and_can_be_undone(self):
        self.grade("--deadline=2027-03-04")
        self.assertEqual(self.scores(), {**self.SCORES, "s1": 100})
        self.grade("--undo")
        self.assertEqual(self.scores(), self.SCORES)

    def test_its_own_commands_can_be_undone(self):
        self.grade("--undo", status=1)
        self.assertEqual(self.scores(), {**self.SCORES, "s2": 50, "s4": 50})

    def test_an_edit_of_its_gradebook_is_noticed(self):
        path = self.out / "gradebook.csv"
        path.write_text(path.read_text().replace('"s2","55"', '"s2","60"'))
        self.assertIn("s2: it has 60 instead of 55", self.refused())
