"""Prints the stacks of all threads and asyncio tasks with their variables, inside a copy of a program.

Each line has fields between tabs: `thread` with an id and a name, `task` with a name, `frame` with a place and
a function, or `variable` with a text. `idle` says that the thread waits for a queue's next item, and `cut` that tasks
are left out. The last line is `end`.

The other threads are frozen and may hold any lock. So this imports only built-in modules, and calls none of the
program's methods, not even `__repr__`. It is embedded in a string between triple single quotes.
"""

# ruff: noqa: ANN401 - The values are the program's.

import gc
import itertools
import posix
import sys

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Iterable, Iterator
    from types import FrameType
    from typing import Any

# The stepper sets this to leave out variables and tasks.
IS_BRIEF = bool(globals().get("IS_BRIEF"))
# The standard library's variables would only use up the limits.
STANDARD = ("<frozen", f"{sys.base_prefix}/lib/python3", f"{sys.base_prefix}/lib64/python3")
DEPTH_MAX = 4
ITEMS_MAX = 30
TEXT_MAX = 200
FRAMES_MAX = 128
TASKS_MAX = 1000
VALUES_PER_VARIABLE_MAX = 300
VALUES_MAX = 200_000
# The classes of these modules describe themselves briefly, and take no lock for that.
PLAIN_MODULES = {"_thread", "_io", "socket", "datetime", "decimal", "uuid", "pathlib", "ipaddress", "re"}
OPAQUE_MODULES = {"builtins", "asyncio", "_asyncio", "threading", "selectors", "logging", "concurrent"}
SEQUENCES = [(list, "[%s]"), (tuple, "(%s)"), (set, "{%s}"), (frozenset, "{%s}")]
if "collections" in sys.modules:
    SEQUENCES.append((sys.modules["collections"].deque, "deque([%s])"))


class Dump:
    def __init__(self) -> None:
        self.lines: list[str] = []
        self.values = 0
        self.values_max = 0

    def add(self, *fields: object) -> None:
        self.lines.append("\t".join(str(field).replace("\t", " ").replace("\n", " ") for field in fields))

    def add_threads(self) -> None:
        known = getattr(sys.modules.get("threading"), "_active", {})
        frames = sys._current_frames()
        for key, innermost in frames.items():
            thread = known.get(key)
            default_id = posix.getpid() if len(frames) == 1 else ""
            self.add("thread", getattr(thread, "native_id", default_id), getattr(thread, "name", ""))
            stack = [innermost]
            while caller := stack[-1].f_back:
                stack.append(caller)
            stack = list(itertools.dropwhile(is_injected, stack))
            if stack and waits_for_an_item(stack[0]):
                self.add("idle")
            self.add_frames(stack)

    def add_tasks(self) -> None:
        task_class = getattr(sys.modules.get("asyncio"), "Task", None)
        if task_class is None:
            return
        tasks = [it for it in gc.get_objects() if issubclass(type(it), task_class) and not it.done()]
        if len(tasks) > TASKS_MAX:
            self.add("cut")
        for task in sorted(tasks, key=lambda it: (len(it.get_name()), it.get_name()))[:TASKS_MAX]:
            awaited, stack = task.get_coro(), []
            # A task that runs is on its thread's stack.
            if getattr(awaited, "cr_running", False):
                continue
            while frame := getattr(awaited, "cr_frame", None) or getattr(awaited, "gi_frame", None):
                stack.append(frame)
                awaited = getattr(awaited, "cr_await", None) or getattr(awaited, "gi_yieldfrom", None)
            self.add("task", task.get_name())
            self.add_frames(reversed(stack))

    def add_frames(self, frames: "Iterable[FrameType]") -> None:
        # However deep the libraries' calls are, the user's frames have room of their own.
        counts = {False: 0, True: 0}
        for frame in frames:
            code = frame.f_code
            is_in_package = "-packages/" in code.co_filename
            is_library = is_in_package or code.co_filename.startswith(STANDARD)
            counts[is_library] += 1
            if counts[is_library] > FRAMES_MAX:
                continue
            self.add(
                "frame", f"{code.co_filename}:{frame.f_lineno}", getattr(code, "co_qualname", code.co_name)
            )
            if IS_BRIEF or (is_library and (not is_in_package or self.values > VALUES_MAX // 2)):
                continue
            variables = dict(frame.f_locals)
            for name in code.co_names:
                if name in frame.f_globals:
                    variables.setdefault(name, frame.f_globals[name])
            for name, value in variables.items():
                if not str(name).startswith("__") and not is_code(value):
                    self.add_variable(name, value)

    def add_variable(self, name: str, value: object) -> None:
        # A server's state is mostly in `self`, and would not fit in one line.
        parts = {f"self.{key}": it for key, it in attributes(value).items()} if name == "self" else {}
        for label, part in (parts or {name: value}).items():
            self.values_max = min(self.values + VALUES_PER_VARIABLE_MAX, VALUES_MAX)
            try:
                text = self.describe(part, (id(value),) if parts else ())
            except Exception as error:  # An object may be half built.
                text = f"<{type(part).__name__}: {type(error).__name__}>"
            self.add("variable", f"{label} = {text}")

    def describe(self, value: "Any", outer: "tuple[int, ...]") -> str:
        """`outer` has the ids of the objects that contain the value."""
        self.values += 1
        if (text := describe_plain(value)) is not None:
            return text
        kind, inner = type(value), (*outer, id(value))
        if id(value) in outer or len(outer) >= DEPTH_MAX:
            return f"<{kind.__name__}>"
        if issubclass(kind, dict):
            pairs = (
                f"{self.describe(key, inner)}: {self.describe(it, inner)}" for key, it in dict.items(value)
            )
            return "{" + self.join(pairs, dict.__len__(value)) + "}"
        for base, form in SEQUENCES:
            if issubclass(kind, base):
                return form % self.join(
                    (self.describe(it, inner) for it in base.__iter__(value)), base.__len__(value)
                )
        fields = {} if package_of(kind) in OPAQUE_MODULES else attributes(value)
        texts = (f"{name}={self.describe(it, inner)}" for name, it in fields.items())
        return f"{kind.__name__}({self.join(texts, len(fields))})" if fields else f"<{kind.__name__}>"

    def join(self, texts: "Iterator[str]", count: int) -> str:
        shown: list[str] = []
        while len(shown) < min(count, ITEMS_MAX) and self.values < self.values_max:
            shown.append(next(texts))
        return ", ".join(shown + [f"... {count - len(shown)} more"] * (len(shown) < count))


def describe_plain(value: "Any") -> "str | None":
    kind = type(value)
    if any(base.__module__ == "enum" for base in kind.__mro__):
        return f"{kind.__name__}.{value._name_}"
    for base in (str, bytes, bytearray):
        if issubclass(kind, base):
            return repr(base.__getitem__(value, slice(TEXT_MAX))) + "..." * (base.__len__(value) > TEXT_MAX)
    for scalar in (type(None), bool, int, float, complex, range):
        if issubclass(kind, scalar):
            return str(vars(scalar)["__repr__"](value))
    return repr(value) if package_of(kind) in PLAIN_MODULES else None


def attributes(value: object) -> "dict[str, object]":
    found = {}
    for base in type(value).__mro__:
        for name, member in vars(base).items():
            kind = type(member).__name__
            try:
                if name == "__dict__" and kind in ("getset_descriptor", "member_descriptor"):
                    found.update(member.__get__(value))
                elif kind == "member_descriptor":
                    found[name] = member.__get__(value)
            except AttributeError:  # The slot is empty.
                continue
    return found


def package_of(kind: type) -> str:
    return str(kind.__module__).partition(".")[0]


def is_code(value: object) -> bool:
    kinds = (type, type(sys), type(is_code), type(len))
    return issubclass(type(value), kinds) or package_of(type(value)) in ("typing", "__future__")


def waits_for_an_item(frame: "FrameType") -> bool:
    """`SimpleQueue.get` is written in C like a lock, so only the caller's line tells them apart."""
    if "get" not in frame.f_code.co_names:
        return False
    try:
        with open(frame.f_code.co_filename, "rb") as file:
            line = next(itertools.islice(file, (frame.f_lineno or 1) - 1, None), b"").strip()
    except OSError:
        return False
    return b".get" in line and b"acquire" not in line and not line.startswith(b"with ")


def is_injected(frame: "FrameType") -> bool:
    return frame.f_code.co_filename == "<ovid>" or "<ovid>" in frame.f_code.co_consts


def main() -> None:
    gc.disable()
    sys.settrace(None)
    sys.setswitchinterval(100)
    sys.setrecursionlimit(sys.getrecursionlimit() + 100)
    dump = Dump()
    dump.add_threads()
    if not IS_BRIEF:
        dump.add_tasks()
    posix.write(2, "\n".join(["", *dump.lines, "end\n"]).encode(errors="backslashreplace"))


if __name__ == "__main__":
    main()
