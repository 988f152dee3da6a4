"""Loads a lab's `model.py`, which checks histories against the lab's promises and generates tests from seeds."""

from __future__ import annotations

import importlib.util
import os
import random
import sys
from collections.abc import Callable
from dataclasses import dataclass, replace

from ovid_grader.lab import history
from ovid_grader.lab.cases import Case, UsageError
from ovid_grader.lab.episodes import Episodes
from ovid_grader.lab.history import Event, History, State, Violation
from ovid_master import aliases
from ovid_master.system.text import clipped, common_length, printable

FILE, FILES = "model.py", "model*.py"
# The first line of an `.output` that leaves the verdict to the model. The lines after it are a comment.
PROMISES_ONLY = "(promises only)"
OPTIONAL = ("generate", "explore", "invariants")
GENERATED = "generated/"
SEEDS = 5
EVIDENCE_MAX = 8
TEXT_CHARACTERS_MAX = 200
PHRASES = {
    history.START: "server {server} was started",
    history.READY: "server {server} was listening",
    history.SENT: "server {server} was sent: {text}",
    history.HEARD: "server {server} said: {text}",
    history.DIED: "server {server} died",
    history.FAULT: "{text}",
    history.END: "the run ended",
}


@dataclass(frozen=True)
class Model:
    """The functions of a `model.py`."""

    check: Callable[[History], Violation | None]
    generate: Callable[[random.Random], list[str]] | None
    explore: Callable[[random.Random], list[str]] | None = None
    invariants: Callable[[list[State]], str | None] | None = None
    episodes: type[Episodes] | None = None

    def cases(self, seeds: int) -> list[Case]:
        """The generated tests for the seeds from 1 to `seeds`."""
        if self.generate is None:
            return []
        scripts = {seed: self.generate(random.Random(seed)) for seed in range(1, seeds + 1)}
        return [
            Case(f"{GENERATED}seed-{seed}", "", "".join(f"{line}\n" for line in lines), PROMISES_ONLY)
            for seed, lines in scripts.items()
        ]


def load(folder: str) -> Model | None:
    """The model in a lab's folder, or None if the lab has none."""
    path = os.path.join(folder, FILE)
    spec = importlib.util.spec_from_file_location(f"model_of_{os.path.basename(folder)}", path)
    if not os.path.isfile(path) or spec is None or spec.loader is None:
        return None
    module = sys.modules[spec.name] = importlib.util.module_from_spec(spec)
    before, writes_bytecode = set(sys.modules), sys.dont_write_bytecode
    aliases.install()
    sys.path.insert(0, folder)
    sys.dont_write_bytecode = True
    try:
        spec.loader.exec_module(module)
        model = Model(module.check, *(getattr(module, name, None) for name in OPTIONAL))
        # An older model may use this name for something else.
        episodes = getattr(module, "EPISODES", None)
        is_declared = isinstance(episodes, type) and issubclass(episodes, Episodes)
        return replace(model, episodes=episodes) if is_declared else model
    except (Exception, SystemExit) as error:
        raise UsageError(printable(f"{path}: {type(error).__name__}: {error}")) from error
    finally:
        sys.path.remove(folder)
        sys.dont_write_bytecode = writes_bytecode
        # Another lab may have helper modules with the same names.
        for name in [name for name in sys.modules.keys() - before if name.startswith("model_")]:
            del sys.modules[name]


def is_generated(case: Case) -> bool:
    """Whether a model wrote the test's script, which therefore has no file."""
    return not case.path and is_promises_only(case)


def number_of(case: Case) -> int:
    """The place of a generated test among the others, from 0."""
    seed = case.name.rpartition("-")[2]
    return int(seed) - 1 if seed.isdecimal() else 0


def is_promises_only(case: Case) -> bool:
    """Whether the test has no expected output."""
    return case.expected.strip().partition("\n")[0] == PROMISES_ONLY


def explain(violation: Violation) -> list[str]:
    """The broken promise and the events that show it, as lines of text."""
    events = sorted(violation.evidence, key=lambda event: event.at)[-EVIDENCE_MAX:]
    sentence = f'broken promise "{violation.promise}": {violation.text}'
    lines = [clipped(sentence, 4 * TEXT_CHARACTERS_MAX), *(_describe(event, events) for event in events)]
    return [printable(line) for line in lines]


def _describe(event: Event, all_events: list[Event]) -> str:
    """A long text is shown where it begins to differ from the most similar one."""
    others = (each.text for each in all_events if each.text != event.text)
    closest = max(others, key=lambda text: common_length(text, event.text), default="")
    text = clipped(event.text, TEXT_CHARACTERS_MAX, closest)
    phrase = PHRASES[event.kind].format(server=event.server, text=text)
    return f"  at {event.at:5.2f} s, script line {event.line}: {phrase}"
