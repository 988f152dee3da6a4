"""Reports each test of unittest and pytest to `ovid test`, and leaves out those that were not chosen.

Only the outermost runner reports, since a test may start another one. For the grader, it can also name the
tests without running them. PYTEST_DONT_REWRITE
"""

# The runners are not imported here, and their private classes have no types.
# ruff: noqa: ANN401

from __future__ import annotations

import os
import sys
from json import dumps
from os import getpid, write  # Tests may replace these in their module.
from time import CLOCK_MONOTONIC, clock_gettime_ns
from traceback import format_exception

TYPE_CHECKING = False
if TYPE_CHECKING:
    from collections.abc import Callable, Generator
    from typing import Any

VARIABLE = "OVID_REPORTER"
ONLY_LISTS = "OVID_LISTING" in os.environ
# The import hook that has loaded this module.
watchers: set[Any] = set()


class Run:
    """One run of a runner. reporters.rs reads its events."""

    is_announced = False  # whether a runner has started whose run has not begun

    def __init__(self) -> None:
        Run.is_announced = False
        self.folder = os.environ.pop(VARIABLE)
        self.order, self.chosen = settings(self.folder)
        self.process = getpid()
        self.events = os.open(f"{self.folder}/events.jsonl", os.O_WRONLY | os.O_APPEND)
        self.reported: set[str] = set()
        self.has_failure = False
        self.subtest_ns = 0
        self.emit("begin")
        # The tests and their children see the interpreter as it is without ovid.
        sys.meta_path[:] = [finder for finder in sys.meta_path if not any(finder is it for it in watchers)]
        self.path = os.environ.get("PYTHONPATH", "")
        if self.folder in self.path.split(":"):
            os.environ["PYTHONPATH"] = ":".join(it for it in self.path.split(":") if it != self.folder)
            if not os.environ["PYTHONPATH"]:
                del os.environ["PYTHONPATH"]

    def includes(self, name: str) -> bool:
        return not self.chosen or name in self.chosen or name.partition("[")[0] in self.chosen

    def emit(self, event: str, **fields: object) -> None:
        if getpid() == self.process:
            line = dumps(
                {"event": event, "ns": clock_gettime_ns(CLOCK_MONOTONIC), **fields}, ensure_ascii=False
            )
            write(self.events, line.encode(errors="replace") + b"\n")

    def result(self, name: str, outcome: str, message: str = "", **grading: object) -> None:
        self.reported.add(name)
        self.has_failure |= outcome == "failed"
        self.emit("result", name=name, outcome=outcome, message=message[-10_000:], grading=grading)

    def note_subtest(self) -> None:
        """Shows progress, at most once a second, since a test may have very many subtests."""
        now_ns = clock_gettime_ns(CLOCK_MONOTONIC)
        if now_ns - self.subtest_ns >= 10**9:
            self.subtest_ns = now_ns
            self.emit("subtest")

    def name_test(self, name: str, is_skipped: bool, **grading: object) -> None:
        """A condition may depend on the code under test, so only a skip without one counts here."""
        self.result(name, "skipped", "", is_listed=not is_skipped, **grading)

    def end(self, planned: int) -> None:
        if 0 < len(self.reported) < planned and not self.has_failure:
            self.emit("exit", message=f"The runner stopped after {len(self.reported)} of {planned} tests.")
        self.emit("end")
        os.close(self.events)
        os.environ[VARIABLE] = self.folder
        sys.meta_path[:0] = watchers
        if self.path:
            os.environ["PYTHONPATH"] = self.path


class UnittestRun(Run):
    def __init__(self, suite: Any) -> None:
        super().__init__()
        self.gradescope = sys.modules["ovid_gradescope"].Suite(leaves(suite))
        self.planned: dict[str, None] = {}
        # The results of the subtests of each running test, and why one was skipped.
        self.subtests: dict[str, dict[str, str]] = {}
        found = {name_of(test) for test in leaves(suite)}
        self.has_all_chosen = bool(self.chosen) and self.chosen <= found
        if self.order:
            self.order.shuffle_suite(suite, leaves)
        self.select(suite)
        self.emit("plan", count=len(self.planned))

    def select(self, test: Any) -> bool:
        """Removes the tests that were not chosen from a suite. Returns whether `test` itself stays."""
        if hasattr(test, "_tests"):
            test._tests = [child for child in test._tests if self.select(child)]
        elif type(test).__name__ == "_FailedTest":
            # unittest runs the tests of the other modules all the same.
            if self.has_all_chosen:
                return False
            self.emit("error", message=f"{test._testMethodName} cannot be loaded.")
        elif hasattr(test, "id"):
            if ONLY_LISTS:
                self.name_test(name_of(test), is_skipped(test), **self.gradescope.grading(test))
            if ONLY_LISTS or not self.includes(name_of(test)):
                return False
            self.planned[name_of(test)] = None
        return True

    def listeners(self) -> dict[str, Callable[..., None]]:
        """What to do before each method of a `TestResult`."""
        return {
            "startTest": lambda test: self.emit("start", name=name_of(test)),
            "stopTest": self.stop,
            "addSuccess": lambda test: self.note(test, "passed"),
            "addFailure": self.fail,
            "addError": self.fail,
            "addSubTest": lambda test, _, error: (
                self.fail(test, error) if error else self.keep(test, "passed")
            ),
            "addSkip": lambda test, reason: self.note(test, "skipped", str(reason)),
            "addExpectedFailure": lambda test, _: self.note(test, "skipped", "expected failure"),
            "addUnexpectedSuccess": lambda test: self.note(test, "failed", "unexpected success"),
        }

    def keep(self, test: Any, outcome: str, message: str = "") -> None:
        self.note_subtest()
        self.subtests.setdefault(name_of(test), {})[outcome] = message

    def stop(self, test: Any) -> None:
        """unittest reports no result for a test with a skipped subtest."""
        outcomes = self.subtests.pop(name_of(test), {})
        if "skipped" in outcomes:
            outcome = "passed" if "passed" in outcomes else "skipped"
            self.result(name_of(test), outcome, outcomes[outcome])

    def fail(self, test: Any, error: Any) -> None:
        frames = (frame for frame in format_exception(*error) if '/unittest/case.py"' not in frame)
        self.note(test, "failed", self.gradescope.replacement_of_errors(test) or "".join(frames))

    def note(self, test: Any, outcome: str, message: str = "") -> None:
        if type(test).__name__ == "_SubTest" and outcome == "skipped":
            self.keep(test.test_case, outcome, message)
            return
        names = []
        if type(test).__name__ == "_ErrorHolder":
            # A fixture such as "setUpClass (module.Class)" stands for its tests.
            owner = name_of(test).partition("(")[2].rstrip(")")
            names = [name for name in self.planned if name.startswith(owner + ".")]
        for name in names or [name_of(test.test_case if type(test).__name__ == "_SubTest" else test)]:
            self.result(name, outcome, message, **self.gradescope.grading(test))


class PytestRun(Run):
    def __init__(self) -> None:
        super().__init__()
        self.passed: set[str] = set()
        # The first failed report of each phase of a test, until that phase is logged.
        self.unlogged: dict[tuple[str, str], Any] = {}
        # For each test with subtests, whether all were skipped.
        self.are_subtests_skipped: dict[str, bool] = {}

    def pytest_collection_modifyitems(self, config: Any, items: list[Any]) -> None:
        if any(getattr(config.option, it, False) for it in ("randomly_reorganize", "random_order_enabled")):
            self.emit("shuffle")
        items[:] = [item for item in items if self.includes(item.nodeid)]

    def pytest_runtestloop(self, session: Any) -> bool | None:
        """This comes after the options and plugins that deselect tests."""
        if not ONLY_LISTS:
            self.emit("plan", count=0 if session.config.option.collectonly else len(session.items))
            return None
        for item in session.items:
            fails = (not mark.args and "condition" not in mark.kwargs for mark in item.iter_markers("xfail"))
            is_marked = any(item.iter_markers("skip")) or any(fails)
            owners = (getattr(item, "cls", None), getattr(item, "function", None))
            self.name_test(item.nodeid, is_marked or any(map(is_skipped, owners)))
        return True

    def pytest_collectreport(self, report: Any) -> None:
        if report.failed:
            self.emit("error", message=f"{report.nodeid} cannot be collected.")
        elif report.skipped:
            self.emit("result", name=report.nodeid, outcome="skipped", message=reason_of(report))

    def pytest_runtest_logstart(self, nodeid: str) -> None:
        self.emit("start", name=nodeid)

    def pytest_runtest_makereport(self) -> Generator[None, Any, None]:
        """A plugin such as flaky logs only the last try of a test."""
        report = (yield).get_result()
        if type(report).__name__ == "TestReport" and report.failed:
            self.unlogged.setdefault((report.nodeid, report.when), report)

    def pytest_testnodedown(self, node: Any) -> None:
        """Under xdist, only the summary of flaky shows such a try."""
        for line in getattr(node, "workeroutput", {}).get("flaky_report", "").splitlines():
            if " failed (" in line and " runs remaining " in line:
                self.emit("error", message=f"A test was repeated: {line}")

    # These are the marks of `pytest.hookimpl`, which cannot be imported yet.
    vars(pytest_runtest_makereport).update(pytest_impl={"hookwrapper": True, "tryfirst": True})
    vars(pytest_testnodedown).update(pytest_impl={"optionalhook": True})

    def pytest_runtest_logreport(self, report: Any) -> None:
        first = self.unlogged.pop((report.nodeid, report.when), None)
        if first is not None and first is not report and first.failed:
            self.result(report.nodeid, "failed", first.longreprtext)
        if type(report).__name__.lower() == "subtestreport" and not report.failed:
            self.note_subtest()
            so_far = self.are_subtests_skipped.get(report.nodeid, True)
            self.are_subtests_skipped[report.nodeid] = so_far and report.skipped
        elif report.skipped:
            self.result(report.nodeid, "skipped", reason_of(report))
        elif not report.passed:
            self.result(report.nodeid, "failed", report.longreprtext)
        elif report.when == "call":
            self.passed.add(report.nodeid)
        elif report.when == "teardown" and report.nodeid in self.passed:
            if self.are_subtests_skipped.pop(report.nodeid, False):
                self.result(report.nodeid, "skipped", "all its subtests were skipped")
            else:
                self.result(report.nodeid, "passed")

    def pytest_sessionfinish(self, session: Any) -> None:
        self.end(len({item.nodeid for item in getattr(session, "items", [])}))


def attach(module: str, watcher: Any) -> None:
    watchers.add(watcher)
    if module == "unittest.__main__":
        announce()
        return
    if module == "_pytest.main":
        config: Any = sys.modules["_pytest.config"]
        config.default_plugins += (__name__,)
        return
    if ONLY_LISTS:
        # Otherwise their skips would look like those without a condition.
        vars(sys.modules["unittest"]).update(
            dict.fromkeys(("skipIf", "skipUnless"), lambda *_, **__: lambda it: it)
        )
    suite_class = sys.modules["unittest.suite"].TestSuite
    run_suite = suite_class.run

    def run_and_report(suite: Any, result: Any, debug: bool = False) -> Any:
        if debug or not is_outermost():
            return run_suite(suite, result, debug)
        run = UnittestRun(suite)
        methods = {name: getattr(result, name) for name in run.listeners() if hasattr(result, name)}
        for name, method in methods.items():
            setattr(result, name, preceded(method, run.listeners()[name]))
        run_suite(suite, result)
        vars(result).update(methods)
        run.end(len(run.planned))
        return result

    suite_class.run = run_and_report


def is_outermost() -> bool:
    """Whether a runner that starts now is the suite's own, and not one of a test or of an imported upload."""
    imports = sys.modules.get("ovid_imports")
    return VARIABLE in os.environ and not (imports and imports.importing())


def settings(folder: str) -> tuple[Any, set[str]]:
    """The order of the tests unless it is the written one, and the chosen tests. order.rs writes them."""
    with open(f"{folder}/settings", encoding="utf-8", newline="") as file:
        _, seed, *chosen = file.read().split("\0")
    if not seed:
        return None, set(chosen)
    if "ovid_order" not in sys.modules:
        next(iter(watchers)).load("ovid_order", [folder])
    return sys.modules["ovid_order"].Order(int(seed)), set(chosen)


def announce() -> None:
    """Says that a runner has started, since importing the tests may end the process."""
    runs_tests = not {"-h", "--help", "-V", "--version", "--markers"} & set(sys.argv)
    if is_outermost() and runs_tests and not Run.is_announced:
        Run.is_announced = True
        with open(f"{os.environ[VARIABLE]}/events.jsonl", "a", encoding="utf-8") as file:
            file.write('{"event": "launch"}\n')


def pytest_load_initial_conftests() -> None:
    announce()


def pytest_cmdline_main(config: Any) -> None:
    if is_outermost() and (order := settings(os.environ[VARIABLE])[0]):
        order.attach(config)


def pytest_sessionstart(session: Any) -> None:
    if is_outermost():
        session.config.pluginmanager.register(PytestRun())


vars(pytest_cmdline_main).update(pytest_impl={"tryfirst": True})


def preceded(method: Callable[..., Any], listener: Callable[..., None]) -> Callable[..., Any]:
    def both(*arguments: Any, **options: Any) -> Any:
        listener(*arguments, *options.values())
        return method(*arguments, **options)

    return both


def name_of(test: Any) -> str:
    """A test has the same name whether its module is imported or run."""
    script = os.path.basename(getattr(sys.modules["__main__"], "__file__", "__main__"))
    # A test may keep data of its own in `self.id`.
    name: str = type(test).id(test)
    return name.replace("__main__", os.path.splitext(script)[0], 1)


def leaves(test: Any) -> list[Any]:
    """The tests in a suite of unittest."""
    if hasattr(test, "_tests"):
        return [leaf for child in test._tests for leaf in leaves(child)]
    return [test] if hasattr(test, "id") else []


def is_skipped(test: Any) -> bool:
    """Whether a decorator of unittest keeps a test, or a class or a function, from passing."""
    owners = (test, getattr(test, getattr(test, "_testMethodName", ""), None))
    marks = ("__unittest_skip__", "__unittest_expecting_failure__")
    return any(getattr(owner, mark, False) for owner in owners for mark in marks)


def reason_of(report: Any) -> str:
    return str(report.longrepr[2]) if isinstance(report.longrepr, tuple) else "expected failure"
