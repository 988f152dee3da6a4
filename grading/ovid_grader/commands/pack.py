"""`--pack`: writes a student's upload, and grades that archive as the teacher's machine would."""

from __future__ import annotations

import contextlib
import os
import shutil
import stat
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Callable, Iterator
from dataclasses import dataclass
from pathlib import Path

from ovid_grader import GRADER
from ovid_grader.commands import options as command_line
from ovid_grader.commands.call import Call
from ovid_grader.commands.lab_choice import Choice
from ovid_grader.commands.single_run import SingleRun
from ovid_grader.commands.statuses import ALL_CORRECT, BUILD_FAILED, SOME_WRONG
from ovid_grader.intake import given_submission, scripts, secret_files, uploads, working_folder
from ovid_grader.intake.given_submission import Given
from ovid_grader.intake.outputs import UPLOAD
from ovid_grader.intake.students import Attempt
from ovid_grader.intake.unpacking import Budget
from ovid_grader.intake.working_folder import INCIDENTAL, Entry
from ovid_grader.judge.run import WRONG
from ovid_grader.lab.cases import UsageError
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.report import reports, stages
from ovid_grader.sandbox import redaction
from ovid_grader.sandbox.work_folder import WorkFolder
from ovid_master.system import calling

# The range of a zip file's dates.
TIMES = (1980, 1, 1, 0, 0, 0), (2107, 12, 31, 0, 0, 0)


@dataclass
class Upload:
    """An archive that the teacher's reader accepts."""

    call: Call
    path: str
    given: Given  # what the reader has made of it
    left_out: list[str]  # what the submission might need

    def grade(self, run: SingleRun, hidden: list[str]) -> int:
        """The teacher's machine has neither the student's folder nor a virtual environment in it."""
        folder, path = os.path.realpath(self.call.options.submission), os.environ.get("PATH", os.defpath)
        outside = [each for each in path.split(os.pathsep) if not Path(each).resolve().is_relative_to(folder)]
        os.environ["PATH"] = os.pathsep.join(outside)
        try:
            status = run.grade(self.given, [*hidden, folder])
        finally:
            os.environ["PATH"] = path
        if run.summary.is_machine_fault or status > BUILD_FAILED:
            self.call.progress.say(f"{self.path} is written, but its tests could not finish.")
        else:
            self._conclude(run.summary, run.choice)
        return status

    def _conclude(self, summary: reports.Summary, choice: Choice) -> None:
        """Says what the archive is worth, and whether it lacks something that the folder has."""
        say, visible_tests = self.call.progress.say, sum(not case.is_hidden for case in choice.cases)
        if lacking := self._passes_only_in_folder(summary):
            which = f" These were left out: {', '.join(self.left_out)}." * bool(self.left_out)
            say(
                f"{lacking} in your folder, but not in {self.path}, so it needs a file that is not there.{which} "
                "The line `!NAME` in .gitignore keeps a file. Do not use files outside the folder, or its path."
            )
        if summary.build_failed and not summary.is_build_cut_short:
            say(f"{self.path} does not build, and would get no points.")
        elif summary.nothing_ran or summary.is_incomplete or len(summary.results) < visible_tests:
            say(f"{self.path} is written, but not all tests have run on it.")
        else:
            points = f"{reports.number(summary.score)} of {reports.number(summary.points)} points"
            advice = "Hand it in." if summary.all_correct else "You can hand it in, or fix it and pack again."
            tests = (
                "your folder's tests, which may not be your teacher's"
                if choice.caveat
                else "the visible tests"
            )
            say(f"{self.path} gets {points} in {tests}. {advice}")

    def _passes_only_in_folder(self, summary: reports.Summary) -> str:
        """Runs the simplest failed test in the folder. Returns what works there, if it does."""
        failed = [result for result in summary.results if result.verdict == WRONG]
        if not (failed or summary.build_failed):
            return ""
        case = stages.first_to_fix(failed or summary.results).case
        left_out = {*command_line.NOT_REPEATED, "runs", "trace", "shrink_seconds", "failures"}
        words = command_line.same_options(self.call.parser, self.call.options, left_out)
        with contextlib.closing(WorkFolder()) as work:
            words += [f"-k={case.name}", "--runs=none", "--shrink-seconds=0", f"--failures={work.path}"]
            status = subprocess.run(
                [sys.executable, GRADER, *words],
                env={**os.environ, calling.VARIABLE: command_line.PROGRAM},
                stdin=subprocess.DEVNULL,
                stdout=subprocess.DEVNULL,
                stderr=subprocess.DEVNULL,
                check=False,
            ).returncode
        if summary.build_failed:
            return "The build works" * (status in (ALL_CORRECT, SOME_WRONG))
        return f"{case.name} passes" * (status == ALL_CORRECT)


@contextlib.contextmanager
def packed(call: Call, lab: GradedLab) -> Iterator[Upload]:
    """Writes the upload before any test runs, so that a student who runs out of time still has it."""
    folder = call.options.submission
    path = os.path.normpath(os.path.join(folder, UPLOAD))
    left_out: dict[str, list[str]] = {}
    redaction.learn(call.options.env)
    with contextlib.closing(WorkFolder()) as work:
        try:
            own, left_out = _sorted_out(folder, command_line.written_paths(call.options))
            trial = os.path.join(work.path, UPLOAD)
            _write_archive(trial, own, call.progress.show)
            attempt, target = Attempt(path, [trial]), os.path.join(work.path, "upload")
            prepared = uploads.prepare(attempt, target, given_submission.markers(lab))
            _install(trial, path)
        except (uploads.Unusable, OSError) as error:
            cause = f"{error.filename or path}: {error.strerror}" if isinstance(error, OSError) else error
            earlier = f" The earlier {path} is unchanged." * os.path.exists(path)
            secrets = "".join(
                f" Left out ({reason}): {scripts.listed(names)}."
                for reason, names in left_out.items()
                if reason.startswith(f"{secret_files.SECRET}:")
            )
            raise UsageError(
                f"nothing was packed, because the upload would be unusable: {cause}.{secrets}{earlier}"
            ) from error
        except KeyboardInterrupt:
            call.progress.end()
            raise
        files = sum(not entry.name.endswith("/") for entry in own)
        call.progress.say(f"wrote {path}: {files} files, {(os.path.getsize(trial) + 1023) // 1024} KiB")
        for reason, names in left_out.items():
            call.progress.say(f"left out ({reason}): {scripts.listed(names)}")
        given = Given(prepared.folder, prepared.notes, is_copy=True)
        yield Upload(call, path, given, [scripts.listed(names) for names in left_out.values()])


def _sorted_out(folder: str, written: set[str]) -> tuple[list[Entry], dict[str, list[str]]]:
    """The entries to pack, and the names of the others by the reason. It refuses too much before it reads it."""
    own: list[Entry] = []
    left_out: dict[str, list[str]] = {}
    budget, skipped = Budget.of_one_upload(), tuple[str, ...]()
    entries = list(working_folder.walk(folder, written))
    secrets = working_folder.secrets_of(entries)
    for secret in redaction.known():
        if redaction.CREDENTIAL.search(secret.name) and not secret_files.PUBLIC_VALUE.fullmatch(secret.value):
            secrets.learn_value(f"${secret.name}", secret.value)
    for entry in entries:
        if entry.name.startswith(skipped):
            continue
        reason = working_folder.why_not_handed_in(entry, secrets)
        if not reason:
            budget.spend(os.lstat(entry.path).st_size, files=1)
            own.append(entry)
        elif reason != INCIDENTAL:
            left_out.setdefault(reason, []).append(entry.name)
        if reason and not entry.why_not and entry.name.endswith("/"):
            skipped += (entry.name,)
    return own, left_out


def _install(trial: str, path: str) -> None:
    """Replaces the earlier upload at once, or not at all."""
    with tempfile.TemporaryDirectory(dir=os.path.dirname(path) or ".", prefix=".ovid-") as folder:
        copy = shutil.copyfile(trial, os.path.join(folder, UPLOAD))
        with open(copy, "rb") as file:
            os.fsync(file.fileno())
        os.replace(copy, path)


def _write_archive(path: str, entries: list[Entry], show: Callable[[str], None]) -> None:
    with zipfile.ZipFile(path, "w") as archive:
        for entry in entries:
            show(f"packing {entry.name}")
            facts = os.lstat(entry.path)
            if entry.name != entry.name.encode(errors="replace").decode():
                raise uploads.Unusable(f"the name {entry.name} is not in UTF-8; rename it")
            # make compares the times, and the reader takes them for UTC.
            info = zipfile.ZipInfo(entry.name, min(max(time.gmtime(facts.st_mtime)[:6], TIMES[0]), TIMES[1]))
            info.external_attr, info.compress_type = facts.st_mode << 16, zipfile.ZIP_DEFLATED
            if stat.S_ISREG(facts.st_mode):
                # In pieces, so that Ctrl-C acts at once, and memory does not grow with the file.
                with open(entry.path, "rb") as file, archive.open(info, "w") as member:
                    shutil.copyfileobj(file, member)
            else:
                is_link = stat.S_ISLNK(facts.st_mode)
                archive.writestr(info, os.fsencode(os.readlink(entry.path)) if is_link else b"")
