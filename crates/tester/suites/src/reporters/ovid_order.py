"""Shuffles the tests of pytest and unittest. Those of a module or a class stay together, for their fixtures.

A test's place depends only on its name, so any tests keep their order without the others. PYTEST_DONT_REWRITE
"""

# The runners are not imported here, and their private classes have no types.
# ruff: noqa: ANN401

from __future__ import annotations

import re
import sys
from hashlib import sha256

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from typing import Any

# Those of pytest-order, pytest-ordering, pytest-dependency, pytest-depends, and a recipe in pytest's manual.
ORDERING_MARKS = {"order", "run", "first", "second", "last", "dependency", "depends", "incremental"}
NUMBERED = re.compile(r"[Tt]est_?\d+_?[A-Za-z]")


class Order:
    def __init__(self, seed: int) -> None:
        self.seed = seed

    def rank(self, name: str) -> bytes:
        return sha256(f"{self.seed} {name}".encode(errors="replace")).digest()

    def attach(self, config: Any) -> None:
        """Gives the seed to the plugins of pytest that shuffle, unless the user has chosen one."""
        for option in "randomly_seed", "random_order_seed":
            if str(getattr(config.option, option, "")).startswith("default"):
                setattr(config.option, option, self.seed if option == "randomly_seed" else str(self.seed))
        config.pluginmanager.register(self)

    def pytest_collection_modifyitems(self, items: list[Any]) -> Generator[None, Any, None]:
        """This comes first, so that plugins and the parameters of fixtures still get their order."""
        ordered = set()
        for item in items:
            marks = [mark for mark in item.iter_markers() if mark.name in ORDERING_MARKS]
            is_global = any(mark.kwargs.get("scope") in ("session", "package") for mark in marks)
            for node in item.listchain()[1:]:
                is_in_module = "::" in node.nodeid
                if NUMBERED.match(node.name) or is_global or (marks and is_in_module):
                    ordered.add(node.parent)
        places: dict[Any, int] = {}
        for item in items:
            for node in item.listchain():
                places.setdefault(node, len(places))

        def rank(node: Any) -> bytes:
            return places[node].to_bytes(8, "big") if node.parent in ordered else self.rank(node.nodeid)

        items.sort(key=lambda item: [rank(node) for node in item.listchain()])
        yield

    # This is the mark of `pytest.hookimpl`, which unittest must not import.
    vars(pytest_collection_modifyitems).update(pytest_impl={"hookwrapper": True})

    def shuffle_suite(self, suite: Any, leaves: Callable[[Any], list[Any]]) -> None:
        """The loader sorts by name, so any other order is deliberate."""
        children = [(child, tests[0]) for child in getattr(suite, "_tests", ()) if (tests := leaves(child))]
        modules = {type(test).__module__ for test in leaves(suite)}
        if len(modules) == 1 and hasattr(sys.modules.get(min(modules)), "load_tests"):
            return
        groups: dict[str, list[Any]] = {}
        for child, first in children:
            parts = type(first).id(first).split(".")
            # The name of the module, the class or the method that tells the children apart.
            depth = 0 if child is first else 1 if len(modules) == 1 else 2
            groups.setdefault(".".join(parts[: len(parts) - depth]), []).append(child)
            self.shuffle_suite(child, leaves)
        names = list(groups)
        are_tests = any(child is first for child, first in children)
        is_by_hand = are_tests and (names != sorted(names) or len({type(it) for it, _ in children}) > 1)
        if children and not is_by_hand and not any(NUMBERED.match(it.rpartition(".")[2]) for it in names):
            suite._tests = [child for name in sorted(names, key=self.rank) for child in groups[name]]
