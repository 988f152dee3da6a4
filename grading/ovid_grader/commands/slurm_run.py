"""`ovid slurm`: submits a command's shards, waits for them, and then becomes the command that merges them."""

from __future__ import annotations

import argparse
import os
import signal
import sys
import time

from ovid_grader.commands import slurm_work
from ovid_grader.commands.options import at_least_one, positive
from ovid_grader.course.class_records import hash_values
from ovid_grader.course.job_array import JobArray, Work, listed
from ovid_grader.course.slurm_client import ENDED, RESERVED, Slurm, SlurmError
from ovid_grader.judge import waiting
from ovid_grader.lab.cases import UsageError
from ovid_grader.report.progress import Progress

PROGRAM = "ovid slurm"
COMMANDS = {"grade": slurm_work.of_class, "test": slurm_work.of_seeds}
NOT_MERGED = 2
SILENCE_SECONDS, SIGNAL_SECONDS = 60.0, 0.1
EPILOG = """examples:
  ovid slurm --shards 30 --time=1:00:00 grade --lab raft --class export.zip --out results
  ovid slurm --partition=short --cpus-per-task=4 test system.toml --seeds 10000

exit status: that of the merge, 2 if nothing was merged, 128 + n after signal n.
"""


def make_parser() -> argparse.ArgumentParser:
    """The options before the command, and its name."""
    parser = argparse.ArgumentParser(
        prog=PROGRAM,
        usage="%(prog)s [OPTION ...] {grade,test} ARGUMENT ...",
        description="Runs a class, or the seeds of a test, as a Slurm job array, and merges the results.",
        epilog=EPILOG,
        formatter_class=argparse.RawDescriptionHelpFormatter,
        allow_abbrev=False,
    )
    parser.add_argument(
        "command",
        metavar="COMMAND",
        help="grade or test, followed by its arguments; other options before it go to sbatch, as --name=value",
    )
    parser.add_argument(
        "--shards",
        type=at_least_one,
        default=16,
        metavar="N",
        help="the number of tasks in the array, at most one per student or seed (default: 16)",
    )
    parser.add_argument(
        "--attempts",
        type=at_least_one,
        default=3,
        metavar="N",
        help="how often a shard is submitted before it is given up (default: 3)",
    )
    parser.add_argument(
        "--poll",
        type=positive,
        default=10.0,
        metavar="SECONDS",
        help="the time between two calls of squeue (default: 10)",
    )
    return parser


def main() -> int:
    """Returns only if there is nothing to merge."""
    progress = Progress(SILENCE_SECONDS)
    try:
        options, for_sbatch, arguments = _parse(sys.argv[1:])
        progress.show("checking the command")
        work = COMMANDS[options.command](arguments, options.shards)
        array = JobArray(work, _connect(work, for_sbatch), options.attempts, progress)
        if number := _run(array, options.poll):
            progress.note("interrupted; nothing was merged")
            return 128 + number
        if missing := [shard for shard in array.shards if not shard.is_finished]:
            raise UsageError(
                f"nothing was merged, because {listed(missing)} did not finish; see the logs in {work.folder}, "
                "and run the command again"
            )
        progress.end()
        os.execv(work.merge[0], work.merge)
    except (UsageError, SlurmError, OSError) as error:
        progress.note(f"{PROGRAM}: {error}")
        return NOT_MERGED
    except KeyboardInterrupt:
        return 128 + signal.SIGINT
    finally:
        progress.end()


def _parse(words: list[str]) -> tuple[argparse.Namespace, list[str], list[str]]:
    """Our options, those of sbatch, and the command's arguments."""
    end = next((place for place, word in enumerate(words, 1) if word in COMMANDS), len(words))
    head = words[:end]
    # argparse would take an unknown option with a space in its value for the command.
    spaced = [word for word in head if word.startswith("-") and " " in word]
    options, others = make_parser().parse_known_args([word for word in head if word not in spaced])
    if options.command not in COMMANDS:
        raise UsageError(
            f"{options.command}: expected grade or test; write options of sbatch as --name=value"
        )
    for word in [*others, *spaced]:
        flag = word.partition("=")[0] if word.startswith("--") else word[:2]
        if flag in RESERVED:
            raise UsageError(f"{flag} cannot be passed to sbatch, because ovid could not follow the job then")
    return options, [*others, *spaced], words[end:]


def _connect(work: Work, for_sbatch: list[str]) -> Slurm:
    """The jobs are named after their results, which reveals those of a run that was killed or is still going on."""
    slurm = Slurm(f"ovid-{hash_values(str(work.results))[:12]}", for_sbatch)
    jobs = {task.partition("_")[0] for task, state in slurm.states().items() if state.name not in ENDED}
    if jobs:
        raise UsageError(
            f"an earlier job still writes to {work.results}; wait for it, or end it: scancel {' '.join(sorted(jobs))}"
        )
    return slurm


def _run(array: JobArray, poll_seconds: float) -> int | None:
    """Returns the signal that has interrupted the run, if any. No task is left behind."""
    # An exception could lose the id of a job that was just submitted.
    with waiting.noted_signals() as signals:
        try:
            array.start()
            while not signals and not array.is_over:
                array.poll()
                next_at = time.monotonic() + poll_seconds
                while not signals and not array.is_over and time.monotonic() < next_at:
                    time.sleep(SIGNAL_SECONDS)
        finally:
            array.cancel()
    return next(iter(signals), None)
