"""The version of a language's runtime on this machine. A handout records the teacher's, and a grade compares.

Both ask in the same way, so one machine always agrees with itself. The runtime is asked outside the sandbox, which
takes milliseconds and needs no cache. It starts in the root folder, so that no file of a submission can select it.
"""

from __future__ import annotations

import os
import re
import shutil
import subprocess
import sys
from typing import NamedTuple

from ovid_grader.judge.findings import OTHER_RUNTIME, Finding
from ovid_grader.judge.runtimes import VERSION_ARGUMENTS
from ovid_grader.sandbox import environment
from ovid_grader.sandbox.isolation import readable_by_others


class Runtime(NamedTuple):
    """How to ask for a language's version."""

    title: str
    program: str
    pattern: str  # Its group is the major and minor version, or Java's feature release.


def version(language: str) -> str | None:
    """Such as `3.12`; None if the runtime is missing, or its answer is not understood."""
    if language not in RUNTIMES:
        return None
    runtime = RUNTIMES[language]
    folders = [*filter(os.path.isabs, os.get_exec_path()), os.path.dirname(sys.executable)]
    found = [path for folder in folders if (path := shutil.which(runtime.program, path=folder))]
    # Root's submissions run as another user, who skips the programs in root's home.
    usable = (path for path in found if os.geteuid() != 0 or readable_by_others(os.path.realpath(path)))
    if not found:
        return None
    try:
        done = subprocess.run(
            [next(usable, found[0]), VERSION_ARGUMENTS[runtime.program]],
            cwd=os.sep,
            env=environment.for_submission(["HOME", "RUSTUP_HOME"]),
            stdin=subprocess.DEVNULL,
            capture_output=True,
            timeout=SECONDS_MAX,
            check=False,
        )
    except (OSError, subprocess.TimeoutExpired):
        return None
    answer = re.search(runtime.pattern, (done.stdout + done.stderr).decode(errors="replace"), re.MULTILINE)
    return answer[1] if answer and done.returncode == 0 else None


def compare(course: dict[str, str]) -> list[Finding]:
    """A caveat for each language of which this machine has another version than the course."""
    return [
        Finding(
            OTHER_RUNTIME,
            f"this machine has {RUNTIMES[language].title} {own}, but the course uses {wanted}, "
            "so your teacher's verdicts may differ",
        )
        for language, wanted in course.items()
        if (own := version(language)) not in (None, wanted)
    ]


RUNTIMES = {
    "python": Runtime("Python", "python3", r"^Python (\d+\.\d+)"),
    "go": Runtime("Go", "go", r"^go version (?:devel )?go(\d+\.\d+)"),
    "java": Runtime("Java", "java", r'^\w+ version "(?:1\.)?(\d+)'),
    "rust": Runtime("Rust", "rustc", r"^rustc (\d+\.\d+)"),
}
SECONDS_MAX = 10.0
