"""What the tests of the grader share: running it, writing tests and submissions, watching processes."""

from __future__ import annotations

import os
import shutil
import subprocess
import sys
import tempfile
import time
import unittest
from collections.abc import Callable, Sequence
from pathlib import Path

CHECKOUT = Path(__file__).resolve().parents[2]
GRADER = CHECKOUT / "grading" / "grading.py"
EXAMPLES = CHECKOUT / "examples" / "submissions"
CORRECT_SERVER = EXAMPLES / "correct" / "server.py"
# Detects hangs, not slowness. The largest job takes 30 CPU seconds, and may get a tenth of a core while other tests
# run. It must stay below the 600 s for which some tests' servers sleep.
PATIENCE_SECONDS = 450
DEFAULT_CLOCK = "(default clock)"
# For a test that only a limit should end, however slow the machine is.
WAITS = "waits"

TWO_SERVERS = "0 start 2 10000\n1 start 2 10001\n"
SCRIPTS = {
    "alive": ("0 start 1 10000\n0 alive\n", "alive 0\n"),
    "crash": (TWO_SERVERS + "1 crash\n0 alive\n", "alive 0\n"),
    "fifo": (TWO_SERVERS + "0 broadcast a\n0 broadcast b\nsleep 300\n1 get\n", "messages a,b\n"),
    "get": ("0 start 1 10000\n0 broadcast a\n0 get\n", "messages a\n"),
    "restart": (
        "0 start 1 10000\n0 broadcast a\n0 get\n0 crash\n0 start 1 10000\n0 get\n",
        "messages a\nmessages \n",
    ),
}

# Stands in for the real program, so that nothing has to be compiled here.
OVID_STANDIN = f"""#!/bin/sh
shift
exec python3 - "$@" <<'END'
{CORRECT_SERVER.read_text()}
END
"""

# For tests that start the grader themselves, and need a script's `sleep` to last.
REAL_TIME = ("--real-time", "--runs", "none")


def grade(*words: object, before: Sequence[str] = (), **options: object) -> subprocess.CompletedProcess:
    """Runs the grader to its end. Unless the words ask for virtual time or DEFAULT_CLOCK, it uses real time."""
    clock = [] if {DEFAULT_CLOCK, "--virtual-time", "--real-time"} & set(words) else ["--real-time"]
    runs = [] if {"--runs", "--class"} & set(words) else ["--runs", "none"]
    words = [*clock, *runs, *(word for word in words if word != DEFAULT_CLOCK)]
    command = [*before, sys.executable, str(GRADER), *map(str, words)]
    return subprocess.run(
        command, capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False, cwd="/", **options
    )


def copy_checkout(copy: Path, *more: str) -> Path:
    """Copies the grader, the master and further folders, for a user who may be unable to read the checkout."""
    for name in ("grading", "master", *more):
        shutil.copytree(CHECKOUT / name, copy / name)
    return copy


def with_small_program() -> dict[str, str]:
    """The environment for an autograder's zip that need not run. A debug build takes seconds to compress."""
    return {**os.environ, "OVID_BIN": shutil.which("true")}


def namespaces_work() -> bool:
    """Whether this machine lets us make the sandboxes that most of these tests are about."""
    if os.environ.get("CI"):
        return True  # There a test fails without them anyway.
    with tempfile.TemporaryDirectory() as folder:
        write_tests(Path(folder), ["alive"])
        done = grade("--submission", EXAMPLES / "correct", "--tests", folder, "--isolation", "namespaces")
    return done.returncode != 2


def write_tests(folder: Path, names: list[str]) -> None:
    for name in names:
        script, expected = ("0 start 1 10000\nsleep 110000\n", "") if name == WAITS else SCRIPTS[name]
        (folder / f"{name}.input").write_text(script)
        (folder / f"{name}.output").write_text(expected)


def write_submission(folder: Path, process: str, build: str = "exit 0", stopall: str = "exit 0") -> Path:
    folder.mkdir(parents=True, exist_ok=True)
    for name, text in (("build", build), ("process", process), ("stopall", stopall)):
        (folder / name).write_text(f"#!/bin/sh\n{text}\n")
        (folder / name).chmod(0o755)
    shutil.copy(CORRECT_SERVER, folder / "server.py")
    return folder


SERVE = 'exec python3 "$(dirname "$0")/server.py" "$@"'
# As many as sixteen Java machines have together.
SERVE_WITH_THREADS = """exec python3 - "$@" <<'END'
import runpy, threading
threading.stack_size(1 << 16)
for _ in range(800):
    threading.Thread(target=threading.Event().wait, daemon=True).start()
runpy.run_path("server.py", run_name="__main__")
END"""


def wait_for(condition: Callable[[], bool], limit_seconds: float = 30.0) -> bool:
    ends_at = time.monotonic() + limit_seconds
    while time.monotonic() < ends_at:
        if condition():
            return True
        time.sleep(0.02)
    return False


def running(mark: str) -> list[str]:
    """The processes of this machine with `mark` in their command line."""
    found = []
    for path in Path("/proc").glob("[0-9]*/cmdline"):
        try:
            words = path.read_bytes().replace(b"\0", b" ").decode("utf-8", "replace")
        except OSError:
            continue
        if mark in words and "grading.py" not in words:
            found.append(words)
    return found


class WithFolder(unittest.TestCase):
    def setUp(self) -> None:
        # Open to others, since the grader gives root's submissions an identity of their own.
        self.folder = Path(tempfile.mkdtemp(prefix="grading-test-")).resolve()
        self.folder.chmod(0o755)
        self.addCleanup(shutil.rmtree, self.folder, ignore_errors=True)
        self.tests = self.folder / "tests"
        self.tests.mkdir()

    def example(self, name: str) -> Path:
        """A copy with a unique name, and without links into the checkout, which other users may be unable to read."""
        return shutil.copytree(EXAMPLES / name, self.folder / f"{name}-{os.getpid()}")


class InSandbox(WithFolder):
    """Tests that need namespaces."""

    works: bool | None = None
    before: Sequence[str] = ()  # a command that runs the master or the grader

    def setUp(self) -> None:
        super().setUp()
        if InSandbox.works is None:
            InSandbox.works = sys.platform == "linux" and namespaces_work()
        if not InSandbox.works:
            self.skipTest("this machine has no namespaces for us")

    def grade_one(self, submission: Path, name: str, *words: object) -> subprocess.CompletedProcess:
        write_tests(self.tests, [name])
        return grade(
            "--submission", submission, "--tests", self.tests, "--one-pace", *words, before=self.before
        )
