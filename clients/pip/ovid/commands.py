"""The commands `ovid-master` and `ovid-grade`. Each becomes the script of the same task."""

from __future__ import annotations

import os
import shutil
import sys
from pathlib import Path
from typing import NoReturn

HERE = Path(__file__).resolve().parent
INSTALLED = HERE / "checkout"
# After `pip install -e` the scripts are still in the real checkout.
CHECKOUT = INSTALLED if INSTALLED.is_dir() else HERE.parents[2]
USAGE = 2
# Options that name the submission, or need none. They may be abbreviated.
OPTIONS = ("--di", "--pr", "--dr", "--h", "-h")
NO_SERVERS = """ovid-master: no servers to start. Run it in the folder that has build, process and stopall, \
or pass that folder: ovid-master --directory DIR"""


def master() -> NoReturn:
    """`ovid-master`: drives a grid of servers with a script, or by hand."""
    use_own_program()
    named = any(word.startswith(OPTIONS) for word in sys.argv[1:])
    if not named and not os.path.exists("process") and not has_own_servers():
        print(NO_SERVERS, file=sys.stderr)
        sys.exit(USAGE)
    become("ovid-master", "master/master.py")


def grade() -> NoReturn:
    """`ovid-grade`: grades the submission in this folder, or another one."""
    use_own_program()
    become("ovid-grade", "grading/grading.py")


def use_own_program() -> None:
    """Names the wheel's `ovid`, which is beside this command even if its folder is not on the PATH."""
    program = Path(sys.argv[0]).resolve().with_name("ovid")
    if not os.environ.get("OVID_BIN") and program.is_file():
        os.environ["OVID_BIN"] = str(program)


def has_own_servers() -> bool:
    """Whether there is a program `ovid`, whose servers the master starts when there are no others."""
    return bool(os.environ.get("OVID_BIN") or shutil.which("ovid") or (CHECKOUT / "target").is_dir())


def become(called: str, script: str) -> NoReturn:
    """Ends this program and begins the script, which users know as `called`."""
    os.environ["OVID_CALLED_AS"] = called
    if not os.environ.get("OVID_RUN_DIR"):
        os.environ["OVID_RUN_DIR"] = str(state_folder() / "run")
    os.execv(sys.executable, [sys.executable, str(CHECKOUT / script), *sys.argv[1:]])


def state_folder() -> Path:
    """Where the records of what runs are kept, as the XDG Base Directory Specification says."""
    named = Path(os.environ.get("XDG_STATE_HOME", ""))
    return (named if named.is_absolute() else Path.home() / ".local" / "state") / "ovid"
