"""Random terms with broken labs and every policy, checked against laws instead of a model of the scores.

- More time never lowers a score, and the best attempt is worth at least the last.
- A command that fails changes nothing.
- Two commands at once equal one after the other.
- A command and its undoing leave every score as it was, and so does a return to any earlier command.
"""

import json
import random
import shutil
from pathlib import Path

import tiers
from term_support import BROKEN, STRICT, WithTerm

from classes.test_class_terms import KEYS, PROGRAMS

STEPS = 24
PENALTIES = ["0", "10", "40", "100", "1/hour", "5+20+50", "30 of maximum"]


@tiers.sampled
class Laws(WithTerm):
    def test_first(self):
        self.play(1)

    def test_second(self):
        self.play(2)

    @tiers.release_only
    def test_many(self):
        for seed in range(3, 13):
            with self.subTest(seed):
                self.doCleanups()
                self.setUp()
                self.play(seed)

    def play(self, seed):
        self.random, self.log, self.books, self.days = random.Random(seed), [], {}, {}
        for key in (*KEYS[:5], *KEYS[:5]):
            self.new_upload(key)
        self.write_marks()
        rules = ("--groups=groups.csv", "--deadline=2027-03-01", "--late-penalty=40", "--late-days=1")
        self.grade(*self.FIRST, *rules, out="before")
        self.run_command(*self.FIRST, *rules, "--previous=before", "--grace=0", "--late-limit=4")
        laws = [
            self.more_time,
            self.more_time,
            self.best_attempt,
            self.failure,
            self.both,
            self.undo,
            self.back,
        ]
        for _ in range(STEPS):
            self.change_files()
            self.random.choice(laws)()

    def run_command(self, *words):
        self.log.append(words)
        self.grade(*words, status=None)
        last = json.loads((self.out / "commands.jsonl").read_text().splitlines()[-1])["number"]
        # A command that the history lacks cannot have changed a score.
        self.assertEqual(self.books.setdefault(last, self.scores()), self.scores(), self.log)
        standings = {entry["student"]: entry["standing"]["score"] for entry in self.entries()}
        self.assertEqual(
            {key: it for key, it in standings.items() if it is not None}, self.scores(), self.log
        )
        return self.scores()

    def new_upload(self, key):
        self.days[key] = min(28, self.days.get(key, 0) + self.random.choice([1, 1, 2, 5]))
        self.upload(key, f"03-{self.days[key]:02}", self.random.choice(PROGRAMS))

    def write_marks(self):
        rows = (f"{key},{self.random.randint(0, 20)},{self.random.randint(-9, 9)}\n" for key in KEYS)
        Path("marks.csv").write_text("".join(["username,Design (20),Style bonus\n", *rows]))

    def change_files(self):
        key, name, action = (
            self.random.choice(KEYS),
            self.random.choice(["alive", "get"]),
            self.random.random(),
        )
        if action < 0.4:
            self.new_upload(key)
        elif action < 0.5:
            self.mark_test(name, STRICT, self.random.random() < 0.5)
        elif action < 0.6:
            self.write_marks()
        elif action < 0.65:
            self.override(key, self.random.choice(PROGRAMS))
        elif action < 0.7:
            (self.tests / "points.json").write_text(json.dumps({"points": {name: self.random.randint(1, 3)}}))

    def setting(self, flag, default):
        lines = (self.out / "settings.txt").read_text().splitlines()
        return next((line.split(" ", 1)[1] for line in lines if line.startswith(f"{flag} ")), default)

    def any_command(self):
        choice, key = self.random.choice, self.random.choice(KEYS)
        return choice(
            [
                [f"--late-penalty={choice(PENALTIES)}"],
                [f"--late-penalty-max={choice([30, 100])}"],
                [f"--deadline=2027-03-0{choice('1123')}", f"--late-limit={choice([2, 4])}", "--grace=0"],
                [f"--late-days={choice([1, 3])}", f"--late-days-max={choice([1, 2])}"],
                [f"--attempt={choice(['last', 'best'])}"],
                choice([["--marks=marks.csv"], ["--unset=marks"]]),
                choice([["--limit=9"], ["--unset=limit"]]),
                [f"--adjust={key}={choice(['', '+', '-'])}{choice([5, 50])}", "--reason=appeal"],
                [f"--extension={key}=2027-03-29"],
                [f"--maximum={choice([50, 100])}"],
            ]
        )

    def assert_no_lower(self, before, after):
        for key, score in before.items():
            self.assertGreaterEqual(after[key], score, (key, self.log))

    def more_time(self):
        before, more = self.run_command(), self.random.randint(1, 4)
        day = min(28, int(self.setting("--deadline", None)[-2:]) + more)
        grace = 10 * more if self.setting("--grace", None) == "0days" else 240
        words = [
            f"--deadline=2027-03-{day:02}",
            f"--extension={self.random.choice(KEYS)}=2027-03-29",
            f"--late-days={int(self.setting('--late-days', None)) + more}",
            "--unset=late-days-max",
            "--unset=late-limit",
            f"--grace={grace}h",
        ]
        self.assert_no_lower(before, self.run_command(self.random.choice(words)))

    def best_attempt(self):
        before = self.run_command("--attempt=last")
        self.assert_no_lower(before, self.run_command("--attempt=best"))
        self.run_command(*self.any_command())

    def failure(self):
        words, name, kind = self.any_command(), self.random.choice(["alive", "get"]), self.random.randrange(3)
        self.log.append((kind, *words))
        if kind == 0:
            self.mark_test(name, BROKEN)
            self.assertIn("own solution", self.refused(*words))
            self.mark_test(name, BROKEN, False)
        elif kind == 1:
            self.refused(
                *words, self.random.choice(["--adjust=nobody=5: x", "--column=Essay", "--class=gone"])
            )
        else:
            with open(self.out / "gradebook.csv", "a") as file:
                file.write("Guest,,guest,100\n")
            self.assertIn("has been edited", self.refused(*words))
            (self.out / "gradebook.csv").unlink()
            self.run_command()

    def both(self):
        commands, serial = [self.any_command(), self.any_command()], []
        self.log.append(commands)
        for order in (commands, commands[::-1]):
            shutil.rmtree("serial", ignore_errors=True)
            shutil.copytree(self.out, "serial")
            for words in order:
                self.grade(*words, out="serial", status=None)
            serial.append((self.scores("serial"), Path("serial/settings.txt").read_text()))
        for status in [self.start(*words) for words in commands]:
            self.assertIn(status(), (0, 1), self.log)
        self.assertIn((self.scores(), (self.out / "settings.txt").read_text()), serial, self.log)
        # The rest of the term must not depend on which command was first.
        shutil.rmtree(self.out)
        shutil.move("serial", self.out)
        self.run_command()

    def undo(self):
        before, count = self.scores(), len(self.books)
        self.run_command(*self.random.choice([self.any_command(), ["--student=s1"], []]))
        if len(self.books) > count:
            self.assertEqual(self.run_command("--undo"), before, self.log)

    def back(self):
        self.run_command(*self.any_command())
        if number := self.random.choice([it for it in self.books if it < max(self.books)] or [0]):
            self.assertEqual(self.run_command(f"--undo={number + 1}"), self.books[number], self.log)
