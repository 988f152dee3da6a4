"""The repaired uploads that a teacher puts into `overrides/`, each named after a student's key.

An override replaces the upload that counted when the teacher made it, and is as late as that upload. So that a later
upload changes neither, `overrides/.KEY.json` describes that upload until the override itself changes.
"""

from __future__ import annotations

import contextlib
import json
import os
from dataclasses import asdict, dataclass, field
from datetime import datetime
from pathlib import Path

from ovid_grader.course.class_records import hash_file, hash_tree, hash_values
from ovid_grader.course.transaction import Transaction
from ovid_grader.intake import git_history
from ovid_grader.intake.archives import Unusable
from ovid_grader.intake.students import Attempt, Student
from ovid_grader.lab.cases import UsageError

FOLDER, FORMAT = "overrides", 1
ARCHIVE_ENDINGS = ("", ".zip", ".tar.gz", ".tgz", ".tar")


@dataclass(frozen=True)
class Replaced:
    """The upload that an override was made for."""

    override_hash: str
    upload_hash: str  # empty if the student had none
    submitted_at: str | None

    @property
    def time(self) -> datetime | None:
        """When the upload was made."""
        return datetime.fromisoformat(self.submitted_at) if self.submitted_at else None

    def is_upload(self, attempt: Attempt | None) -> bool:
        """Whether it is this one. The same files at a later time are a new upload."""
        return self == _replaced(self.override_hash, attempt)


@dataclass
class Overrides:
    """The overrides in one results folder."""

    results: str | None  # a dry run needs no such folder
    earlier_times: dict[str, datetime]  # to the minute, of the uploads that they replaced under ovid 0.6.0
    _new: dict[str, Replaced] = field(default_factory=dict)

    def path(self, key: str) -> str | None:
        """The student's override."""
        if self.results is None:
            return None
        paths = (os.path.join(self.results, FOLDER, key + ending) for ending in ARCHIVE_ENDINGS)
        return next(filter(os.path.exists, paths), None)

    def check(self, students: list[Student]) -> None:
        """Raises UsageError for an override that would be ignored."""
        used = {self.path(student.key) for student in students}
        for path in sorted(self._folder().glob("[!.]*")) if self.results else []:
            if str(path) not in used:
                raise UsageError(
                    f"{path} is for no student of this export, or is a second override. Remove it, or name it "
                    "like the student's feedback page without .html"
                )

    def replaced(self, key: str, override_hash: str, attempt: Attempt | None) -> Replaced:
        """The upload behind the student's override. For a new or changed override, that is `attempt`."""
        known = self._read(key)
        if known and known.override_hash == override_hash:
            return known
        found, earlier = _replaced(override_hash, attempt), None if known else self.earlier_times.get(key)
        if earlier and found.time and earlier != found.time.replace(second=0, microsecond=0):
            found = Replaced(override_hash, "", earlier.isoformat())
        self._new[key] = found
        return found

    def save(self, files: Transaction) -> None:
        """Stores what the new overrides replace, and forgets the removed ones."""
        if self.results is None:
            return
        for key, replaced in self._new.items():
            files.write(str(self._note(key)), json.dumps({"format": FORMAT, **asdict(replaced)}).encode())
        for note in self._folder().glob(".*.json"):
            if self.path(note.stem[1:]) is None:
                files.remove(str(note))

    def _folder(self) -> Path:
        assert self.results is not None
        return Path(self.results, FOLDER)

    def _note(self, key: str) -> Path:
        return self._folder() / f".{key}.json"

    def _read(self, key: str) -> Replaced | None:
        path = self._note(key)
        try:
            values = json.loads(path.read_bytes())
            if values.pop("format") != FORMAT:
                raise UsageError(f"{path} was written by a later version of ovid; upgrade")
            return Replaced(**values)
        except FileNotFoundError:
            return None
        except (OSError, ValueError, KeyError, TypeError, AttributeError) as error:
            raise UsageError(
                f"{path} is damaged; delete it to let the override replace the student's latest upload"
            ) from error


def hash_upload(attempt: Attempt | None) -> str:
    """A hash of the files as they were uploaded, which an unusable upload has too."""
    if attempt is None:
        return ""
    hashes = []
    for path in attempt.paths:
        # The export lacks a file that was too large to unpack.
        with contextlib.suppress(OSError, Unusable):
            git_history.check_out(attempt)
            hashes.append(hash_file(path) if os.path.isfile(path) else hash_tree(path))
    return hash_values(*sorted(hashes))


def _replaced(override_hash: str, attempt: Attempt | None) -> Replaced:
    time = attempt.submitted_at if attempt else None
    return Replaced(override_hash, hash_upload(attempt), time.isoformat() if time else None)
