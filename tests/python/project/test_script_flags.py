"""src/cli/script_flags.tsv lists the flags of the grader and the master for `ovid help`, `ovid man` and completions."""

import argparse
import os
import unittest
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[3]

import packages  # noqa: F401

from ovid_grader.commands import options, slurm_run
from ovid_master.commands import options as master_options

FILE = CHECKOUT / "src" / "cli" / "script_flags.tsv"
WRITE = "OVID_WRITE_REFERENCE"


def rows(command, parser):
    for group in parser._action_groups:
        is_default = group in (parser._positionals, parser._optionals)
        heading = "" if is_default else group.title[0].upper() + group.title[1:]
        for action in group._group_actions:
            if action.dest == "help" or action.help == argparse.SUPPRESS:
                continue
            value = (
                ""
                if action.nargs == 0
                else action.metavar or "|".join(action.choices or [action.dest.upper()])
            )
            value = value if isinstance(value, str) else " ".join(value)
            flag = action.option_strings[-1] if action.option_strings else action.dest
            text = " ".join((action.help % vars(action)).split())
            yield "\t".join([command, heading, flag, value, text[0].upper() + text[1:]]) + "\n"


class ScriptFlags(unittest.TestCase):
    def test_the_file_has_the_flags_of_both_scripts(self):
        current = "".join(
            [*rows("grade", options.make_parser()), *rows("master", master_options.make_parser())]
        )
        current += "".join(rows("slurm", slurm_run.make_parser()))
        if WRITE in os.environ:
            FILE.write_text(current)
        self.assertEqual(FILE.read_text(), current, f"to update it, run this test with {WRITE}=1")
