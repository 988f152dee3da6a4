"""`--dry-run`: checks a script without starting servers."""

from __future__ import annotations

import argparse
import sys

from ovid_master.commands.options import STATUS_OK, STATUS_PROBLEM
from ovid_master.script import survey
from ovid_master.script.lab_file import LabFile
from ovid_master.script.labs import Lab
from ovid_master.script.promises import Promises
from ovid_master.script.script import Mistake, doubt, read_through
from ovid_master.system.text import printable


def dry_run(options: argparse.Namespace, lab: Lab | LabFile, whole: bytes | None) -> int:
    """Prints the mistakes of a script and its warnings, and returns the exit status."""
    data = sys.stdin.buffer.read() if whole is None else whole
    name = options.script if options.script not in (None, "-") else "standard input"
    promises = None if isinstance(lab, LabFile) else Promises(lab)
    status = STATUS_OK
    surveyed = survey.survey(data, lab)
    for line, found in read_through(data, lab):
        if isinstance(found, Mistake):
            status = STATUS_PROBLEM
            said = [f"{found.message}: {found.reason}"]
        elif found.fault is not None:
            strangers = sorted(set(found.fault.ids()) - surveyed.servers)
            texts = [surveyed.objections.get(line), *(f"no line starts server {each}" for each in strangers)]
            said = [f"warning: {text}" for text in texts if text]
        else:
            said = [f"warning: {text}" for text in (doubt(found), promises and promises.doubt(found)) if text]
        for text in said:
            print(printable(f"{name}:{line}: {text}"), file=sys.stderr)
    return status
