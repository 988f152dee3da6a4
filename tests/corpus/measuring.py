"""Runs one package on Linux or in ovid, unless the cache has the result."""

from __future__ import annotations

import hashlib
import json
import re
import shutil
from dataclasses import asdict
from pathlib import Path
from typing import Any

from cache import Cache, own
from judging import InOvid, OnLinux
from manifest import Entry
from runners import passed_tests
from sandbox import Limits, Run, Sandbox

ON_LINUX = Limits(cpu_s=120, real_s=400)
# Some suites are flaky on Linux too.
FAILURES_MAX = 3
# A run in ovid is cut off after so many allowances for each run, and this time for ranking its failures.
ALLOWANCES_MAX = 4
RANKING_S = 180
# How much longer than its CPU time a run may take on a busy machine.
LOAD_MAX = 20
VERDICTS = {0: "valid", 1: "INVALID", 2: "unknown", None: "cut off"}


def install_program(cache: Cache, program: Path) -> Path:
    """Copies it to where the ordinary user can read it, and no build replaces it."""
    contents = program.read_bytes()
    copy = cache.root / "programs" / hashlib.sha256(contents).hexdigest()[:12] / "ovid"
    if not copy.exists():
        copy.parent.mkdir(parents=True, exist_ok=True)
        partial = copy.with_suffix(".new")
        partial.write_bytes(contents)
        partial.chmod(0o755)
        partial.rename(copy)
    return copy


def on_linux(cache: Cache, entry: Entry) -> OnLinux | None:
    """The suite must pass twice. The first run also fills caches, so the cheaper one counts."""
    folder = cache.results(entry)
    result = folder / "linux.json"
    if not result.exists():
        folder.mkdir(parents=True, exist_ok=True)
        costs: list[float] = []
        failures = 0
        while len(costs) < 2:
            run = cache.sandbox(entry).run(entry.command, folder / "linux.log", ON_LINUX)
            if run.status == 0:
                costs.append(run.cpu_s)
                continue
            failures += 1
            shutil.copy(folder / "linux.log", folder / "linux-failure.log")
            if failures == FAILURES_MAX or run.status is None:
                return None
        _save(result, {"cpu_s": min(costs)})
    tests = passed_tests(entry.runner, (folder / "linux.log").read_text(errors="replace"))
    return OnLinux(tests, json.loads(result.read_text())["cpu_s"]) if tests else None


def in_ovid(cache: Cache, entry: Entry, linux: OnLinux, program: Path, seeds: int) -> InOvid:
    folder = cache.results(entry) / f"{program.parent.name}-{seeds}"
    result = folder / "result.json"
    if not result.exists():
        if folder.exists():
            shutil.rmtree(folder)
        own(folder)
        _save(result, asdict(_test(cache.sandbox(entry), entry, linux, program, seeds, folder)))
    return InOvid(**json.loads(result.read_text()))


def costs_of_seeds(marks: list[tuple[str, float]]) -> dict[int, float]:
    """From ovid's notes on its progress. A seed lasts from the previous note to its own first one."""
    costs: dict[int, float] = {}
    previous_s = 0.0
    for text, cpu_s in marks:
        if match := re.match(r"seed (\d+) .*(\(\d+ of \d+\)|fails)", text):
            costs.setdefault(int(match[1]), cpu_s - previous_s)
            previous_s = cpu_s
    return costs


def _test(sandbox: Sandbox, entry: Entry, linux: OnLinux, program: Path, seeds: int, folder: Path) -> InOvid:
    def test(log: str, *flags: str) -> Run:
        # No verdict depends on shrinking or saving a failure.
        flags = ("--jobs", "1", "--shrink-limit", "0", "--saved-failures", "off", *flags)
        command = [str(program), "test", "--store", str(folder / "store"), *flags]
        return sandbox.run([*command, "--", *entry.command], folder / log, limits, mark=b"seed ")

    # ovid repeats one of the seeds.
    limit_s = ALLOWANCES_MAX * (seeds + 1) * linux.allowance_s() + (RANKING_S if seeds > 1 else 0)
    limits = Limits(limit_s, LOAD_MAX * limit_s)
    path = folder / "report.json"
    run = test("ovid.log", "--seeds", str(seeds), "--json", str(path))
    report: dict[str, Any] = (
        json.loads(path.read_text() or "{}") if path.exists() and run.status is not None else {}
    )
    costs = costs_of_seeds(run.marks)
    for seed in report.get("seeds", []):
        number = seed["seed"]
        if seed["valid"] == "valid" and number in costs:
            continue
        # The time of a failure is mixed with that of its ranking. A single seed gets none, but runs twice.
        alone = test(f"seed-{number}.log", "--seed", str(number)) if seeds > 1 else run
        costs[number] = alone.cpu_s if alone.status is None else alone.cpu_s / 2
    if run.status is None and len(costs) < seeds:
        costs[len(costs) + 1] = run.cpu_s - sum(costs.values())
    tests = report.get("tests", [])
    return InOvid(
        verdict=VERDICTS.get(run.status, "crashed"),
        tests=sum(it["verdict"] != "skipped" for it in tests),
        failed=[it["name"] for it in tests if it["verdict"] == "failed"],
        seed_cpu_s=[costs[number] for number in sorted(costs)],
    )


def _save(path: Path, value: object) -> None:
    """An interruption leaves either the whole file or none."""
    partial = path.with_suffix(".new")
    partial.write_text(json.dumps(value))
    partial.rename(path)
