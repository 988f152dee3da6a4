"""Reads the commits of a cloned repository as its student's attempts.

A student may have written the files in `.git`, and Git runs programs that its configuration names. So Git gets a
folder of our own, with only the repository's objects and references.
"""

from __future__ import annotations

import os
import shutil
import subprocess
import tempfile
from collections.abc import Callable
from dataclasses import replace
from datetime import datetime, timezone
from pathlib import Path

from ovid_grader.intake.archives import Unusable
from ovid_grader.intake.students import Attempt, Commit, Student
from ovid_grader.intake.unpacking import Budget
from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import printable

# A repository may begin with the whole history of the starter's project.
COMMITS_MAX = 1000
SECONDS_MAX = 120
LINKED = ("objects", "refs", "packed-refs", "reftable", "shallow")
# Without these, the repository's own attributes could leave files out of an archive, or change them.
ATTRIBUTES = "* -export-ignore -export-subst -text -ident -filter -working-tree-encoding\n"


def with_commits(students: list[Student], work: str, show: Callable[[str], None]) -> list[Student]:
    """The class, with one attempt for each commit of the branch that a student's clone has checked out."""
    if shutil.which("git") is None:
        raise UsageError("--deadline: this export has Git repositories; install git to read their commits")
    commits: dict[str, list[Attempt]] = {}
    found = []
    for number, student in enumerate(students, 1):
        show(f"reading the commits of {number} of {len(students)} students")
        attempts = student.attempts
        if len(attempts) == 1 and len(attempts[0].paths) == 1:
            clone = attempts[0]
            if clone.paths[0] not in commits:
                commits[clone.paths[0]] = _attempts(clone, tempfile.mkdtemp(dir=work))
            attempts = [
                replace(each, notes=clone.notes, warnings=clone.warnings + each.warnings)
                for each in commits[clone.paths[0]]
            ]
        found.append(replace(student, attempts=attempts))
    return found


def check_out(attempt: Attempt) -> None:
    """Writes the archive of an attempt that is a commit, or raises Unusable."""
    if attempt.commit is None or os.path.exists(path := attempt.paths[0]):
        return
    # Git ends at this size, which the limits of an upload would refuse anyway.
    blocks = 2 * Budget.of_one_upload().bytes_max // 512
    limited = ["/bin/sh", "-c", f'ulimit -f {blocks}; exec "$@"', "sh"]
    try:
        _git(attempt.commit.repository, ["archive", "--format=tar", "-o", path, attempt.commit.name], limited)
    except Unusable:
        Path(path).unlink(missing_ok=True)
        raise


def _attempts(clone: Attempt, folder: str) -> list[Attempt]:
    """Oldest first."""
    repository = os.path.join(folder, "git")
    try:
        _imitate(Path(clone.paths[0], ".git"), Path(repository))
        log = ["log", "--first-parent", f"--max-count={COMMITS_MAX}", "--format=%H %ct", "HEAD"]
        lines = _git(repository, log).splitlines()[::-1]
        attempts = [_attempt(clone, repository, folder, *line.split()) for line in lines]
    except (Unusable, OSError, ValueError, OverflowError, TypeError) as error:
        return [replace(clone, problem=printable(f"its commits cannot be read: {error}"), warnings=[])]
    latest = None
    for index, attempt in enumerate(attempts):
        assert attempt.submitted_at is not None
        if latest is not None and attempt.submitted_at < latest:
            attempts[index] = attempt.with_warning(
                f"{attempt.label} is dated {attempt.submitted_at:%Y-%m-%d %H:%M}, but follows a commit of "
                f"{latest:%Y-%m-%d %H:%M}; one of the dates is wrong"
            )
        latest = max(latest or attempt.submitted_at, attempt.submitted_at)
    if os.path.exists(os.path.join(repository, "shallow")):
        problem = "the clone lacks the commits before the deadline; run `git fetch --unshallow` in it"
        start = datetime.fromtimestamp(0, timezone.utc)
        attempts.insert(
            0, replace(attempts[0], label="the older commits", submitted_at=start, problem=problem)
        )
    return attempts


def _attempt(clone: Attempt, repository: str, folder: str, name: str, seconds: str) -> Attempt:
    time = datetime.fromtimestamp(int(seconds), timezone.utc).astimezone()
    label, path = f"commit {name[:10]}", os.path.join(folder, f"{name[:10]}.tar")
    return Attempt(label, [path], time, is_unmatched=clone.is_unmatched, commit=Commit(repository, name))


def _imitate(own: Path, repository: Path) -> None:
    """Creates a bare repository with the objects and references of `own`."""
    is_linked = any(path.is_symlink() for path in (own, *own.glob("*"), *own.glob("objects/*")))
    if is_linked or not own.is_dir() or (own / "objects/info/alternates").exists():
        raise Unusable("its .git refers to files elsewhere; clone it again")
    (repository / "info").mkdir(parents=True)
    (repository / "info/attributes").write_text(ATTRIBUTES)
    shutil.copyfile(own / "HEAD", repository / "HEAD")
    for name in LINKED:
        if (own / name).exists():
            (repository / name).symlink_to((own / name).absolute())
    config = "[core]\nrepositoryformatversion = 1\nbare = true\n[extensions]\n"
    if (own / "reftable").exists():
        config += "refstorage = reftable\n"
    if b"objectformat = sha256" in (own / "config").read_bytes().lower():
        config += "objectformat = sha256\n"
    (repository / "config").write_text(config)


def _git(repository: str, words: list[str], before: list[str] | None = None) -> str:
    variables = {
        "PATH": os.environ.get("PATH", os.defpath),
        "GIT_DIR": repository,
        "GIT_CONFIG_NOSYSTEM": "1",
        "GIT_NO_REPLACE_OBJECTS": "1",
    }
    try:
        done = subprocess.run(
            [*(before or []), "git", *words],
            env=variables,
            cwd=repository,
            stdin=subprocess.DEVNULL,
            capture_output=True,
            errors="replace",
            timeout=SECONDS_MAX,
            check=False,
        )
    except subprocess.TimeoutExpired:
        raise Unusable(f"git {words[0]} took more than {SECONDS_MAX} s") from None
    if done.returncode != 0:
        said = done.stderr.strip().partition("\n")[0] or "the commit is too large"
        raise Unusable(printable(f"git {words[0]} failed: {said}"))
    return done.stdout
