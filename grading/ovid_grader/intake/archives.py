"""Reads zip files, tar files and folders as one sequence of members, without trusting their contents.

This module writes nothing; `unpacking` does. Memory stays bounded whatever an archive's headers claim.
"""

from __future__ import annotations

import calendar
import functools
import gzip
import io
import os
import re
import stat
import struct
import tarfile
import unicodedata
import zipfile
import zlib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import IO, Any, cast

from ovid_grader.intake import outputs

FILE, FOLDER, SYMLINK, HARD_LINK, SPECIAL = "file", "folder", "symbolic link", "hard link", "special file"
SUFFIX = re.compile(r"\.(zip|tar|tgz|tbz2?|txz|tar(-\d+| ?\(\d+\))?\.(gz|bz2|xz|zst)|rar|7z)$", re.IGNORECASE)
JUNK = {"__MACOSX", ".DS_Store", "Thumbs.db", "desktop.ini", ".git"}
CHUNK_BYTES = 1 << 16
# Generous averages of what the formats need for a member beside its data.
ZIP_DIRECTORY_BYTES_PER_MEMBER, TAR_BYTES_PER_MEMBER = 256, 4096
ZIP_ENCRYPTED, ZIP_UTF8, ZIP_UNICODE_PATH = 0x1, 0x800, 0x7075
LINK_BYTES_MAX = 4096
# A compressed tar file must be read through ovid's results, whose core files are large and almost empty.
TAR_OUTPUT_BYTES_MAX = 8 << 30
SIGNATURES = {
    b"PK\x03\x04": "zip",
    b"PK\x05\x06": "zip",
    b"\x1f\x8b": "gzip",
    b"BZh": "bzip2",
    b"\xfd7zXZ\0": "xz",
    b"Rar!\x1a\x07": "RAR",
    b"7z\xbc\xaf\x27\x1c": "7z",
    b"\x28\xb5\x2f\xfd": "Zstandard",
}


class Unusable(Exception):
    """An upload cannot be graded. The text gives the cause, for the teacher and the student."""


@dataclass(frozen=True)
class Member:
    """One entry of an archive or folder. `open` works only until the next member is read."""

    parts: tuple[str, ...]  # may contain "..", which the code that unpacks the member must refuse
    kind: str
    is_executable: bool = False
    modified_at: float = 0.0
    size: int = 0  # as declared, so good only for refusing early
    link: str = ""
    open: Callable[[], IO[bytes]] = io.BytesIO
    path: str = ""  # set if it is a file on disk


def format_of(path: str) -> str | None:
    """The format that a file's first bytes announce, whatever its name says."""
    with open(path, "rb") as file:
        head = file.read(tarfile.BLOCKSIZE)
    if head[257:262] == b"ustar":
        return "tar"
    return next((name for signature, name in SIGNATURES.items() if head.startswith(signature)), None)


def members(path: str, bytes_max: int, files_max: int) -> Iterator[Member]:
    """The members of a folder or archive, or Unusable. The limits bound the work; the caller enforces them."""
    try:
        if os.path.isdir(path):
            yield from _folder_members(path, ())
            return
        found = format_of(path) if os.path.isfile(path) else None
        if found == "zip":
            yield from _zip_members(path, CHUNK_BYTES + files_max * ZIP_DIRECTORY_BYTES_PER_MEMBER)
        elif found in ("tar", "gzip", "bzip2", "xz"):
            yield from _tar_members(path, found, bytes_max + files_max * TAR_BYTES_PER_MEMBER)
        elif found is not None:
            raise Unusable(f"{found} archives are not supported; submit a zip or tar.gz file")
        else:
            raise Unusable("it is empty" if os.path.getsize(path) == 0 else "it is not a zip or tar archive")
    except Unusable:
        raise
    except Exception as error:
        raise unreadable(error) from error


def file_member(path: str, parts: tuple[str, ...]) -> Member:
    """A file on disk as a member."""
    facts = os.stat(path)
    kind = FILE if stat.S_ISREG(facts.st_mode) else SPECIAL
    is_executable = bool(facts.st_mode & stat.S_IXUSR)
    return Member(
        parts, kind, is_executable, facts.st_mtime, facts.st_size, "", lambda: open(path, "rb"), path
    )


def unreadable(error: Exception) -> Unusable:
    """zipfile, tarfile and the decompressors raise a dozen unrelated types for damaged input."""
    if isinstance(error, OSError) and error.errno is not None:
        return Unusable(f"it cannot be read: {error.strerror}")
    return Unusable(f"the archive is corrupt or incomplete ({error or type(error).__name__})")


def is_junk(parts: Sequence[str]) -> bool:
    """Whether a path is bookkeeping of an operating system or of Git."""
    return any(part in JUNK or part.startswith("._") or part.endswith(":Zone.Identifier") for part in parts)


def split(name: str) -> tuple[str, ...]:
    """The components of a member's name. Like tar and unzip, this reads an absolute name as a relative one."""
    name = re.sub(r"^[A-Za-z]:/", "", composed(name).replace("\\", "/"))
    return tuple(part for part in name.split("/") if part not in ("", "."))


def composed(name: str) -> str:
    """macOS stores accents decomposed, but the scripts that name those files have them composed."""
    return unicodedata.normalize("NFC", name)


def _folder_members(path: str, parts: tuple[str, ...]) -> Iterator[Member]:
    with os.scandir(path) as found:
        entries = sorted(found, key=lambda entry: entry.name)
    for entry in entries:
        inner = (*parts, *split(entry.name))
        if is_junk(inner):
            continue
        if entry.is_symlink():
            yield Member(inner, SYMLINK, link=os.readlink(entry.path))
        elif entry.is_dir():
            yield Member(inner, FOLDER)
            yield from _folder_members(entry.path, inner)
        else:
            yield file_member(entry.path, inner)


def _zip_members(path: str, directory_bytes_max: int) -> Iterator[Member]:
    with open(path, "rb") as file:
        # Only members that overlap need more than one pass, and the search for the directory.
        guarded = cast(
            "IO[bytes]", _Guard(file, directory_bytes_max, 2 * (os.path.getsize(path) + CHUNK_BYTES))
        )
        with zipfile.ZipFile(guarded) as archive:
            for info in archive.infolist():
                name, mode = _zip_name(info), info.external_attr >> 16
                opener = functools.partial(_open_zip_member, archive, info)
                if name.endswith(("/", "\\")) or stat.S_ISDIR(mode):
                    yield Member(split(name), FOLDER)
                elif stat.S_ISLNK(mode) and (link := _link_target(opener)) is not None:
                    yield Member(split(name), SYMLINK, link=link)
                else:
                    year, month, *rest = info.date_time
                    modified_at = calendar.timegm((year, min(max(month, 1), 12), *rest))
                    is_executable = bool(mode & stat.S_IXUSR)
                    yield Member(split(name), FILE, is_executable, modified_at, info.file_size, open=opener)


def _link_target(opener: Callable[[], IO[bytes]]) -> str | None:
    """None if the member is damaged. It then counts as a file, and fails only for the student who owns it."""
    try:
        with opener() as file:
            return os.fsdecode(file.read(LINK_BYTES_MAX))
    except Exception:
        return None


def _open_zip_member(archive: zipfile.ZipFile, info: zipfile.ZipInfo) -> IO[bytes]:
    if info.flag_bits & ZIP_ENCRYPTED:
        raise Unusable("the archive is encrypted; submit it without a password")
    # zipfile puts no bound on the memory that bzip2 and LZMA members expand into.
    if info.compress_type not in (zipfile.ZIP_STORED, zipfile.ZIP_DEFLATED):
        raise Unusable("the zip file uses an unsupported compression method; use the default, Deflate")
    return archive.open(info)


def _zip_name(info: zipfile.ZipInfo) -> str:
    """The format says code page 437 unless a flag says UTF-8, but macOS writes UTF-8 without the flag."""
    if info.flag_bits & ZIP_UTF8:
        return info.filename
    try:
        raw = info.filename.encode("cp437")
    except UnicodeEncodeError:
        return info.filename  # Python 3.12 and later have applied the Unicode path field.
    extra, start = info.extra, 0
    while start + 4 <= len(extra):
        tag, size = struct.unpack_from("<HH", extra, start)
        field = extra[start + 4 : start + 4 + size]
        if tag == ZIP_UNICODE_PATH and field[:5] == struct.pack("<BI", 1, zlib.crc32(raw)):
            return field[5:].decode("utf-8", "replace").partition("\0")[0]
        start += 4 + size
    try:
        return raw.decode("utf-8")
    except UnicodeDecodeError:
        return info.filename


def _tar_members(path: str, compression: str, bytes_max: int) -> Iterator[Member]:
    with decompressed(path, compression) as file:
        guard = _Guard(file, CHUNK_BYTES, bytes_max, is_compressed=True)
        output_bytes = TAR_OUTPUT_BYTES_MAX
        with tarfile.open(fileobj=cast("IO[bytes]", guard), mode="r:", encoding="utf-8") as archive:
            while (info := archive.next()) is not None:
                cast(Any, archive).members.clear()  # tarfile would keep every header.
                opener = cast("Callable[[], IO[bytes]]", functools.partial(archive.extractfile, info))
                kinds = {
                    FILE: info.isreg(),
                    FOLDER: info.isdir(),
                    SYMLINK: info.issym(),
                    HARD_LINK: info.islnk(),
                }
                kind = next((kind for kind, applies in kinds.items() if applies), SPECIAL)
                is_executable = bool(info.mode & stat.S_IXUSR)
                if outputs.is_output(split(info.name)):
                    granted = min(output_bytes, max(0, info.size) + TAR_BYTES_PER_MEMBER)
                    output_bytes -= granted
                    guard.grant(granted)
                yield Member(
                    split(info.name), kind, is_executable, info.mtime, info.size, info.linkname, opener
                )
        # tarfile takes a damaged or missing header for the end of the archive.
        if guard.last_read != bytes(tarfile.BLOCKSIZE):
            raise EOFError("the end marker is missing")
        while guard.read(CHUNK_BYTES):
            pass  # The checksum of the compression comes last.


def decompressed(path: str, compression: str) -> IO[bytes]:
    """The contents of a file, whose format `format_of` has named."""
    # Python can be built without bz2 and lzma.
    if compression == "bzip2":
        import bz2

        return bz2.open(path)
    if compression == "xz":
        import lzma

        return lzma.open(path)
    return cast("IO[bytes]", gzip.open(path)) if compression == "gzip" else open(path, "rb")


class _Guard:
    """A file that refuses huge reads and endless work. zipfile and tarfile take sizes from headers unchecked."""

    def __init__(
        self, file: IO[bytes], read_bytes_max: int, work_bytes: int, is_compressed: bool = False
    ) -> None:
        self._file, self._read_bytes_max, self._work_bytes = file, read_bytes_max, work_bytes
        self._is_compressed = is_compressed
        self.last_read = b""

    def read(self, size: int = -1) -> bytes:
        if size > self._read_bytes_max:
            raise Unusable("the archive's list of files is too large")
        self.last_read = self._file.read(size if size >= 0 else self._read_bytes_max)
        self._spend(len(self.last_read))
        return self.last_read

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        if self._is_compressed:
            # Seeking decompresses whatever it skips, and starts over to go back.
            self._spend(offset - self.tell() if offset >= self.tell() else abs(offset))
        return self._file.seek(offset, whence)

    def tell(self) -> int:
        return self._file.tell()

    def seekable(self) -> bool:
        return True

    def grant(self, size: int) -> None:
        self._work_bytes += size

    def _spend(self, size: int) -> None:
        self._work_bytes -= size
        if self._work_bytes < 0:
            raise Unusable("the archive is corrupt or unpacks to more than the size limit")
