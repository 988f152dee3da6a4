"""A parser whose `-h` shows only the options outside its groups, and whose `--help` shows all."""

from __future__ import annotations

import argparse
import copy
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from _typeshed import SupportsWrite


class Parser(argparse.ArgumentParser):
    def __init__(self, prog: str, operand: str, description: str, epilog: str) -> None:
        usage = f"%(prog)s [OPTIONS] [{operand}]"
        super().__init__(prog, usage, description, epilog, add_help=False)
        self.add_argument(
            "-h",
            dest="help",
            action=_Summary,
            nargs=0,
            default=argparse.SUPPRESS,
            help="show the common options",
        )
        self.add_argument("--help", action="help", help="show all options")

    def print_help(self, file: SupportsWrite[str] | None = None) -> None:
        """Unlike argparse, lets a closed pipe raise its error, also when the text is longer than the buffer."""
        print(self.format_help(), end="", file=file)

    def print_summary(self) -> None:
        summary = copy.copy(self)
        # argparse begins with a group for the positional arguments, and one for the options without a group.
        summary._action_groups, others = self._action_groups[:2], self._action_groups[2:]
        summary.epilog = f"--help adds: {'; '.join(str(group.title) for group in others)}."
        summary.print_help()


class _Summary(argparse.Action):
    def __call__(self, parser: argparse.ArgumentParser, *_: object, **__: object) -> None:
        assert isinstance(parser, Parser)
        parser.print_summary()
        parser.exit()
