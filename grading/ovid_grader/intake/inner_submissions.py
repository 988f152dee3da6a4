"""Finds other versions of a submission inside it, such as the student's work in a subfolder of the starter code."""

from __future__ import annotations

import contextlib
import os
import re

from ovid_grader.intake import archives, outputs, scripts
from ovid_grader.intake.archives import Member, Unusable
from ovid_grader.intake.unpacking import DEPTH_MAX, Budget

# Other people's code, which may have a `build` or a `node` of its own.
NOT_SEARCHED = re.compile(r"\..*|__.*|node_modules|site-packages|venv")
# Source files are smaller than this, and larger files are compared by their size.
COMPARED_BYTES_MAX = 1 << 20
ARCHIVES_MAX = 16
COMPILED = scripts.ELF_MARK, b"\xcf\xfa\xed\xfe", b"MZ"

Files = dict[tuple[str, ...], tuple[int, int, bool]]  # by path: the size, a hash, and whether it is compiled


def find(root: str, programs: list[str]) -> list[str]:
    """The folders and archives in `root` that have one of its scripts and other contents, and that it does not use."""
    budget = Budget.of_one_upload()
    names = [name for name in (scripts.BUILD, *programs) if os.path.isfile(os.path.join(root, name))]
    text = os.fsdecode(b"\n".join(scripts.head(os.path.join(root, name)) for name in names))
    own, script = _files(root, budget), "|".join(map(re.escape, names))
    found = [
        folder
        for folder in _differing(own, own, names)
        if folder and not re.search(rf"cd .*{re.escape(folder)}\b|{re.escape(folder)}/({script})\b", text)
    ]
    unused = [parts for parts in own if archives.SUFFIX.search(parts[-1]) and parts[-1] not in text]
    for parts in unused[:ARCHIVES_MAX]:
        if _differing(_files(os.path.join(root, *parts), budget), own, names):
            found.append("/".join(parts))
    return found


def _differing(files: Files, own: Files, names: list[str]) -> list[str]:
    """The folders among `files` that have one of the scripts `names`, and a file that `own` lacks."""
    roots = {
        parts[:-1] for parts, (_, _, is_compiled) in files.items() if parts[-1] in names and not is_compiled
    }
    differing = {
        parts[:depth]
        for parts, content in files.items()
        for depth in range(len(parts))
        if parts[:depth] in roots and own.get(parts[depth:]) != content
    }
    return sorted("/".join(parts) for parts in differing)


def _files(path: str, budget: Budget) -> Files:
    """The files of a folder or archive, as far as they can be read within the budget."""
    files = {}
    with contextlib.suppress(Unusable):
        for member in budget.members(path):
            if outputs.is_output(member.parts):
                continue
            budget.spend(max(0, member.size), files=1)
            is_skipped = archives.is_junk(member.parts) or any(map(NOT_SEARCHED.fullmatch, member.parts))
            if member.kind == archives.FILE and member.parts and not is_skipped:
                head = _head(member)
                files[member.parts[: DEPTH_MAX + 1]] = member.size, hash(head), head.startswith(COMPILED)
    return files


def _head(member: Member) -> bytes:
    try:
        with member.open() as file:
            return file.read(COMPARED_BYTES_MAX)
    except Exception as error:
        raise archives.unreadable(error) from error
