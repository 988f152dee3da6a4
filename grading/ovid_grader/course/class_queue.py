"""Grades the submissions of a class concurrently, and shows the progress and the remaining time."""

from __future__ import annotations

import math
import time
from collections.abc import Callable
from dataclasses import dataclass, field

from ovid_grader.course.class_entries import Entry
from ovid_grader.course.class_graders import Graders
from ovid_grader.course.class_records import Record
from ovid_grader.judge import waiting
from ovid_grader.lab.cases import Case
from ovid_grader.report.progress import Progress

# With few submissions in progress, an interruption loses little, and few compilers run at once.
JOBS_PER_SUBMISSION = 4
POLL_SECONDS = 1.0


@dataclass
class Task:
    """One upload and the tests to run on it. The members of a group share a task, and so its verdicts."""

    cases: list[Case]
    entries: list[Entry] = field(default_factory=list)
    record: Record | None = None  # if it was graded ahead of the others, and is not stored yet


def run(
    tasks: list[Task],
    jobs: int,
    graders: Graders,
    grade: Callable[[Task, int], Record],
    on_done: Callable[[Task, Record], str],
    progress: Progress,
) -> None:
    """Calls `grade` with each task and its share of `jobs`, and then `on_done`, which returns a line to print."""
    workers = max(1, min(len(tasks), math.ceil(jobs / JOBS_PER_SUBMISSION)))
    started_at, tests = time.monotonic(), sum(len(task.cases) for task in tasks)
    tasks_done = tests_done = 0
    pool = waiting.Pool(workers)
    try:
        pending = {pool.submit(grade, task, jobs // workers): task for task in tasks}
        while pending:
            left = time_left(time.monotonic() - started_at, tests_done + graders.tests_done(), tests)
            progress.show(f"{tasks_done} of {len(tasks)} submissions graded{left}")
            for future in waiting.done(pending, POLL_SECONDS):
                task = pending.pop(future)
                tasks_done, tests_done = tasks_done + 1, tests_done + len(task.cases)
                count = f"{tasks_done:{len(str(len(tasks)))}}/{len(tasks)}"
                progress.say(f"{count}  {on_done(task, future.result())}")
    finally:
        graders.stop()
        pool.shutdown(cancel_futures=True)


def time_left(seconds: float, done: int, total: int) -> str:
    """An estimate from the rate so far, to append to the progress line; empty while there is too little data."""
    if done < min(10, total / 4) or not done:
        return ""
    left = seconds * max(0, total - done) / done
    if left < 90:
        return f", about {max(10, round(left, -1)):.0f} s left"
    hours, minutes = divmod(round(left / 60), 60)
    return f", about {hours} h {minutes} min left" if hours else f", about {minutes} min left"
