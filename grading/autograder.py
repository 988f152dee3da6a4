"""Writes the zip that Gradescope calls an autograder: the grader, the master and the tests, ready to run there."""

from __future__ import annotations

import glob
import json
import os
import shlex
import zipfile

import lab_model
import tables
from cases import ENDINGS, POINTS_FILES, UsageError
from shared import plain
from submission import CHECKOUT

# A zip cannot tell earlier times; the same files give the same bytes.
MOMENT = (1980, 1, 1, 0, 0, 0)

# What one run may take. Gradescope ends it after 600 s by default, and then shows what has been written by then.
RUN_SECONDS = 540.0

# Both scripts look for a Python that is new enough. The one that is called python3 may be older.
FIND_PYTHON = """find_python() {
    for python in python3 python3.14 python3.13 python3.12 python3.11 python3.10 python3.9; do
        if "$python" -c 'import sys; sys.exit(sys.version_info < (3, 9))' 2>/dev/null; then
            return 0
        fi
    done
    return 1
}"""

SETUP = """#!/usr/bin/env bash
# Runs once, when the image of the autograder is made. The grader needs Python 3.9 or later and nothing else; add here
# what the submissions need: compilers, runtimes.
set -euo pipefail
FIND_PYTHON
if ! find_python; then
    export DEBIAN_FRONTEND=noninteractive
    apt-get update
    for package in python3 python3.13 python3.12 python3.11 python3.10 python3.9; do
        if ! find_python && apt-cache show "$package" >/dev/null 2>&1; then
            apt-get install -y --no-install-recommends "$package"
        fi
    done
fi
if ! find_python; then
    echo "setup.sh: this image has no Python 3.9 or later, and apt offers none." >&2
    echo "Choose a newer one, Ubuntu 22.04 or later, in the assignment's autograder settings." >&2
    exit 1
fi
""".replace("FIND_PYTHON", FIND_PYTHON)

RUN = """#!/usr/bin/env bash
# Grades one submission. AUTOGRADER_ROOT is for trying this out elsewhere.
set -uo pipefail
root="${AUTOGRADER_ROOT:-/autograder}"
results="$root/results/results.json"
mkdir -p "$root/results"
FIND_PYTHON
# No score from a fault that is not the student's, but a sentence that says whose it is.
give_up() {
    text="The autograder could not run: $1. Tell your teacher."
    printf '{"score": 0, "output": "%s", "output_format": "text"}\\n' "$text" >"$results"
    exit 0
}
if ! find_python; then
    give_up "its image has no Python 3.9 or later, see the output of setup.sh"
fi
# Where there are no namespaces, the submission runs as a user of its own, and these rights keep it out.
chmod -R go-rwx "$root/source/tests" "$root/results"
"$python" "$root/source/grading/grading.py" --submission "$root/submission" --tests "$root/source/tests" \\
    --report "gradescope=$results" OPTIONS
status=$?
if [ ! -s "$results" ]; then
    give_up "status $status"
fi
exit 0
""".replace("FIND_PYTHON", FIND_PYTHON)


def write(path: str, tests: str, options: list[str], lab: str | None = None) -> None:
    """Write the zip; `options` are given to every call of the grader there. `lab` is the folder of a lab."""
    quoted = " ".join(shlex.quote(word) for word in options)
    run = RUN.replace("OPTIONS", quoted)
    entries = {}
    if lab is not None:
        # It takes the place of the tests, which are in it.
        run = run.replace('--tests "$root/source/tests"', '--lab "$root/source/lab"').replace(
            "source/tests", "source/lab"
        )
        if not os.path.exists(os.path.join(lab, "lab.json")):
            raise UsageError(
                "--autograder-zip: grading this lab needs the ovid program, which the zip cannot include"
            )
        entries["lab/lab.json"] = (_read(os.path.join(lab, "lab.json")), 0o644)
    home, place = (lab, "lab") if lab else (os.path.join(CHECKOUT, "labs", "chatroom"), "labs/chatroom")
    for file in glob.glob(os.path.join(glob.escape(home), lab_model.FILES)):
        entries[f"{place}/{os.path.basename(file)}"] = (_read(file), 0o644)
    folder_of_tests = "tests" if lab is None else "lab/tests"
    entries["setup.sh"] = (SETUP.encode(), 0o755)
    entries["run_autograder"] = (run.encode(), 0o755)
    for folder in ("grading", "master"):
        for name in sorted(os.listdir(os.path.join(CHECKOUT, folder))):
            if name.endswith(".py"):
                entries[f"{folder}/{name}"] = (_read(os.path.join(CHECKOUT, folder, name)), 0o644)
    for parent, folders, files in os.walk(tests):
        folders[:] = sorted(name for name in folders if not name.startswith("."))
        for name in files:
            file = os.path.join(parent, name)
            if name.endswith(ENDINGS):
                entries[f"{folder_of_tests}/{_relative(file, tests)}"] = (_read(file), 0o644)
            elif parent == tests and name in POINTS_FILES:
                # As JSON, which every Python reads; this one has read the file already, so it has no mistakes.
                points = tables.parse(plain(_read(file)), name.endswith(".toml"))
                entries[f"{folder_of_tests}/points.json"] = (json.dumps(points, indent=4).encode(), 0o644)
    try:
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
            for name in sorted(entries):
                data, mode = entries[name]
                info = zipfile.ZipInfo(name, MOMENT)
                info.external_attr = (0o100000 | mode) << 16
                info.create_system = 3
                info.compress_type = zipfile.ZIP_DEFLATED
                archive.writestr(info, data)
    except OSError as error:
        raise UsageError(f"--autograder-zip {path}: {error.strerror}") from error


def _relative(file: str, tests: str) -> str:
    name = os.path.relpath(file, tests)
    try:
        name.encode()
    except UnicodeEncodeError:
        raise UsageError(
            f"{file}: the name is not valid UTF-8, which a zip requires; rename the file"
        ) from None
    return name


def _read(path: str) -> bytes:
    with open(path, "rb") as file:
        return file.read()
