"""Builds an upload's Dockerfile with Docker or Podman.

The builder's client runs outside the sandbox, with the caller's rights. So it gets only a private copy of the upload
in which no link leads outside, and no option whose value could name another file or one of the caller's variables.
Each image gets a random name, and is removed once it has been saved.
"""

from __future__ import annotations

import contextlib
import os
import re
import shutil
import tempfile
import uuid
from dataclasses import dataclass, field
from pathlib import Path

from ovid_grader.intake import scripts
from ovid_grader.judge import dockerfile, outside
from ovid_grader.judge.findings import Blame
from ovid_grader.judge.image_budget import Budget
from ovid_grader.judge.submission import NETWORK_WORDS, BuildFailed, Submission
from ovid_grader.sandbox.view import copy_tree
from ovid_master.system.text import open_utf8, printable

# A builder gives one status for all failures. An upload that prints these words gains no points by it.
FULL_DISK = "no space left on device"
FAILED_STEP = re.compile(
    r"returned a non-zero code|did not complete successfully|executor failed|runtime: exit status"
)
REGISTRY_FAULT = re.compile(r"toomanyrequests|(/v2/|/token|pulling image).*(dial tcp|TLS handshake)")
# What package managers print without a network.
NO_NETWORK = re.compile(
    r"(?i)temporary (failure|error)|could not resolve|network is unreachable|EAI_AGAIN|dial tcp|UnknownHost"
)
OPTION_BYTES_MAX = 1 << 16
PROBE_SECONDS = 60.0


@dataclass
class Recipe:
    """One image. The paths are relative to the upload."""

    context: str
    dockerfile: str
    arguments: dict[str, str] = field(default_factory=dict)
    target: str | None = None


class Builder:
    """Builds the images of one submission, all within one budget."""

    def __init__(self, program: str, submission: Submission, bases: list[str], budget: Budget) -> None:
        self._program = program
        self._submission = submission
        self._check_machine()
        self._bases, self._budget = bases, budget
        _, self._has_network, _ = submission.build_settings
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
        words += _options(recipe)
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
        """A checked copy under a fixed name, because Podman passes a file named *.in through the C preprocessor."""
        source = self._path(recipe.dockerfile)
        if not os.path.isfile(source):
            raise BuildFailed(printable(f"{recipe.dockerfile}: not a file"))
        copy = os.path.join(tempfile.mkdtemp(dir=self._submission.work), "Dockerfile")
        with open_utf8(source) as file:
            text = file.read(dockerfile.CHARACTERS_MAX + 1)
        try:
            Path(copy).write_bytes(dockerfile.restricted(text, self._bases, recipe.arguments).encode())
        except ValueError as error:
            raise BuildFailed(printable(f"{recipe.dockerfile} is refused: {error}")) from error
        if os.path.isfile(f"{source}.dockerignore"):
            shutil.copyfile(f"{source}.dockerignore", f"{copy}.dockerignore")
        return copy

    def _path(self, name: str) -> str:
        path = os.path.realpath(os.path.join(self._tree, name))
        if not Path(path).is_relative_to(self._tree) or not os.path.exists(path):
            raise BuildFailed(printable(f"{name}: missing, or outside the upload"))
        return path

    def _call(self, *words: str) -> tuple[int, str]:
        return self._budget.run([self._program, *words])

    def _failure(self, recipe: Recipe, output: str) -> BuildFailed:
        self._check_machine()
        text = f"{printable(recipe.dockerfile)}: the build has failed\n{output}"
        if not self._has_network and NO_NETWORK.search(output):
            # A correct upload could fail like this, so it gets no grade.
            text = f"the build needs a network; grade again with --build-network\n{text}"
            return BuildFailed(text, Blame.ENVIRONMENT)
        if not self._has_network and any(word in output.lower() for word in NETWORK_WORDS):
            text += "\n(The build had no network access; --build-network allows it.)"
        return BuildFailed(text, blame_for(output))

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


def blame_for(output: str) -> Blame:
    """Who has caused a failed build, going by the builder's last lines."""
    lacks_registry = REGISTRY_FAULT.search(output) and not FAILED_STEP.search(output)
    return Blame.ENVIRONMENT if lacks_registry or FULL_DISK in output.lower() else Blame.SUBMISSION


def _options(recipe: Recipe) -> list[str]:
    words = [f"--target={recipe.target.lower()}"] if recipe.target else []
    # BUILDKIT_SYNTAX would name an image that replaces the parser.
    words += [
        f"--build-arg={name}={value}"
        for name, value in recipe.arguments.items()
        if not name.startswith("BUILDKIT_")
    ]
    text = " ".join(words)
    if "\0" in text or len(text.encode()) > OPTION_BYTES_MAX:
        raise BuildFailed(f"`args` and `target` of a build may have {OPTION_BYTES_MAX} bytes, and no NUL")
    return words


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
