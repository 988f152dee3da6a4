"""Counts the tests that have passed on Linux, from what their runner has printed.

This shares no code with ovid's readers, since it checks them. Skipped tests do not count, so a test that skips itself
only in ovid shows as a difference.
"""

from __future__ import annotations

import re
from collections.abc import Callable

COLOUR = re.compile(r"\x1b\[[0-9;]*m")


def passed_tests(runner: str, output: str) -> int:
    return RUNNERS[runner](COLOUR.sub("", output))


def recognised(command: list[str]) -> str | None:
    words = (word.rsplit("/", 1)[-1] for word in command)
    return next((PROGRAMS[word] for word in words if word in PROGRAMS), None)


def _last(pattern: str, output: str) -> int:
    """A suite may print the summaries of other runs before its own."""
    numbers = re.findall(pattern, output, re.MULTILINE)
    return int(numbers[-1]) if numbers else 0


def _lines(pattern: str, output: str) -> int:
    return len(re.findall(pattern, output, re.MULTILINE))


def _pytest(output: str) -> int:
    summary = "".join(re.findall(r"(?m)^.*\d+ passed.* in \d.*$", output)[-1:])
    return _last(r"(\d+) passed", summary) + _last(r"(\d+) xpassed", summary)


def _unittest(output: str) -> int:
    left_out = _last(r"^OK .*skipped=(\d+)", output) + _last(r"^OK .*expected failures=(\d+)", output)
    return _last(r"^Ran (\d+) tests? in", output) - left_out


def _cargo(output: str) -> int:
    count = 0
    for binary in re.split(r"(?m)^ +Running ", output)[1:]:
        if re.search(r"(?m)^test result: ok\. ", binary):
            count += _last(r"^test result: ok\. (\d+) passed", binary)
        else:
            # It has its own harness, or is one test.
            count += _lines(r" \.\.\. ok$", binary) or 1
    return count


def _node(output: str) -> int:
    """Reads the TAP reporter. A subtest is part of its test, but a suite's tests count separately."""
    results = re.findall(r"(?m)^( *)ok \d+ (.*)\n(?:\1  .*\n)*?\1  type: '(\w+)'", output)
    count = 0
    # A result follows those that it contains.
    test_depth = None
    for indent, title, kind in reversed(results):
        if test_depth is not None and len(indent) > test_depth:
            continue
        test_depth = len(indent) if kind == "test" else None
        if kind == "test" and not re.search(r"# (SKIP|TODO)", title):
            count += 1
    return count


def _prove(output: str) -> int:
    """Only `prove -v` shows the skipped tests."""
    return _last(r"^Files=\d+, Tests=(\d+)", output) - _lines(
        r"(?i)^(not )?ok\b.*(?<!\\)# *(SKIP|TODO)", output
    )


def _test_unit(output: str) -> int:
    left_out = _last(r"^\d+ tests, .* (\d+) pendings", output) + _last(
        r"^\d+ tests, .* (\d+) omissions", output
    )
    return _last(r"^(\d+) tests, ", output) - left_out


def _rspec(output: str) -> int:
    return _last(r"^(\d+) examples?, ", output) - _last(r"^\d+ examples?, .* (\d+) pending", output)


def _minitest(output: str) -> int:
    return _last(r"^(\d+) runs, ", output) - _last(r"^\d+ runs, .* (\d+) skips", output)


RUNNERS: dict[str, Callable[[str], int]] = {
    "pytest": _pytest,
    "unittest": _unittest,
    "cargo": _cargo,
    "go": lambda output: _lines(r"(?<!    )--- PASS: ", output),
    "node": _node,
    "mocha": lambda output: _last(r"^ +(\d+) passing", output),
    "tap": lambda output: _lines(r"(?i)^ok \d+(?!.*# *(SKIP|TODO))", output),
    "prove": _prove,
    "automake": lambda output: _lines(r"^PASS: ", output),
    "test-unit": _test_unit,
    "rspec": _rspec,
    "minitest": _minitest,
    "junit": lambda output: _last(r"(\d+) tests successful", output),
    "ctest": lambda output: _lines(r"Test +#\d+: .* Passed ", output),
    # The manual promises only the exit status of a runner that it does not list.
    "other": lambda _: 1,
}
PROGRAMS = {
    **{name: name for name in ("pytest", "unittest", "cargo", "go", "mocha", "prove", "rspec", "ctest")},
    "--test": "node",
    "tape": "tap",
    "-rminitest": "minitest",
    "org.junit.platform.console.ConsoleLauncher": "junit",
    "make": "automake",
}
