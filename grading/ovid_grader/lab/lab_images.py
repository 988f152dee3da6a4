"""What a lab with a system file says about images and Compose files; see docs/lab/images.md."""

from __future__ import annotations

import re
from dataclasses import dataclass, field

from ovid_grader.lab import lab_files
from ovid_grader.lab.cases import UsageError
from ovid_grader.lab.lab_files import Files
from ovid_grader.lab.system_outline import Outline

NO_BUILDER = "none"
NAME = re.compile(r"[a-z0-9][\w./:-]*")
SYSTEM_BASES = ("alpine", "busybox", "debian", "ubuntu")
LANGUAGE_BASES = (
    "eclipse-temurin",
    "gcc",
    "golang",
    "gradle",
    "maven",
    "node",
    "openjdk",
    "python",
    "ruby",
    "rust",
)


@dataclass
class LabImages:
    """The images of all tests of a lab."""

    contexts: dict[str, str] = field(default_factory=dict)  # the upload's folder for each image to build
    archives: list[str] = field(default_factory=list)  # among the lab's files
    compose: list[str] = field(default_factory=list)  # the lab's or the upload's
    profiles: list[str] = field(default_factory=list)
    commands: set[str] = field(default_factory=set)  # the images that a command can replace
    bases: list[str] = field(default_factory=lambda: [*SYSTEM_BASES, *LANGUAGE_BASES])  # for Dockerfiles

    def is_archived(self, name: str) -> bool:
        """Whether a file of the lab is an archive, or part of an OCI layout."""
        return any(name == path or name.startswith(f"{path}/") for path in self.archives)

    def check_builder(self, builder: str | None) -> None:
        """A UsageError unless the choice fits. It is never made by what the machine happens to have."""
        if self.contexts and builder is None:
            raise UsageError(
                "this lab builds the upload's Dockerfile, which happens outside the sandbox. Allow that with "
                f"--builder docker or --builder podman, or use the lab's commands with --builder {NO_BUILDER}"
            )
        if builder == NO_BUILDER and (lacking := sorted(self.contexts.keys() - self.commands)):
            raise UsageError(
                f"--builder {NO_BUILDER}: the lab does not say how to start {lacking[0]} without an image; "
                f'add commands."{lacking[0]}" under [containers]'
            )


def read(contexts: object, bases: object, systems: list[Outline], files: Files) -> LabImages:
    """The first two are from lab.json, and `systems` are all system files. A mistake is a ValueError."""
    if not isinstance(contexts, dict) or not all(
        NAME.fullmatch(name) and isinstance(path, str) and (path == "." or lab_files.is_inside(path))
        for name, path in contexts.items()
    ):
        raise ValueError('images: must give the folder of each Dockerfile in an upload, as in {"store": "."}')
    images = LabImages(
        contexts,
        archives=_common("images", [system.images for system in systems]),
        compose=_common("compose", [system.compose for system in systems]),
        profiles=_common("profiles", [system.profiles for system in systems]),
        commands=set.intersection(*(set(system.images_with_commands) for system in systems)),
    )
    if bases is not None:
        if not isinstance(bases, list) or not all(isinstance(it, str) and NAME.match(it) for it in bases):
            raise ValueError('bases: must list the images that a Dockerfile may use, as in ["python"]')
        images.bases = bases
    for path in images.archives:
        if not any(map(LabImages(archives=[path]).is_archived, files)):
            raise ValueError(f'the archive {path} is not among the lab\'s "files"')
    if not all(map(lab_files.is_inside, images.compose)):
        raise ValueError("`compose` must name files inside the upload's folder")
    for system in systems if images.compose else []:
        if "service" in system.test or not (system.test or system.cases or "workload" in system.keys):
            raise ValueError("an upload could replace a test inside a service; use [test] without `service`")
    return images


def _common(key: str, values: list[list[str]]) -> list[str]:
    first, *others = values
    if any(other != first for other in others):
        raise ValueError(f"all system files of a lab must have the same `{key}`")
    return list(first)
