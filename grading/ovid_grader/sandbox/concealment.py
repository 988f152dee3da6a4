"""Decides what a sandbox shows of the machine: the operating system and the toolchains, and nothing else.

A disk cannot be searched for every upload, gradebook and solution, so this is an allow-list. It is expressed as the
paths to hide, because covering a system folder and showing its parts again would have the tracer rewrite every path.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import os
import re
import sys
from dataclasses import dataclass, field

from ovid_grader.sandbox.installations import CODE, Installations, is_in
from ovid_grader.sandbox.isolation import readable_by_others
from ovid_master import CHECKOUT
from ovid_master.system import own_program

# The folders in which the system's entries lie among others, with the names of the former.
MIXED = {
    "/": re.compile(rf"{CODE.pattern}|dev|etc|gnu|nix|proc|run|snap|sys|tmp|usr|var"),
    "/usr": re.compile(rf"{CODE.pattern}|etc|games|local|share|ssl"),
    "/usr/local": re.compile(rf"{CODE.pattern}|etc|games|share|ssl"),
    "/var": re.compile(r"tmp"),
}
# Where distributions keep the packages of Ruby, Haskell and OCaml, snaps, and certificates.
IN_VAR = (
    "/var/lib/gems",
    "/var/lib/ghc",
    "/var/lib/ocaml",
    "/var/lib/snapd/snap",
    "/var/lib/ca-certificates",
)
# The sandbox has its own.
PRIVATE = ("/tmp", "/var/tmp", "/dev", "/run")
# Where installers put ovid, relative to a toolchain's folder or to the one above.
INSTALLED = (
    "lib/python*/*-packages/ovid",
    "versions/*/lib/python*/site-packages/ovid",
    "envs/*/lib/python*/site-packages/ovid",
    "pipx/venvs/ovid*",
    "share/pipx/venvs/ovid*",
    "share/uv/tools/ovid*",
    "git/*/ovid-*",
    "registry/*/*/ovid-*",
)
EXAMPLES = os.path.join(CHECKOUT, "examples", "submissions")


@dataclass
class Concealment:
    """Paths that look empty, and paths inside them that are visible again. The innermost entry decides."""

    hidden: list[str] = field(default_factory=list)
    shown: list[str] = field(default_factory=list)

    def hides(self, path: str) -> bool:
        """Whether `path` is out of sight."""
        hidden, shown = (
            max((len(each) for each in paths if is_in(path, [each])), default=0)
            for paths in ([*self.hidden, *PRIVATE], self.shown)
        )
        return 0 < hidden >= shown

    def show(self, paths: set[str]) -> None:
        """Adds those that are out of sight."""
        for path in sorted(paths):
            if self.hides(path):
                self.shown.append(path)

    def open_up(self, paths: list[str]) -> None:
        """Lets `--show /var` show the folders in /var, which are hidden one by one."""
        self.hidden = [it for it in self.hidden if not (os.path.dirname(it) in MIXED and is_in(it, paths))]


def plan(
    submission: str, secrets: list[str], environment: dict[str, str], is_other_user: bool
) -> Concealment:
    """The view for a submission that gets `environment`. `secrets` are the known places of tests and solutions."""
    home = os.path.realpath(os.path.expanduser("~"))
    cache = os.path.realpath(os.path.join(os.environ.get("XDG_CACHE_HOME") or f"{home}/.cache", "ovid"))
    # ~/.local looks like an installation, but its `share` has the desktop's trash and key rings.
    places = [home, f"{home}/.local/share", os.getcwd(), submission]
    # The result of `course_folder` may have a toolchain, like any other folder of a course.
    wide = list(filter(_is_below_system_folder, secrets))
    installations = Installations([*places, *wide], [path for path in secrets if path not in wide])
    toolchains = {
        path
        for path in installations.of_environment(environment)
        if not is_in(path, [CHECKOUT, *PRIVATE]) and (not is_other_user or readable_by_others(path))
    }
    # The master runs on this Python, so it is shown wherever it is.
    for prefix in {sys.prefix, sys.base_prefix, *map(os.path.realpath, (sys.prefix, sys.base_prefix))}:
        needed = (os.path.join(prefix, name) for name in ("bin", "lib", "lib64"))
        toolchains.update(installations.of_prefix(prefix), filter(os.path.exists, needed))

    others = _other_entries()
    courses = {course_folder(place) for place in (home, submission)}
    # A shell may be anywhere, and hiding one of the system's own folders would break every program.
    if "/share/" in os.getcwd():
        courses.add(course_folder(os.getcwd()))
    courses = {path for path in courses if path != submission and _is_below_system_folder(path)}
    result = Concealment([*others, *sorted(courses), CHECKOUT, cache])
    # A toolchain such as /usr/local/go is simply not hidden.
    result.hidden = [path for path in result.hidden if path not in toolchains.intersection(others)]
    result.hidden += [path for path in secrets if not result.hides(path) or is_in(path, toolchains)]
    system = [*_system_folders(), os.path.realpath("/etc/resolv.conf")]
    result.show({*toolchains, *filter(os.path.exists, [*IN_VAR, *system])})
    result.hidden += _copies_of_ovid(toolchains)
    if is_example(submission):
        result.shown.append(os.path.join(EXAMPLES, "correct"))  # The others are variations of it.
    return result


def is_example(submission: str) -> bool:
    """Whether it is one of the checkout's submissions for testing the grader."""
    return os.path.dirname(submission) == EXAMPLES


def course_folder(path: str) -> str:
    """What to hide for one of a course's paths: /usr/share/cs1 for /usr/share/cs1/lab, or else the path itself."""
    real = os.path.realpath(path)
    # Around a package, such as ovid with its labs, are other packages.
    if is_in(real, [CHECKOUT]) or re.search(r"-packages/|/node_modules/", real):
        return real
    for folder in _system_folders():
        if real.startswith(f"{folder}/"):
            return os.path.join(folder, os.path.relpath(real, folder).partition(os.sep)[0])
    return real


def ovid_programs() -> list[str]:
    """Every `ovid` that OVID_BIN or the PATH leads to."""
    folders = [*os.environ.get("PATH", "").split(os.pathsep), "/usr/bin", "/usr/local/bin"]
    paths = [os.environ.get(own_program.VARIABLE, ""), *(f"{folder}/ovid" for folder in folders if folder)]
    return [os.path.abspath(path) for path in paths if os.path.isfile(path)]


def _entries() -> list[tuple[str, bool]]:
    """The entries of the mixed folders, and whether each is the system's."""
    found = []
    for folder, names in MIXED.items():
        with contextlib.suppress(OSError):
            found += [
                (os.path.join(folder, it), bool(names.fullmatch(it))) for it in sorted(os.listdir(folder))
            ]
    return found


def _other_entries() -> list[str]:
    """What a link leads to is judged under its own name."""
    paths = (path for path, is_system in _entries() if not is_system and not os.path.islink(path))
    return list(map(os.path.realpath, paths))


@functools.cache
def _system_folders() -> list[str]:
    """The real paths of those that a sandbox has from the machine, with all that they contain."""
    special = {*MIXED, *PRIVATE, "/proc", "/sys"}
    return [os.path.realpath(path) for path, is_system in _entries() if is_system and path not in special]


def _is_below_system_folder(path: str) -> bool:
    return os.path.dirname(path) in _system_folders()


def _copies_of_ovid(toolchains: set[str]) -> list[str]:
    """The program and its packages contain the solutions of the included labs."""
    programs = ovid_programs()
    found = [*programs, *map(os.path.realpath, programs)]
    # Cargo keeps a second link to each program below its folder, at a path that depends on its version.
    found += [it for it in map(os.path.dirname, programs) if os.path.isfile(os.path.join(it, ".cargo-lock"))]
    # A wheel installs the labs beside the program, and its virtual environment need not be on the PATH.
    prefixes = {os.path.dirname(os.path.dirname(os.path.realpath(program))) for program in programs}
    for root in sorted({*prefixes, *toolchains, *map(os.path.dirname, toolchains)}):
        found += [path for each in INSTALLED for path in glob.glob(f"{glob.escape(root)}/{each}")]
    return found
