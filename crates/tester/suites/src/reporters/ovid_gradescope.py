"""Reads what the decorators of `gradescope-utils` say about the tests of a unittest suite."""

# unittest is not imported here.
# ruff: noqa: ANN401

from __future__ import annotations

import os
import sys
from math import isfinite

TYPE_CHECKING = False
if TYPE_CHECKING:
    from types import FrameType
    from typing import Any

PACKAGE = "gradescope_utils.autograder_utils"


class Suite:
    """Create it inside the call that runs the tests, before any of them is left out."""

    def __init__(self, tests: list[Any]) -> None:
        # Where some tests have a weight, Gradescope gives the others no points.
        self.has_weights = any(_number(test, "__weight__") is not None for test in tests)
        self.visibility = _visibility_of_runner()
        if (files := sys.modules.get(f"{PACKAGE}.files")) and hasattr(files, "__file__"):
            relocate(files, os.getcwd())

    def grading(self, test: Any) -> dict[str, object]:
        """The fields of `Grading` in reading.rs."""
        visibility = _mark(test, "__visibility__") or self.visibility
        weight = (_number(test, "__weight__") or 0.0) if self.has_weights else None
        score = _number(test, "__score__")
        if _mark(test, "__leaderboard_column__"):
            # The package's runner lists such a test only on the leaderboard.
            weight, score = 0.0, None
        return {
            "weight": weight,
            "score": score,
            "visibility": visibility if isinstance(visibility, str) else None,
        }

    @staticmethod
    def replacement_of_errors(test: Any) -> str:
        """The text of `hide_errors`, or an empty one."""
        return str(_mark(getattr(test, "test_case", test), "__hide_errors__") or "")


def relocate(files: Any, upload: str) -> None:
    """The package's module `files` looks for the upload in Gradescope's folder."""
    files.SUBMISSION_BASE = upload
    files.check_submitted_files.__defaults__ = (upload,)


def _mark(test: Any, name: str) -> Any:
    return getattr(getattr(test, getattr(test, "_testMethodName", ""), None), name, None)


def _number(test: Any, name: str) -> float | None:
    value = _mark(test, name)
    return float(value) if hasattr(value, "__float__") and isfinite(value) else None


def _visibility_of_runner() -> Any:
    """The default for all tests, which only the runner knows."""
    frame: FrameType | None = sys._getframe() if f"{PACKAGE}.json_test_runner" in sys.modules else None
    while frame is not None:
        if frame.f_code.co_name == "run" and hasattr(runner := frame.f_locals.get("self"), "json_data"):
            return runner.json_data.get("visibility")  # type: ignore[union-attr]
        frame = frame.f_back
    return None
