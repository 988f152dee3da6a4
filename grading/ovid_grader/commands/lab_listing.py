"""Learns the tests of a lab from runs of its suite.

The best code to run it against is the lab's solution. Next come a stand-in without any code, the lab's skeleton and its
starters, and last the uploads that are about to be graded. A runner that names its tests without running them is right
with any code. Any other run may report too few tests, or a file that does not load as a test. So it counts alone only
if it is the solution's, or if nothing has failed. A script that gives marks may stop early without any failure.
"""

from __future__ import annotations

import argparse
import contextlib
import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from itertools import islice
from pathlib import Path

from ovid_grader.commands import hidden_paths
from ovid_grader.commands import options as command_line
from ovid_grader.commands.listing_cache import ListingCache
from ovid_grader.intake import given_submission, scripts, uploads
from ovid_grader.judge import runtimes
from ovid_grader.judge.submission import BUILD_SECONDS, BuildFailed, Submission
from ovid_grader.judge.system_run import SystemTester
from ovid_grader.judge.tester import Settings
from ovid_grader.lab import suite_names
from ovid_grader.lab.cases import UsageError
from ovid_grader.lab.lab_files import Files
from ovid_grader.lab.suite_listing import OVERALL, Listing, Test, without_parameters
from ovid_grader.lab.system_lab import FILE, WHOLE, SystemCase, SystemLab
from ovid_grader.report.progress import Progress
from ovid_grader.sandbox import concealment, redaction
from ovid_grader.sandbox.isolation import Isolation
from ovid_grader.sandbox.sandbox import Sandboxes
from ovid_grader.sandbox.work_folder import WorkFolder
from ovid_master.system import own_program
from ovid_master.system.text import printable

SOLUTION, STAND_IN, UPLOAD, UPLOADS = (
    "the lab's solution",
    "a stand-in for the upload",
    "the upload",
    "the uploads",
)
UPLOADS_MAX, FILES_MAX, FILE_BYTES_MAX, LINES_MAX = 8, 2000, 1 << 20, 6
DEFINITION = re.compile(
    r"""\b(?:fn|func|def|void) +(\w+)|\b(?:test|it)\( *["'`][^\n]{0,200}?\b(\w+)\W{0,9}?["'`] *,"""
)
CARGO_TARGET = re.compile(r"(?:^|/)tests/([\w-]+)(?:/main)?\.rs$")
# As pytest and unittest name it.
SKIPPED_MODULE = re.compile(r"\.py$|\.ModuleSkipped\.")
JAVASCRIPT = (".js", ".cjs", ".mjs", ".jsx", ".ts", ".tsx")
REMEDY = 'Check them with --list. To be sure, add solution/ to the lab, or list "tests" in lab.json'


def find(lab: SystemLab, options: argparse.Namespace, progress: Progress) -> Listing | None:
    """The lab's tests, or None if no run reports any."""
    if options.listing:
        return Listing.from_text(Path(options.listing).read_text(encoding="utf-8"))
    own_program.offer()
    sandboxes = Sandboxes("listing the tests")
    with contextlib.ExitStack() as stack:
        stack.callback(progress.end)
        stack.callback(sandboxes.close)
        stack.callback(sandboxes.stop)
        isolation = command_line.isolation_of(options, False, sandboxes)
        stack.callback(isolation.release)
        work = stack.enter_context(contextlib.closing(WorkFolder())).path
        cache = ListingCache(lab, options, not isolation.why_no_virtual_time)
        search = _Search(lab, options, isolation, sandboxes, work, progress.show, cache)
        listing = search.run()
    # If most tests fail even with the best code, the machine may lack something that it will have later.
    if listing and _is_mostly_right(listing):
        cache.save()
    elif listing and listing.has_marks() and listing.origin == SOLUTION:
        lab.notes.append(
            f"warning: the lab's solution earns only {_score(listing):g} points, so this machine may lack something "
            "that the suite needs. Grade solution/ to see why"
        )
    # The solution's trouble is the teacher's to fix. Otherwise the latest code was the most complete.
    origin = SOLUTION if SOLUTION in search.troubles else next(reversed(search.troubles), None)
    is_needed = lab.settings.get("tests") is None or lab.may_give_weights()
    is_lacking = listing is None or (origin == SOLUTION and listing.origin != SOLUTION)
    if origin is not None and is_needed and is_lacking:
        lines = "\n    ".join(map(printable, search.troubles[origin].splitlines()[-LINES_MAX:]))
        lab.notes.append(f"a run with {origin} could not list the tests:\n    {lines}")
    return listing


@dataclass
class _Search:
    """The runs for one lab."""

    lab: SystemLab
    options: argparse.Namespace
    isolation: Isolation
    sandboxes: Sandboxes
    work: str
    show: Callable[[str], None]
    cache: ListingCache
    troubles: dict[str, str] = field(default_factory=dict)  # what went wrong with each kind of code

    def run(self) -> Listing | None:
        doubtful: list[Listing] = []
        for origin, folder in self._trusted_code():
            listing = self._list(origin, folder)
            if _is_certain(listing) or (origin == SOLUTION and listing.is_complete):
                return listing
            doubtful.append(listing)
        # With the teacher's list, an upload is asked only for what no other code has shown.
        named = self.lab.named_tests()
        for listing in doubtful:
            if named and named <= {
                it.name for it in listing.tests if it.score is None or it.weight is not None
            }:
                return listing
        certain: list[Listing] = []
        for folder in islice(self._uploads(), UPLOADS_MAX) if self.lab.is_shared else []:
            listing = self._list(UPLOADS if self.options.export else UPLOAD, folder)
            # One student cannot decide for the class.
            if _is_certain(listing) and any(listing.names() == other.names() for other in certain):
                return self._joined(listing, [each for each in doubtful if each.origin != UPLOADS])
            (certain if _is_certain(listing) else doubtful).append(listing)
        if with_total := [listing for listing in doubtful if OVERALL in listing.names()]:
            # The scores are right with any list, since the overall result has the rest.
            best = max(with_total, key=lambda it: (_score(it), len(it.tests)))
            return replace(
                best, warnings=[f"warning: an upload can affect the maximum of the points. {REMEDY}"]
            )
        best = max(certain or doubtful, key=lambda it: (len(it.names("passed")), len(it.tests)))
        if not certain and (self._names_in_source() or not (best.names("passed") or len(best.tests) > 1)):
            return None
        return self._joined(best, certain + doubtful)

    def _joined(self, best: Listing, others: list[Listing]) -> Listing:
        """Adds the tests of the runs that have got far enough to agree on one."""
        tests = {test.name: test for test in best.tests}
        for other in others:
            if not other.names().isdisjoint(best.names()):
                # A failure may have a reason after its name.
                known = tuple(f"{name}{sign}" for name in tests.keys() - other.names() for sign in ":, ")
                new = (it for it in other.tests if it.outcome != "failed" or not it.name.startswith(known))
                tests |= {test.name: test for test in new if test.name not in tests}
        for name in tests.keys() & {it.name for other in others for it in other.tests if it.has_reporter}:
            tests[name] = replace(tests[name], has_reporter=True)
        warning = f"warning: an upload can affect which tests a run reports. {REMEDY}"
        warnings = [warning] * (tests.keys() != self._names_in_source())
        needs_whole = not best.is_complete and not best.names("failed")
        return Listing([*tests.values()], best.is_complete, best.origin, warnings, needs_whole)

    def _names_in_source(self) -> set[str]:
        files = self.lab.files | self.lab.hidden_files
        with contextlib.suppress(ValueError):
            system = self.lab.outline(FILE, files)
            return suite_names.find(system, files).keys() - system.cases.keys()
        return set()

    def _trusted_code(self) -> Iterator[tuple[str, str]]:
        lab = self.lab
        if os.path.isdir(lab.solution) and lab.is_shared:
            yield SOLUTION, lab.solution
        stand_in = Path(self.work, "stand-in")
        stand_in.mkdir()
        # Python's reporter invents the missing modules.
        for name in (name for name in lab.sources if not name.endswith(".py") and lab.is_shared):
            (stand_in / name).parent.mkdir(parents=True, exist_ok=True)
            (stand_in / name).touch()
        yield STAND_IN, str(stand_in)
        if not lab.is_shared:
            system = lab.outline(FILE, lab.files)
            # Building images takes long, and needs the teacher's consent.
            if os.path.isdir(lab.solution) and "containers" not in system.keys and not system.compose:
                yield SOLUTION, lab.solution
            return
        if lab.sources and all(Path(lab.home(), name).is_file() for name in lab.sources):
            yield "the lab's skeleton", lab.home()
        for folder in sorted(Path(lab.home(), "starters").glob("[!.]*/")):
            yield printable(f"starters/{folder.name}"), str(folder)

    def _uploads(self) -> Iterator[str]:
        """A mistake in them is reported when they are graded."""
        options, markers = self.options, given_submission.markers(self.lab)
        if options.export is None and options.submission is not None:
            with (
                contextlib.suppress(UsageError),
                given_submission.opened(options.submission, markers) as given,
            ):
                yield from [given.folder] * (given.problem is None)
        elif options.export is not None:
            # Its readers of rosters would slow down the start of every grade.
            from ovid_grader.intake import class_export

            os.mkdir(unpacked := os.path.join(self.work, "export"))
            with contextlib.suppress(UsageError):
                students = class_export.read(
                    options.export, unpacked, required=uploads.signs(markers)
                ).students
                attempts = {
                    tuple(each.attempts[-1].paths): each.attempts[-1] for each in students if each.attempts
                }
                for number, attempt in enumerate(attempts.values()):
                    with contextlib.suppress(uploads.Unusable):
                        yield uploads.prepare(attempt, os.path.join(self.work, str(number)), markers).folder

    def _list(self, origin: str, folder: str) -> Listing:
        key = self.cache.key_of(origin, folder)
        if (kept := self.cache.get(key)) is None:
            kept = self._list_afresh(origin, folder), self.troubles.get(origin)
            self.cache.add(key, *kept)
        listing, trouble = kept
        if trouble is not None:
            self.troubles[origin] = trouble
        return listing

    def _list_afresh(self, origin: str, folder: str) -> Listing:
        self.show(f"listing the tests with {origin}")
        with contextlib.closing(self._submission(origin, folder)) as submission:
            limits = command_line.limits_of(self.options)
            try:
                build_limits = replace(limits, seconds=self.options.build_limit or BUILD_SECONDS)
                submission.build(build_limits, False, self.options.build_network, self.show)
            except BuildFailed as failure:
                self.troubles[origin] = failure.finding.text
                return Listing([], False, origin)
            runtimes.fix_path(submission)
            tester = SystemTester(self.lab, submission, Settings(limits))
            listing = self._run(tester, origin, False)
            if self.lab.hidden_files:
                listing = listing.with_hidden(self._run(tester, origin, True))
        if origin == UPLOADS:
            # One student could otherwise make the printed results of all others worthless.
            listing.tests = [replace(test, has_reporter=False) for test in listing.tests]
        if listing.has_marks():
            is_complete = listing.is_complete and (origin == SOLUTION or OVERALL not in listing.names())
            return Listing(listing.tests, is_complete, origin).with_maxima(origin == SOLUTION)
        # The solution may skip a whole module. For other code, that may hide the tests that it would fail.
        lacks_module = origin != SOLUTION and any(map(SKIPPED_MODULE.search, listing.names("skipped")))
        return Listing(
            self._of_lab(listing, origin, folder), listing.is_complete and not lacks_module, origin
        )

    def _run(self, tester: SystemTester, origin: str, has_hidden_files: bool) -> Listing:
        # Linux runs the suite without its servers, which a stand-in lacks.
        case = SystemCase(WHOLE, "", "", "", has_hidden_files=has_hidden_files)
        is_virtual = not self.isolation.why_no_virtual_time and (
            origin == SOLUTION or not self.lab.has_servers(case)
        )

        def run(seed: int | None, flags: list[str]) -> Listing:
            done = tester.run_suite(replace(case, seed=seed), flags)
            if isinstance(done, BuildFailed):
                self.troubles[origin] = done.finding.text
                return Listing([], False)
            gaps = done.report.get("gaps", [])
            findings = [it for it in (done.report.get("shown") or {}).get("findings", []) if it not in gaps]
            if said := done.report.get("error") or done.report.get("failure") or "\n".join(findings):
                self.troubles.setdefault(origin, redaction.text(said))
            listing = Listing.of_seed(done.report["seeds"][0] if done.report.get("seeds") else done.report)
            return replace(listing, is_complete=listing.is_complete and done.finished.outcome.limit is None)

        listing = run(1 if is_virtual else None, ["--only-list"])
        if origin != SOLUTION or not is_virtual:
            return listing
        if not listing.is_complete and not self.lab.has_servers(case):
            return run(None, ["--only-list"])
        has_full_marks = all(it.weight is not None and it.outcome == "passed" for it in listing.tests[:-1])
        if (
            OVERALL in listing.names()
            and not (has_full_marks and listing.tests[:-1])
            and not self.lab.has_servers(case)
        ):
            # The maxima must not suffer from a failure that only virtual time has.
            return max(listing, run(None, ["--only-list"]), key=_score)
        files = self.lab.files | self.lab.hidden_files
        if listing.names("") and any("skip" in file.text.lower() for file in files.values()):
            # Only a run shows the tests that are skipped on a condition, alone or with their module.
            ran = run(1, [])
            others = {without_parameters(name) for name in ran.names() - ran.names("skipped")}
            skipped = {without_parameters(name) for name in ran.names("skipped")} - others
            listing.tests = [
                replace(it, outcome="skipped") if {it.name, it.name.partition("::")[0]} & skipped else it
                for it in listing.tests
            ]
        return listing

    def _of_lab(self, listing: Listing, origin: str, folder: str) -> list[Test]:
        """Leaves out the code's own tests, and the files that a runner reports as tests if they end early."""
        files = self.lab.files | self.lab.hidden_files
        ours = set(re.findall(r"\w+", "\n".join([*files, *(file.text for file in files.values())])))
        tests = _of_cargo_targets(listing.tests, files)
        if any(_last_word(test) not in ours for test in tests):
            theirs = _defined(Path(folder)) - ours
            tests = [test for test in tests if _last_word(test) not in theirs]
        if origin == SOLUTION:
            return tests
        if not _is_certain(listing):
            tests = [test for test in tests if not test.name.endswith(JAVASCRIPT)]
        if listing.names(""):
            return [test for test in tests if not SKIPPED_MODULE.search(test.name)]
        # The tests have run, and may have skipped themselves only because this code lacks a feature.
        return [replace(test, outcome="failed") if test.outcome == "skipped" else test for test in tests]

    def _submission(self, origin: str, folder: str) -> Submission:
        lab, options = self.lab, self.options
        private = [options.export, options.out, options.roster, options.extension_file, options.groups]
        paths = [*hidden_paths.of_lab(lab, lab.home()), *options.hide, self.work]
        paths += map(concealment.course_folder, filter(None, private))
        hidden = {os.path.realpath(path) for path in paths if os.path.exists(path)} - {
            os.path.realpath(folder)
        }
        is_real = origin != STAND_IN
        return Submission(
            folder,
            self.isolation,
            self.sandboxes,
            command_line.limits_of(options),
            sorted(hidden),
            kept_environment=options.env,
            programs=lab.programs * is_real,
            has_stopall=False,
            may_use_ovid=options.allow_ovid or lab.owns(folder),
            has_stepper=True,
            shown=[*map(os.path.realpath, options.show)],
            sources=lab.sources * is_real,
            supplied={
                name: file for name, file in lab.supplied().items() if is_real or name != scripts.BUILD
            },
            dropped=lab.dropped(),
            commands=lab.commands(),
            is_for_hosts=True,
        )


def _is_certain(listing: Listing) -> bool:
    return (
        listing.is_complete
        and bool(listing.names() - listing.names("skipped"))
        and not listing.names("failed")
    )


def _is_mostly_right(listing: Listing) -> bool:
    if listing.has_marks():
        return 2 * _score(listing) > sum(test.weight or 0.0 for test in listing.tests)
    return 2 * len(listing.names("failed")) < len(listing.tests)


def _score(listing: Listing) -> float:
    """What a script has given to the code that it ran with."""
    scores = {test.name: test.score or 0.0 for test in listing.tests}
    return scores.get(OVERALL, sum(scores.values()))


def _of_cargo_targets(tests: list[Test], files: Files) -> list[Test]:
    """If the lab has targets of its own, another target counts only with tests in the lab's source files."""
    targets = {found[1] for found in map(CARGO_TARGET.search, files) if found and "src/" not in found.string}
    prefixes = tuple(f"{target.replace('-', '_')}::" for target in targets)
    if not any(test.name.startswith(prefixes) for test in tests):
        return tests
    inside = "\n".join(file.text for name, file in files.items() if name.endswith(".rs") and "src/" in name)
    ours = set(re.findall(r"\w+", inside))
    return [test for test in tests if test.name.startswith(prefixes) or _last_word(test) in ours]


def _last_word(test: Test) -> str:
    return str(["", *re.findall(r"\w+", test.name)][-1])


def _defined(folder: Path) -> set[str]:
    """The names of functions, and the last words of the descriptions of tests."""
    words: set[str] = set()
    for path in islice(folder.rglob("*"), FILES_MAX):
        if path.is_file() and not path.is_symlink() and path.stat().st_size <= FILE_BYTES_MAX:
            found = DEFINITION.findall(path.read_text(encoding="utf-8", errors="replace"))
            words.update(map("".join, found))
    return words
