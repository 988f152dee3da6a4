"""Recognises what ovid's commands have written into a student's folder. It is no part of the submission.

Neither are the development container and ovid's wheel, whose megabytes would otherwise be copied for each test.
"""

from __future__ import annotations

import os
import re
from collections.abc import Sequence

# What `--pack` writes. In an export, a file of this name is the submission itself.
UPLOAD = "upload.zip"
# A student's own package may be named `store` too, so only the results in that folder count.
_IN_STORE = (
    r"[^/]+/\d{8}T\d{6}[^/]*|\.running-\d+|\.gitignore|stopped/[^/]*\.(core|exe|txt|gitignore)"
    r"|latest(\Z|/(node-logs|nodes|logs|[^/]+\.(edn|html|jsonl?|log|svg|txt)))"
)
_OUTPUT = re.compile(
    rf"(\A|/)(ovid-runs|ovid-failures|ovid-regressions|\.ovid-store|store/({_IN_STORE})"
    r"|\.devcontainer|ovid_toolkit[^/]*\.whl)(/|\Z)"
)


def is_output(parts: Sequence[str]) -> bool:
    """Whether a relative path is one of ovid's results, or inside one."""
    return _OUTPUT.search("/".join(parts)) is not None


def find(root: str, skipped: Sequence[str] = ()) -> list[str]:
    """The outermost results in a folder, except those in the `skipped` folders."""
    found = []
    for parent, folders, files in os.walk(root):
        parts = os.path.relpath(parent, root).split(os.sep)
        # A real folder `store/latest` is judged by its files.
        names = {name for name in (*folders, *files) if name != "latest" and is_output([*parts, name])}
        found += [os.path.join(parent, name) for name in sorted(names)]
        folders[:] = [
            name for name in folders if name not in names and os.path.join(parent, name) not in skipped
        ]
    return found
