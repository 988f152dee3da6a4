"""Prepares the images of one submission before its tests.

They are unpacked once, into a folder that the sandboxes of the tests can only read. So their size counts against no
test's limits.
"""

from __future__ import annotations

import contextlib
import json
import os
from pathlib import Path

from ovid_grader.judge import compose_file, outside, overlay
from ovid_grader.judge.findings import Blame
from ovid_grader.judge.image_budget import Budget
from ovid_grader.judge.image_builder import Builder, Recipe
from ovid_grader.judge.submission import BuildFailed, Submission
from ovid_grader.lab.lab_images import NO_BUILDER
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.sandbox.work_folder import WorkFolder

IMAGES_MAX = 32  # `ovid test` starts no more services


def prepare(lab: SystemLab, submission: Submission, builder: str | None) -> None:
    """Gives a built submission its `image_folder` and `image_flags`, or raises BuildFailed."""
    images, uid = lab.images, submission.isolation.uid
    recipes = {name: Recipe(path, str(Path(path, "Dockerfile"))) for name, path in images.contexts.items()}
    if recipes and builder == NO_BUILDER:
        submission.notes.append("the Dockerfile is not used: the lab's commands start the upload")
        recipes = {}
    if not (recipes or images.archives or images.compose):
        return
    work = submission.resources.enter_context(contextlib.closing(WorkFolder())).path
    os.chmod(work, 0o711)
    folder = Path(work, "images")
    folder.mkdir(0o700)
    flags = []
    if images.compose:
        project = compose_file.read(images, lab.name(), submission)
        recipes |= project.recipes
        (folder / "compose.json").write_text(json.dumps(project.config))
        flags.append(f"--compose={folder / 'compose.json'}")
    archived = {name: file for name, file in lab.files.items() if images.is_archived(name)}
    overlay.write(archived, str(folder / "lab"), uid)
    archives = [f"--images={folder / 'lab' / path}" for path in images.archives]
    _unpack(archives, submission, folder, None)
    archives += _build(recipes, images.bases, submission, builder, folder)
    if uid is not None:
        for parent, _, names in os.walk(folder, topdown=False):
            for name in (*names, os.curdir):
                os.lchown(os.path.join(parent, name), uid, uid)
    submission.image_folder, submission.image_flags = str(folder), flags + archives


def _build(
    recipes: dict[str, Recipe], bases: list[str], submission: Submission, program: str | None, folder: Path
) -> list[str]:
    """Builds and unpacks the images. Returns the flags of `ovid test` that name them."""
    if not recipes:
        return []
    if program is None or program == NO_BUILDER:
        text = "the Compose file builds an image; grade again with --builder docker or --builder podman"
        raise BuildFailed(text, Blame.ENVIRONMENT)
    if len(recipes) > IMAGES_MAX:
        raise BuildFailed(f"the upload builds {len(recipes)} images, but the limit is {IMAGES_MAX}")
    budget = Budget(submission, folder)
    builder, flags = Builder(program, submission, bases, budget), []
    for name, recipe in recipes.items():
        # Services often share a Dockerfile.
        archive = folder / f"{list(recipes.values()).index(recipe)}.tar"
        if not archive.exists():
            builder.build(recipe, str(archive))
        flags.append(f"--images={name}={archive}")
    _unpack(flags, submission, folder, budget)
    return flags


def _unpack(flags: list[str], submission: Submission, folder: Path, budget: Budget | None) -> None:
    """The lab's own images need no budget."""
    command, variables = (
        [submission.stepper, "test", "--only-unpack", *flags],
        {"XDG_CACHE_HOME": str(folder)},
    )
    status, output = budget.run(command, variables) if budget else outside.run(command, None, variables)
    if status != 0:
        raise BuildFailed(f"the images cannot be unpacked:\n{output}", Blame.ENVIRONMENT)
