"""Tells the user how this machine isolates submissions, and which checks it cannot run."""

from __future__ import annotations

from ovid_grader.commands import options as command_line
from ovid_grader.commands.call import Call
from ovid_grader.commands.selection import Selection
from ovid_grader.judge.checks import Check
from ovid_grader.judge.findings import NO_RELAY, NO_VIRTUAL_TIME, UNAVAILABLE, Blame, Finding
from ovid_grader.lab.cases import UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.sandbox import isolation


def describe(call: Call, separation: isolation.Isolation, hidden: list[str], has_public_tests: bool) -> None:
    """Names the isolation, with its consequences for this call."""
    note = call.progress.note
    note(f"isolation: {separation.describe()}")
    if call.options.jobs > 1 and not separation.side_by_side():
        note(
            f"--jobs {call.options.jobs}: running one test at a time, because tests share ports without the relay"
        )
    if (
        not separation.has_landlock()
        and separation.mode == "processes"
        and separation.uid
        and not has_public_tests
    ):
        open_tests = isolation.readable_by_others(hidden[0])
        if open_tests:
            note(f"submissions can read the expected outputs; to prevent that: chmod go-rwx {hidden[0]}")


def missing(
    call: Call, lab: GradedLab, selection: Selection, separation: isolation.Isolation
) -> list[Finding]:
    """Says once what this machine lacks. With --no-relay, it also leaves out the tests that cannot run."""
    advice, why = "`ovid lab doctor` names the remedy", separation.why_no_virtual_time
    if why and command_line.needs_virtual_time(call.options):
        text = f"no test can run, because virtual time is unavailable ({why}); {advice}"
        return [Finding(UNAVAILABLE, text, Blame.ENVIRONMENT)]
    if not (lab.traits.uses_relay and separation.why_no_relay):
        text = (
            f"no virtual time ({why}), so tests run in real time: failures cannot be replayed, and wrong "
            f"solutions that only the search exposes pass; {advice}"
        )
        return [Finding(NO_VIRTUAL_TIME, text)] if why and not call.options.real_time else []
    text = (
        f"no relay ({separation.why_no_relay}), so wrong solutions can pass: servers can share files and reach "
        f"each other unseen, and links and crashes are not enforced; {advice}"
    )
    names = lab.fault_tests(selection.cases)
    if names and call.options.no_relay:
        if len(names) == len(selection.cases):
            raise UsageError(f"--no-relay leaves no test, because all inject faults: {text}")
        text += f". --no-relay leaves out the tests that inject faults: {selection.public_names(names)}"
        selection.leave_out(names)
    elif names:
        text += f". {len(names)} tests inject faults and cannot run; --no-relay leaves them out"
    return [Finding(NO_RELAY, text)]


def unavailable_checks(call: Call, lab: GradedLab, separation: isolation.Isolation) -> dict[Check, str]:
    """The checks that this machine lacks although the options ask for them, with the reasons."""
    found = {}
    if lab.traits.uses_relay and separation.why_no_relay:
        found[Check.RELAY] = separation.why_no_relay
    if separation.why_no_virtual_time and not call.options.real_time:
        found[Check.VIRTUAL_TIME] = found[Check.SEARCH] = separation.why_no_virtual_time
    return found
