#!/usr/bin/env python3
"""Runs this folder's projects under `docker compose up` and under `ovid test`, and compares them test by test.

It must run under `with-docker`, as in the job `compose` of .ci/jobs.mk. docs/results/compose.md has the results.
"""

from __future__ import annotations

import argparse
import contextlib
import json
import os
import shlex
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from xml.etree import ElementTree

import debian_images
from debian_images import CACHE, CHECKOUT

sys.path.append(str(CHECKOUT / "tests" / "python"))
import compose_support
import images

HERE = Path(__file__).resolve().parent
ARCHIVE = CACHE / "images.tar"
CONTEXTS = {f"shop-{name}": f"shop/{name}" for name in ("app", "db", "proxy", "queue")} | {
    "probes-agent": "probes"
}


@dataclass(frozen=True)
class Comparison:
    project: str
    file: str = "system.toml"
    bug: str = ""
    failures: tuple[str, ...] = ()
    # The words of `docker compose exec`, for a suite that runs inside a service.
    inside: tuple[str, ...] = ()


COMPARISONS = {
    "shop": Comparison("shop"),
    "wrong-price": Comparison(
        "shop",
        bug="price",
        failures=("test_the_total_counts_every_piece", "test_concurrent_orders_keep_their_totals"),
    ),
    "early-ack": Comparison("shop", "inside.toml", "early-ack", inside=("--env", "SHOP=proxy", "app")),
    "probes": Comparison("probes"),
}


def main() -> None:
    parts = ["images", *COMPARISONS, "sharing", "order", "correct", "bug"]
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", type=os.path.abspath)
    parser.add_argument("--only", nargs="+", choices=parts, default=parts)
    parser.add_argument(
        "--seeds", type=int, default=12, help="how many the correct shop must pass under faults"
    )
    options = parser.parse_args()
    if os.environ.get("DOCKER_HOST") != "unix:///run/private.sock":
        parser.error("run this under with-docker")
    if options.seeds < 3:
        parser.error("the check of snapshots needs at least 3 seeds")
    for part in options.only:
        print(f"-- {part}", flush=True)
        if part == "images":
            build_images()
        elif part == "sharing":
            run_sharing_session()
        elif part == "order":
            compare_early_start(options.ovid)
        elif part == "correct":
            check_correct_shop(options.ovid, options.seeds)
        elif part == "bug":
            find_planted_bug(options.ovid)
        else:
            compare(options.ovid, COMPARISONS[part])


def build_images() -> None:
    for name, packages in debian_images.PACKAGES.items():
        image = images.Image(f"debian-{name}", *debian_images.layers(packages))
        with tempfile.NamedTemporaryFile() as file:
            docker("load", "--input", str(images.save(Path(file.name), image)))
    for name, context in CONTEXTS.items():
        docker("build", "--network=none", "--tag", name, context)
    docker("save", "--output", str(ARCHIVE), *CONTEXTS)
    docker("image", "prune", "--force")


def compare(ovid: str, comparison: Comparison) -> None:
    with project(comparison.project, comparison.bug) as folder:
        reference = under_docker(folder, comparison)
    failures = {name for name, outcome in reference.items() if outcome != "passed"}
    assert reference and failures == set(comparison.failures), f"under Docker, these tests fail: {failures}"
    with project(comparison.project, comparison.bug) as folder:
        before = files(folder)
        report, _ = under_ovid(ovid, folder, comparison.file, "--seed=1", status=int(bool(failures)))
        assert files(folder) == before, "the run has changed the project's files"
    found = {test["name"].partition("::")[2]: test["verdict"] for test in report["tests"]}
    assert found == reference, f"these results differ: {sorted(found.items() ^ reference.items())}"
    assert report["shown"]["repeatable"], report["shown"]["text"]
    print(f"in both, {len(found) - len(failures)} tests pass and {len(failures)} fail")


def run_sharing_session() -> None:
    """tests/python/tester/test_system_sharing.py runs the same session under ovid."""
    with small_project() as folder:
        shutil.copytree(compose_support.SHARING, folder, dirs_exist_ok=True)
        docker("compose", "up", "--wait", folder=folder)
        subprocess.run(["./session.sh"], cwd=folder, check=True)
    print("the session passes under Docker")


def compare_early_start(ovid: str) -> None:
    """Computing takes no virtual time, so only a slow start shows that the application comes too early."""
    work = "it=0; while [ $$it -lt 2000000 ]; do it=$$((it + 1)); done"
    services = {
        "db": {"image": "sharer", "command": ["sh", "-c", f"{work}; exec agent serve"]},
        "app": {
            "image": "sharer",
            "command": ["sh", "-c", "sleep 0.2; agent db id && exec agent serve"],
            "depends_on": ["db"],
        },
    }
    with small_project() as folder:
        (folder / "compose.yaml").write_text(json.dumps({"name": "order", "services": services}))
        docker("compose", "up", "--detach", folder=folder)
        status = subprocess.check_output(["docker", "wait", "order-app-1"], text=True, timeout=60)
        assert status == "9\n", f"under Docker, the application gave {status}"
        report, _ = under_ovid(ovid, folder, "--only-faults=none", "--seeds=3", status=1)
    assert "app depends on the order" in report["shown"]["text"], report["shown"]["text"]
    print("in both, the application exits because its database is late")


@contextlib.contextmanager
def small_project() -> Iterator[Path]:
    """A folder with the image `sharer`, which Docker has too. Its project is removed at the end."""
    with tempfile.TemporaryDirectory() as top:
        folder = Path(top, "project")
        folder.mkdir()
        docker("load", "--input", str(images.save(folder / "images.tar", compose_support.sharer())))
        try:
            yield folder
        finally:
            docker("compose", "down", "--volumes", "--timeout=0", folder=folder)


def check_correct_shop(ovid: str, seeds: int) -> None:
    with project("shop") as folder:
        report, log = under_ovid(
            ovid, folder, "faults.toml", f"--seeds={seeds}", "--crash-points=2", status=0
        )
        restores = log.count("restored a snapshot")
        assert restores >= seeds // 2, f"only {restores} runs have continued from a snapshot"
        alone, _ = under_ovid(ovid, folder, "faults.toml", "--seed=3", status=0)
    assert alone["seeds"][0]["hash"] == report["seeds"][2]["hash"], "a snapshot has changed seed 3"
    print(f"{seeds} seeds pass under faults, and {restores} runs continue from a snapshot")


def find_planted_bug(ovid: str) -> None:
    with project("shop", "early-ack") as folder:
        report, _ = under_ovid(ovid, folder, "faults.toml", "--seeds=100", "--fail-fast", status=1)
        shown = report["shown"]
        assert shown["repeatable"] and "an accepted order is lost" in shown["text"], shown["text"]
        again, _ = under_ovid(ovid, folder, *shlex.split(shown["replay"])[2:], status=1)
    assert again["shown"]["hash"] == shown["hash"], again["shown"]["text"]
    print(f"an order is lost, and `{shown['replay']}` repeats that")


@contextlib.contextmanager
def project(name: str, bug: str = "") -> Iterator[Path]:
    """A copy, because Docker writes through bind mounts."""
    with tempfile.TemporaryDirectory() as top:
        Path(top, ARCHIVE.name).symlink_to(ARCHIVE)
        folder = Path(shutil.copytree(HERE / name, Path(top, name)))
        (folder / ".env").write_text(f"BUG={bug}\n")
        yield folder


def under_docker(folder: Path, comparison: Comparison) -> dict[str, str]:
    """The outcome of each test."""
    results = "/tmp/results.xml" if comparison.inside else "results.xml"
    prefix = ["docker", "compose", "exec", "-T", *comparison.inside] if comparison.inside else []
    suite = ["python3", "-m", "pytest", "-q", "--tb=line", "-pno:cacheprovider", f"--junitxml={results}"]
    try:
        docker("compose", "up", "--detach", "--no-build", "--pull=never", folder=folder)
        subprocess.run([*prefix, *suite], cwd=folder, stdin=subprocess.DEVNULL, check=False)
        xml = subprocess.check_output([*prefix, "cat", results], cwd=folder, stdin=subprocess.DEVNULL)
    finally:
        docker("compose", "down", "--volumes", "--timeout=0", folder=folder)
    cases = ElementTree.fromstring(xml).iter("testcase")
    return {case.attrib["name"]: "failed" if len(case) else "passed" for case in cases}


def under_ovid(ovid: str, folder: Path, *words: str, status: int) -> tuple[dict[str, Any], str]:
    """The JSON report and the log."""
    report = folder.with_name("report.json")
    flags = ["--jobs=1", "--shrink-limit=0", f"--json={report}", f"--store={CACHE / 'store'}"]
    variables = {"XDG_CACHE_HOME": str(CACHE / "cache"), **os.environ, "RUST_LOG": "ovid_engine=debug"}
    variables["OVID_SAVED_FAILURES"] = "off"
    done = subprocess.run(
        [ovid, "test", *words, *flags], cwd=folder, env=variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == status, f"status {done.returncode}:\n{done.stderr[-2000:]}\n{done.stdout}"
    assert "a defect in ovid" not in done.stdout + done.stderr, "a failure shows only after a snapshot"
    return json.loads(report.read_text()), done.stderr


def docker(*words: str, folder: Path = HERE) -> None:
    variables = {**os.environ, "DOCKER_BUILDKIT": "0"}
    done = subprocess.run(
        ["docker", *words], cwd=folder, env=variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, f"docker {shlex.join(words)}:\n{done.stdout}{done.stderr}"


def files(folder: Path) -> dict[Path, int]:
    """The time at which each file's contents or attributes last changed."""
    return {path: path.lstat().st_ctime_ns for path in folder.rglob("*")}


if __name__ == "__main__":
    main()
