"""Keeps an upload's Dockerfile from using the builder's other images, such as a solution.

Builders differ in how they parse. So they get only the text that was checked: one instruction on each line, without
parser directives, and without quotes or variables in the name of an image.
"""

from __future__ import annotations

import re
import uuid
from collections.abc import Iterator

IMAGE = re.compile(r"([a-z0-9][\w./:-]*)(@sha256:[0-9a-f]{64})?", re.ASCII)
STAGE = re.compile(r"(\S+)(?:\s+AS\s+([a-z][\w.-]*))?", re.ASCII | re.IGNORECASE)
FLAG = re.compile(r"--[a-z-]+(=[\w$*{}+,./:=@~-]*)?", re.ASCII)
INSTRUCTION = re.compile(r"([A-Za-z]+)((?:\s+--\S*)*)(?:\s+(.*))?")
VARIABLE = re.compile(r"\$(\w+)|\$\{(\w+)(?::-([^${}]*))?\}")
HERE_DOCUMENT = re.compile(r"\s\d*<<(?!<)")
CHARACTERS_MAX = 1 << 16
NAME_CHARACTERS_MAX = 512


def restricted(text: str, bases: list[str], arguments: dict[str, str]) -> str:
    """The Dockerfile for the builder, with the names of its stages in lower case; or a ValueError."""
    if len(text) > CHARACTERS_MAX:
        raise ValueError(f"it has more than {CHARACTERS_MAX} characters")
    reader = _Reader(bases, arguments)
    return "".join(f"{reader.instruction(line) if line else ''}\n" for line in _lines(text))


class _Reader:
    def __init__(self, bases: list[str], arguments: dict[str, str]) -> None:
        self._bases = {"scratch", *map(_short, bases)}
        self._arguments = arguments
        self._variables: dict[str, str] = {}
        self._stages: list[str | None] = []
        self._caches = uuid.uuid4()

    def instruction(self, line: str) -> str:
        parts = INSTRUCTION.fullmatch(line)
        if not parts or line.endswith("\\"):
            raise ValueError(f"not an instruction: {line}")
        keyword, rest = parts[1].upper(), parts[3] or ""
        if keyword == "ONBUILD" or HERE_DOCUMENT.search(line):
            raise ValueError(f"ONBUILD and here-documents are not supported: {line}")
        flags = [self._flag(_unquoted(flag)) for flag in parts[2].split()]
        if keyword == "FROM":
            rest = self._stage(rest)
        elif keyword == "ARG" and not self._stages:
            for word in rest.split():
                name, _, default = word.partition("=")
                self._variables[name] = self._arguments.get(name, self._expanded(default))
        return " ".join([keyword, *flags, rest])

    def _stage(self, text: str) -> str:
        parts = STAGE.fullmatch(self._expanded(text))
        if not parts:
            raise ValueError(f"not an image with an optional stage name: {text}")
        image = parts[1].lower() if parts[1].lower() in self._stages else self._base(parts[1])
        name = parts[2].lower() if parts[2] else None
        self._stages.append(name)
        return f"{image} AS {name}" if name else image

    def _flag(self, flag: str) -> str:
        name, _, value = flag.partition("=")
        if not FLAG.fullmatch(flag) or (name == "--mount" and "$" in value):
            raise ValueError(f"this flag is not supported: {flag}")
        if name == "--from":
            return f"--from={self._source(value)}"
        return f"--mount={self._mount(value)}" if name == "--mount" else flag

    def _mount(self, text: str) -> str:
        keys = {key.lower(): value for key, _, value in (part.partition("=") for part in text.split(","))}
        if "from" in keys:
            keys["from"] = self._source(keys["from"])
        if keys.get("type", "").lower() == "cache":
            # Otherwise all builds would share this folder.
            name = next((keys[key] for key in ("id", "target", "dst", "destination") if key in keys), "")
            keys["id"] = uuid.uuid5(self._caches, name).hex
        return ",".join(f"{key}={value}" if value else key for key, value in keys.items())

    def _source(self, name: str) -> str:
        earlier = self._stages[:-1]
        return (
            name.lower() if name.lower() in [*earlier, *map(str, range(len(earlier)))] else self._base(name)
        )

    def _base(self, image: str) -> str:
        if parts := IMAGE.fullmatch(image):
            name = _short(parts[1])
            # A digest overrides the tag, so it needs a base that allows all tags.
            if _short(image) in self._bases or re.sub(r":[\w.-]+$", "", name) in self._bases:
                return image
        allowed = ", ".join(sorted(self._bases))
        raise ValueError(f'{image} is neither an earlier stage nor among the lab\'s "bases": {allowed}')

    def _expanded(self, text: str) -> str:
        def value(match: re.Match[str]) -> str:
            return (self._variables.get(match[1] or match[2]) or match[3] or "")[:NAME_CHARACTERS_MAX]

        return VARIABLE.sub(value, _unquoted(text))


def _lines(text: str) -> Iterator[str]:
    """Comments and continued lines become empty ones, so that the builder's line numbers still fit."""
    begun = ""
    for line in map(str.rstrip, text.split("\n")):
        if not line or line.lstrip().startswith("#"):
            yield ""
        elif line.endswith("\\"):
            begun += line[:-1]
            yield ""
        else:
            yield (begun + line).strip()
            begun = ""
    yield begun.strip()


def _unquoted(text: str) -> str:
    return re.sub("[\"']", "", text)


def _short(image: str) -> str:
    return image.removeprefix("docker.io/").removeprefix("library/")
