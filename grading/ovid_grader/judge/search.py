"""The search: more scripts for each generated test, whose faults react to the servers' messages.

The budget is a number of scripts, so every submission faces the same ones on every machine. Only a broken promise or
a flood counts: a fault can keep a script from going as its author planned, which is no mistake of the servers. A
script whose run says nothing either way is an obstacle, and leaves the search unfinished.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from itertools import chain

from ovid_grader.judge import failures, holds
from ovid_grader.judge.findings import ENDED_EARLY, Finding, notes
from ovid_grader.judge.tester import Attempt, Search, Settings
from ovid_grader.lab import episode_plan, history, lab_model, search_scripts
from ovid_grader.lab.cases import Case
from ovid_grader.lab.ranges import Dice
from ovid_master.script import lab_file, labs
from ovid_master.system.text import printable
from ovid_master.trace import report

SCRIPTS = episode_plan.SEARCH
# A saved failure is short, so it gets this many runs in place of each script.
SEEDS_PER_SCRIPT = 5
# The master's problems after which the rest of a script has not run, whatever the servers did.
UNFINISHED = (report.LIMIT, report.INTERNAL)
# Those that a fault can cause in correct servers.
UNPLANNED = (report.NO_START, report.DIED, report.CLOSED, report.NO_ANSWER, report.BAD_COMMAND)

# Runs a script. The flag says whether the run may be traced.
Run = Callable[[Case, bool], Attempt]
# Saves a script, and says where.
Keep = Callable[[Case, Attempt], list[Finding]]


@dataclass(frozen=True)
class Step:
    """What one script of the search has shown."""

    trial: Case  # with the line that holds threads
    first: Attempt
    # A failure that counts, with the script that repeats it.
    confirmed: tuple[Case, Attempt] | None = None
    obstacle: str | None = None  # why the run says nothing either way


def search(
    run: Run, settings: Settings, lab: labs.Lab | lab_file.LabFile, case: Case, passed: Attempt, keep: Keep
) -> Search:
    """Runs the scripts that belong to a test and its seed, until one fails."""
    trials, planned = plan(settings, lab, case)
    found, recorded = Search(0, [], planned=planned), failures.recorded_hash(case)
    if recorded and passed.virtual and passed.virtual.fingerprint != recorded:
        found.findings = notes(
            f"the saved failure had the hash {recorded}. This run differs from it, so its pass proves nothing: "
            "an edit can change the timing and leave the bug. The script is therefore tried with other seeds"
        )
    # A broken invariant shows a bug more often than a broken promise does, but needs a trace.
    lead: tuple[int, Case, Attempt] | None = None
    seeks_lead = passed.published is not None and not recorded and not case.is_hidden
    for number, plain in enumerate(trials, 1):
        step = try_script(run, settings, lab, plain, lambda: passed, seeks_lead and lead is None)
        trial, first, why = step.trial, step.first, step.obstacle
        if first.published and first.published.broken_at is not None:
            lead = number, trial, first
        if first.interrupted or not first.did_run:
            return replace(found, stop=(trial, first))
        assert first.virtual is not None
        if step.confirmed:
            how = f"--seed {trial.seed}" if recorded else f"its script {number}"
            texts = [f"the search found this with {how}", *step.confirmed[1].despite()]
            return Search(found.scripts + 1, [*found.findings, *notes(*texts)], step.confirmed)
        found.scripts += not why
        found.findings += [] if why or recorded else _skipped_lines(number, trial, first)
        found.findings += [each for each in holds.gaps(first.virtual.events) if each not in found.findings]
        found.obstacle = found.obstacle or (f"in its script {number}, {why}" if why else "")
        if first.virtual.abandoned:
            break  # The other scripts would end in the same way, and each costs seconds.
    found.findings += _explain_lead(keep, *lead) if lead else []
    return found


def try_script(
    run: Run,
    settings: Settings,
    lab: labs.Lab | lab_file.LabFile,
    plain: Case,
    passed: Callable[[], Attempt],
    is_traced: bool = False,
) -> Step:
    """Runs one script of the search, and repeats it if it fails.

    `passed` gives the run of the test's own script. The servers have managed without the calls that were refused
    there, so these excuse no failure.
    """
    trial = holds.unlimited(plain) if failures.recorded_hash(plain) else holds.preempted(plain, lab)
    first = run(trial, is_traced)
    first.drop_traces()
    first.traces = None
    if first.interrupted or not first.did_run:
        return Step(trial, first)
    assert first.virtual is not None
    may_excuse = _has_failed(first)
    if may_excuse and (refused := first.virtual.refusals()) and (own := passed().virtual):
        may_excuse = not refused <= own.refusals()
    why = first.virtual.obstacle(settings.has_power_loss or may_excuse)
    if first.is_unsafe or (_has_failed(first) and not why):
        if confirmed := _confirm(run, trial, first):
            return Step(trial, first, confirmed)
        why = "its failure did not repeat with the same seed"
    if why and first.violation and not first.virtual.abandoned:
        why = f'the promise "{printable(first.violation.promise)}" was broken, but {why}'
    return Step(trial, first, obstacle=why or _early_end(first))


def plan(settings: Settings, lab: labs.Lab | lab_file.LabFile, case: Case) -> tuple[Iterator[Case], int]:
    """The scripts of a test's search, and how many they are."""
    count = settings.search_scripts
    if failures.recorded_hash(case):
        return with_other_seeds(case, count * SEEDS_PER_SCRIPT), count * SEEDS_PER_SCRIPT
    short = _short_trials(settings, case)
    return chain(_trials(settings, lab, case, count), short), count + len(short)


def with_other_seeds(case: Case, count: int) -> Iterator[Case]:
    """The runs that look for a failure again, after something has changed its timing."""
    for number in range(1, count + 1):
        yield replace(case, seed=random.Random(f"{case.name} {case.seed} {number}").randrange(10**6))


def _explain_lead(keep: Keep, number: int, trial: Case, attempt: Attempt) -> list[Finding]:
    """Notes on a script that breaks an invariant but no promise. It is saved up to that moment."""
    assert attempt.virtual is not None and attempt.published is not None
    at, events = attempt.published.broken_at, attempt.virtual.events
    begun = {each["line"]: each["at"] for each in reversed(events) if each["event"] == "command"}
    last = max((line for line, began in begun.items() if began <= at), default=1)
    script = attempt.virtual.expand(
        "".join(trial.script.splitlines(keepends=True)[:last]), (at or 0.0) - begun.get(last, 0.0)
    )
    text = f"in the search's script {number}, {attempt.published.findings[0].text}"
    # Without the run's hash, the saved script is no failure that other seeds would have to repeat.
    return [*notes(text), *keep(replace(trial, script=script), Attempt(True, 0.0, []))]


def _trials(settings: Settings, lab: labs.Lab | lab_file.LabFile, case: Case, count: int) -> Iterator[Case]:
    assert settings.model is not None
    for number in range(count):
        seed = f"{case.name} {case.seed} {number + 1}"
        # The default tests and scripts together take the first turns.
        rounds, place = divmod(number, SCRIPTS)
        turn = (rounds * lab_model.SEEDS + lab_model.number_of(case)) * SCRIPTS + place
        rng = Dice.of(seed, turn)
        script = "".join(f"{line}\n" for line in search_scripts.script(settings.model, lab, rng))
        # With the test's own seed, the scripts share the servers' starts.
        yield replace(case, path="", script=script, expected=lab_model.PROMISES_ONLY)


def _short_trials(settings: Settings, case: Case) -> list[Case]:
    """The test's share of the short scripts. The seed decides their details, but not their situations."""
    if settings.model is None or (episodes := settings.model.episodes) is None:
        return []
    test, trials = lab_model.number_of(case), []
    for number, situations in enumerate(episode_plan.of_test(episodes, test, settings.search_scripts)):
        rng = random.Random(f"{case.name} {case.seed} short {number}")
        writer = episodes(rng, rng.sample(situations, len(situations)))
        writer.is_silent = episode_plan.is_silent(test, number)
        script = "".join(f"{line}\n" for line in writer.script())
        trials.append(replace(case, path="", script=script, expected=lab_model.PROMISES_ONLY))
    return trials


def _early_end(attempt: Attempt) -> str | None:
    """Why a script did not go as planned, unless its own faults can explain that."""
    assert attempt.virtual is not None
    events = attempt.virtual.events
    kinds = UNFINISHED if any(event["event"] == history.FAULT for event in events) else UNFINISHED + UNPLANNED
    problems = (
        printable(str(event["text"]).partition("\n")[0]) for event in events if event.get("kind") in kinds
    )
    return attempt.cause.text if attempt.cause else next(problems, None)


def _skipped_lines(number: int, trial: Case, attempt: Attempt) -> list[Finding]:
    """Reports a script that the master gave up on, although the model has no objection."""
    assert attempt.virtual is not None
    events, length = attempt.virtual.events, len(trial.script.splitlines())
    last = max((event["line"] for event in events if event["event"] == "command"), default=0)
    problems = [event for event in events if event["event"] == "problem" and event["line"] == last]
    if last == length or not problems:
        return []
    why = printable(str(problems[-1]["text"]).partition("\n")[0])
    return [Finding(ENDED_EARLY, f"the search's script {number} ran only to line {last} of {length}: {why}")]


def _has_failed(attempt: Attempt) -> bool:
    """Whether a run of the search counts against the servers."""
    return attempt.violation is not None or any(finding.kind == report.FLOOD for finding in attempt.findings)


def _confirm(run: Run, trial: Case, first: Attempt) -> tuple[Case, Attempt] | None:
    """Repeats a failure, if possible with a script that spells out the faults and ends at the wrong answer."""
    assert first.virtual is not None
    lines = trial.script.splitlines(keepends=True)
    if first.is_unsafe and first.violation:
        lines = lines[: failures.last_line(first.violation, lines)]
    for case in (replace(trial, script=first.virtual.expand("".join(lines))), trial):
        again = run(case, True)
        is_whole = again.virtual is not None and not again.virtual.abandoned
        if again.repeats(first) and (is_whole or again.is_unsafe):
            return case, again
        again.drop_traces()
    # The run did happen, and a luckier one cannot excuse an unsafe answer.
    first.findings += notes("this run cannot be replayed: two runs with the same seed differed")
    first.is_unrepeatable = True
    return (trial, first) if first.is_unsafe else None
