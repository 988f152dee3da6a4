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

FILE, FOLDER, SYMLINK, HARD_LINK, SPECIAL = "file", "folder", "symbolic link", "hard link", "special file"
SUFFIX = re.compile(r"\.(zip|tar|tgz|tbz2?|txz|tar(-\d+| ?\(\d+\))?\.(gz|bz2|xz|zst)|rar|7z)$", re.IGNORECASE)
JUNK = {"__MACOSX", ".DS_Store", "Thumbs.db", "desktop.ini", ".git"}
CHUNK_BYTES = 1 << 16
# zipfile reads the whole central directory at once. This is room for about 500,000 names.
ZIP_DIRECTORY_BYTES_MAX = 64 << 20
ZIP_ENCRYPTED, ZIP_UTF8, ZIP_UNICODE_PATH = 0x1, 0x800, 0x7075
LINK_BYTES_MAX = 4096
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

    parts: tuple[str, ...]  # may contain "..", which whoever writes the member must refuse
    kind: str
    is_executable: bool = False
    modified_at: float = 0.0
    size: int = 0  # as declared, so good only for refusing early
    link: str = ""
    open: Callable[[], IO[bytes]] = io.BytesIO


def format_of(path: str) -> str | None:
    """The format that a file's first bytes announce, whatever its name says."""
    with open(path, "rb") as file:
        head = file.read(tarfile.BLOCKSIZE)
    if head[257:262] == b"ustar":
        return "tar"
    return next((name for signature, name in SIGNATURES.items() if head.startswith(signature)), None)


def members(path: str, bytes_max: int) -> Iterator[Member]:
    """The members of a folder or archive, or Unusable. At most `bytes_max` of a tar file are decompressed."""
    try:
        if os.path.isdir(path):
            yield from _folder_members(path, ())
            return
        found = format_of(path) if os.path.isfile(path) else None
        if found == "zip":
            yield from _zip_members(path)
        elif found in ("tar", "gzip", "bzip2", "xz"):
            yield from _tar_members(path, found, bytes_max)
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
    return Member(parts, kind, is_executable, facts.st_mtime, facts.st_size, open=lambda: open(path, "rb"))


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


def _zip_members(path: str) -> Iterator[Member]:
    with open(path, "rb") as file:
        guarded = cast("IO[bytes]", _Guard(file, ZIP_DIRECTORY_BYTES_MAX, os.path.getsize(path)))
        with zipfile.ZipFile(guarded) as archive:
            for info in archive.infolist():
                name, mode = _zip_name(info), info.external_attr >> 16
                opener = functools.partial(_open_zip_member, archive, info)
                if name.endswith(("/", "\\")) or stat.S_ISDIR(mode):
                    yield Member(split(name), FOLDER)
                elif stat.S_ISLNK(mode):
                    with opener() as link:
                        yield Member(split(name), SYMLINK, link=os.fsdecode(link.read(LINK_BYTES_MAX)))
                else:
                    year, month, *rest = info.date_time
                    modified_at = calendar.timegm((year, min(max(month, 1), 12), *rest))
                    is_executable = bool(mode & stat.S_IXUSR)
                    yield Member(split(name), FILE, is_executable, modified_at, info.file_size, open=opener)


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
    with _decompressed(path, compression) as file:
        guard = _Guard(file, CHUNK_BYTES, bytes_max)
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
                yield Member(
                    split(info.name), kind, is_executable, info.mtime, info.size, info.linkname, opener
                )
        # tarfile takes a damaged or missing header for the end of the archive.
        if guard.last_read != bytes(tarfile.BLOCKSIZE):
            raise EOFError("the end marker is missing")
        while guard.read(CHUNK_BYTES):
            pass  # The checksum of the compression comes last.


def _decompressed(path: str, compression: str) -> IO[bytes]:
    # Python can be built without bz2 and lzma.
    if compression == "bzip2":
        import bz2

        return bz2.open(path)
    if compression == "xz":
        import lzma

        return lzma.open(path)
    return cast("IO[bytes]", gzip.open(path)) if compression == "gzip" else open(path, "rb")


class _Guard:
    """A file that refuses huge reads and far positions, which zipfile and tarfile take from headers unchecked."""

    def __init__(self, file: IO[bytes], read_bytes_max: int, position_max: int) -> None:
        self._file, self._read_bytes_max, self._position_max = file, read_bytes_max, position_max
        self.last_read = b""

    def read(self, size: int = -1) -> bytes:
        if size > self._read_bytes_max:
            raise Unusable("the archive's list of files is too large")
        self.last_read = self._file.read(size if size >= 0 else self._read_bytes_max)
        self._check(self.tell())
        return self.last_read

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        self._check(offset)
        return self._file.seek(offset, whence)

    def tell(self) -> int:
        return self._file.tell()

    def seekable(self) -> bool:
        return True

    def _check(self, position: int) -> None:
        if position > self._position_max:
            raise Unusable("the archive is corrupt or unpacks to more than the size limit")
