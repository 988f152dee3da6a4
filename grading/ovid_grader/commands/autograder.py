"""Writes the zip that Gradescope calls an autograder: the grader, the master and the tests, ready to run there."""

from __future__ import annotations

import argparse
import glob
import json
import math
import os
import re
import shlex
import zipfile

from ovid_grader import sources
from ovid_grader.commands import course_runtime, handout_contents, starters
from ovid_grader.commands import options as command_line
from ovid_grader.intake import toolchains
from ovid_grader.judge import duration
from ovid_grader.judge.tester import LAB_PACE
from ovid_grader.lab import lab_model, tables
from ovid_grader.lab.cases import ENDINGS, POINTS_FILES, Case, UsageError, points_file
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.lab_files import HIDDEN, File, Files
from ovid_grader.lab.lab_folder import ScriptLab
from ovid_grader.lab.lab_images import NO_BUILDER
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.sandbox import container, detection
from ovid_master import CHECKOUT
from ovid_master.system import own_program
from ovid_master.system.text import plain

# A zip cannot tell earlier times; the same files give the same bytes.
MOMENT = (1980, 1, 1, 0, 0, 0)

# Gradescope's default timeout, longer ones, and its maximum. A run that reaches the timeout gets no points.
TIMEOUTS_MINUTES = (10, 20, 30, 40)
# The grader stops this long before the timeout, so that its results count.
RESERVE_SECONDS = 60.0
RUN_SECONDS = 60 * TIMEOUTS_MINUTES[0] - RESERVE_SECONDS
BUILD_SECONDS = 60.0
# Options that describe the teacher's machine or this call, and are not stored in the zip.
LOCAL_OPTIONS = {
    "submission",
    "tests",
    "report",
    "autograder_zip",
    "isolation",
    "relay",
    "list",
    "repeat",
    "jobs",
    "trace",
    "runs",
    "stop_at",
    "syscall_log",
    "lab",
    "languages",
}
# The beginning of an ELF file for x86-64, without the bytes that vary.
GRADESCOPE_PROGRAM = re.compile(rb"\x7fELF\x02\x01.{12}\x3e\x00", re.DOTALL)
NO_PROGRAM = (
    "the zip needs a full ovid for Linux on x86-64, which is what Gradescope runs. Set "
    f"{own_program.VARIABLE} to the program in that wheel, and create the zip again"
)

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
# Runs once, when the image of the autograder is made. It installs Python 3.9 or later for the grader, and the course's
# languages. Add anything else that submissions need at the end.
set -euo pipefail
export DEBIAN_FRONTEND=noninteractive
FIND_PYTHON
# need 'PROGRAM...' PACKAGE...: installs the packages, unless all programs are there.
need() {
    for name in $1; do
        command -v "$name" >/dev/null || { apt-get update && apt-get install -y --no-install-recommends "${@:2}"; }
        command -v "$name" >/dev/null || { echo "setup.sh: cannot install $name in this image." >&2 && exit 1; }
    done
}
if ! find_python; then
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
source=$(cd "${0%setup.sh}." && pwd)
# use LANGUAGE VERSION WHEEL...: makes this version the one that submissions get, or fails.
use() {
    PYTHONPATH=$source/grading:$source/master "$python" -B -m ovid_grader.commands.runtime_install \\
        "${AUTOGRADER_PREFIX:-/usr/local}" "$@"
    hash -r
}
program=$source/ovid
if [ -e "$program" ] && ! { chmod +x "$program" && "$program" host --help >/dev/null; }; then
    echo "setup.sh: the zip's ovid does not run in this image. Choose a newer image in the assignment's autograder" >&2
    echo "settings, or create the zip with an ovid from a wheel, which runs on old systems too." >&2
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
# A fault that is not the student's leaves no results, so that Gradescope reports an error instead of a score.
give_up() {
    echo "The autograder could not run: $1." >&2
    exit 1
}
if ! find_python; then
    give_up "its image has no Python 3.9 or later, see the output of setup.sh"
fi
# Where there are no namespaces, the submission runs as a user of its own, and these rights keep it out.
chmod -R go-rwx PRIVATE "$root/results"
if [ -e "$root/source/ovid" ]; then
    chmod 711 "$root/source/ovid"
    export OVID_BIN="$root/source/ovid"
fi
"$python" "$root/source/grading/grading.py" --submission "$root/submission" LAB_AND_TESTS \\
    --report "gradescope=$results" OPTIONS
status=$?
if [ ! -s "$results" ]; then
    give_up "status $status"
fi
exit 0
""".replace("FIND_PYTHON", FIND_PYTHON)


def create(
    parser: argparse.ArgumentParser, options: argparse.Namespace, lab: GradedLab, cases: list[Case]
) -> list[str]:
    """Writes the zip for a command line, with a time limit that fits the tests. Returns advice for the teacher."""
    program = _gradescope_program(lab.traits.needs_ovid)
    if program is None and (command_line.needs_virtual_time(options) or lab.traits.needs_ovid):
        raise UsageError(f"--autograder-zip: {NO_PROGRAM}")

    if options.builder not in (None, NO_BUILDER):
        raise UsageError(f"--autograder-zip: Gradescope cannot build images; use --builder {NO_BUILDER}")

    def needed(paces: list[str]) -> float:
        if isinstance(lab, SystemLab):
            return BUILD_SECONDS + len(cases) * options.limit
        if not isinstance(lab, ScriptLab):
            return BUILD_SECONDS + duration.of_challenges(cases)
        return BUILD_SECONDS + duration.of_tests(cases, lab.for_master, paces, options.limit)

    seconds = needed(duration.paces(options.pace, not options.one_pace))
    stored = argparse.Namespace(**vars(options))
    stored.seeds = command_line.seeds_of(options)
    stored.run_limit = (
        options.run_limit or min(_timeout(seconds), TIMEOUTS_MINUTES[-1]) * 60 - RESERVE_SECONDS
    )
    words = command_line.same_options(parser, stored, LOCAL_OPTIONS)
    words += ["--jobs", str(options.jobs) if options.has_jobs else "auto"]
    tests = "" if isinstance(lab, SystemLab) else os.path.abspath(options.tests or lab.tests)
    replaced = _files_of(lab)
    if isinstance(lab, ScriptLab) and lab.folder is not None and options.tests is not None:
        # The zip's lab gets these tests in place of its own, so it also needs their points.
        replaced["lab/lab.json"] = File(lab.for_master.encode())
        replaced["lab/tests/points.json"] = File(points_file(lab.cases(tests, stored.seeds)) or b"{}")
    languages = _languages(options.languages, lab)
    needs = {name: toolchains.LANGUAGES[name] for name in languages}
    if isinstance(lab, SystemLab) and any("pytest" in file.text for file in replaced.values()):
        needs["pytest"] = toolchains.PYTEST
    if isinstance(lab, SystemLab) and any("gradescope_utils" in file.text for file in replaced.values()):
        needs["gradescope-utils"] = toolchains.GRADESCOPE_UTILS
    # These runners must be those of the course's Python.
    runtimes = ["python", *languages] if needs.keys() - languages else languages
    versions = {name: version for name in runtimes if (version := course_runtime.version(name))}
    setup = _setup(needs, versions)
    write(options.autograder_zip, tests, words, lab.folder, replaced, program, lab.part, setup)
    names = (f"{name} {versions.get(name, '')}".strip() for name in dict.fromkeys([*needs, *versions]))
    installed = f"The zip's setup.sh installs {', '.join(names)}; --languages selects others."
    warnings = (
        []
        if program
        else [f"warning: tests run in real time, and none that injects faults can run: {NO_PROGRAM}."]
    )
    warnings += [
        f'warning: the zip lacks {path} (--show). Move it into the lab, and list it under "files" in lab.json.'
        for path in options.show
    ]
    warnings += [
        f"warning: this machine has no {course_runtime.RUNTIMES[name].title}, so the zip takes the image's version, "
        "which may be old. Install the course's, and create the zip again."
        for name in languages
        if name in course_runtime.RUNTIMES and name not in versions
    ]
    if program and not options.real_time:
        # The estimate counts waits, which then matter only if tests fall back to real time.
        return [installed, _set_timeout(stored.run_limit), *warnings]
    return [installed, *advice(seconds, needed([LAB_PACE]), stored.run_limit), *warnings]


def _setup(needs: dict[str, toolchains.Toolchain], versions: dict[str, str]) -> str:
    """The script setup.sh. `versions` are those of this machine, by language."""
    lines = []
    for language, version in versions.items():
        wheels = ["pytest"] if language == "python" and "pytest" in needs else []
        lines.append(shlex.join(["use", language, version, *wheels]))
    lines += [shlex.join(["need", " ".join(each.programs), *each.packages]) for each in needs.values()]
    # Newer images refuse to install for the system's Python without the variable.
    lines += [
        f"PIP_BREAK_SYSTEM_PACKAGES=1 python3 -m pip install {name}"
        for each in needs.values()
        for name in each.wheels
    ]
    return SETUP + "".join(f"{line}\n" for line in lines)


def _files_of(lab: GradedLab) -> Files:
    """The files that the lab brings, by their paths in the zip."""
    files = {f"lab/{name}": file for name, file in lab.files.items()}
    if isinstance(lab, SystemLab):
        files |= {f"lab/{HIDDEN}/{name}": file for name, file in lab.hidden_files.items()}
        files["lab/lab.json"] = File(lab.description(has_hidden_tests=True))
    return files


def _languages(named: str | None, lab: GradedLab) -> list[str]:
    """The languages of --languages, or else those of the lab's starter code, or else those of ovid's."""
    if named is None:
        known = [
            name.lower() for name in handout_contents.languages(lab) if name.lower() in toolchains.LANGUAGES
        ]
        if known and isinstance(lab, SystemLab) and any(name.endswith("_test.go") for name in lab.files):
            known = list(dict.fromkeys([*known, "go"]))
        return known or list(starters.LANGUAGES)
    names = list(dict.fromkeys(name.strip().lower() for name in named.split(",")))
    for name in names:
        if name not in toolchains.LANGUAGES:
            raise UsageError(
                f"--languages: {name!r} is not one of {', '.join(toolchains.LANGUAGES)}; "
                "to install another language, edit the zip's setup.sh"
            )
    return names


def _gradescope_program(needs_full_build: bool) -> bytes | None:
    """The program ovid, if Gradescope can run it. OVID_BIN may name one that this machine cannot."""
    path = os.environ.get(own_program.VARIABLE)
    if not path and not needs_full_build:
        path = detection.build_program() or own_program.find_any()
    data = _read(path) if path and os.path.isfile(path) else b""
    is_enough = not needs_full_build or b"grading/grading.py" in data  # Only a full build embeds the grader.
    return data if GRADESCOPE_PROGRAM.match(data) and is_enough else None


def advice(seconds: float, seconds_at_lab_pace: float, run_limit: float) -> list[str]:
    """Which timeout to choose on Gradescope, and what to do if the tests may not finish within `run_limit`."""
    longest = TIMEOUTS_MINUTES[-1]
    lines = [
        f"A correct but slow submission needs up to {math.ceil(seconds / 60)} minutes, if tests run one at a time."
    ]
    if _timeout(run_limit) > longest:
        lines.append(f"warning: --run-limit {run_limit:g} exceeds what Gradescope's longest timeout allows.")
    lines.append(_set_timeout(run_limit))
    if _timeout(seconds) > longest:
        remedy = "Recreate the zip with --pace lab, which runs each test only once"
        if _timeout(seconds_at_lab_pace) > longest:
            remedy = "Split the tests over several assignments with -k"
        lines.append(
            f"warning: even Gradescope's longest timeout, {longest} minutes, may be too short, and such a run is "
            f"reported as incomplete. {remedy}, or grade on your own machine with --class. "
            "In virtual time, the waits take no time."
        )
        jobs = math.ceil(seconds / (longest * 60 - RESERVE_SECONDS))
        if jobs <= container.JOBS_MAX:
            lines.append(
                f"In a larger container, {container.JOBS_PER_CPU} tests per CPU run in parallel, and "
                f"{jobs} at a time are enough."
            )
    elif seconds > run_limit:
        lines.append(
            f"warning: --run-limit {run_limit:g} may be too short, and such a run is reported as incomplete. "
            "Without this option, the limit fits the tests."
        )
    return lines


def _set_timeout(run_limit: float) -> str:
    return f"Set the autograder's timeout on Gradescope to {min(_timeout(run_limit), TIMEOUTS_MINUTES[-1])} minutes."


def _timeout(seconds: float) -> float:
    """The shortest timeout, in minutes, that allows a run of this length; infinite if there is none."""
    return next((each for each in TIMEOUTS_MINUTES if seconds <= each * 60 - RESERVE_SECONDS), math.inf)


def write(
    path: str,
    tests: str,
    options: list[str],
    lab: str | None = None,
    replaced: Files | None = None,
    program: bytes | None = None,
    part: str = "",
    setup: str = SETUP,
) -> None:
    """Write the zip; `options` are given to every call of the grader there. `lab` is the folder of a lab.

    `replaced` maps paths in the zip to other contents. `program` is the executable of ovid, and `part`
    selects challenges of Gossip Glomers.
    """
    # The lab is always named, so that nothing in a submission can select another one.
    private, chosen = (
        '"$root/source/tests" "$root/source/labs"',
        '--lab chatroom --tests "$root/source/tests"',
    )
    entries = {}
    if lab is not None:
        private, chosen = (
            '"$root/source/lab"',
            '--lab "$root/source/lab"' + (part and shlex.quote(f"-{part}")),
        )
        for name in ("lab.json", "challenges.json"):
            if os.path.exists(os.path.join(lab, name)):
                entries[f"lab/{name}"] = (_read(os.path.join(lab, name)), 0o644)
    if program is not None:
        entries["ovid"] = (program, 0o755)
    home, place = (lab, "lab") if lab else (os.path.join(CHECKOUT, "labs", "chatroom"), "labs/chatroom")
    for file in glob.glob(os.path.join(glob.escape(home), lab_model.FILES)):
        entries[f"{place}/{os.path.basename(file)}"] = (_read(file), 0o644)
    folder_of_tests = "tests" if lab is None else "lab/tests"
    entries["setup.sh"] = (setup.encode(), 0o755)
    run = (
        RUN.replace("PRIVATE", private)
        .replace("LAB_AND_TESTS", chosen)
        .replace("OPTIONS", shlex.join(options))
    )
    entries["run_autograder"] = (run.encode(), 0o755)
    entries.update({name: (_read(source), 0o644) for name, source in sources().items()})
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
    entries.update({name: (file.data, file.mode) for name, file in (replaced or {}).items()})
    try:
        with zipfile.ZipFile(path, "w", zipfile.ZIP_DEFLATED) as archive:
            for name in sorted(entries):
                data, mode = entries[name]
                info = zipfile.ZipInfo(name, MOMENT)
                info.external_attr = (0o100000 | mode) << 16
                info.create_system = 3
                info.compress_type = zipfile.ZIP_DEFLATED
                archive.writestr(info, data, compresslevel=1 if data is program else None)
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
