"""Finds the secrets in a student's folder: by their names, by their form, and as copies of a known one.

A copy may have any name, encoding and line ends, and may lie in an archive. Files are read in pieces, so memory does
not grow with their size.
"""

from __future__ import annotations

import base64
import contextlib
import os
import re
import tempfile
from collections.abc import Callable
from typing import IO

from ovid_grader.intake import archives, ignore_rules, scripts
from ovid_grader.intake.archives import Unusable
from ovid_grader.intake.unpacking import BYTES_MAX, FILES_MAX, MIB, Budget
from ovid_grader.sandbox import redaction
from ovid_master.system.text import plain, printable

SECRET, CLOSED = "secret", "an archive that cannot be checked for secrets"

NAMES = ignore_rules.parse(
    """.env .env[!a-z]* !.env.example *.env .envrc .ssh/ .gnupg/ .aws/ .azure/ .kube/ .docker/ .netrc .git-credentials
    .npmrc .pypirc .*_history credentials.json *.p12 *.pfx *.ppk *.kdbx""".replace(" ", "\n")
)
# What file managers, browsers, editors and people add to the name of a copy.
COPY_MARK = re.compile(
    r"(?i)^copy of |( -)? copy( ?\d+)?| ?\([^)]*\)| \d+|[-_.](bak|backup|old|orig|save|copy)\b"
)
PRIVATE_KEY = re.compile(rb"-----BEGIN [A-Z ]*PRIVATE KEY[A-Z ]*-----")
# Libraries that read keys have the first line alone.
WHOLE_PRIVATE_KEY = re.compile(PRIVATE_KEY.pattern + rb"(?:\s|\\[rn])+(?:[\w+/]{20}|Proc-Type)")
# The tokens of GitHub, GitLab, AWS and of the services whose keys begin with `sk-`. Each pattern begins with a
# literal, which makes the search many times faster than one for all.
TOKENS = [
    re.compile(pattern)
    for pattern in (
        rb"gh(?<!\wgh)[pousr]_\w{36}",
        rb"github_pat_(?<!\wgithub_pat_)\w{40}",
        rb"glpat-(?<!\wglpat-)[\w-]{20}",
        rb"AKIA(?<!\wAKIA)[A-Z2-7]{16}\b",
        rb"sk-(?<!\wsk-)[\w-]{40}",
    )
]
# A name with its value in a shell, JSON, YAML, an INI file or .netrc, and the password of a URL.
ASSIGNMENT = re.compile(r"""([\w.-]+)["']?(?:[ \t]*[=:][ \t]*|(?<=\bpassword)[ \t]+)["']?([^\s"',]+)""")
URL_PASSWORD = re.compile(r"://[^\s:/@]*:([^\s/@]+)@")
# These also stand in the code and in the README: names of files and variables, placeholders and the usual defaults.
PUBLIC_VALUE = re.compile(
    r"(?i).{0,5}|[$<{~].*|\.{0,2}/.*\..*|[\w/-]+\.[a-z]{2,4}|\w+://.*|.*(your|change|example|xxx).*"
    r"|password|secret|postgres|mariadb|rabbitmq|minioadmin"
)
WORD = re.compile(r"[A-Za-z_-]{0,15}")
VALUE_BYTES_MIN = 8
# The encoding and the line ends of a text decide nothing once these are removed.
LAYOUT = bytes([0, *b" \t\r\n", *range(128, 256)])
PIECE_BYTES, OVERLAP_BYTES = MIB, 4096
ARCHIVE_DEPTH_MAX = 4


def has_secret_name(name: str) -> bool:
    """Whether a path, which ends in a slash if it is a folder's, is that of a secret or of its copy."""
    original = "/".join(COPY_MARK.sub("", part) for part in name.split("/"))
    return ignore_rules.ignores(NAMES, name) or ignore_rules.ignores(NAMES, original)


class Secrets:
    """What is known of the secrets of one folder."""

    def __init__(self) -> None:
        self._texts: dict[bytes, str] = {}  # without their layout, each with the name of its file
        self._values: dict[bytes, str] = {}  # in each encoding, likewise

    def learn_file(self, name: str, path: str) -> None:
        """Makes the copies of a secret file known, and the credentials in it."""
        with contextlib.suppress(OSError):
            data = scripts.head(path) if os.path.isfile(path) else b""
            if text := data.translate(None, LAYOUT):
                self._texts.setdefault(text, name)
            if len(data) >= 2 * VALUE_BYTES_MIN:
                self._texts.setdefault(base64.b64encode(data), name)
            # A shell's history has all the names in the project.
            source = "" if name.endswith("_history") else plain(data)
            for match in ASSIGNMENT.finditer(source):
                if redaction.CREDENTIAL.search(match[1]) and not PUBLIC_VALUE.fullmatch(match[2]):
                    # A word or a short value means something only after its name.
                    is_plain = len(match[2]) < VALUE_BYTES_MIN or WORD.fullmatch(match[2])
                    self.learn_value(name, match[0] if is_plain else match[2])
            for password in URL_PASSWORD.findall(source):
                if not PUBLIC_VALUE.fullmatch(password):
                    self.learn_value(name, f":{password}@" if WORD.fullmatch(password) else password)

    def learn_value(self, name: str, value: str) -> None:
        """Makes a credential known. `name` tells the student where it is from."""
        forms = (form.translate(None, LAYOUT) for form in redaction.encodings(value))
        self._values.update((form, name) for form in forms if len(form) >= VALUE_BYTES_MIN)

    def why_not(self, path: str) -> str:
        """Why a file must not be handed in; empty if it may."""
        if os.path.getsize(path) > BYTES_MAX:
            return ""  # No upload can have it, and reading it would only delay that refusal.
        if archives.format_of(path) is None:
            found = self._in_text(path, PRIVATE_KEY)
        else:
            try:
                found = self._in_archive(path, Budget.of_one_upload(), 1)
            except Unusable:
                return CLOSED
        return f"{SECRET}: {found}" if found else ""

    def _in_text(self, path: str, key: re.Pattern[bytes]) -> str:
        with open(path, "rb") as file:
            piece = file.read(PIECE_BYTES)
            original = self._texts.get(piece.translate(None, LAYOUT))
            # There, `.env` is the copy.
            if original and not path.endswith(".example"):
                return f"a copy of {original}"
            line, data = 1, b""
            while piece:
                line += data[:-OVERLAP_BYTES].count(b"\n")
                # Without its zeros, UTF-16 reads as ASCII.
                data = data[-OVERLAP_BYTES:] + piece.replace(b"\0", b"")
                if places := [match.start() for form in (key, *TOKENS) if (match := form.search(data))]:
                    line += data.count(b"\n", 0, min(places))
                    return f"line {line} has a key or a token"
                squeezed = data.translate(None, LAYOUT) if self._values else b""
                if source := next((name for form, name in self._values.items() if form in squeezed), None):
                    return f"it has a value from {source}"
                piece = file.read(PIECE_BYTES)
        return ""

    def _in_archive(self, path: str, budget: Budget, depth: int) -> str:
        if depth > ARCHIVE_DEPTH_MAX:
            raise Unusable("its archives are nested too deeply")
        kind = archives.format_of(path)
        if kind in ("gzip", "bzip2", "xz"):
            return self._in_member(lambda: archives.decompressed(path, kind), budget, depth)
        for member in archives.members(path, BYTES_MAX, FILES_MAX):
            budget.spend(files=1)
            name = "/".join(member.parts)
            folders = ("/".join(member.parts[:end]) + "/" for end in range(1, len(member.parts)))
            if member.kind == archives.FILE and (
                any(map(has_secret_name, [name, *folders])) or self._in_member(member.open, budget, depth)
            ):
                return f"it contains {printable(name)}"
        return ""

    def _in_member(self, opener: Callable[[], IO[bytes]], budget: Budget, depth: int) -> str:
        with tempfile.NamedTemporaryFile(prefix="ovid-pack-") as copy:
            try:
                with opener() as file:
                    while piece := file.read(PIECE_BYTES):
                        budget.spend(len(piece))
                        copy.write(piece)
            except Exception as error:
                raise archives.unreadable(error) from error
            copy.flush()
            if archives.format_of(copy.name) is None:
                return self._in_text(copy.name, WHOLE_PRIVATE_KEY)
            return self._in_archive(copy.name, budget, depth + 1)
