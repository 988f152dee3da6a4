"""Builds an upload's Dockerfile with Docker or Podman.

The builder's client runs outside the sandbox, with the caller's rights. So it gets only a private copy of the upload
in which no link leads outside, and no option whose value could name another file or one of the caller's variables.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import tempfile
import time
import uuid
from dataclasses import dataclass, field
from pathlib import Path

from ovid_grader.intake import scripts
from ovid_grader.judge import outside
from ovid_grader.judge.findings import Blame
from ovid_grader.judge.submission import BUILD_SECONDS, NETWORK_WORDS, BuildFailed, Submission
from ovid_grader.sandbox.view import copy_tree
from ovid_master.system.text import printable

# A builder gives one status for all failures. An upload that prints these words gains no points by it.
MACHINE_FAULT = re.compile(r"dial tcp|toomanyrequests|TLS handshake|no space left on device", re.IGNORECASE)
PROBE_SECONDS = 60.0


@dataclass
class Recipe:
    """One image. The paths are relative to the upload."""

    context: str
    dockerfile: str
    arguments: dict[str, str] = field(default_factory=dict)
    target: str | None = None


class Builder:
    """Builds the images of one submission, all within the time limit of one build."""

    def __init__(self, program: str, submission: Submission) -> None:
        self._program = program
        self._submission = submission
        self._check_machine()
        limits, self._has_network, _ = submission.build_settings
        self._seconds = limits.seconds or BUILD_SECONDS
        self._ends_at = time.monotonic() + self._seconds
        self._tree = os.path.join(tempfile.mkdtemp(dir=submission.work), "upload")
        copy_tree(submission.built, self._tree, None, [])
        if dropped := _drop_outer_links(self._tree):
            submission.notes.append(
                printable(f"left out links that leave the upload: {scripts.listed(dropped)}")
            )

    def build(self, recipe: Recipe, archive: str) -> None:
        """Saves the image in `archive`, or raises BuildFailed."""
        # Another upload must not be able to name the image.
        tag = f"ovid-upload-{uuid.uuid4().hex}"
        words = ["build", "--force-rm", f"--tag={tag}", f"--file={self._dockerfile(recipe)}"]
        words += [] if self._has_network else ["--network=none"]
        words += [f"--target={recipe.target}"] if recipe.target else []
        words += [f"--build-arg={name}={value}" for name, value in recipe.arguments.items()]
        try:
            status, output = self._call(*words, self._path(recipe.context))
            if status != 0:
                raise self._failure(recipe, output)
            status, output = self._call("save", f"--output={archive}", tag)
            if status != 0:
                raise BuildFailed(f"{self._program} cannot save the image:\n{output}", Blame.ENVIRONMENT)
        finally:
            with contextlib.suppress(OSError):
                outside.run([self._program, "rmi", tag], PROBE_SECONDS)

    def _dockerfile(self, recipe: Recipe) -> str:
        """A copy under a fixed name, because Podman passes a file named *.in through the C preprocessor."""
        source = self._path(recipe.dockerfile)
        if not os.path.isfile(source):
            raise BuildFailed(printable(f"{recipe.dockerfile}: not a file"))
        copy = os.path.join(tempfile.mkdtemp(dir=self._submission.work), "Dockerfile")
        for ending in ("", ".dockerignore"):
            if os.path.isfile(source + ending):
                shutil.copyfile(source + ending, copy + ending)
        return copy

    def _path(self, name: str) -> str:
        path = os.path.realpath(os.path.join(self._tree, name))
        if not Path(path).is_relative_to(self._tree) or not os.path.exists(path):
            raise BuildFailed(printable(f"{name}: missing, or outside the upload"))
        return path

    def _call(self, *words: str) -> tuple[int, str]:
        try:
            return outside.run([self._program, *words], self._ends_at - time.monotonic())
        except TimeoutError:
            raise self._submission.build_timeout(self._seconds) from None

    def _failure(self, recipe: Recipe, output: str) -> BuildFailed:
        self._check_machine()
        text = f"{printable(recipe.dockerfile)}: the build has failed\n{output}"
        if not self._has_network and any(word in output.lower() for word in NETWORK_WORDS):
            text += "\n(The build had no network access; --build-network allows it.)"
        return BuildFailed(text, Blame.ENVIRONMENT if MACHINE_FAULT.search(output) else Blame.SUBMISSION)

    def _check_machine(self) -> None:
        try:
            status, output = outside.run([self._program, "info"], PROBE_SECONDS)
        except OSError as error:
            status, output = 1, str(error)
        if status != 0:
            text = (
                f"--builder {self._program} does not work on the grading machine; repair it and grade again"
            )
            raise BuildFailed(f"{text}\n{output}", Blame.ENVIRONMENT)


def _drop_outer_links(tree: str) -> list[str]:
    paths = (
        os.path.join(parent, name) for parent, folders, files in os.walk(tree) for name in folders + files
    )
    outer = sorted(path for path in paths if os.path.islink(path) and not _stays_inside(path, tree))
    for path in outer:
        os.unlink(path)
    return [os.path.relpath(path, tree) for path in outer]


def _stays_inside(link: str, tree: str) -> bool:
    """`realpath` gives up silently on a loop or a very long path, so the kernel must agree with it."""
    real = os.path.realpath(link)
    if not Path(real).is_relative_to(tree):
        return False
    try:
        return os.path.samestat(os.stat(link), os.lstat(real))
    except FileNotFoundError:
        return not os.path.exists(link)
    except OSError:
        return False
