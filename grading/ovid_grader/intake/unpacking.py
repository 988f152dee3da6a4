"""Writes the members of untrusted archives and folders to disk, within limits and within one folder.

Invariant: no symbolic link exists while files are written, so no write can follow one. Links are collected, and
`create_links` makes those that stay inside the folder that is finally kept.
"""

from __future__ import annotations

import contextlib
import errno
import os
from collections.abc import Iterator
from dataclasses import dataclass, replace

from ovid_grader.intake import archives, outputs
from ovid_grader.intake.archives import Member, Unusable

MIB = 1 << 20
BYTES_MAX = 512 * MIB
FILES_MAX = 50_000
DEPTH_MAX = 40
ADVICE = "leave out build outputs and dependencies"


@dataclass
class Budget:
    """What one student's upload may use. Every byte written counts, also those of inner archives."""

    bytes_max: int
    files_max: int
    bytes_used: int = 0
    files_used: int = 0

    @classmethod
    def of_one_upload(cls) -> Budget:
        return cls(BYTES_MAX, FILES_MAX)

    def spend(self, size: int = 0, files: int = 0) -> None:
        self.check(size)
        self.bytes_used += size
        self.files_used += files
        if self.files_used > self.files_max:
            raise Unusable(f"it has more than {self.files_max:,} files and folders; {ADVICE}")

    def check(self, size: int) -> None:
        if self.bytes_used + size > self.bytes_max:
            raise Unusable(f"it unpacks to more than {self.bytes_max // MIB} MiB; {ADVICE}")

    def members(self, path: str) -> Iterator[Member]:
        """The members of an archive that could fit."""
        return archives.members(path, self.bytes_max, self.files_max)


class Unpacker:
    """Fills one folder, which must hold no symbolic links."""

    def __init__(self, folder: str, budget: Budget, keeps_outputs: bool = True) -> None:
        """ovid's own results never count against `budget`. If they are kept, they have a budget of their own."""
        self.folder, self.budget = folder, budget
        self.has_met_outputs = False
        self._output_budget = Budget.of_one_upload() if keeps_outputs else None
        self.links: dict[str, str] = {}  # path -> target; not on disk yet
        self.left_out: list[str] = []
        self._files: set[tuple[str, ...]] = set()
        self._folders: set[tuple[str, ...]] = {()}

    def add_all(self, path: str, under: tuple[str, ...] = ()) -> None:
        """Copy the contents of a folder or archive to the subfolder `under`."""
        for member in self.budget.members(path):
            self.add(member, under)

    def add(self, member: Member, under: tuple[str, ...] = ()) -> None:
        """Write one member, or raise Unusable. A full disk raises OSError, since it is not the student's fault."""
        if not outputs.is_output((*under, *member.parts)):
            self._add(member, under)
            return
        self.has_met_outputs = True
        if self._output_budget is not None:
            usual, self.budget = self.budget, self._output_budget
            with contextlib.suppress(Unusable):
                self._add(member, under)
            self.budget = usual

    def _add(self, member: Member, under: tuple[str, ...]) -> None:
        self.budget.spend(files=1)
        name, parts = "/".join(member.parts), (*under, *member.parts)
        if ".." in parts:
            raise Unusable(f"{name} points outside the archive; create the archive from inside the folder")
        if len(parts) > DEPTH_MAX:
            raise Unusable(f"its folders are nested more than {DEPTH_MAX} deep")
        if not member.parts or archives.is_junk(member.parts):
            return
        try:
            self._make_folders(parts[:-1])
            self._write(member, parts, under)
        except (FileExistsError, IsADirectoryError, NotADirectoryError):
            raise Unusable(f"{name} is both a file and a folder") from None
        except ValueError:
            raise Unusable(f"{name} is not a valid file name") from None
        except OSError as error:
            if error.errno not in (errno.ENAMETOOLONG, errno.EILSEQ, errno.EINVAL):
                raise
            raise Unusable(f"{name[:80]}: {error.strerror}") from None

    def move_links(self, source: str, target: str) -> None:
        """Follow the contents of the folder `source`, which have moved to `target`."""
        self.links = {
            target + path[len(source) :] if _is_in(path, source) else path: to
            for path, to in self.links.items()
        }

    def create_links(self, root: str) -> None:
        """Create the links that are in the folder `root` and lead nowhere else.

        Nothing may be added or moved afterwards, since a relative link leads elsewhere from another place.
        """
        inside, real_root = os.path.join(root, ""), os.path.realpath(root)
        links = {path[len(inside) :]: to for path, to in self.links.items() if path.startswith(inside)}
        created = set()
        for name, target in links.items():
            path = os.path.join(real_root, name)
            parent = os.path.dirname(path)
            if not os.path.isabs(target) and _is_in(os.path.join(parent, target), real_root):
                with contextlib.suppress(OSError, ValueError, RecursionError):
                    if os.path.realpath(parent) == parent:
                        os.symlink(target, path)
                        created.add(name)
        # A link can leave through other links, so resolve them only when all exist.
        escaping = {name for name in created if not _resolves_in(os.path.join(real_root, name), real_root)}
        for name in escaping:
            os.unlink(os.path.join(real_root, name))
        kept = created - escaping
        self.left_out += [f"{name} (a link to {to[:80]})" for name, to in links.items() if name not in kept]

    def _make_folders(self, parts: tuple[str, ...]) -> None:
        if parts not in self._folders:
            self._make_folders(parts[:-1])
            self.budget.spend(files=1)
            self._make_folder(parts)

    def _make_folder(self, parts: tuple[str, ...]) -> None:
        path = os.path.join(self.folder, *parts)
        os.makedirs(path, exist_ok=True)
        os.chmod(path, 0o755)
        self._folders.add(parts)

    def _write(self, member: Member, parts: tuple[str, ...], under: tuple[str, ...]) -> None:
        path = os.path.join(self.folder, *parts)
        original = (*under, *archives.split(member.link))
        if member.kind == archives.FOLDER:
            self._make_folder(parts)
        elif member.kind == archives.SYMLINK:
            self.links[path] = archives.composed(member.link)
        elif member.kind == archives.FILE and self._is_oversized_archive(member):
            self._make_folder(parts)
            self.add_all(member.path, parts)
        elif member.kind == archives.FILE:
            self._write_file(member, path)
            self._files.add(parts)
        elif member.kind == archives.HARD_LINK and original in self._files:
            if original != parts:
                copy = archives.file_member(os.path.join(self.folder, *original), member.parts)
                self._write(replace(copy, path=""), parts, under)
        else:
            self.left_out.append(f"{'/'.join(member.parts)} (a {member.kind})")

    def _is_oversized_archive(self, member: Member) -> bool:
        """An archive without compression can be too large to copy, although the submission in it is small."""
        is_archive = bool(member.path and archives.SUFFIX.search(member.parts[-1]))
        return is_archive and member.size > self.budget.bytes_max - self.budget.bytes_used

    def _write_file(self, member: Member, path: str) -> None:
        self.budget.check(member.size)
        # As in tar, a later member replaces an earlier one of the same name.
        with open(path, "wb") as file:
            for chunk in _chunks(member):
                self.budget.spend(len(chunk))
                file.write(chunk)
        os.chmod(path, 0o755 if member.is_executable else 0o644)
        with contextlib.suppress(OverflowError, ValueError, OSError):
            os.utime(path, (member.modified_at, member.modified_at))  # make compares these times.


def _chunks(member: Member) -> Iterator[bytes]:
    try:
        with member.open() as source:
            while chunk := source.read(archives.CHUNK_BYTES):
                yield chunk
    except Unusable:
        raise
    except Exception as error:
        raise archives.unreadable(error) from error


def _is_in(path: str, folder: str) -> bool:
    return os.path.join(os.path.normpath(path), "").startswith(os.path.join(folder, ""))


def _resolves_in(path: str, folder: str) -> bool:
    try:
        os.stat(path)
    except (FileNotFoundError, NotADirectoryError):
        pass  # The build may create the target.
    except OSError:
        return False  # a loop, or too long a chain
    return _is_in(os.path.realpath(path), folder)
