"""Turns an upload's Compose files into a configuration that refers to nothing outside the upload.

Compose itself reads `.env`, `env_file`, `include` and `extends`, and fills in variables. It does so in the sandbox,
where it sees no more than a build script. The paths that remain in its output are checked here.
"""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil
from pathlib import Path
from typing import Any

from ovid_grader.judge import outside
from ovid_grader.judge.findings import Blame
from ovid_grader.judge.image_builder import Recipe
from ovid_grader.judge.submission import BuildFailed, Submission
from ovid_grader.lab.lab_images import NAME, LabImages
from ovid_grader.sandbox.order import Finished, Limits
from ovid_master.system.text import printable

PROGRAMS = (["docker-compose"], ["docker", "compose"])
PROBE = "cd / && echo 'services: {a: {image: a}}' |"
# The others, such as `secrets`, `ssh` and `additional_contexts`, would give the builder more than the upload.
BUILD_KEYS = {"context", "dockerfile", "args", "target"}
IGNORED_BUILD_KEYS = {"labels", "tags", "no_cache", "pull", "cache_from", "cache_to"}
SECONDS_MAX = 60.0


class Project:
    """A checked configuration, whose paths are relative to the upload. A mistake in it is a BuildFailed."""

    def __init__(self, config: dict[str, Any], seen: str, tree: str) -> None:
        """The upload is in `tree`, and Compose has seen it at the path `seen`."""
        self.config = config
        self.recipes: dict[str, Recipe] = {}  # by the name of the image
        self._seen, self._tree = seen, tree
        for name, service in config.get("services", {}).items():
            for mount in service.get("volumes", []):
                if mount.get("type") == "bind":
                    mount["source"] = self._mounted(mount["source"], f"a bind mount of {name}")
            if "build" in service:
                image = service.setdefault("image", f"{config['name']}-{name}".lower())
                if not NAME.fullmatch(image):
                    raise _refusal(f"{image} is not the name of an image")
                self.recipes[image] = self._recipe(name, service.pop("build"))
        for kind in ("secrets", "configs"):
            for name, entry in config.get(kind, {}).items():
                if "environment" in entry:
                    raise _refusal(f"{kind}.{name} would be a variable of the grading machine")
                if "file" in entry:
                    entry["file"] = self._mounted(entry["file"], f"{kind}.{name}")
        for name, volume in config.get("volumes", {}).items():
            if "device" in (volume or {}).get("driver_opts", {}):
                raise _refusal(f"the volume {name} names a device or folder of the machine")

    def _recipe(self, service: str, build: dict[str, Any]) -> Recipe:
        if others := sorted(build.keys() - BUILD_KEYS - IGNORED_BUILD_KEYS):
            raise _refusal(f"the build of {service} may not have `{others[0]}`")
        context = self._inside(_plain(build.get("context", ".")), f"the build context of {service}")
        dockerfile = os.path.join(context, _plain(build.get("dockerfile", "Dockerfile")))
        # The builder would take a missing value from the caller's environment.
        arguments = {name: value for name, value in build.get("args", {}).items() if value is not None}
        return Recipe(
            context,
            self._inside(dockerfile, f"the Dockerfile of {service}"),
            {_plain(name): _plain(value) for name, value in arguments.items()},
            build.get("target"),
        )

    def _mounted(self, path: str, what: str) -> str:
        """Takes and returns a path as Compose prints it."""
        return self._inside(_plain(path), what).replace("$", "$$")

    def _inside(self, path: str, what: str) -> str:
        try:
            relative = os.path.relpath(os.path.join(self._seen, path), self._seen)
            real = os.path.realpath(os.path.join(self._tree, relative))
        except (ValueError, RecursionError) as error:
            raise _refusal(f"{what} is not a valid path: {error}") from error
        if relative.split(os.sep)[0] == os.pardir or not Path(real).is_relative_to(self._tree):
            raise _refusal(f"{what} is outside the upload: {path}")
        return os.path.relpath(real, self._tree)


def read(images: LabImages, lab_name: str, submission: Submission) -> Project:
    """The project of a built submission, or BuildFailed."""
    words = [*(f"--file={name}" for name in images.compose), *(f"--profile={it}" for it in images.profiles)]
    # Otherwise the names of the containers would depend on that of the student's folder.
    name = re.sub(r"[^a-z0-9_-]", "", lab_name.lower()).lstrip("_-") or "lab"
    naming = f"grep -qs ^name: {shlex.join(images.compose)} || export COMPOSE_PROJECT_NAME={name}"
    finished = _run(submission, _program(submission), f"pwd; {naming};", words)
    outcome = finished.outcome
    if outcome.status != 0:
        blame = Blame.ENVIRONMENT if outcome.error or outcome.interrupted else Blame.SUBMISSION
        said = outcome.error or outside.tail(finished.stderr) or f"it has reached its {outcome.limit} limit"
        raise BuildFailed(f"Compose cannot read {', '.join(images.compose)}:\n{said}", blame)
    seen, _, config = finished.stdout.partition(b"\n{")
    return Project(json.loads(b"{" + config), os.fsdecode(seen), submission.built)


def _program(submission: Submission) -> list[str]:
    """The first that reads a correct file, so that a later failure is the upload's."""
    for name, *words in PROGRAMS:
        if path := shutil.which(name):
            program = [os.path.realpath(path), *words]
            if _run(submission, program, PROBE, ["--project-name=a", "--file=-"]).outcome.status == 0:
                return program
    raise BuildFailed(
        "Docker Compose 2 or later is not installed on the grading machine, or not for all users; install it and "
        "grade again",
        Blame.ENVIRONMENT,
    )


def _run(submission: Submission, program: list[str], prelude: str, flags: list[str]) -> Finished:
    # The parser needs no daemon.
    command = f'DOCKER_HOST=unix:///dev/null "$0" {shlex.join(program[1:] + flags)} config --format json'
    return submission.run_tool(Limits(SECONDS_MAX), f"{prelude} {command}", program[0])


def _plain(text: str) -> str:
    """Compose doubles each `$` in its output."""
    return text.replace("$$", "$")


def _refusal(why: str) -> BuildFailed:
    return BuildFailed(printable(f"the Compose file is refused: {why}"))
