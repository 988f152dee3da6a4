"""Estimates from the scripts how long grading a correct submission can take.

A submission that uses all the time that the assignment allows fails each test at the ready pace, and passes the
rerun at the lab's pace. The waits below mirror master/ovid_master/run/runner.py and master/ovid_master/run/lab_run.py.
"""

from __future__ import annotations

import re

from ovid_grader.judge.tester import LAB_PACE, READY_PACE
from ovid_grader.lab.cases import Case
from ovid_master.script import lab_file, labs
from ovid_master.script.script import HURRIED, PACE, Command, read_through

# For the sandbox, the master and the servers' answers, in each run of a test.
OVERHEAD_SECONDS = 2.0
# At the ready pace: until a new server listens, or until the others have noticed a start or a crash.
REACTION_SECONDS = 0.5
DELAYED_HOPS = 6
# What each of the search's many reads may take, in a lab whose pause after a line is shorter.
ANSWER_SECONDS = 2.0
# A round of `quorum` that is answered at the last moment.
ROUND_SECONDS = 35.0
# For `ovid maelstrom test`: its default time limit, and the time for starting, healing, last reads, the checker and
# the search.
TIME_LIMIT = re.compile(r"--time-limit[ =](\d+(?:\.\d+)?)")
CHALLENGE_SECONDS, RECOVERY_SECONDS = 60.0, 30.0


def of_tests(cases: list[Case], lab: str, paces: list[str], limit_seconds: float) -> float:
    """The seconds for one run of each test at each of the paces, one after another."""
    described = labs.find(lab)
    scripts = [case.script.encode("utf-8", "surrogateescape") for case in cases]
    return sum(
        min(of_script(script, described, pace), limit_seconds) + OVERHEAD_SECONDS
        for script in scripts
        for pace in paces
    )


def of_challenges(cases: list[Case]) -> float:
    """The seconds for the tests of Gossip Glomers. Tests with the same arguments share a run."""
    limits = (TIME_LIMIT.search(script) for script in {case.script for case in cases})
    return sum((float(limit[1]) if limit else CHALLENGE_SECONDS) + RECOVERY_SECONDS for limit in limits)


def paces(pace: str, has_reruns: bool) -> list[str]:
    """The paces at which a test may run."""
    return [READY_PACE, LAB_PACE] if pace == READY_PACE and has_reruns else [pace]


def of_script(script: bytes, lab: labs.Lab | lab_file.LabFile, pace: str) -> float:
    """The seconds that the master spends waiting in one run of a script."""
    if isinstance(lab, lab_file.LabFile):
        return _of_lab_script(script, lab, pace == LAB_PACE)
    waits = {lab_file.START: lab.start_seconds, lab_file.CRASH: lab.crash_seconds}
    total = 0.0
    for _, command in read_through(script, lab):
        if isinstance(command, Exception):
            continue
        total += _own_seconds(command)
        if command.verb is not None and command.verb.does in waits:
            total += waits[command.verb.does] if pace == LAB_PACE else REACTION_SECONDS
    return total


def of_hurried_answers(script: bytes, lab: labs.Lab | lab_file.LabFile) -> float:
    """The seconds that a script's answers may take after `pace none`, beyond the pauses that `of_script` counts."""
    if not isinstance(lab, lab_file.LabFile) or lab.seconds.line >= ANSWER_SECONDS:
        return 0.0
    count, is_hurried = 0, False
    for _, command in read_through(script, lab):
        if isinstance(command, Exception):
            continue
        if (verb := command.verb) is not None:
            is_question = verb.answer is not None and verb.does != lab_file.AWAIT
            count += is_hurried and is_question and verb.wait == lab_file.UNTIL_ANSWER
        elif command.word == PACE:
            is_hurried = command.words[0] == HURRIED
    return count * (ANSWER_SECONDS - lab.seconds.line)


def _own_seconds(command: Command) -> float:
    fault = command.fault
    if fault is None:
        return command.seconds
    if fault.rounds:
        return fault.rounds.count * ROUND_SECONDS
    return (fault.disruption.milliseconds if fault.disruption else fault.limit_ms) / 1000


def _of_lab_script(script: bytes, lab: lab_file.LabFile, is_slow: bool) -> float:
    seconds = lab.seconds
    total = delay = 0.0
    started: set[int] = set()
    previous: lab_file.LabVerb | None = None

    def pause(full: float) -> float:
        return full if is_slow else min(full, seconds.ready + DELAYED_HOPS * delay)

    for _, command in read_through(script, lab):
        if isinstance(command, Exception):
            continue
        total += _own_seconds(command)
        verb = command.verb
        if command.fault is not None:
            delay = max(delay, command.fault.delay_ms / 1000)
        if verb is None:
            continue
        if verb.does == lab_file.START:
            restart = seconds.restart if lab.has_ids and command.server in started else 0.0
            total += seconds.ready if seconds.listening is None else seconds.listening
            total += seconds.start + restart if is_slow else REACTION_SECONDS
            started.add(command.server)
        elif verb.does == lab_file.AWAIT:
            # Consecutive lines of this kind share one wait.
            total += pause(seconds.repeat) if verb != previous else 0.0
        else:
            total += pause(seconds.line) + (pause(verb.pause_seconds) if verb != previous else 0.0)
        previous = verb
    return total + pause(seconds.end)
