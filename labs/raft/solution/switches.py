"""Runs the server with some methods replaced, to check the lab's tests. The solution itself does not use this file.

MISTAKE names a bug from mistakes.py, which the tests must catch. VARIANT names correct designs from variants.py,
separated by commas, which the tests must accept.
"""

from __future__ import annotations

import os
import sys

from mistakes import MISTAKES
from network import Network
from raft import Raft
from server import Chat, Master, serve
from storage import Storage
from variants import VARIANTS


def selected(variable: str, choices: dict[str, type]) -> list[type]:
    """The classes that an environment variable names."""
    names = [name for name in os.environ.get(variable, "").split(",") if name]
    for name in names:
        if name not in choices:
            sys.exit(f"unknown {variable} {name!r}; choose from {', '.join(choices)}")
    return [choices[name] for name in names]


def switched(base: type) -> type:
    """`base` with the methods of its selected subclasses."""
    switches = selected("MISTAKE", MISTAKES) + selected("VARIANT", VARIANTS)
    return type(base.__name__, (*(each for each in switches if issubclass(each, base)), base), {})


if __name__ == "__main__":
    me, n, port = map(int, sys.argv[1:])
    raft = switched(Raft)(me, n, switched(Storage)(f"journal-{me}.jsonl"), switched(Network)(me))
    serve(switched(Chat)(raft), Master(port))
