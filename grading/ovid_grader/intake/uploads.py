"""Turns what one student uploaded into a folder that the grader can build.

The upload is copied, archives are unpacked until the programs appear, and the one folder that has them is kept.
Nothing of the student's is executed here, and that includes Git with the student's configuration.
"""

from __future__ import annotations

import hashlib
import os
import re
import shutil
import stat
from collections.abc import Iterator
from dataclasses import dataclass, field

from ovid_grader.intake import archives, inner_submissions, scripts
from ovid_grader.intake.archives import Unusable
from ovid_grader.intake.students import Attempt
from ovid_grader.intake.unpacking import DEPTH_MAX, Budget, Unpacker
from ovid_master.system.text import printable

__all__ = ["Ambiguous", "Prepared", "Unusable", "may_hold_submission", "prepare", "without_number"]

NESTED_ARCHIVES_MAX = 4
# Among the `programs`, it says that the lab's build makes them. An upload without them is then found by these files.
BUILT = "*"
PROJECT_FILES = ("Makefile", "makefile", "CMakeLists.txt", "go.mod", "Cargo.toml", "pom.xml", "package.json")
# Canvas renames a second process to process-1 and lab.tar.gz to lab-1.tar.gz. From the eighth, it appends a UUID.
NUMBERED = re.compile(r"(.+?)-(?:[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}|\d{1,2})((?:\.\w+)*)")


class Ambiguous(Unusable):
    """An upload holds several different submissions."""


@dataclass(frozen=True)
class Prepared:
    """A private copy of a submission."""

    folder: str
    notes: list[str]  # what was repaired or left out
    copies: int = 1  # how often the upload held this same submission
    rivals: list[str] = field(default_factory=list)  # the folders and archives in it that hold other versions
    has_outputs: bool = False  # whether the upload holds results of ovid's commands


def prepare(
    attempt: Attempt, target: str, programs: list[str], name: str = "submission", keeps_outputs: bool = False
) -> Prepared:
    """Create the folder `target` with the submission in its subfolder `name`, or raise Unusable and leave nothing.

    `programs` are the files that the lab requires. A `build` may create them. If there are none, any files will do.
    `keeps_outputs` gives the folder whose hash the records of ovid 0.6 and earlier have.
    """
    if attempt.problem is not None:
        raise Unusable(printable(attempt.problem))
    os.makedirs(target, mode=0o700)
    staging, folder = (os.path.join(os.path.abspath(target), each) for each in (f"{name}.upload", name))
    try:
        os.mkdir(staging)
        upload = _Upload(staging, programs, keeps_outputs)
        upload.copy(attempt)
        upload.finish(folder)
    except BaseException as error:
        shutil.rmtree(target, ignore_errors=True)
        if isinstance(error, Unusable):
            raise type(error)(printable(str(error))) from None
        raise
    shutil.rmtree(staging, ignore_errors=True)
    os.chmod(folder, 0o755)
    rivals = [printable(place) for place in inner_submissions.find(folder, programs)]
    if rivals:
        upload.notes.append(f"graded the outer files, not the other version in {scripts.listed(rivals)}")
    notes = [*upload.notes, *scripts.repair(folder, programs), *_restore_modes(folder, programs)]
    return Prepared(
        folder, list(map(printable, notes)), upload.copies, rivals, upload.unpacker.has_met_outputs
    )


def may_hold_submission(folder: str, programs: list[str]) -> bool:
    """Whether there is an archive, a `build` or one of the programs anywhere in a folder."""
    found = _search(folder, {scripts.BUILD, *signs(programs)}, set())
    return any(is_root or archives.SUFFIX.search(path) for path, is_root in found)


def signs(programs: list[str]) -> list[str]:
    """The files that show that a folder is a submission."""
    return [*programs, *PROJECT_FILES] if BUILT in programs else programs


def without_number(name: str) -> str:
    """A file name without the number that Canvas adds when the name was uploaded before."""
    match = NUMBERED.fullmatch(name)
    return match[1] + match[2] if match else name


class _Upload:
    """One upload in its staging folder."""

    def __init__(self, folder: str, programs: list[str], keeps_outputs: bool) -> None:
        self.folder, self.programs = folder, programs
        self.unpacker = Unpacker(folder, Budget.of_one_upload(), keeps_outputs)
        self.notes: list[str] = []
        self.uploaded_files: list[str] = []
        self.copies = 1

    def copy(self, attempt: Attempt) -> None:
        for path in attempt.paths:
            name = attempt.names.get(path, os.path.basename(path))
            under = ("_".join(archives.split(name)) or "upload",)
            while os.path.lexists(os.path.join(self.folder, *under)):
                under = (f"other {under[0]}",)
            try:
                if os.path.isdir(path):
                    self.unpacker.add_all(path, under if len(attempt.paths) > 1 else ())
                elif not archives.is_junk(under):
                    self._copy_file(path, under)
            except Unusable as error:
                raise Unusable(f"{name}: {error}") from None
        if attempt.is_numbered:
            self._remove_numbers()

    def finish(self, folder: str) -> None:
        """Move the submission's root to `folder`."""
        root = self._unpack_beside_scripts() or self._choose(self._unpack(self.folder))
        outside = [self._shown(path) for path in _files(self.folder, without=root)]
        if outside:
            self.notes.append(f"graded {self._shown(root)}; ignored outside it: {scripts.listed(outside)}")
        os.rename(root, folder)
        self.unpacker.move_links(root, folder)
        self.unpacker.create_links(folder)
        if self.unpacker.left_out:
            self.notes.append(f"left out for safety: {scripts.listed(self.unpacker.left_out)}")

    def _copy_file(self, path: str, parts: tuple[str, ...]) -> None:
        try:
            member = archives.file_member(path, parts)
        except OSError as error:
            raise archives.unreadable(error) from None
        self.unpacker.add(member)
        if os.path.isfile(copy := os.path.join(self.folder, *parts)):
            self.uploaded_files.append(copy)

    def _remove_numbers(self) -> None:
        """A name like part-1.py may be the student's own: it stays if it has siblings or another file uses it."""
        names = [os.path.basename(path) for path in self.uploaded_files]
        originals = [without_number(name) for name in names]
        for index, (name, original) in enumerate(zip(names, originals)):
            is_taken = originals.count(original) > 1 or os.path.lexists(os.path.join(self.folder, original))
            is_own = is_taken or archives.SUFFIX.search(name)
            if not is_own and (
                original in (*scripts.SCRIPTS, *self.programs) or not self._is_mentioned(name)
            ):
                self.uploaded_files[index] = os.path.join(self.folder, original)
                os.rename(os.path.join(self.folder, name), self.uploaded_files[index])
                self.notes.append(f"renamed {name} to {original}")

    def _is_mentioned(self, name: str) -> bool:
        texts = (scripts.head(path) for path in self.uploaded_files if not archives.SUFFIX.search(path))
        return any(os.fsencode(name) in text for text in texts)

    def _unpack_beside_scripts(self) -> str | None:
        """If scripts were uploaded as loose files, the archives beside them hold the rest, or a rival version."""
        if not any(os.path.basename(path) in (scripts.BUILD, *self.programs) for path in self.uploaded_files):
            return None
        for path in [path for path in self.uploaded_files if archives.SUFFIX.search(path)]:
            if self._is_mentioned(os.path.basename(path)):
                continue  # The build unpacks it.
            self.uploaded_files.remove(path)
            self._unpack_in_place(path)
            if rivals := self._unpack(path):
                raise self._ambiguous([self.folder, *rivals])
            self._merge(path, self.folder)
            self.notes.append(f"unpacked {self._shown(path)} beside the scripts")
        return self.folder

    def _merge(self, source: str, target: str) -> None:
        """Move the contents of an unpacked archive among the loose files."""
        names = set(os.listdir(source))
        if clashes := sorted(names & set(os.listdir(target))):
            raise Ambiguous(f"{self._shown(source)} and another upload both have {scripts.listed(clashes)}")
        for name in names:
            os.rename(os.path.join(source, name), os.path.join(target, name))
        os.rmdir(source)
        self.unpacker.move_links(source, target)

    def _unpack(self, folder: str) -> list[str]:
        """Unpack every archive that is not part of a submission, and return the submissions."""
        for depth in range(NESTED_ARCHIVES_MAX + 1):
            found = list(_search(folder, {scripts.BUILD, *self.programs}, set(self.unpacker.links)))
            packed = [path for path, is_root in found if not is_root and self._is_archive(path)]
            if not packed:
                return [path for path, is_root in found if is_root]
            for path in packed if depth < NESTED_ARCHIVES_MAX else []:
                self._unpack_in_place(path)
        raise Unusable(f"its archives are nested more than {NESTED_ARCHIVES_MAX} deep")

    def _is_archive(self, path: str) -> bool:
        # Not by content alone: a .docx or a .jar is a zip file too.
        has_no_type = path in self.uploaded_files and os.path.splitext(path)[1] in ("", ".gz")
        return bool(archives.SUFFIX.search(path)) or (has_no_type and archives.format_of(path) is not None)

    def _unpack_in_place(self, path: str) -> None:
        """Replace an archive by a folder of the same name."""
        aside = f"{self.folder}.archive"
        os.rename(path, aside)
        os.mkdir(path)
        try:
            self.unpacker.add_all(aside, tuple(os.path.relpath(path, self.folder).split(os.sep)))
        except Unusable as error:
            raise Unusable(f"{self._shown(path)}: {error}") from None
        os.unlink(aside)

    def _choose(self, found: list[str]) -> str:
        if not found and BUILT in self.programs:
            found = [path for path, is_root in _search(self.folder, set(PROJECT_FILES), set()) if is_root]
        if not found and (not self.programs or BUILT in self.programs) and any(_files(self.folder)):
            return _unwrapped(self.folder)
        if not found:
            files = [self._shown(path) for path in _files(self.folder)]
            names = [name for name in (scripts.BUILD, *self.programs) if name != BUILT]
            raise Unusable(
                f"it has no file named {' or '.join(names)}; "
                + (f"it contains {scripts.listed(files)}" if files else "it is empty")
            )
        if len(found) > 1:
            first = self._digest(found[0])
            if any(self._digest(root) != first for root in found[1:]):
                raise self._ambiguous(found)
            self.copies = len(found)
            for copy in found[1:]:
                shutil.rmtree(copy)
            self.notes.append(f"identical copies: {scripts.listed([self._shown(root) for root in found])}")
        return found[0]

    def _digest(self, root: str) -> bytes:
        inside = os.path.join(root, "")
        links = [
            (path[len(inside) :], to) for path, to in self.unpacker.links.items() if path.startswith(inside)
        ]
        digest = hashlib.sha256(ascii(sorted(links)).encode())
        for path in _files(root):
            digest.update(ascii((path[len(inside) :], os.path.getsize(path))).encode())
            with open(path, "rb") as file:
                while chunk := file.read(archives.CHUNK_BYTES):
                    digest.update(chunk)
        return digest.digest()

    def _ambiguous(self, found: list[str]) -> Ambiguous:
        places = scripts.listed([self._shown(root) for root in found])
        return Ambiguous(f"it has {len(found)} different submissions ({places}); keep only the one to grade")

    def _shown(self, path: str) -> str:
        return "the loose files" if path == self.folder else os.path.relpath(path, self.folder)


def _unwrapped(folder: str) -> str:
    """The folder inside those that an archive has put around it."""
    names = os.listdir(folder)
    if len(names) == 1 and names != ["src"] and os.path.isdir(inner := os.path.join(folder, names[0])):
        return _unwrapped(inner)
    return folder


def _restore_modes(folder: str, programs: list[str]) -> list[str]:
    scripts.restore_helper_modes(folder, programs)
    paths = {name: scripts.locate(folder, folder, name) for name in (*scripts.SCRIPTS, *programs)}
    lost = {name: path for name, path in paths.items() if path and not os.stat(path).st_mode & stat.S_IXUSR}
    lost = {name: path for name, path in lost.items() if "." not in name or scripts.head(path, 2) == b"#!"}
    for path in lost.values():
        os.chmod(path, 0o755)
    return [f"made executable for this run: {scripts.listed(list(lost))}"] if lost else []


def _search(folder: str, names: set[str], links: set[str], depth: int = 0) -> Iterator[tuple[str, bool]]:
    """Each root with True, and each file outside the roots with False. `links` count as files."""
    paths = [os.path.join(folder, name) for name in names]
    if any(path in links or os.path.isfile(path) for path in paths):
        yield folder, True
        return
    try:
        with os.scandir(folder) as found:
            entries = sorted(found, key=lambda entry: entry.name)
    except OSError:
        return
    for entry in entries:
        if entry.is_file(follow_symlinks=False):
            yield entry.path, False
        elif (
            entry.is_dir(follow_symlinks=False)
            and depth < DEPTH_MAX
            and not inner_submissions.NOT_SEARCHED.fullmatch(entry.name)
        ):
            yield from _search(entry.path, names, links, depth + 1)


def _files(folder: str, without: str | None = None) -> Iterator[str]:
    """The files in a folder in a fixed order, except those in the subfolder `without`."""
    for parent, folders, files in os.walk(folder):
        folders.sort()
        if parent == without:
            folders.clear()
        else:
            yield from (os.path.join(parent, name) for name in sorted(files))
