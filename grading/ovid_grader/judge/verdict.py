"""Compares what came with what was expected, and explains a difference so that a student can act on it."""

from __future__ import annotations

import json
import signal
from collections import Counter
from dataclasses import dataclass, field, replace

from ovid_grader.judge.findings import (
    INTERNAL,
    INTERRUPTED,
    KILLED,
    LIMIT,
    STANDARD_ERROR,
    STANDARD_OUTPUT,
    UNAVAILABLE,
    WRONG_OUTPUT,
    Blame,
    Finding,
    notes,
)
from ovid_grader.lab.comparison import Difference, difference
from ovid_grader.sandbox.order import MIB, Limits, Outcome
from ovid_master.script import lab_file
from ovid_master.system.text import printable
from ovid_master.trace import report

CUT_BEFORE = 30
CUT_AFTER = 50
EXTRA_LINES = 3
NAMES_MAX = 5
PROBLEMS_MAX = 5
PART_MIN = 32  # characters; a shorter beginning may be a message of its own
# Kinds of problems that are not the submission's fault.
MACHINE_FAULTS = {report.NO_RELAY, report.NO_VIRTUAL_TIME}
BLAMELESS = {report.BAD_COMMAND, report.INTERNAL, *report.WARNINGS}
# The answers that are lists.
LISTS = ("messages", "alive")
VISIBLE = {" ": "·", "\t": "→", "\r": "␍", "\n": "␤", "\u00a0": "⍽", "\u200b": "⍽", "\ufeff": "⍽"}
CRASH_SIGNALS = (signal.SIGABRT, signal.SIGBUS, signal.SIGFPE, signal.SIGILL, signal.SIGSEGV)
# The master adds the number of a signal that it has handled.
SIGNAL_STATUS = 128
INTERRUPTION = Finding(INTERRUPTED, "the run was interrupted", Blame.ENVIRONMENT)


@dataclass
class Record:
    """What master.py wrote down about one run."""

    commands: list[dict] = field(default_factory=list)
    lines: list[dict] = field(default_factory=list)  # one for each line of the standard output
    problems: list[dict] = field(default_factory=list)
    ended: bool = False
    events: list[dict] = field(default_factory=list)  # all of them

    @staticmethod
    def read(data: bytes) -> Record:
        """As much as there is: the last line may be cut off."""
        record = Record()
        for line in data.splitlines():
            try:
                event = json.loads(line)
                kind = event["event"]
            except (ValueError, KeyError, TypeError):
                continue
            record.events.append(event)
            if kind == "command":
                record.commands.append(event)
            elif kind in ("answer", "message"):
                record.lines.append(event)
            elif kind == "problem":
                record.problems.append(event)
            elif kind == "end":
                record.ended = True
        return record

    def reached_limit(self) -> bool:
        """Whether the master itself ended the run because its time was over."""
        return any(problem.get("kind") == "limit" for problem in self.problems)

    def failures(self) -> set[str]:
        """The kinds of the problems that are more than warnings."""
        return {str(problem.get("kind")) for problem in self.problems} - set(report.WARNINGS)

    def text_of(self, line: int | None) -> str:
        """The script's line of this number."""
        for command in self.commands:
            if command.get("line") == line:
                return str(command.get("text", ""))
        return ""

    def unanswered(self) -> tuple[int, int] | None:
        """The first question without an answer: its line in the script, and how many lines had been printed before.

        From there on each line of the output stands too early, and would be compared with that of another question.
        """
        for problem in self.problems:
            number = problem.get("question")
            if isinstance(number, int):
                return number, sum(1 for line in self.lines if (line.get("line") or 0) < number)
        return None

    def broadcast_of(self, message: str) -> tuple[str, int] | None:
        """Who broadcast a message, and in which line of the script, when that happened just once."""
        found = []
        for command in self.commands:
            words = str(command.get("text", "")).strip().split(None, 2)
            if len(words) == 3 and words[1] == "broadcast" and words[2] == message:
                found.append((words[0], command.get("line", 0)))
        return found[0] if len(found) == 1 else None


def same(expected: str, came: str) -> bool:
    """The lab's comparison: equal after stripping white space at both ends."""
    return expected.strip() == came.strip()


def is_right(expected: str, came: str, compare: str) -> bool:
    """Whether an output is right, by the comparison of its lab."""
    return same(expected, came) if compare == lab_file.EXACT else difference(expected, came) is None


def visible(text: str) -> str:
    """`text` with its white space and control characters made visible."""
    shown = []
    for character in text:
        if character in VISIBLE:
            shown.append(VISIBLE[character])
        elif character.isprintable():
            shown.append(character)
        elif 0xDC80 <= ord(character) <= 0xDCFF:
            shown.append(f"\\x{ord(character) - 0xDC00:02x}")  # a byte that is no UTF-8
        else:
            shown.append(f"\\u{{{ord(character):x}}}")
    return "".join(shown)


def cut(text: str, position: int) -> str:
    """`text`, visible, and when it is long only what stands around `position`."""
    start, end = max(0, position - CUT_BEFORE), position + CUT_AFTER
    if end >= len(text) - 5:
        end = len(text)
    if start <= 5:
        start = 0
    left = f"[{start} characters] " if start else ""
    right = f" [{len(text) - end} more]" if end < len(text) else ""
    return left + visible(text[start:end]) + right


def first_difference(one: str, other: str) -> int:
    """The position at which two texts begin to differ."""
    for position, (left, right) in enumerate(zip(one, other)):
        if left != right:
            return position
    return min(len(one), len(other))


def limit_text(limit: str, limits: Limits, time_option: str = "--limit") -> str:
    """The sentence about a limit that ended a test."""
    return {
        "time": f"killed after exceeding the time limit of {limits.seconds:g} s ({time_option})",
        "memory": f"reached the memory limit of {limits.memory_bytes // MIB} MiB for all processes and files "
        "(--memory-limit-mib)",
        "processes": f"reached the limit of {limits.processes} processes (--process-limit)",
        "threads": f"reached the limit of {limits.threads} processes and threads together (--process-limit)",
        "disk": f"reached the disk limit of {limits.disk_bytes // MIB} MiB (--disk-limit-mib)",
        "output": f"exceeded the output limit of {limits.output_bytes // MIB} MiB (--output-limit-mib)",
    }[limit]


def stopped(outcome: Outcome, limits: Limits) -> Finding | None:
    """Why a sandbox did not let its program finish; None when it did."""
    if outcome.error is not None:
        return Finding(UNAVAILABLE, f"the sandbox failed: {outcome.error}", Blame.ENVIRONMENT)
    if outcome.limit is not None:
        return Finding(LIMIT, limit_text(outcome.limit, limits), Blame.SUBMISSION)
    if outcome.interrupted:
        return INTERRUPTION
    return None


def has_crashed(outcome: Outcome, is_virtual: bool) -> bool:
    """Whether a fault in ovid's own code has ended it. In real time, a submission can send the same signals."""
    return is_virtual and outcome.status is not None and -outcome.status in CRASH_SIGNALS


def cause(outcome: Outcome, record: Record, limits: Limits, is_virtual: bool = False) -> Finding | None:
    """Why a test ended other than by the end of its script; None when it did end so."""
    if found := stopped(outcome, limits):
        return found
    if floods := [problem for problem in record.problems if problem.get("receiver") == report.MASTER]:
        return problems(Record(problems=floods))[0]
    if error := _error_of_master(outcome, record, is_virtual):
        return Finding(INTERNAL, printable(f"master.py failed: {error}"), Blame.ENVIRONMENT)
    if outcome.status is None:
        text = "master.py exited unexpectedly in the middle of the test"
    elif outcome.status < 0:
        text = (
            f"master.py was killed by signal {-outcome.status} in the middle of the test: the "
            "submission kills processes that it did not start"
        )
    elif outcome.status not in (0, 1) or not record.ended:
        text = f"master.py exited with status {outcome.status} before the end of the script"
    else:
        return None
    return Finding(KILLED, text, Blame.SUBMISSION)


def _error_of_master(outcome: Outcome, record: Record, is_virtual: bool) -> str | None:
    """A usage error or a crash. A signal is the submission's doing, once the master has run any of its code."""
    status = outcome.status
    if errors := [problem for problem in record.problems if problem.get("kind") == report.INTERNAL]:
        return str(errors[0].get("text"))
    if record.ended and status in (0, 1):
        return None
    is_signal = status is None or status < 0 or status > SIGNAL_STATUS
    if is_signal and record.commands and not has_crashed(outcome, is_virtual):
        return None
    if status is not None and status < 0:
        return f"it was killed by signal {-status}"
    return f"it exited with status {status} before the end of the script"


def is_wrong_so_far(expected: str, came: str, record: Record, difference: Finding | None) -> bool:
    """Whether the output of a run that an error has ended has a wrong answer, and does not only lack some."""
    if difference is None or difference.line is None:
        return False
    is_whole = len(came.strip().splitlines()) >= len(expected.strip().splitlines())
    return is_whole or any(command.get("line", 0) > difference.line for command in record.commands)


def was_killed_at_the_end(outcome: Outcome, record: Record, script: str) -> bool:
    """Whether all of the script was carried out before master.py was killed, as by a `stopall` that kills by name."""
    if outcome.status is None or outcome.status >= 0 or outcome.limit or outcome.error or not record.commands:
        return False
    lines = [number for number, line in enumerate(script.split("\n"), 1) if line.strip()]
    last = record.commands[-1]
    return last.get("line") == lines[-1] or str(last.get("text", "")).strip() == "exit"


def explain(expected: str, came: str, record: Record, hide_expected: bool) -> Finding | None:
    """The first difference of two outputs."""
    if same(expected, came):
        return None
    wanted, found = expected.strip(), came.strip()
    wanted_lines, found_lines = wanted.split("\n"), found.split("\n")
    if not wanted:
        wanted_lines = []
    if not found:
        found_lines = []
    index = 0
    while index < min(len(wanted_lines), len(found_lines)) and wanted_lines[index] == found_lines[index]:
        index += 1
    stripped = _stripped(came)
    unanswered = record.unanswered()
    if unanswered is not None and unanswered[1] - stripped <= min(index, len(wanted_lines) - 1):
        number, place = unanswered[0], unanswered[1] - stripped
        text = [
            f"line {place + 1} of the output, from script line {number}: {visible(record.text_of(number))}"
        ]
        text += [] if hide_expected else [f"  expected: {cut(wanted_lines[place], 0)}"]
        is_last = place >= len(found_lines)
        text.append(f"  actual:   {'(nothing: the output ends here)' if is_last else '(no answer)'}")
        return Finding(WRONG_OUTPUT, "\n".join(text), Blame.SUBMISSION, number)
    text = []
    want = wanted_lines[index] if index < len(wanted_lines) else None
    got = found_lines[index] if index < len(found_lines) else None
    position = first_difference(want or "", got or "")
    if not hide_expected:
        text.append(f"  expected: {'(no further line)' if want is None else cut(want, position)}")
        if got is None:
            text += _further(wanted_lines[index + 1 :])
    text.append(f"  actual:   {_actual(got, position, index, stripped, record)}")
    if want is None:
        text += _further(found_lines[index + 1 :])
    elif got is not None:
        is_space = _space_only(wanted, found)
        if not hide_expected:
            text.append(f"  the first difference is at character {position + 1}")
            text += [] if is_space else _difference_of_lists(want, got, record)
        text += is_space
    return _placed(text, index, stripped, record)


def explain_rule(found: Difference, came: str, record: Record, hide_expected: bool) -> Finding:
    """A difference from an output that has rules."""
    stripped = _stripped(came)
    text = []
    if not hide_expected:
        text.append(f"  expected: {'(no further line)' if found.wanted is None else printable(found.wanted)}")
    text.append(f"  actual:   {_actual(found.came, 0, found.index, stripped, record)}")
    if found.reason and not hide_expected:
        text.append(f"  {printable(found.reason)}")
    return _placed(text, found.index, stripped, record)


def _stripped(came: str) -> int:
    """How many blank lines precede the first answer. The comparison ignores them, but the record counts them."""
    return came[: len(came) - len(came.lstrip())].count("\n") if came.strip() else 0


def _actual(line: str | None, position: int, index: int, stripped: int, record: Record) -> str:
    """A line of the output, for people. The comparison also ignores blank lines at the end."""
    if line:
        return cut(line, position)
    if line is not None or index + stripped < len(record.lines):
        return "(an empty line: the server's log or list was empty)"
    if stripped and record.lines:
        return f"(one line too few: the answer to script line {record.lines[0].get('line')} was empty)"
    return "(nothing: the output ends here)"


def _difference_of_lists(want: str, got: str, record: Record) -> list[str]:
    """What a difference of two answers means: what is missing, what is too much, or what stands too early."""
    word, _, wanted = want.partition(" ")
    if word not in LISTS or word != got.partition(" ")[0]:
        return []
    wanted_items, found_items = wanted.split(","), got.partition(" ")[2].split(",")
    missing = Counter(wanted_items) - Counter(found_items)
    extra = Counter(found_items) - Counter(wanted_items)
    if missing or extra:
        for whole in list(missing)[:NAMES_MAX]:
            for part in list(extra)[:NAMES_MAX]:
                if PART_MIN <= len(part) < len(whole) and whole.startswith(part):
                    return [
                        f"  a message was cut off: {len(part)} of its {len(whole)} characters arrived "
                        "(one read may return half a line, or several lines)"
                    ]
        both = (("missing", missing), ("unexpected", extra))
        return [f"  {what}: {_names(items)}" for what, items in both if "".join(items)]
    early, late = next(pair for pair in zip(found_items, wanted_items) if pair[0] != pair[1])
    text = f"  nothing is missing, but `{cut(early, 0)}` appears before `{cut(late, 0)}`"
    first, second = record.broadcast_of(late), record.broadcast_of(early)
    if first is not None and second is not None:
        who = f"server {first[0]}" if first[0] != second[0] else f"the same server, {first[0]},"
        text += f", which {who} broadcast earlier (script lines {first[1]} and {second[1]})"
    return [text]


def _names(items: Counter[str]) -> str:
    """The first few of some messages or ids."""
    names = [cut(item, 0) for item in items.elements() if item]
    more = f" and {len(names) - NAMES_MAX} more" if len(names) > NAMES_MAX else ""
    return ", ".join(names[:NAMES_MAX]) + more


def _further(lines: list[str]) -> list[str]:
    """The lines below the first one that only one of the outputs has."""
    text = [f"            {cut(line, 0)}" for line in lines[:EXTRA_LINES]]
    if len(lines) > EXTRA_LINES:
        text.append(f"            and {len(lines) - EXTRA_LINES} more")
    return text


def _placed(text: list[str], index: int, stripped: int, record: Record) -> Finding:
    """A difference, with its line of the output and the line of the script that this answers."""
    at = index + stripped
    place, number = f"line {index + 1} of the output", None
    if at < len(record.lines):
        number = record.lines[at].get("line")
        place += f", from script line {number}: {visible(record.text_of(number)) or '(unknown)'}"
    elif record.commands:
        last = record.commands[-1]
        number, where = last.get("line"), "after" if record.ended else "during"
        place += f", {where} script line {number}: {visible(str(last.get('text', '')))}"
    return Finding(WRONG_OUTPUT, "\n".join([place, *text]), Blame.SUBMISSION, number)


def _space_only(wanted: str, found: str) -> list[str]:
    if wanted.replace("\r\n", "\n") == found.replace("\r\n", "\n"):
        return ["  line endings are the only difference (CRLF instead of LF, or the reverse)"]
    if "".join(wanted.split()) == "".join(found.split()):
        return ["  white space is the only difference"]
    return []


def problems(record: Record, is_provoked: bool = False) -> list[Finding]:
    """What the master had to say. If `is_provoked`, a failure of the machine does not excuse the submission."""
    said: Counter[Finding] = Counter()
    # A failure of the machine comes first, so that it is never among those left out.
    for problem in sorted(record.problems, key=lambda problem: problem.get("kind") not in MACHINE_FAULTS):
        kind, line = str(problem.get("kind")), problem.get("line")
        place = f"script line {line}: " if line is not None else ""
        server = f"server {problem['server']}: " if problem.get("server") is not None else ""
        # The servers' standard error has findings of its own.
        words = printable(str(problem.get("text", "")).removesuffix(problem.get("quoted", "")), keep="\n")
        blame = Blame.NOBODY if kind in BLAMELESS else Blame.SUBMISSION
        if kind in MACHINE_FAULTS:
            blame = Blame.NOBODY if is_provoked else Blame.ENVIRONMENT
        said[Finding(kind, f"master: {place}{server}{words}", blame, line)] += 1
    found = []
    for finding, times in list(said.items())[:PROBLEMS_MAX]:
        first, newline, more = finding.text.partition("\n")
        found.append(
            finding if times == 1 else replace(finding, text=f"{first} ({times} times){newline}{more}")
        )
    if len(said) > PROBLEMS_MAX:
        found += notes(f"master: and {len(said) - PROBLEMS_MAX} more")
    return found


def logs(outcome: Outcome) -> list[Finding]:
    """What the servers printed."""
    found = []
    # Standard error comes first, so that no trace of a crash is left out for ordinary prints.
    for name, excerpt in sorted(outcome.logs.items(), key=lambda log: log[0].endswith(".out")):
        server, _, ending = name.rpartition(".")
        if ending in ("err", "log", "out"):
            kind, stream = (STANDARD_OUTPUT, "output") if ending == "out" else (STANDARD_ERROR, "error")
            text = [
                f"standard {stream} of {server}:",
                *(f"  | {printable(line)}" for line in excerpt.split("\n")),
            ]
            found.append(Finding(kind, "\n".join(text)))
        if sum(finding.text.count("\n") + 1 for finding in found) > 60:
            found += notes("  (and more servers)")
            break
    return found
