"""Lets a lab's tests be imported without the student's modules, so that a runner can name them."""

from __future__ import annotations

import os
import sys
from importlib.machinery import ModuleSpec
from types import FrameType, FunctionType, ModuleType

FOLDER = os.path.join(os.getcwd(), "")
# With a stand-in for these, tests would lose their weights or their marks.
NEEDED = ("gradescope_utils", "pytest")


class StandIn:
    """Any value of a missing module. It has no items, since tests that are made from them would be invented."""

    has_decided = False  # whether one was taken for true or false

    def __getattr__(self, name: str) -> StandIn:
        # A runner looks for marks and fixtures by names with an underscore.
        if name.startswith(("_", "pytest")):
            raise AttributeError(name)
        return self

    def __call__(self, *arguments: object, **_options: object) -> object:
        is_decorator = len(arguments) == 1 and isinstance(arguments[0], (FunctionType, type))
        return arguments[0] if is_decorator else self

    def __mro_entries__(self, _bases: object) -> tuple[type, ...]:
        return ()

    def __bool__(self) -> bool:
        StandIn.has_decided = True
        return True


class Finder:
    """The last of the import hooks. It finds whatever a file of the lab imports."""

    @staticmethod
    def find_spec(name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        frame: FrameType | None = sys._getframe(1)
        while frame is not None and frame.f_globals.get("__name__", "").startswith(("importlib", "_frozen")):
            frame = frame.f_back
        importer = frame.f_globals.get("__file__") if frame else None
        if not importer or not os.path.abspath(importer).startswith(FOLDER) or name.startswith(NEEDED):
            return None
        return ModuleSpec(name, Finder, is_package=True)  # type: ignore[arg-type]

    @staticmethod
    def create_module(_spec: ModuleSpec) -> None:
        """An ordinary module will do."""

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        vars(module)["__getattr__"] = StandIn().__getattr__


sys.meta_path.append(Finder)
