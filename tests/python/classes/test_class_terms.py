"""Random terms of uploads, edits, regrades, upgrades and interruptions.

After each command, the ledger accounts for every difference in the gradebook. After each one for the whole class, the
gradebook equals that of a fresh grading, and that of the model below, which knows nothing of records.
"""

import json
import random
import shutil
import signal
from pathlib import Path

import tiers
from term_support import RULES, STRICT, WithTerm, passes

from ovid_grader.commands.class_run import Interrupted

KEYS = [f"s{number}" for number in range(1, 7)]
PARTNERS = {"s3": "s4", "s4": "s3", "s5": "s6", "s6": "s5"}
PROGRAMS = ["", "alive", "get!", "alive get", "alive! get", "alive! get!"]
STEPS = 30


class Term:
    """What the teacher and the students have done, and the scores that follow from it. Days are of March."""

    def __init__(self, test, seed):
        self.test, self.random = test, random.Random(seed)
        self.uploads, self.overrides, self.extensions, self.adjustments = {}, {}, {}, {}
        self.points, self.penalty, self.is_hurried = {"alive": 1, "get": 1}, 10, False
        self.scripts = {name: (test.tests / f"{name}.input").read_text() for name in self.points}

    def scores(self):
        found = {key: self.score(key) for key in KEYS}
        return {key: score for key, score in found.items() if score is not None}

    def score(self, key):
        sign, amount = self.adjustments.get(key, ("+", 0))
        day, program = self.overrides.get(key) or self.upload_of(key) or (None, None)
        if not sign:
            return amount
        if program is None:
            return None
        passed = [
            name for name in self.points if passes(f" {program}", name, self.scripts[name], self.is_hurried)
        ]
        due = self.extensions.get(key) or self.extensions.get(PARTNERS.get(key))
        # Uploads are at 09:00, so they are on time on the last day too.
        penalty = self.penalty * max(0, (day or 0) - (due or 1))
        return sum(map(self.points.get, passed)) / sum(self.points.values()) * (100 - penalty) + amount

    def upload_of(self, key):
        return self.uploads.get(key) or self.uploads.get(PARTNERS.get(key))

    def change_files(self):
        key, name = self.random.choice(KEYS), self.random.choice(list(self.points))
        action, program = self.random.randrange(8), self.random.choice(PROGRAMS)
        if action < 3:
            day = min(9, self.uploads.get(key, (0,))[0] + self.random.randint(1, 2))
            self.uploads[key] = day, program
            self.test.upload(key, f"03-{day:02}", program)
        elif action == 3:
            script = self.scripts[name]
            self.scripts[name] = script.removeprefix(STRICT) if STRICT in script else STRICT + script
            (self.test.tests / f"{name}.input").write_text(self.scripts[name])
        elif action == 4:
            self.points[name] = self.random.randint(1, 3)
            (self.test.tests / "points.json").write_text(json.dumps({"points": self.points}))
        elif action == 5 and key in self.overrides:
            del self.overrides[key]
            shutil.rmtree(self.test.out / "overrides" / key)
        elif action == 5:
            self.overrides[key] = (self.upload_of(key) or (None,))[0], program
            self.test.override(key, program)
        elif action == 6:
            path, old, self.penalty = (
                self.test.out / "settings.txt",
                self.penalty,
                self.random.choice([0, 5, 10]),
            )
            path.write_text(
                path.read_text().replace(f"--late-penalty {old}\n", f"--late-penalty {self.penalty}\n")
            )

    def new_setting(self, is_for_class):
        key, action = self.random.choice(KEYS), self.random.randrange(8)
        if action == 0:
            self.extensions[key] = self.random.randint(2, 6)
            return ["--extension", f"{key}=2027-03-{self.extensions[key]:02}"]
        if action == 1:
            sign, amount = self.adjustments[key] = self.random.choice(["", "+"]), self.random.randint(1, 99)
            return ["--adjust", f"{key}={sign}{amount}", "--reason", "appeal"]
        table, name = (self.extensions, "extension") if action == 2 else (self.adjustments, "adjust")
        if action in (2, 3) and table.pop(key, None):
            return ["--unset", f"{name}={key}"]
        if action == 4 and is_for_class:
            self.is_hurried = not self.is_hurried
            return ["--limit", 9] if self.is_hurried else ["--unset", "limit"]
        return []


@tiers.sampled
class Terms(WithTerm):
    def test_first(self):
        self.play(1)

    def test_second(self):
        self.play(2)

    @tiers.release_only
    def test_many(self):
        for seed in range(3, 23):
            with self.subTest(seed):
                self.doCleanups()
                self.setUp()
                self.play(seed)

    def play(self, seed):
        self.term = term = Term(self, seed)
        term.uploads["s1"] = 1, "alive"
        self.upload("s1", "03-01", "alive")
        self.book, self.log = {}, []
        self.accounted(*self.FIRST, *RULES, "--groups", "groups.csv")
        commands = [self.usual, self.usual, self.one_student, self.one_test, self.interrupted, self.killed]
        for _ in range(STEPS):
            term.change_files()
            term.random.choice([*commands, self.in_shards, self.upgraded])()

    def accounted(self, *words):
        """Runs a command, and checks that its entries lead from the last gradebook to the new one."""
        self.log.append(words)
        old_entries = self.entries()
        said, entries = self.grade(*words, status=None), self.entries()
        self.assertEqual(entries[: len(old_entries)], old_entries)
        for entry in entries[len(old_entries) :]:
            key, new = entry["student"], entry["standing"]["score"]
            self.assertEqual(entry["old_score"], self.book.pop(key, None), self.log)
            self.book.update({key: new} if new is not None else {})
            if entry["old_score"] != new:
                self.assertIn(f"\n    {key}: from ", said)
                self.assertTrue(entry["causes"] or not entry["old_status"], entry)
                self.assertNotIn("another version", str(entry["causes"]))
        self.assertEqual(self.scores(), self.book, self.log)

    def assert_right(self):
        fresh, expected = Path("fresh"), self.term.scores()
        shutil.rmtree(fresh, ignore_errors=True)
        fresh.mkdir()
        shutil.copy(self.out / "settings.txt", fresh)
        if (self.out / "overrides").exists():
            shutil.copytree(self.out / "overrides", fresh / "overrides")
        self.grade(out=fresh)
        self.assertEqual(
            (fresh / "gradebook.csv").read_bytes(), (self.out / "gradebook.csv").read_bytes(), self.log
        )
        self.assertEqual(self.book.keys(), expected.keys(), self.log)
        for key, score in expected.items():
            self.assertAlmostEqual(self.book[key], score, delta=0.0051, msg=(key, self.log))

    def usual(self):
        words, before = self.term.new_setting(True), self.files()
        self.grade(*words, "--dry-run")
        self.assertEqual(self.files(), before)
        self.accounted(*words)
        self.assert_right()

    def one_student(self):
        key, before = self.term.random.choice(KEYS), dict(self.book)
        self.accounted("--student", key, *self.term.random.choice([[], ["-k", "get"]]))
        for other in set(KEYS) - {key, PARTNERS.get(key)}:
            self.assertEqual(self.book.get(other), before.get(other), self.log)

    def one_test(self):
        before = set(self.book)
        self.accounted("-k", "alive", *self.term.new_setting(False))
        self.assertEqual(self.ran, [["alive"]] * len(self.ran))
        self.assertLessEqual(before & set(self.term.scores()), set(self.book), self.log)

    def at_a_random_upload(self, action):
        count = self.term.random.randrange(2)
        self.before_grading = lambda: action() if len(self.ran) == count else None
        self.accounted(*self.term.new_setting(True))
        self.before_grading = lambda: None

    def assert_none_is_wrong(self):
        expected = self.term.scores()
        for key, score in self.scores().items():
            # The verdicts from other options count until they are replaced.
            self.term.is_hurried = not self.term.is_hurried
            other = self.term.score(key)
            self.term.is_hurried = not self.term.is_hurried
            if key in expected and abs(score - expected[key]) > 0.0051:
                self.assertTrue(self.is_outdated(key) or abs(score - other) <= 0.0051, (key, self.log))

    def is_outdated(self, key):
        outcomes = json.loads((self.out / f"records/{key}.json").read_text())["outcomes"].values()
        return len({each["setup"]["options"] for each in outcomes}) > 1

    def interrupted(self):
        def interrupt():
            raise Interrupted(signal.SIGINT)

        self.at_a_random_upload(interrupt)
        self.assert_none_is_wrong()

    def killed(self):
        """The folder goes back to what it was in the middle of the run."""
        shutil.rmtree("middle", ignore_errors=True)
        self.at_a_random_upload(
            lambda: shutil.copytree(self.out, "middle", ignore=shutil.ignore_patterns(".ovid-*"))
        )
        if Path("middle").exists():
            shutil.rmtree(self.out)
            shutil.move("middle", self.out)
            last = {entry["student"]: entry["standing"]["score"] for entry in self.entries()}
            self.book = {key: score for key, score in last.items() if score is not None}
            self.assertLessEqual(self.scores().items(), self.book.items())
            self.accounted()
        self.assert_right()

    def in_shards(self):
        for index in (1, 2):
            self.grade(f"--shard={index}/2")
        self.accounted("--merge", self.out)
        self.assert_right()

    def upgraded(self):
        self.accounted()
        before, self.version = dict(self.book), self.version + "+"
        self.accounted()
        self.assertEqual((self.ran, self.book), ([], before))
        if self.term.random.randrange(2):
            self.accounted("--regrade")
        self.assert_right()
