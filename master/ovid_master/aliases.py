"""Lets a lab's code import some modules by short names, such as `history` (docs/lab/promises.md)."""

from __future__ import annotations

import importlib
import sys
from importlib.machinery import ModuleSpec
from types import ModuleType

# The package of each module. Copies of two labs import `text`.
PACKAGES = {
    "chatlog_episodes": "ovid_grader.lab",
    "chatlog_promises": "ovid_grader.lab",
    "chatlog_scripts": "ovid_grader.lab",
    "chatlog_timeline": "ovid_grader.lab",
    "episodes": "ovid_grader.lab",
    "history": "ovid_grader.lab",
    "linearizability": "ovid_grader.lab",
    "ranges": "ovid_grader.lab",
    "text": "ovid_master.system",
}


def install() -> None:
    """Adds the short names to the front of `sys.path`. A lab's own folder goes before them while it is loaded."""
    sys.path_importer_cache[__file__] = _Aliases()
    if __file__ not in sys.path:
        sys.path.insert(0, __file__)


class _Aliases:
    """The finder and loader of the short names."""

    def find_spec(self, name: str, target: ModuleType | None = None) -> ModuleSpec | None:
        return ModuleSpec(name, self) if name in PACKAGES else None  # type: ignore[arg-type]

    def create_module(self, spec: ModuleSpec) -> None:
        return None

    def exec_module(self, module: ModuleType) -> None:
        name = module.__name__
        # The import statement returns this entry.
        sys.modules[name] = importlib.import_module(f"{PACKAGES[name]}.{name}")
