"""The environment variables of a sandbox.

A variable can change which system calls a runtime makes, and with them the whole run of a seed. So a sandbox gets fixed
values, and of the caller's variables only those that select a runtime or that the caller names. The others may also
hold tokens.
"""

from __future__ import annotations

import contextlib
import functools
import os
import subprocess
import sys
from collections.abc import Iterable

FIXED = {"LANG": "C.UTF-8", "TZ": "UTC"}
OF_RUNTIMES = ("PATH", "JAVA_HOME", "GOROOT", "GO111MODULE", "DOTNET_ROOT", "RUSTUP_TOOLCHAIN", "NODE_PATH")
LIBRARY_PATH = "LD_LIBRARY_PATH"
# The values of these are never secrets.
PUBLIC = {*FIXED, *OF_RUNTIMES, LIBRARY_PATH, "RUSTUP_HOME", "OVID_BIN", "OVID_SERVER_FLAGS"}


def for_submission(named: Iterable[str]) -> dict[str, str]:
    """The variables that do not depend on a test's folders. The `named` ones of the caller replace any other."""
    passed = {name: os.environ[name] for name in (*OF_RUNTIMES, *named) if name in os.environ}
    return {**FIXED, **for_python(), **passed}


def for_python() -> dict[str, str]:
    """The variables with which this interpreter starts."""
    variables = {"PATH": os.environ.get("PATH", os.defpath)}
    if os.environ.get(LIBRARY_PATH) and _needs_library_path():
        folders = filter(None, os.environ[LIBRARY_PATH].split(os.pathsep))
        variables[LIBRARY_PATH] = os.pathsep.join(map(os.path.abspath, folders))
    return variables


def library_folders() -> list[str]:
    """The folders that a sandbox must see for `for_python` to work."""
    return list(filter(os.path.isdir, for_python().get(LIBRARY_PATH, "").split(os.pathsep)))


@functools.cache
def _needs_library_path() -> bool:
    """Without the variable, a cluster's Python finds no libpython, or that of another build."""
    command = [sys.executable, "-I", "-S", "-c", "import sys; print(sys.version)"]
    with contextlib.suppress(OSError):
        done = subprocess.run(command, env={}, stdin=subprocess.DEVNULL, capture_output=True, check=False)
        return done.stdout.decode(errors="replace").strip() != sys.version.strip()
    return True
