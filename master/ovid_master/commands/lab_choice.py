"""Chooses the lab and the submission where the command line names none."""

from __future__ import annotations

import argparse
import atexit
import os
import shutil
import subprocess
import sys
import tempfile
from pathlib import Path

from ovid_master.commands.options import PROCESS, usage
from ovid_master.run import network
from ovid_master.script import handout_file, labs
from ovid_master.script.lab_file import LabFile, LabMistake
from ovid_master.script.labs import Lab
from ovid_master.system import own_program

# This folder is itself a submission of the chat room.
MASTER = Path(__file__).resolve().parents[2]


def choose_lab(options: argparse.Namespace) -> None:
    """Without --lab, a handout selects its lab, and its servers run even if they are not built yet."""
    if options.lab is not None:
        return
    try:
        handout = handout_file.find(Path(options.directory or "."))
    except LabMistake as mistake:
        usage(str(mistake))
    options.lab = handout.lab_argument() if handout else labs.CHATROOM.name
    if handout is not None:
        options.directory = str(handout.folder)


def find_lab(name: str) -> Lab | LabFile:
    """The lab of this name or in this folder."""
    try:
        return labs.find(name)
    except LabMistake as mistake:
        usage(str(mistake))


def build_own_servers(options: argparse.Namespace, lab: Lab | LabFile) -> None:
    """Builds ovid's own chat room if the script needs it and there is no program yet, as in a fresh checkout."""
    if options.directory or options.process != PROCESS or isinstance(lab, LabFile):
        return
    if own_servers(options, lab) != MASTER or os.environ.get(own_program.VARIABLE) or own_program.find_any():
        return
    # Standard input has the script, and standard output is for the answers.
    done = subprocess.run([MASTER / "build"], stdin=subprocess.DEVNULL, stdout=sys.stderr, check=False)
    if done.returncode != 0:
        usage("there are no servers to start, because master/build has failed")


def own_servers(options: argparse.Namespace, lab: Lab | LabFile) -> Path:
    """The submission that is taken when none is named: that of this folder, or the lab's own."""
    programs = lab.programs() if isinstance(lab, LabFile) else ["process"]
    if all(os.access(program, os.X_OK) for program in programs):
        return Path.cwd()
    folder = None if options.lab.startswith("{") else labs.folder_of(options.lab)
    if folder is None:
        return MASTER
    if not (folder / "solution").is_dir():
        usage(f"the lab {folder} has no solution/; pass a submission's folder with --directory")
    if options.virtual_time and lab.separate and options.isolate != network.NETWORK:
        return folder / "solution"  # Each server gets a copy under this path, which is the same in every run.
    # A copy, since servers write their logs where they are started. They must not find those of another run.
    copy = tempfile.mkdtemp(prefix="ovid-lab-")
    atexit.register(shutil.rmtree, copy, ignore_errors=True)
    return Path(shutil.copytree(folder / "solution", copy, dirs_exist_ok=True))
