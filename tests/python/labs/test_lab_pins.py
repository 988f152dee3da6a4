"""A lab.json can pin the clock and the search, so that a new default of the grader does not change its grades."""

import json
import os
import shutil
import subprocess
from unittest import mock

import packages  # noqa: F401
from echo_lab import write, write_echo_lab, write_echo_submission
from grading_support import InSandbox, WithFolder
from scripts.test_virtual_time import OVID

from ovid_grader.commands import lab_choice, options
from ovid_grader.judge.search import SCRIPTS
from ovid_grader.lab.cases import UsageError


class WithLab(WithFolder):
    def setUp(self):
        super().setUp()
        self.lab = write_echo_lab(self.folder / "echo")
        self.description = json.loads((self.lab / "lab.json").read_text())

    def pin(self, **entries):
        write(self.lab, {"lab.json": json.dumps({**self.description, **entries})})


class Options(WithLab):
    def chosen(self, *words):
        """The clock and the search, which must be the same in a grader that this one starts."""
        found = []
        for _ in range(2):
            parser = options.make_parser()
            parsed = options.parse(parser, ["--lab", str(self.lab), *words])
            lab_choice.choose(parsed)
            found.append("real" if parsed.real_time else (parsed.virtual_time, parsed.search))
            words = options.same_options(parser, parsed, set())
        self.assertEqual(*found)
        return found[0]

    def test_pins_apply_unless_the_command_line_says_otherwise(self):
        self.pin(clock="real")
        self.assertEqual(self.chosen(), "real")
        self.assertEqual(self.chosen("--seed", "3"), (True, SCRIPTS))
        self.pin(clock="virtual", search=1)
        self.assertEqual(self.chosen(), (True, 1))
        self.assertEqual(self.chosen(f"--search={SCRIPTS}"), (True, SCRIPTS))
        self.assertEqual(self.chosen("--real-time"), "real")

    def test_only_a_search_on_the_command_line_needs_virtual_time(self):
        self.pin(search=8)
        for words, option in (([], None), (["--search", "8"], "--search")):
            parser = options.make_parser()
            parsed = options.parse(parser, ["--lab", str(self.lab), *words])
            lab_choice.choose(parsed)
            self.assertEqual((parsed.search, options.needs_virtual_time(parsed)), (8, option))
            self.assertEqual("--search" in options.same_options(parser, parsed, set()), bool(option))

    def test_mistakes_are_named(self):
        for entries in ({"clock": "wall"}, {"search": 1.5}, {"search": True}, {"clock": "real", "search": 2}):
            self.pin(**entries)
            with self.assertRaisesRegex(UsageError, f"lab.json:1: {max(entries)}: "):
                self.chosen()


class Check(InSandbox, WithLab):
    def test_a_lab_for_real_time_is_told_how_to_pass_its_check(self):
        for name in ("wrong", "variants", "reference"):
            shutil.rmtree(self.lab / name)
        (self.lab / "model.py").unlink()
        # This submission is wrong only in real time. Virtual time begins in 2024.
        wrong = write_echo_submission(self.lab / "wrong" / "late")
        text = (wrong / "process").read_text().replace("False", "__import__('time').gmtime().tm_year > 2024")
        write(wrong, {"process": text, "WHY.md": "Caught by: open\n"})

        def check(*words):
            with mock.patch.dict(os.environ, XDG_CACHE_HOME=str(self.folder / "cache")):
                return subprocess.run(
                    [OVID, "lab", "check", self.lab, *words], capture_output=True, text=True, check=False
                )

        done = check()
        self.assertEqual(done.returncode, 1, done.stderr)
        self.assertRegex(done.stdout, 'ovid lab check --real-time .*"clock": "real"')
        self.assertEqual(check("--real-time").returncode, 0)
        self.pin(clock="real")
        self.assertEqual(check().returncode, 0)
