"""The surroundings that an autograder has on Gradescope. The folder of its run stands for /autograder.

https://gradescope-autograders.readthedocs.io/en/latest/specs/ has the layout, and .../submission_metadata/ the file.
"""

from __future__ import annotations

import json
import os
import re

from ovid_grader.lab.lab_files import File, Files

PROGRAM = "run_autograder"
SOURCE, SUBMISSION, RESULTS, METADATA = "source", "submission", "results", "submission_metadata.json"
# Not the end of another path or of a word, and not the beginning of another name.
ROOT = re.compile(rb"(?:(?<![\w./)}*~-])|(?<=[ :]-[A-Za-z])|(?<=:-))/+autograder(?![\w.-])")
FOLDERS = re.compile(rb"/autograder/(?:source|submission|results)\b")
NAMES_FOLDER = re.compile(
    rb"""/(?:source|submission)\b|\b(?:source|submission)/|["'](?:source|submission)["']|cd +(?:source|submission)\b"""
)
# The hosts' calendar begins shortly after this upload, which is the student's first and is on time.
DATES = {
    "release_date": "2023-12-01T00:00:00.000000-08:00",
    "due_date": "2023-12-31T16:30:00.000000-08:00",
    "late_due_date": None,
}
METADATA_VALUES = {
    "id": 1,
    "created_at": "2023-12-31T12:00:00.000000-08:00",
    "assignment": {
        "id": 1,
        "course_id": 1,
        "title": "Assignment",
        **DATES,
        "group_size": None,
        "group_submission": False,
        "total_points": "100.0",
    },
    "submission_method": "upload",
    # Gradescope's manual omits a user's `assignment`, in which autograders look for extensions.
    "users": [{"id": 1, "name": "Student", "email": "student@example.com", "sid": "1", "assignment": DATES}],
    "previous_submissions": [],
}
NOTE_ON_METADATA = f"in {METADATA}, every upload is on time and has no earlier ones; use --deadline"
ANSWERS = ("solution", "reference")
COMMENT = re.compile(rb"^\s*(?:#|//).*", re.MULTILINE)
# On Gradescope, an autograder is root, and may run the upload as another user. A sandbox has only one.
TOOLS = ".ovid-bin"
CHANGES_USER = re.compile(rb"""\b(?:runuser|sudo|chown|chgrp)\b|(?:^|[\s"'(;])su[ "']""")
NOTE_ON_USERS = (
    "sudo, su and runuser do not change the user here, so an upload can read the autograder's files"
)
AS_SAME_USER = b"""#!/bin/sh
[ "${0##*/}" = sudo ] && user=root || user=
while [ $# -gt 0 ]; do
    case $1 in
    -c | --command | -[lmp]c) exec /bin/bash -c "$2" ;;
    --command=*) exec /bin/bash -c "${1#*=}" ;;
    -u | --user) user=$2 && shift ;;
    --user=*) user=$1 ;;
    -g | -G | -s | --group | --shell) shift ;;
    --) shift && break ;;
    -*) ;;
    *) [ -n "$user" ] && break || user=$1 ;;
    esac
    shift
done
[ $# -gt 0 ] || set -- /bin/bash
exec env "$@"
"""


def is_named_in(command: str) -> bool:
    """Whether a command starts an autograder."""
    return re.search(rf"(?<![\w.-]){PROGRAM}(?![\w.-])", command) is not None


def needs_folders(files: Files) -> bool:
    """Otherwise the autograder expects the upload and its own files in its working directory, like any suite."""
    return any(NAMES_FOLDER.search(file.data) for file in files.values())


def reads_metadata(files: Files) -> bool:
    """Whether a suite may read the facts about an upload, and does not bring its own."""
    return METADATA not in files and any(b"submission_metadata" in file.data for file in files.values())


def named_answers(files: Files) -> list[str]:
    """The folders with solutions that an autograder uses itself, for example to compute the expected output."""
    scripts = [COMMENT.sub(b"", file.data) for name, file in files.items() if _may_run(name, file)]
    patterns = {name: re.compile(rf"""(?<![\w-]){name}/|source/{name}\b""".encode()) for name in ANSWERS}
    return [name for name, pattern in patterns.items() if any(map(pattern.search, scripts))]


def tools(files: Files) -> Files:
    """Stand-ins for the commands that only root may use, if an autograder has any. `TOOLS` belongs on the PATH."""
    if not any(CHANGES_USER.search(file.data) for name, file in files.items() if _may_run(name, file)):
        return {}
    scripts = dict.fromkeys(("runuser", "su", "sudo"), AS_SAME_USER) | dict.fromkeys(
        ("chown", "chgrp"), b"#!/bin/sh\n"
    )
    return {f"{TOOLS}/{name}": File(data, is_executable=True) for name, data in scripts.items()}


def _may_run(name: str, file: File) -> bool:
    return (
        name not in ("setup.sh", "Dockerfile")
        and not name.endswith((".md", ".txt"))
        and b"\0" not in file.data
    )


def in_folders(files: Files, system_files: set[str], root: str) -> Files:
    """The lab's files as Gradescope lays them out. The upload belongs into `SUBMISSION`."""
    moved = _rewritten(files, ROOT, root)
    on_top = {name: moved[name] for name in (PROGRAM, METADATA, *system_files) if name in moved}
    return _metadata() | on_top | {f"{SOURCE}/{name}": file for name, file in moved.items()}


def in_one_folder(files: Files, root: str) -> Files:
    """The lab's files for a suite that runs among those of the upload, and finds all three folders there."""
    moved = _rewritten(
        _rewritten(files, FOLDERS, root), re.compile(rb"/autograder(?=/submission_metadata)"), root
    )
    return _metadata() | moved if reads_metadata(files) else moved


def _rewritten(files: Files, pattern: re.Pattern[bytes], root: str) -> Files:
    """Only root could create /autograder, and not every sandbox can mount it."""
    return {
        name: file
        if b"\0" in file.data
        else file._replace(data=pattern.sub(lambda _: os.fsencode(root), file.data))
        for name, file in files.items()
    }


def _metadata() -> Files:
    return {METADATA: File(json.dumps(METADATA_VALUES, indent=2).encode())}
