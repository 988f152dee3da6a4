#!/usr/bin/env python3
"""Checks that submissions get the same grades on the platforms that courses use.

It grades with a copy of the grader and the labs that an ordinary user can read, under the restrictions that
restricted.py emulates, and prints the duration of each part. Only root can try both users.
"""

import argparse
import json
import os
import re
import resource
import shutil
import subprocess
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import restricted
from grading_support import CHECKOUT, copy_checkout

PLATFORMS = {"namespaces": "", "docker-root": "docker", "docker-user": "docker,user", "ubuntu": "ubuntu,user"}
RESTRICTED = list(PLATFORMS)[1:]
LABS = ["chatroom", "commit", "paxos", "raft", "chain", "bayou", "glomers"]
# For each language, a submission and a test with faults.
REPLAYS = [("python", "raft"), ("go", "raft"), ("java", "raft"), ("python", "glomers")]
REPLAYED_TESTS = {"raft": "1-election/leader-crashes", "glomers": "3c/"}
RUNS = 10
PARTS = ["correct", "wrong", "replay"]


class Course:
    def __init__(self, folder, options):
        self.folder, self.options = folder, options
        folder.chmod(0o755)
        self.checkout = copy_checkout(folder / "checkout", "labs", "tests/chatroom")
        subprocess.run(["/usr/bin/python3", "-m", "compileall", "-q", self.checkout], check=True)
        self.ovid = shutil.copy(options.ovid, folder / "ovid")
        self.reduced = shutil.copy(options.reduced, folder / "reduced") if options.reduced else self.ovid
        self.solutions = {}
        for lab in options.labs:
            home = self.checkout / "labs" / lab
            self.solutions["python", lab] = home / (
                "reference" if (home / "reference").exists() else "solution"
            )
        for source in sorted(Path(__file__).with_name("solutions").glob("*/*")):
            if source.name in options.labs:
                self.solutions[source.parent.name, source.name] = self.handout(source)

    def handout(self, source):
        language, lab = source.parent.name, source.name
        folder = self.folder / f"{language}-{lab}"
        init = [sys.executable, CHECKOUT / "grading/handout.py", "--lab", lab, "--language", language, folder]
        subprocess.run(init, capture_output=True, check=True)
        return shutil.copytree(source, folder, dirs_exist_ok=True)

    def grade(self, platform, lab, submission, *words):
        """The tests of the JSON report, by name."""
        command = restricted.command(PLATFORMS[platform]) if PLATFORMS[platform] else []
        command += ["/usr/bin/python3", self.checkout / "grading/grading.py", "--lab", lab, submission]
        command += ["--report", "json=-", "--shrink-seconds", "0", *words]
        with tempfile.TemporaryDirectory() as failures:
            os.chmod(failures, 0o777)
            program = self.ovid if lab == "glomers" else self.reduced
            environment = {"PATH": os.defpath, "OVID_BIN": program, "OVID_RUN_DIR": failures}
            done = subprocess.run(
                [*command, "--failures", failures],
                env=environment,
                cwd="/",
                capture_output=True,
                text=True,
                check=False,
            )
        mode = "namespaces" if platform == "namespaces" else "processes"
        if "no virtual time" in done.stdout:
            sys.exit(f"{platform} has no virtual time:\n{done.stderr}")
        if f"isolation: {mode}" not in done.stderr or "\n{\n" not in done.stdout:
            sys.exit(
                f"{platform}: {submission} was not graded in the mode {mode}:\n{done.stderr}{done.stdout}"
            )
        return {
            test["name"]: test for test in json.loads(done.stdout[done.stdout.rindex("\n{\n") :])["tests"]
        }

    def tests(self, lab):
        """Patterns for all tests. Those of one Glomers challenge share their runs."""
        command = [sys.executable, CHECKOUT / "grading/grading.py", "--lab", lab, "--list"]
        names = subprocess.run(command, capture_output=True, text=True, check=True).stdout.split()[::2]
        return sorted({name.split("/")[0] + "/" for name in names}) if lab == "glomers" else names

    def share(self, items, platform):
        """With --shared, the restricted platforms take turns."""
        if not self.options.shared or platform not in RESTRICTED:
            return list(items)
        return list(items)[RESTRICTED.index(platform) :: len(RESTRICTED)]

    def correct(self, platform):
        """Correct solutions get full points."""
        for (language, lab), folder in self.solutions.items():
            words = ["--jobs", str(self.options.jobs), *["--search=1"] * self.options.shared]
            words += ["--real-time"] * self.options.real_time
            words += [f"-k={name}" for name in self.share(self.tests(lab), platform)]
            for name, test in self.grade(platform, lab, folder, *words).items():
                if test["verdict"] != "correct":
                    yield f"{language} {lab}: {name} is {test['verdict']}:\n{test['explanation']}"

    def wrong(self, platform):
        """Each wrong solution loses the tests that it loses with namespaces, which its patch names."""

        def missed(patch):
            lab, names = (
                patch.parts[-3],
                re.findall(r"[^\s,`]+", re.search("Caught by:(.*)", patch.read_text())[1]),
            )
            tests = self.grade(platform, lab, patch, *(f"-k={name}" for name in names), "--jobs=1")
            return [
                f"{lab} {patch.stem}: {name} is not wrong"
                for name in names
                if tests[name]["verdict"] != "wrong"
            ]

        patches = [
            path
            for lab in self.options.labs
            for path in sorted(self.checkout.glob(f"labs/{lab}/wrong/*.patch"))
        ]
        with ThreadPoolExecutor(self.options.jobs) as pool:
            for found in pool.map(missed, self.share(patches, platform)):
                yield from found

    def replay(self, platform):
        """A seed gives the same hash in every run."""
        for language, lab in self.share(REPLAYS, platform):
            if folder := self.solutions.get((language, lab)):
                name = REPLAYED_TESTS[lab]
                with ThreadPoolExecutor(2) as pool:
                    words = (platform, lab, self.built(folder), "--virtual-time", "--search=0", "-k", name)
                    runs = [pool.submit(self.grade, *words) for _ in range(RUNS)]
                    seen = {
                        (test["verdict"], test["remark"]) for run in runs for test in run.result().values()
                    }
                print(f"    {language} {lab}: {sorted(seen)}", flush=True)
                if not re.fullmatch(r"\{\('correct', 'virtual, hash \w+'\)\}", str(seen)):
                    yield f"{language} {lab}: {RUNS} runs of {name} gave {seen}"

    def built(self, folder):
        """A copy that needs no build."""
        copy = self.folder / f"built-{folder.name}"
        if not (folder / "handout.json").exists():
            return folder
        if not copy.exists():
            shutil.copytree(folder, copy)
            subprocess.run([copy / "build"], check=True)
            (copy / "build").unlink()
        return copy


def cpu_seconds():
    return sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("ovid", help="the full program")
    parser.add_argument("--reduced", help="an optimised reduced build, for all labs except Glomers")
    parser.add_argument("--platforms", nargs="+", choices=PLATFORMS, default=RESTRICTED)
    parser.add_argument("--parts", nargs="+", choices=PARTS, default=PARTS)
    parser.add_argument("--labs", nargs="+", choices=LABS, default=LABS)
    parser.add_argument("--jobs", type=int, default=os.cpu_count())
    exclusive = parser.add_mutually_exclusive_group()
    exclusive.add_argument("--real-time", action="store_true", help="for the part `correct`")
    exclusive.add_argument(
        "--shared",
        action="store_true",
        help="try each test, wrong solution and replay on one platform, with a shorter search",
    )
    options = parser.parse_args()
    failures = 0
    with tempfile.TemporaryDirectory(prefix="ovid-platforms-") as folder:
        course = Course(Path(folder), options)
        for part in options.parts:
            for platform in options.platforms:
                wall, cpu = time.monotonic(), cpu_seconds()
                for failure in getattr(course, part)(platform):
                    print(f"FAILED on {platform}: {failure}", flush=True)
                    failures += 1
                # In virtual time, the sum would miss the sandboxes of a search.
                cost = f", {cpu_seconds() - cpu:.0f} CPU s" if options.real_time else ""
                print(f"{part} on {platform}: {time.monotonic() - wall:.0f} s{cost}", flush=True)
    return bool(failures)


if __name__ == "__main__":
    sys.exit(main())
