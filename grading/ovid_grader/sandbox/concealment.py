"""Keeps ovid's own solutions and the expected outputs out of a sandbox, wherever their copies are.

A disk cannot be searched for every checkout, cache and autograder. So the places where people keep files look empty,
and only what a submission needs is shown again: toolchains, and its neighbours after they have been searched.
"""

from __future__ import annotations

import contextlib
import glob
import os
import re
import zipfile
from collections import deque
from collections.abc import Iterable
from dataclasses import dataclass, field

from ovid_grader.sandbox.isolation import readable_by_others
from ovid_master import CHECKOUT
from ovid_master.system import own_program

PERSONAL = ("/home", "/root", "/mnt", "/media", "/srv")
# These hold programs that submissions need, or the sandbox has its own.
SYSTEM = re.compile(r"|bin|dev|etc|gnu|lib|lib64|nix|opt|proc|run|sbin|snap|sys|tmp|usr|var")
PRIVATE = ("/tmp", "/var/tmp", "/dev", "/run")
# Where installers put ovid, relative to the parent of a folder on the PATH.
INSTALLED = (
    "lib/python*/*-packages/ovid",
    "versions/*/lib/python*/site-packages/ovid",
    "pipx/venvs/ovid*",
    "share/pipx/venvs/ovid*",
    "share/uv/tools/ovid*",
    "git/*/ovid-*",
    "registry/*/*/ovid-*",
)
# A folder with one of these is a lab, a checkout, a repository's history or an unpacked autograder.
MARKERS = {
    "lab.json",
    "challenges.json",
    "system.toml",
    "run_autograder",
    "killall.sh",
    "packed-refs",
    "HEAD",
}
PACKAGES = (".whl", ".deb", ".crate", ".tar.gz", ".zip")
ENTRIES_MAX, FINDS_MAX = 20_000, 200
LINKS_MAX = 40  # in a chain of symbolic links, as in Linux


@dataclass
class Concealment:
    """Paths that look empty, and paths inside them that are visible again. The innermost entry decides."""

    hidden: list[str] = field(default_factory=list)
    shown: list[str] = field(default_factory=list)

    def hides(self, path: str) -> bool:
        """Whether `path` is out of sight."""
        depth = [
            max((len(each) for each in paths if _is_in(path, [each])), default=0)
            for paths in (self.hidden, self.shown)
        ]
        return _is_in(path, PRIVATE) or 0 < depth[0] >= depth[1]


def plan(
    submission: str, secrets: list[str], environment: dict[str, str], is_other_user: bool
) -> Concealment:
    """The view for a submission that gets `environment`. `secrets` are the known places of tests and solutions."""
    home = os.path.realpath(os.path.expanduser("~"))
    cache = os.path.realpath(os.path.join(os.environ.get("XDG_CACHE_HOME") or f"{home}/.cache", "ovid"))
    programs = ovid_programs()
    places = [home, os.getcwd(), CHECKOUT, submission, cache, *secrets, *map(os.path.realpath, programs)]
    tops = {f"/{top}" for place in places if not SYSTEM.fullmatch(top := place.split("/")[1])}
    covered = sorted({*PERSONAL, *tops, CHECKOUT, cache, *([home] if home.count("/") > 1 else [])})
    result = Concealment([*covered, *programs, *map(os.path.realpath, programs)])
    result.hidden += [folder for folder in map(os.path.dirname, programs) if _is_build_folder(folder)]
    toolchains = _toolchains(environment, [*covered, os.getcwd(), submission])
    # A wheel installs the labs beside the program, and its virtual environment need not be on the PATH.
    prefixes = [os.path.dirname(os.path.dirname(os.path.realpath(program))) for program in programs]
    for root in dict.fromkeys([*toolchains, *prefixes]):
        result.hidden += [path for each in INSTALLED for path in glob.glob(f"{glob.escape(root)}/{each}")]
    for root in toolchains:
        is_reachable = not is_other_user or readable_by_others(root)
        if _is_in(root, covered) and is_reachable and not _is_in(root, [CHECKOUT]):
            result.shown.append(root)
    _search_course_folders(result, submission, covered)
    return result


def ovid_programs() -> list[str]:
    """Every `ovid` that OVID_BIN or the PATH leads to."""
    folders = [*os.environ.get("PATH", "").split(os.pathsep), "/usr/bin", "/usr/local/bin"]
    paths = [os.environ.get(own_program.VARIABLE, ""), *(f"{folder}/ovid" for folder in folders if folder)]
    return [os.path.abspath(path) for path in paths if os.path.isfile(path)]


def _is_build_folder(folder: str) -> bool:
    """Cargo keeps a second link to each program below its folder, at a path that depends on its version."""
    return os.path.isfile(os.path.join(folder, ".cargo-lock"))


def _toolchains(environment: dict[str, str], too_wide: list[str]) -> list[str]:
    """The installations that the environment's paths lead to, also through symbolic links."""
    paths = [
        part for value in environment.values() for part in value.split(os.pathsep) if part.startswith("/")
    ]
    for folder in {os.path.realpath(it) for it in environment["PATH"].split(os.pathsep) if it}:
        with contextlib.suppress(OSError), os.scandir(folder) as entries:
            links = [entry.path for entry in entries if entry.is_symlink() and entry.name != "ovid"]
            paths += map(os.path.realpath, {_folder_of_target(link) for link in links})
    roots = set()
    for path in filter(os.path.exists, {*map(os.path.normpath, paths), *map(os.path.realpath, paths)}):
        parent = os.path.dirname(path)
        choices = [parent, path] if os.path.basename(path) in ("bin", "sbin", "shims") else [path]
        narrow = [each for each in choices if not any(_is_in(wide, [each]) for wide in too_wide)]
        roots.update(narrow[:1])
    return sorted(roots)


def _folder_of_target(link: str) -> str:
    """The folder is not resolved, because hundreds of links lead to the same few."""
    with contextlib.suppress(OSError):
        for _ in range(LINKS_MAX):
            link = os.path.join(os.path.dirname(link), os.readlink(link))
    return os.path.dirname(os.path.realpath(link) if link.endswith(("/", ".")) else link)


def _search_course_folders(result: Concealment, submission: str, covered: list[str]) -> None:
    """Shows the submission's neighbours without the course's files, and searches a working folder that is visible."""
    parent = os.path.dirname(submission)
    if _is_in(parent, [CHECKOUT]):
        if parent == os.path.join(CHECKOUT, "examples", "submissions"):  # They share files.
            result.shown.append(parent)
    elif not _is_in(parent, PRIVATE) and parent not in covered:
        result.shown += [parent] if _is_in(parent, covered) else []
        result.hidden += _course_files(parent, submission)
    if not _is_in(os.getcwd(), [*covered, *PRIVATE, submission]):
        result.hidden += _course_files(os.getcwd(), submission)


def _course_files(root: str, submission: str) -> list[str]:
    """The labs, tests, checkouts and autograders below `root`; `root` itself if it is too large to search."""
    if SYSTEM.fullmatch(root.strip("/")):
        return []
    found: list[str] = []
    waiting, budget = deque([root]), ENTRIES_MAX
    while waiting:
        folder = waiting.popleft()
        with contextlib.suppress(OSError), os.scandir(folder) as listing:
            entries = list(listing)
            names = {entry.name for entry in entries}
            budget -= len(entries)
            if names & MARKERS or any(
                f"{name[:-6]}.output" in names for name in names if name.endswith(".input")
            ):
                found.append(folder)
                continue
            for entry in entries:
                if entry.is_dir(follow_symlinks=False):
                    waiting += [] if entry.path == submission else [entry.path]
                elif entry.is_file(follow_symlinks=False) and _is_course_file(entry.path):
                    found.append(entry.path)
        if budget < 0 or len(found) > FINDS_MAX:
            return [root]
    return found


def _is_course_file(path: str) -> bool:
    name = os.path.basename(path)
    if name == own_program.PROGRAM or (name.startswith(own_program.PROGRAM) and name.endswith(PACKAGES)):
        return True
    if name.lower().endswith(".zip"):
        with contextlib.suppress(OSError, ValueError, zipfile.BadZipFile), zipfile.ZipFile(path) as archive:
            return any(each.endswith(("run_autograder", ".output")) for each in archive.namelist())
    return False


def _is_in(path: str, folders: Iterable[str]) -> bool:
    return any(os.path.join(path, "").startswith(os.path.join(folder, "")) for folder in folders)
