"""`--watch`: grades a folder again after each save.

One thread grades, and the main thread looks for saves and cancels it. All rounds share this process, so that a round
starts no interpreter and tries no sandbox. The files are polled, because a folder that Windows or macOS shares with
a container sends no events.
"""

from __future__ import annotations

import contextlib
import os
import signal
import time
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor

from ovid_grader.commands import lab_choice
from ovid_grader.commands import options as command_line
from ovid_grader.commands.call import Call
from ovid_grader.commands.selection import Selection
from ovid_grader.commands.single_run import Interrupted, SingleRun
from ovid_grader.intake import scripts, working_folder
from ovid_grader.intake.unpacking import FILES_MAX
from ovid_grader.judge import run_folder
from ovid_grader.judge.run import Result, Runner
from ovid_grader.judge.tester import Tester
from ovid_grader.judge.waiting import ENDING_SIGNALS
from ovid_grader.lab.cases import UsageError
from ovid_grader.report import reports, watch_page
from ovid_grader.report.watch_terminal import WatchTerminal
from ovid_grader.sandbox.isolation import Isolation
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_grader.sandbox.work_folder import WorkFolder

# A file's inode, mode, size and time of its last change, by its name.
Snapshot = dict[str, tuple[int, int, int, int]]
# Looking for saves takes at most this share of a CPU, also in a large or slow folder.
POLL_SECONDS, POLL_SHARE = 0.04, 0.1
SETTLING_POLLS_MAX, LOG_TAIL_BYTES = 25, 1 << 16


class Watch:
    """What the rounds share."""

    def __init__(self, call: Call) -> None:
        self.sandboxes = Sandboxes()
        self.isolations: dict[tuple[bool, bool], Isolation] = {}
        self.is_cancelled = False
        self.last_failure = ""  # the test that was last explained
        self._call, self._folder = call, call.options.submission
        self._written = command_line.written_paths(call.options)
        self._files: Snapshot = {}
        self._logs: set[str] = set()
        self._address = ""  # of the page
        self._signal = 0
        self._pause = POLL_SECONDS
        runs = command_line.runs_of(call.options)
        assert runs is not None
        try:
            self.page = watch_page.WatchPage(run_folder.create_parent(runs))
        except BlockingIOError:
            raise UsageError(f"another --watch is using {runs}; end it, or name another --runs") from None
        except OSError as error:
            raise UsageError(f"cannot write the page in {runs}: {error.strerror} (--runs)") from error
        self.spares = WorkFolder()

    def main(self, grade: Callable[[], object]) -> int:
        """Calls `grade` now and after each save, until a signal comes."""
        for number in ENDING_SIGNALS:
            signal.signal(number, self._take_signal)
        say = self._call.progress.say
        with contextlib.closing(self.spares), contextlib.closing(self.page), ThreadPoolExecutor(1) as pool:
            self._files, self._address = self._snapshot(), self.page.open()
            say(f"Each save runs the tests again, and Ctrl-C ends this. The page is at {self._address}")
            while not self._signal:
                self.is_cancelled = False
                self.sandboxes.stopping.clear()
                self.page.begin()
                running = pool.submit(self._round, grade)
                try:
                    changed = self._wait_for_save(running)
                finally:
                    self.is_cancelled = True
                    self.sandboxes.stop()
                running.result()
                # An editor may save in steps, and several files.
                for _ in range(SETTLING_POLLS_MAX):
                    if self._signal or not (more := self._changes()):
                        break
                    changed |= more
                if not self._signal:
                    say(
                        f"\n-- {time.strftime('%H:%M:%S')}, after a change of {scripts.listed(sorted(changed))}"
                    )
        return 128 + self._signal

    def call(self, words: list[str]) -> Call:
        """The call of one round."""
        call = Call(words, self._call.progress.successor())
        call.terminal = WatchTerminal(call.options, call.progress, None, page=self.page)
        return call

    def run(self, call: Call, choice: lab_choice.Choice, selection: Selection) -> SingleRun:
        """The grading of one round."""
        return _Round(self, call, choice, selection)

    def _round(self, grade: Callable[[], object]) -> None:
        try:
            grade()
        except UsageError as error:  # The next save may repair the test or the handout.
            self._call.progress.say(f"{command_line.PROGRAM}: {error}")
            self.page.end(str(error), is_failure=True)

    def _wait_for_save(self, running: Future[None]) -> set[str]:
        while not self._signal:
            if running.done():
                running.result()
            self.page.write()
            if changed := self._changes():
                return changed
        return set()

    def _changes(self) -> set[str]:
        """The files that have changed after a short pause, except those that record this command's output."""
        before, self._files = self._files, self._poll()
        changed = {name for name, _ in before.items() ^ self._files.items()} - self._logs
        self._logs |= set(filter(self._is_log, changed))
        return changed - self._logs

    def _is_log(self, name: str) -> bool:
        """Each line of a round would otherwise start the next one, as with `| tee out.txt`."""
        path = os.path.join(self._folder, name)
        if not os.path.isfile(path):
            return False
        with contextlib.suppress(OSError), open(path, "rb") as file:
            facts = os.fstat(file.fileno())
            file.seek(max(0, facts.st_size - LOG_TAIL_BYTES))
            return os.path.samestat(facts, os.fstat(2)) or self._address.encode() in file.read()
        return False

    def _poll(self) -> Snapshot:
        time.sleep(self._pause)
        began = time.thread_time()
        files = self._snapshot()
        self._pause = max(POLL_SECONDS, (time.thread_time() - began) / POLL_SHARE)
        return files

    def _snapshot(self) -> Snapshot:
        files: Snapshot = {}
        try:
            for count, entry in enumerate(working_folder.walk(self._folder, self._written)):
                if count > FILES_MAX:
                    raise UsageError(f"--watch: {self._folder} has more than {FILES_MAX:,} files")
                if entry.why_not or entry.name.endswith("/"):
                    continue
                with contextlib.suppress(OSError):  # It is gone, or a link that leads nowhere.
                    facts = os.stat(entry.path)
                    files[entry.name] = facts.st_ino, facts.st_mode, facts.st_size, facts.st_mtime_ns
        except OSError as error:
            raise UsageError(f"--watch: cannot read {error.filename}: {error.strerror}") from error
        return files

    def _take_signal(self, number: int, _frame: object) -> None:
        self._signal = number


class _Round(SingleRun):
    """If it is cancelled, it ends without a word."""

    def __init__(self, watch: Watch, call: Call, choice: lab_choice.Choice, selection: Selection) -> None:
        super().__init__(call, choice, selection)
        assert isinstance(call.terminal, WatchTerminal) and call.runs is not None
        self._watch, self._terminal = watch, call.terminal
        self.sandboxes, self.spares = watch.sandboxes, watch.spares.path
        selection.put_failures_first(watch.last_failure)
        call.terminal.print_ready(selection.due(), {})
        watch.page.plan(choice.name(), selection.due(), call.runs.path)

    def _handle_signals(self, is_ending: bool) -> None:
        """The main thread does."""

    def _isolation(self) -> Isolation:
        key = self.lab.traits.uses_relay, self.options.real_time
        if key in self._watch.isolations:
            return self._watch.isolations[key]
        found = super()._isolation()
        self._end_if_cancelled()  # A trial that was stopped says nothing about the machine.
        self._watch.isolations[key] = found
        return found

    def _runner(self, tester: Tester) -> Runner:
        self._end_if_cancelled()
        return Runner(tester, on_wrong=self._terminal.print_early)

    def _on_result(
        self, runner: Runner, summary: reports.Summary, done: int, total: int, result: Result | None
    ) -> None:
        self._end_if_cancelled()
        super()._on_result(runner, summary, done, total, result)

    def _finish(self, status: int) -> int:
        self._watch.last_failure = self._terminal.explained or self._watch.last_failure
        if not self._watch.is_cancelled:
            return super()._finish(status)
        self.selection.remember_failures(list(self.results.values()))
        return status

    def _end_if_cancelled(self) -> None:
        if self._watch.is_cancelled:
            raise Interrupted(signal.SIGINT)
