"""Lets a lab's tests be imported without the student's modules, so that a runner can name them."""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec
from types import FrameType, FunctionType, ModuleType

FOLDER = os.path.join(os.getcwd(), "")
# These modules import in the name of their caller.
IMPORTERS = ("importlib", "_frozen", "_pytest.outcomes")


class StandIn:
    """Any value of a missing module. It has no items, since tests that are made from them would be invented."""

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


class JSONTestRunner:
    """For a machine without `gradescope-utils`, such as the one that makes a handout."""

    def __init__(self, *_arguments: object, visibility: str | None = None, **_options: object) -> None:
        self.json_data = {"visibility": visibility}

    def run(self, suite: Callable[[object], object]) -> object:
        return suite(sys.modules["unittest"].TestResult())


def _decorator(mark: str) -> Callable[[object], Callable[[object], object]]:
    def of_value(value: object) -> Callable[[object], object]:
        def apply(test: object) -> object:
            setattr(test, mark, value)
            return test

        return apply

    return of_value


def _leaderboard(column_name: object, *_arguments: object, **_options: object) -> Callable[[object], object]:
    return _decorator("__leaderboard_column__")(column_name)


class Finder:
    """The last of the import hooks. It finds whatever a file of the lab imports."""

    @staticmethod
    def find_spec(name: str, _path: object = None, _target: object = None) -> ModuleSpec | None:
        frame: FrameType | None = sys._getframe(1)
        while frame is not None and frame.f_globals.get("__name__", "").startswith(IMPORTERS):
            frame = frame.f_back
        importer = frame.f_globals.get("__file__") if frame else None
        # With a stand-in for pytest, the tests would lose their marks.
        if not importer or not os.path.abspath(importer).startswith(FOLDER) or name == "pytest":
            return None
        return ModuleSpec(name, Finder, is_package=True)  # type: ignore[arg-type]

    @staticmethod
    def create_module(_spec: ModuleSpec) -> None:
        """An ordinary module will do."""

    @staticmethod
    def exec_module(module: ModuleType) -> None:
        vars(module)["__getattr__"] = StandIn().__getattr__
        if module.__name__.startswith("gradescope_utils"):
            weight, others = _decorator("__weight__"), ("number", "tags", "hide_errors")
            names = {"weight": weight, "partial_credit": weight, "visibility": _decorator("__visibility__")}
            vars(module).update(names, JSONTestRunner=JSONTestRunner, leaderboard=_leaderboard)
            vars(module)["__all__"] = [*names, "leaderboard", *others]


sys.meta_path.append(Finder)
