"""Loads ovid's reporter when a program imports a test runner. Every interpreter of a suite runs this file."""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec, PathFinder


class Watcher:
    """An import hook that finds no module. It only learns which ones are wanted."""

    @staticmethod
    def find_spec(name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        # Each of these is imported after the module that the reporter changes.
        if name in ("unittest.loader", "unittest.__main__", "_pytest.main") and "OVID_REPORTER" in os.environ:
            if "ovid_reporter" not in sys.modules:
                load("ovid_gradescope", [HERE])
                load("ovid_reporter", [HERE])
            sys.modules["ovid_reporter"].attach(name, Watcher)
        return None

    @staticmethod
    def load(name: str, path: list[str]) -> None:
        """For the reporter, which cannot import this file."""
        load(name, path)


def load(name: str, path: list[str]) -> None:
    spec = PathFinder.find_spec(name, path)
    if spec and spec.loader:
        module = type(sys)(name)
        module.__spec__ = spec
        module.__file__ = spec.origin
        sys.modules[name] = module
        spec.loader.exec_module(module)


HERE = os.path.dirname(__file__)
sys.meta_path.insert(0, Watcher)
sys.path[:] = [folder for folder in sys.path if folder != HERE]
# This file hides the installation's or the project's own.
load("sitecustomize", sys.path)
if "OVID_GRADED_FOLDER" in os.environ:
    load("ovid_gradescope", [HERE])
    load("ovid_imports", [HERE])
if "OVID_LISTING" in os.environ:
    load("ovid_stand_ins", [HERE])
