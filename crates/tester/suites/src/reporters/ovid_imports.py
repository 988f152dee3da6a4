"""Keeps an upload from deciding a grade while a lab's program imports it.

An import that ends the process makes it fail, whatever status it asks for, and a runner that an import starts is not
the lab's. A program of the upload may end as it likes, and so may one that catches the exit of an import.
"""

from __future__ import annotations

import os
import posix
import sys
from _thread import get_ident
from importlib.machinery import SourceFileLoader

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import ModuleType
    from typing import NoReturn

FOLDER = os.path.join(os.path.realpath(os.environ["OVID_GRADED_FOLDER"]), "")
STANDARD_LIBRARY = os.path.join(os.path.dirname(os.__file__), "")
with open(os.path.join(os.path.dirname(__file__), "lab-files"), "rb") as file:
    LAB_FILES = set(map(os.fsdecode, file.read().split(b"\0")))
# The upload's files that are being imported, with the process and the thread that import them.
_imports: list[tuple[int, int, str]] = []
_exec_module, _exit = SourceFileLoader.exec_module, posix._exit


class _ExitOfImport(SystemExit):
    """Whoever catches it sees the original code. Only the interpreter, as it exits, asks without a caller."""

    message = ""

    def __getattribute__(self, name: str) -> object:
        if name == "code" and sys._getframe().f_back is None:
            return self.message
        return super().__getattribute__(name)


def importing() -> str | None:
    """The upload's file that this thread is importing."""
    return next((name for *place, name in _imports if place == [posix.getpid(), get_ident()]), None)


def _of_upload(path: str) -> str | None:
    """The relative name of a file, if it belongs to the upload."""
    real = path if path.startswith(STANDARD_LIBRARY) else os.path.realpath(path)
    name = real[len(FOLDER) :]
    return name if real.startswith(FOLDER) and name not in LAB_FILES else None


def _runs_upload() -> bool:
    """While `python -m` imports the packages around its module, the program has no file yet."""
    program = getattr(sys.modules["__main__"], "__file__", None)
    return _of_upload(program) is not None if program and program != "<stdin>" else sys.argv[:1] == ["-m"]


def _complaint(name: str) -> str:
    return (
        f"{name} ended the program while it was imported, so nothing was checked. "
        'Put calls such as unittest.main() or sys.exit() under `if __name__ == "__main__":`.'
    )


def _watched_exec_module(loader: SourceFileLoader, module: ModuleType) -> None:
    name = _of_upload(loader.path)
    if name is None or _runs_upload():
        _exec_module(loader, module)
        if module.__name__ == "gradescope_utils.autograder_utils.files":
            # An autograder runs without our reporter, which would do this.
            upload = "submission" if "source/run_autograder" in LAB_FILES else ""
            sys.modules["ovid_gradescope"].relocate(module, FOLDER + upload)
        return
    entry = (posix.getpid(), get_ident(), name)
    _imports.append(entry)
    try:
        _exec_module(loader, module)
    except SystemExit as original:
        replacement = _ExitOfImport(*original.args)
        replacement.message = _complaint(name)
        raise replacement.with_traceback(original.__traceback__) from None
    finally:
        _imports.remove(entry)


def _watched_exit(status: int) -> NoReturn:
    if name := importing():
        os.write(2, os.fsencode(_complaint(name) + "\n"))
    _exit(1 if name else status)


SourceFileLoader.exec_module = _watched_exec_module  # type: ignore[method-assign, assignment]
os._exit = posix._exit = _watched_exit
