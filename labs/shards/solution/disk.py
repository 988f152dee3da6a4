"""Files that survive a power loss. Only one thread at a time may save a file."""

from __future__ import annotations

import json
import os
from typing import Any


def save(name: str, value: dict[str, Any]) -> None:
    """Stores a JSON object durably. A crash meanwhile leaves the old value or the new one."""
    with open(f"{name}.new", "w", encoding="utf-8") as file:
        file.write(json.dumps(value))
        file.flush()
        os.fsync(file.fileno())
    os.replace(f"{name}.new", name)
    _sync_folder()


def load(name: str) -> dict[str, Any] | None:
    """The value that was saved last, or None."""
    if not os.path.exists(name):
        return None
    # The last process may have been killed between its rename and its sync.
    _sync_folder()
    with open(name, encoding="utf-8") as file:
        return dict(json.load(file))


def _sync_folder() -> None:
    folder = os.open(".", os.O_RDONLY)
    try:
        os.fsync(folder)
    finally:
        os.close(folder)
