"""Reads the list of packages. The header of packages.toml describes its keys."""

from __future__ import annotations

import hashlib
import json
import shlex
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import tomllib
from runners import RUNNERS, recognised
from sources import SOURCES

PACKAGES = Path(__file__).resolve().with_name("packages.toml")
KEYS = {"version", "needs", "build", "folder", "command", "arguments", "runner", "evidence"}


class ManifestError(Exception):
    """An entry is incomplete, or has a key or a value that is unknown."""


@dataclass(frozen=True)
class Entry:
    source: str
    package: str
    version: str
    needs: list[str]
    build: str
    folder: str
    command: list[str]
    runner: str
    evidence: dict[str, str]

    @property
    def name(self) -> str:
        return f"{self.source}/{self.package}"

    def installation_key(self) -> str:
        source = SOURCES[self.source]
        return digest(self.name, self.version, self.needs, self.build, self.folder, source.prepare)

    def run_key(self) -> str:
        """New evidence changes how a run is judged, but needs no new run."""
        return digest(self.installation_key(), self.command)


def read(path: Path) -> list[Entry]:
    entries = []
    for source, packages in tomllib.loads(path.read_text()).items():
        if source not in SOURCES:
            raise ManifestError(f"`{source}` is not one of the sources {', '.join(SOURCES)}")
        entries += [_entry(source, package, keys) for package, keys in packages.items()]
    return entries


def quick_fifth(entries: list[Entry]) -> list[Entry]:
    """Every fifth entry of each source, in the order of the manifest. New entries belong at the end."""
    chosen = []
    for source in SOURCES:
        chosen += [entry for entry in entries if entry.source == source][2::5]
    return chosen


def digest(*values: object) -> str:
    return hashlib.sha256(json.dumps(values).encode()).hexdigest()[:12]


def _entry(source: str, package: str, keys: dict[str, Any]) -> Entry:
    name, defaults = f"{source}/{package}", SOURCES[source]
    if unknown := keys.keys() - KEYS:
        raise ManifestError(f"{name} has the unknown key `{min(unknown)}`")
    command = shlex.split(keys.get("command", defaults.command))
    if not command or "version" not in keys:
        raise ManifestError(f"{name} needs a version and a command")
    command += shlex.split(keys.get("arguments", "" if "command" in keys else defaults.arguments))
    runner = keys.get("runner", recognised(command))
    if runner not in RUNNERS:
        raise ManifestError(f"{name} needs one of these as its `runner`: {', '.join(RUNNERS)}")
    evidence = keys.get("evidence", {})
    if not all(isinstance(text, str) and text.strip() for text in evidence.values()):
        raise ManifestError(f"{name} must say how each test in `evidence` fails on Linux")
    return Entry(
        source=source,
        package=package,
        version=keys["version"],
        needs=keys.get("needs", []),
        build=keys.get("build", defaults.build),
        folder=keys.get("folder", "."),
        command=command,
        runner=runner,
        evidence=evidence,
    )
