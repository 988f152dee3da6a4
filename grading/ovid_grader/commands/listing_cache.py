"""Keeps the results of the runs that list a lab's tests, so that they are repeated only if an input changes."""

from __future__ import annotations

import argparse
import contextlib
import json
import os
from dataclasses import asdict
from pathlib import Path

from ovid_grader import sources
from ovid_grader.course.class_records import hash_files, hash_tree, hash_values
from ovid_grader.lab.suite_listing import Listing
from ovid_grader.lab.system_lab import SystemLab
from ovid_grader.report.report_files import write_whole
from ovid_master.system import own_program


class ListingCache:
    """One file for each lab, in the user's cache. It is only an optimization, so its errors are ignored."""

    def __init__(self, lab: SystemLab, options: argparse.Namespace, has_virtual_time: bool) -> None:
        home = os.environ.get("XDG_CACHE_HOME") or os.path.expanduser("~/.cache")
        self._path = Path(home, "ovid", "tests", f"{hash_values(lab.home())[:32]}.json")
        self._key = hash_values(lab.rules(), _machine(options), has_virtual_time)
        self._runs: dict[str, tuple[Listing, str | None]] = {}
        self._has_news = False
        with contextlib.suppress(OSError, ValueError, KeyError, TypeError):
            stored = json.loads(self._path.read_bytes())[self._key]
            self._runs = {key: (Listing.from_json(each), said) for key, (each, said) in stored.items()}

    @staticmethod
    def key_of(origin: str, folder: str) -> str:
        """Identifies the code that a run is made with."""
        return hash_values(origin, hash_tree(folder))

    def get(self, key: str) -> tuple[Listing, str | None] | None:
        """The tests of a run, and what went wrong in it."""
        return self._runs.get(key)

    def add(self, key: str, listing: Listing, trouble: str | None) -> None:
        """Notes a run, until `save` or the end of this process."""
        self._runs[key], self._has_news = (listing, trouble), True

    def save(self) -> None:
        """Replaces the runs of the lab's earlier versions."""
        runs = {key: (asdict(listing), trouble) for key, (listing, trouble) in self._runs.items()}
        with contextlib.suppress(OSError):
            if self._has_news:
                # It names the hidden tests.
                self._path.parent.mkdir(0o700, parents=True, exist_ok=True)
                write_whole(str(self._path), json.dumps({self._key: runs}).encode())


def _machine(options: argparse.Namespace) -> object:
    """What a run depends on besides the lab and the code. Installing a program changes the time of its folder."""
    paths = [own_program.find_full() or "", *os.environ.get("PATH", "").split(os.pathsep), *options.show]
    times = [(path, os.stat(path).st_mtime_ns) for path in paths if os.path.exists(path)]
    variables = [(name, os.environ.get(name)) for name in options.env]
    return hash_files(sources().values()), times, variables, options.limit, options.build_network
