"""Finds the toolchains that a submission's environment leads to.

The folder above a `bin` may be an installation, a home folder or a course. So it is taken whole only if its layout is
recognised. Otherwise only the entries count that installations have, and none if a person's files lie beside them.
"""

from __future__ import annotations

import contextlib
import functools
import glob
import os
import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from pathlib import Path

from ovid_master.system import own_program

PROGRAM_FOLDERS = ("bin", "sbin", "shims", "condabin")
# Version managers, conda, Homebrew, Go, .NET, the JDK since and before 9, Node.js and Rust.
LAYOUTS = (
    "shims",
    "conda-meta",
    "Cellar",
    "pkg/tool",
    "host/fxr",
    "lib/jvm.cfg",
    "jre/lib",
    "include/node",
    "lib/rustlib",
)
# `python -m venv .` and `conda create -p .` put an environment among other files.
ENVIRONMENTS = ("pyvenv.cfg", "conda-meta")
CODE = re.compile(r"s?bin|lib(32|64|x32|exec)?|include|pyvenv\.cfg|[\w.]+(-[\w.]+)?-(linux|w64|none)-\w+")
# With those of Maven, Gradle, Kotlin, Scala, Erlang, PyPy and Racket.
DATA = re.compile(
    r"share|etc|ssl|conf|config|release|VERSION|version|boot|init\.d|build\.txt|maven2|erts-.*|releases"
    r"|lib_pypy|lib-python|collects"
)
# A build script may name these by their paths, although they are not on the PATH.
USUAL_PLACES = ("/opt/*", "/usr/local/*")
# The distribution's own programs are visible anyway, and examining thousands of them would slow down each start.
PACKAGED = ("/usr/bin", "/usr/sbin", "/usr/lib", "/usr/share", "/bin", "/sbin", "/lib", "/etc")
# A script's interpreter, and the program that a wrapper starts.
STARTED = re.compile(rb"""(?:\A#! *|\bexec +["']?)(/[^\s"'$\0]+)""")
WRAPPER_BYTES = 1024
LINKS_MAX = 40  # in a chain of symbolic links, as in Linux


@dataclass
class Installations:
    """All its paths are real ones."""

    places: list[str]  # where people keep their own files
    secrets: list[str]  # which are hidden by name, also inside an installation

    def of_environment(self, environment: dict[str, str]) -> set[str]:
        """The files and folders that its programs need."""
        named = {part for value in environment.values() for part in value.split(os.pathsep)}
        named.update(_library_folders())
        found = {path for each in _spellings(named) for path in self._of_named(each)}
        programs = _spellings(_indirect_programs(environment["PATH"]))
        for folder in set(map(os.path.dirname, programs)):
            found.update(self._of_named(folder) if _is_for_programs(folder) else self.of_prefix(folder))
        found.update(path for path in programs if not _is_for_programs(os.path.dirname(path)))
        usual = (path for pattern in USUAL_PLACES for path in glob.glob(pattern))
        for prefix in _spellings(path for path in usual if _is_recognised(path)):
            found.update(self.of_prefix(prefix))
        return {path for path in found if not self._is_part_of_secret(path)}

    def of_prefix(self, prefix: str) -> list[str]:
        """What belongs to an installation in this folder."""
        real = os.path.realpath(prefix)
        if _has(real, LAYOUTS) and not _holds(real, self.places):
            return [prefix]
        if not _has(real, ("lib", "lib64", "libexec")):
            return []
        inner = (path for path in (*self.places, *self.secrets) if is_in(path, [real]))
        tops = {os.path.relpath(path, real).partition(os.sep)[0] for path in inner}
        is_shared = not all(CODE.fullmatch(top) or DATA.fullmatch(top) for top in tops)
        if is_shared and not _is_recognised(real):
            return []
        with contextlib.suppress(OSError):
            names = [
                it for it in os.listdir(real) if CODE.fullmatch(it) or (DATA.fullmatch(it) and not is_shared)
            ]
            paths = (os.path.join(prefix, name) for name in names)
            return [path for path in paths if not _holds(os.path.realpath(path), self.places)]
        return []

    def _of_named(self, path: str) -> list[str]:
        real = os.path.realpath(path)
        if _is_for_programs(path):
            own = [] if _holds(real, self.places) else [path]
            return [*own, *self.of_prefix(os.path.dirname(path))]
        return self.of_prefix(path) if _holds(real, [*self.places, *self.secrets]) else [path]

    def _is_part_of_secret(self, path: str) -> bool:
        """A lab's folder may have a virtual environment, but a link to its solution makes no toolchain."""
        real = Path(os.path.realpath(path))
        for folder in map(str, (real, *real.parents)) if is_in(str(real), self.secrets) else ():
            if folder in self.secrets and not (folder == str(real.parent) and _has(folder, ENVIRONMENTS)):
                return True
            if _is_recognised(folder):
                break
        return False


def is_in(path: str, folders: Iterable[str]) -> bool:
    """Whether a path is one of the folders, or lies below one."""
    return any(f"{path}/".startswith(f"{folder.rstrip('/')}/") for folder in folders)


def _holds(folder: str, paths: Iterable[str]) -> bool:
    return any(is_in(path, [folder]) for path in paths)


def _has(folder: str, names: Iterable[str]) -> bool:
    return any(os.path.exists(os.path.join(folder, name)) for name in names)


def _is_recognised(prefix: str) -> bool:
    return _has(prefix, (*LAYOUTS, *ENVIRONMENTS))


def _is_for_programs(folder: str) -> bool:
    return os.path.basename(folder) in PROGRAM_FOLDERS


def _spellings(paths: Iterable[str]) -> set[str]:
    """The absolute paths that exist, as they are written and with their links resolved."""
    absolute = [path for path in set(paths) if path.startswith("/") and os.path.exists(path)]
    spelled = {
        *("/" + os.path.normpath(path).lstrip("/") for path in absolute),
        *map(os.path.realpath, absolute),
    }
    return set(filter(os.path.exists, spelled))


def _indirect_programs(search_path: str) -> Iterator[str]:
    """The programs to which the links and the scripts on a PATH lead."""
    seen: set[str] = set()
    for folder in {os.path.realpath(it) for it in search_path.split(os.pathsep) if it.startswith("/")}:
        with contextlib.suppress(OSError), os.scandir(folder) as entries:
            for entry in entries:
                if entry.name == own_program.PROGRAM:
                    continue
                started = set() if _is_packaged(folder) else _started_by(entry.path) - seen
                seen |= started
                paths = [*started, *(step for program in started for step in _chain(program))]
                paths += _chain(entry.path) if entry.is_symlink() else []
                yield from (
                    it for it in paths if not _is_packaged(os.path.dirname(it)) and os.path.isfile(it)
                )


@functools.cache
def _is_packaged(folder: str) -> bool:
    return is_in(os.path.realpath(folder), PACKAGED)


def _started_by(path: str) -> set[str]:
    with contextlib.suppress(OSError):
        if os.path.isfile(path):
            with open(path, "rb", buffering=0) as file:
                head = file.read(WRAPPER_BYTES)
            return set(map(os.fsdecode, STARTED.findall(head))) if head.startswith(b"#!") else set()
    return set()


def _chain(link: str) -> list[str]:
    """Each path that a link leads through."""
    steps = []
    with contextlib.suppress(OSError):
        for _ in range(LINKS_MAX):
            link = os.path.join(os.path.dirname(link), os.readlink(link))
            steps.append(link)
    return steps


def _library_folders() -> Iterator[str]:
    """Where the dynamic linker looks."""
    for path in ("/etc/ld.so.conf", *glob.glob("/etc/ld.so.conf.d/*.conf")):
        with contextlib.suppress(OSError):
            yield from map(os.fsdecode, re.findall(rb"(?m)^/\S+", Path(path).read_bytes()))
