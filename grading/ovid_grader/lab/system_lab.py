"""Labs whose tests are runs of `ovid test`: a folder with a `system.toml`, such as labs/shards.

docs/lab/suite-reference.md describes the folder and its optional `lab.json`.
"""

from __future__ import annotations

import contextlib
import fnmatch
import hashlib
import json
import os
import re
import shlex
import unicodedata
from collections.abc import Callable
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

from ovid_grader.lab import (
    evidence,
    lab_files,
    lab_images,
    suite_autograder,
    suite_files,
    suite_names,
    system_outline,
    tables,
)
from ovid_grader.lab.cases import VISIBILITIES, Case, UsageError, apply_points, check_encoding, points_file
from ovid_grader.lab.graded_lab import GradedLab, Traits
from ovid_grader.lab.lab_files import HIDDEN, Files
from ovid_grader.lab.suite_listing import OVERALL, Listing
from ovid_grader.lab.system_outline import Outline
from ovid_master.script import lab_file, labs
from ovid_master.system.text import plain, printable

FILE = labs.SYSTEM_FILE
# The only test of a lab whose suite has no known names.
WHOLE = "system"
KEYS = {
    "name",
    "files",
    "programs",
    "sources",
    "tests",
    "seeds",
    "late tries",
    "shared",
    "images",
    "bases",
    "points",
    "visibility",
    "together",
    "weights",
    "reported",
}
KEYS_OF_TEST = {"system", "test", "seeds", "crash points", "late tries", "together", "max"}
# A test's name becomes that of a folder.
NAME_BYTES_MAX = 200
# The keys of [test] with other commands than a suite.
COMMANDS = ("setup", "run", "check", "check-once", "folder")
PYTHON_TESTS = ("test_*.py", "*_test.py", "test.py", "tests.py")
# If a lab has a test file of one of these kinds, its runner would load the upload's too.
OTHER_TESTS = (
    tuple(
        f"*{kind}.{ending}"
        for kind in (".test", ".spec", "-test", "_test")
        for ending in ("js", "[cm]js", "ts")
    ),
    ("*_spec.rb", "*_test.rb"),
    ("*Test.java", "*Tests.java"),
)


@dataclass
class SystemCase(Case):
    """One test. Its script is the command that runs it."""

    system: str = FILE
    test: str | None = None  # in the suite; None for the verdict on the whole file
    seeds: int = 1
    crash_points: int = 0
    late_tries: int = 0
    has_hidden_files: bool = False  # even if --show-hidden makes it visible
    is_together: bool = False  # whether one run of the whole suite decides all such tests
    is_mark: bool = False  # whether a script gives it a score
    maximum: float | None = None  # then, the script's score that earns all its points, if that is known
    needs_reporter: bool = False  # whether only ovid's reporter can say that it has passed
    is_only_in_hidden_files: bool = False
    one_run: tuple[str, ...] = ()  # the flags that select one of its seeds and crash points, for debugging

    @property
    def wants_real_time(self) -> bool:
        """Never, whatever its name."""
        return False

    def arguments(self) -> list[str]:
        """The flags of `ovid test` that define this test."""
        selection = [] if self.test is None or self.is_together else [f"--test={self.test}"]
        search = [f"--seeds={self.seeds}", f"--crash-points={self.crash_points}"]
        search += [f"--late-tries={self.late_tries}"] if self.late_tries else []
        return [*selection, *(self.one_run or search)]

    def entry(self) -> dict[str, object]:
        """The test as lab.json has it."""
        return {
            "system": self.system,
            "test": self.test,
            "seeds": self.seeds,
            "crash points": self.crash_points,
            **({"late tries": self.late_tries} if self.late_tries else {}),
            **({"together": True} if self.is_together else {}),
            **({"max": self.maximum} if self.is_mark else {}),
        }


@dataclass
class SystemLab(GradedLab):
    """A suite, with the files that it needs."""

    settings: dict[str, Any] = field(default_factory=dict)  # of lab.json
    hidden_files: Files = field(default_factory=dict)  # laid over `files` for the hidden tests
    is_shared: bool = False  # whether the suite runs among the student's files
    listed: list[SystemCase] = field(default_factory=list)
    listing: Listing | None = None  # if a run has named the tests
    notes: list[str] = field(default_factory=list)  # for the teacher
    images: lab_images.LabImages = field(default_factory=lab_images.LabImages)
    traits = Traits(
        uses_relay=False, needs_ovid=True, needs_stopall=False, has_power_loss=False, check_jobs=1
    )

    def cases(self, tests: str | None = None, seeds: int = 0) -> list[Case]:
        """The tests of the lab."""
        if tests:
            raise UsageError(f"--tests does not apply to this lab; its tests are those of {FILE}")
        return [replace(case) for case in self.listed]

    def name(self) -> str:
        """What users call the lab."""
        return str(self.settings.get("name", super().name()))

    def rules(self) -> object:
        """All files that a run can depend on."""
        files = [lab_files.digests(each) for each in (self.files, self.hidden_files)]
        bases = [self.images.bases] if "bases" in self.settings else []
        return [self.is_shared, self.required(), *files, *self.images.contexts.items(), *bases]

    def fault_tests(self, cases: list[Case]) -> list[str]:
        """None, because `ovid test` has its own network."""
        return []

    def check_faults(self, cases: list[Case]) -> None:
        """Accepts all tests, because the system file is the fault model."""

    def shown_to(self, submission: str) -> list[str]:
        """Nothing, because each host gets a copy of one folder."""
        return []

    def hidden(self) -> list[str]:
        """What no submission may see."""
        return [*super().hidden(), os.path.join(self.home(), HIDDEN)]

    def supplied(self) -> Files:
        """The public files that the servers get."""
        if self.has_gradescope_folders():
            return {name: file for name, file in self.files.items() if name == "build"}
        return self.for_servers(self.files)

    def for_servers(self, files: Files) -> Files:
        """Servers on hosts of their own do not get the tests."""
        return {
            name: file
            for name, file in files.items()
            if self.is_shared or not (name in self.systems() or _belongs_to_suite(name))
            if not self.images.is_archived(name)
        }

    def dropped(self) -> tuple[str, ...]:
        """A runner would load these into the lab's suite."""
        if self.has_gradescope_folders():
            return ()
        tests = filter(suite_names.is_test_file, self.files | self.hidden_files)
        python = PYTHON_TESTS if any(name.endswith(".py") for name in tests) else ()
        names = [os.path.basename(name) for name in self.files | self.hidden_files]
        used = [kind for kind in OTHER_TESTS if any(fnmatch.filter(names, pattern) for pattern in kind)]
        others = [pattern for kind in used for pattern in kind]
        return ("*_test.go", "conftest.py", *python, *others) if self.is_shared else ()

    def has_servers(self, case: SystemCase) -> bool:
        """Whether the system file of a test starts servers."""
        return self.outline_of(case).has_servers()

    def needs_virtual_time(self, case: SystemCase) -> bool:
        """Whether a test has more than a suite, such as servers or faults."""
        system = self.outline_of(case)
        return system.has_servers() or "faults" in system.keys or not system.test.keys().isdisjoint(COMMANDS)

    def outline_of(self, case: SystemCase) -> Outline:
        """What the system file of a test says."""
        return self.outline(
            case.system, self.files | self.hidden_files if case.has_hidden_files else self.files
        )

    def outline(self, name: str, files: Files) -> Outline:
        """What a system file says, in the version that `files` has."""
        folder = HIDDEN if files[name] != self.files.get(name) else ""
        return system_outline.read(os.path.join(self.home(), folder, name), files[name].text)

    def has_decorators(self) -> bool:
        """Whether the suite may give its tests weights and a visibility."""
        return any(b"gradescope_utils" in file.data for file in (self.files | self.hidden_files).values())

    def is_autograder(self) -> bool:
        """Whether the suite is a whole autograder for Gradescope."""
        return suite_autograder.is_named_in(self.outline(FILE, self.files).test.get("suite", ""))

    def has_gradescope_folders(self) -> bool:
        """Whether the suite finds its files and those of the upload in folders of their own."""
        return self.is_autograder() and suite_autograder.needs_folders(self.files | self.hidden_files)

    def tools(self) -> Files:
        """The programs that the suite gets in place of the machine's."""
        return suite_autograder.tools(self.files | self.hidden_files) if self.is_autograder() else {}

    def may_give_weights(self) -> bool:
        """Whether a run may show the points of the tests."""
        test = self.outline(FILE, self.files).test
        has_marks = "<score>" in test.get("verdicts", "") or test.get("results", "").endswith(".json")
        return has_marks or self.is_autograder() or self.has_decorators()

    def shares_run_with_secrets(self, case: SystemCase) -> bool:
        """Whether the output of a test's run is for the teacher alone, as that of an autograder is."""
        return case.is_together and (self.has_hidden_public_tests() or self.is_autograder())

    def has_hidden_public_tests(self) -> bool:
        """Whether a run without the hidden files has hidden tests."""
        return any(case.is_hidden and not case.is_only_in_hidden_files for case in self.listed)

    def named_tests(self) -> set[str]:
        """The tests of the suite that lab.json names."""
        cases = _cases(self) if self.settings.get("tests") is not None else []
        own = self.outline(FILE, self.files | self.hidden_files).cases
        return {case.test for case in cases if case.system == FILE and case.test and case.test not in own}

    def systems(self) -> set[str]:
        """The system files of all tests."""
        return {FILE, *(case.system for case in self.listed)}

    def commands(self) -> str:
        """The text of the system files."""
        return "\n".join(files[name].text for name, files in self.system_versions())

    def system_versions(self) -> list[tuple[str, Files]]:
        """The name of each system file with the public files that have it, and then with the hidden ones."""
        layers = (self.files, self.hidden_files)
        return [(name, files) for files in layers for name in files if name in self.systems()]

    def description(self, has_hidden_tests: bool) -> bytes:
        """lab.json for a folder that has only the lab's files, as in a handout or an autograder."""
        cases = [case for case in self.listed if has_hidden_tests or not case.is_hidden]
        values = {
            "name": self.name(),
            "files": ["*"],
            "programs": self.programs,
            "sources": self.sources,
            "shared": self.is_shared,
            **({"images": self.images.contexts} if self.images.contexts else {}),
            **({"bases": self.images.bases} if "bases" in self.settings else {}),
            "reported": [case.name for case in cases if case.needs_reporter],
            "tests": {case.name: case.entry() for case in cases},
            **json.loads(points_file([*cases]) or "{}"),
        }
        return (json.dumps(values, indent=4) + "\n").encode()


# Runs the suite of a lab that does not list its tests. The lab has its files, but no tests yet.
Lister = Callable[[SystemLab], "Listing | None"]


def no_listing(_lab: SystemLab) -> None:
    """The lister that runs nothing."""


def find(name: str, lister: Lister = no_listing) -> SystemLab | None:
    """The lab of this name or in this folder, if it is one of these. A mistake in it is a UsageError."""
    for folder in (labs.FOLDER / name, Path(name)):
        if name and labs.is_system(folder):
            try:
                return _read(folder.resolve(), lister)
            except (OSError, ValueError) as error:
                raise UsageError(printable(f"{folder / lab_file.FILE}: {error}")) from error
    return None


def _read(home: Path, lister: Lister) -> SystemLab:
    path = home / lab_file.FILE
    text = plain(path.read_bytes()) if path.exists() else "{}"
    check_encoding(str(path), text)
    settings = tables.entries(tables.parse(text, is_toml=False), KEYS, "the lab")
    lab = SystemLab(str(home), str(home), str(home / "solution"), _paths(settings, "programs"))
    lab.settings, lab.sources = settings, _paths(settings, "sources")
    patterns = _paths(settings, "files") if "files" in settings else suite_files.default(home, lab.required())
    lab.files = lab_files.read(home, [FILE, *["build"] * (home / "build").is_file(), *patterns])
    lab.hidden_files = lab_files.read(home / HIDDEN, ["*"]) if any(home.glob(f"{HIDDEN}/*")) else {}
    both = [name for name in lab.required() if name in lab.files]
    if both and not lab.has_gradescope_folders():
        raise ValueError(f'{both[0]} is the student\'s work, but the lab would replace it; narrow "files"')
    _adapt_to_gradescope(lab, home)
    lab.is_shared = _flag(settings, "shared", not lab.outline(FILE, lab.files).has_servers())
    _set_tests(lab, lister(lab) if _needs_listing(lab) else None)
    reported = settings.get("reported", [])
    if not isinstance(reported, list):
        raise ValueError("reported: must be a list of the names of tests")
    for case in lab.listed:
        case.needs_reporter |= case.name in reported
        case.has_hidden_files = case.is_hidden and bool(lab.hidden_files)
        if case.is_mark:
            # A class stores a part of this number, so its records must notice a change.
            case.expected = f"{case.points if case.maximum is None else case.maximum} points"
        if case.system not in lab.files and not (case.is_hidden and case.system in lab.hidden_files):
            raise ValueError(f"{case.name}: {case.system} is not among the lab's files")
    _check_hidden_versions(lab)
    systems = [lab.outline(name, files) for name, files in lab.system_versions()]
    lab.images = lab_images.read(settings.get("images", {}), settings.get("bases"), systems, lab.files)
    if not lab.required():
        recipes = [os.path.normpath(f"{path}/Dockerfile") for path in lab.images.contexts.values()]
        lab.sources = [name for name in dict.fromkeys(recipes + lab.images.compose) if name not in lab.files]
    # Beside the tests of a run, the whole suite only guards against missing ones.
    checked = [case for case in lab.listed if case.test is not None or lab.listing is None]
    outlines = [(case.name, case.test, lab.outline_of(case)) for case in checked]
    lab.notes += evidence.warnings(lab.is_shared, lab.files | lab.hidden_files, outlines)
    if lab.hidden_files and not any(case.is_hidden for case in lab.listed):
        raise ValueError(
            f'no test uses the files in {HIDDEN}/; name its tests in "tests" and in "visibility"'
        )
    return lab


def _needs_listing(lab: SystemLab) -> bool:
    """Whether a run of the suite can say more about its tests than lab.json does."""
    if not any(lab.outline(name, files).has_suite() for name, files in lab.system_versions()):
        return False
    if lab.settings.get("tests") is None:
        return True
    # `description` has written down what such a run has shown.
    if "reported" in lab.settings:
        return False
    # Only a run shows whether a script prints marks, or starts a runner.
    system = lab.outline(FILE, lab.files)
    is_script = "suite" in system.test and not system.suite_has_runner and bool(lab.named_tests())
    return is_script or (_flag(lab.settings, "weights", True) and lab.may_give_weights())


def _adapt_to_gradescope(lab: SystemLab, home: Path) -> None:
    """Adds the files that an autograder needs, and says where its surroundings differ from Gradescope's."""
    for name in suite_autograder.named_answers(lab.files) if lab.has_gradescope_folders() else []:
        if any(home.glob(f"{name}/*")):
            lab.files |= {f"{name}/{it}": file for it, file in lab_files.read(home / name, ["*"]).items()}
            lab.notes.append(f"the autograder uses {name}/, so an upload can read it, as on Gradescope")
    if suite_autograder.reads_metadata(lab.files | lab.hidden_files):
        lab.notes.append(suite_autograder.NOTE_ON_METADATA)
    lab.notes += [suite_autograder.NOTE_ON_USERS] * bool(lab.tools())


def _set_tests(lab: SystemLab, listing: Listing | None) -> None:
    """Without a listing, the tests are those of lab.json, or else those in the source."""
    if listing is None:
        lab.listed = _with_points(lab, _cases(lab))
        return
    if lab.settings.get("tests") is not None:
        lab.listing, lab.listed = listing, _with_points(lab, _as_listed(lab, _cases(lab), listing))
        return
    try:
        cases = _with_points(lab, _as_listed(lab, _listed_cases(lab, listing), listing))
    except UsageError as error:
        former = []
        with contextlib.suppress(ValueError, UsageError):
            former = _with_points(lab, _cases(lab))
        if not former:
            raise
        # Earlier versions have accepted this lab.
        lab.notes.append(
            f"warning: the lab keeps the tests that its points name, and not those of a run: {error}"
        )
        lab.listed = former
        return
    # If all are skipped, the run has lacked something that the tests get.
    skipped = listing.names("skipped") if listing.names("skipped") != listing.names() else set()
    lab.listing, lab.listed = listing, [case for case in cases if case.test not in skipped]
    if listing.has_marks() and not any(case.points or case.maximum is not None for case in lab.listed):
        raise ValueError('the suite names no maximum for its scores; add solution/, or set "points"')
    lab.notes += [f"the tests are those of a run with {listing.origin}", *listing.warnings]
    if skipped:
        lab.notes.append(
            printable(f"the lab skips these tests, so they do not count: {', '.join(sorted(skipped))}")
        )


def _with_points(lab: SystemLab, cases: list[SystemCase]) -> list[SystemCase]:
    points = {key: lab.settings[key] for key in ("points", "visibility") if key in lab.settings}
    apply_points([*cases], lab.home(), (os.path.join(lab.home(), lab_file.FILE), points) if points else None)
    for case in cases:
        # A pattern such as `*` must not turn it into free points.
        if case.test == OVERALL and case.maximum == 0:
            case.points = 0.0
    return cases


def _listed_cases(lab: SystemLab, listing: Listing) -> list[SystemCase]:
    """The tests of the suite, and then the cases of the system file."""
    public = lab.outline(FILE, lab.files)
    cases: dict[str, SystemCase] = {}
    is_together = _flag(lab.settings, "together", False)
    for test in listing.tests:
        case = _case(_as_name(test.name), {"test": test.name, "together": is_together}, lab.settings)
        case.is_only_in_hidden_files = test.needs_hidden_files
        cases[case.name] = case
    if listing.needs_whole:
        cases[WHOLE] = _case(WHOLE, {}, lab.settings)
    for name in {**public.cases, **lab.outline(FILE, lab.files | lab.hidden_files).cases}:
        cases[name] = _case(name, name, lab.settings)
        cases[name].is_only_in_hidden_files = name not in public.cases
    for case in cases.values():
        case.visibility = "hidden" if case.is_only_in_hidden_files else "visible"
    return [*cases.values()]


def _as_listed(lab: SystemLab, cases: list[SystemCase], listing: Listing) -> list[SystemCase]:
    """Adds what a run has shown about each test."""
    tests, system = {test.name: test for test in listing.tests}, lab.outline(FILE, lab.files)
    # One run must decide the parts of a total, and the tests that only their order tells apart.
    is_one_run = listing.has_marks() or any(test.is_repeat for test in listing.tests)
    for case in cases:
        test = tests.get(case.test or "")
        if case.system != FILE or test is None or test.name in system.cases:
            continue
        # Servers can fail between two tests, so each test has its own.
        runs_with_others = not test.is_selectable and test.outcome != "skipped" and not system.has_servers()
        case.is_together |= is_one_run or runs_with_others
        case.needs_reporter = test.has_reporter
        if test.score is not None:
            case.is_mark, case.maximum = True, test.weight
        if _flag(lab.settings, "weights", True):
            if test.weight is not None or case.is_mark:
                case.points = max(0.0, test.weight or 0.0)
            if test.visibility in VISIBILITIES and test.visibility != "visible":
                case.visibility = test.visibility
    return cases


def _as_name(test: str) -> str:
    """A runner allows any text. A name that has to change ends in a hash of the original."""
    name = unicodedata.normalize("NFC", printable(test))
    if name == test and lab_files.is_inside(name) and len(name.encode()) <= NAME_BYTES_MAX:
        return name
    start = name.replace("/", " ").encode()[:NAME_BYTES_MAX].decode(errors="ignore")
    return f"{start} {hashlib.sha256(test.encode(errors='replace')).hexdigest()[:6]}"


def _definitions(lab: SystemLab, system: str) -> list[dict[str, str]]:
    """The tests of a system file without and with the hidden files."""
    try:
        return [
            suite_names.find(lab.outline(system, files), files) if system in files else {}
            for files in (lab.files, lab.files | lab.hidden_files)
        ]
    except ValueError:
        if lab.settings.get("tests") is None and lab.listing is None:
            raise
        return [{}, {}]


def _cases(lab: SystemLab) -> list[SystemCase]:
    entries = lab.settings.get("tests")
    if entries is None:
        entries = [name for tests in _definitions(lab, FILE) for name in tests] or {WHOLE: {}}
    if isinstance(entries, list):
        entries = {str(name): name for name in entries}
    cases = [
        _case(name, entry, lab.settings) for name, entry in tables.entries(entries, None, "tests").items()
    ]
    definitions = {system: _definitions(lab, system) for system in {case.system for case in cases}}
    for case in cases:
        case.is_together |= _flag(lab.settings, "together", False) and case.test is not None
        if case.system not in lab.files or _is_only_hidden(lab, case.test, *definitions[case.system]):
            case.visibility, case.is_only_in_hidden_files = "hidden", True
    return cases


def _is_only_hidden(lab: SystemLab, test: str | None, public: dict[str, str], every: dict[str, str]) -> bool:
    if test is None:
        return bool(every) and every.keys().isdisjoint(public)
    if test in every or test in public:
        return test not in public
    # The runner is unknown, so only the test's name can tell.
    word = re.compile(rf"\b{re.escape(re.split('[.:]', test)[-1])}\b")
    is_public, is_hidden = (
        any(word.search(file.text) for file in files.values()) for files in (lab.files, lab.hidden_files)
    )
    return is_hidden and not is_public


def _check_hidden_versions(lab: SystemLab) -> None:
    """A ValueError if the hidden files change a test that runs only without them."""
    for system in sorted(lab.systems()) if lab.hidden_files else []:
        public, every = _definitions(lab, system)
        listed = {case.test for case in lab.listed if case.system == system}
        hidden = {case.test for case in lab.listed if case.is_hidden}
        has_whole = any(case.is_hidden and case.test is None and case.system == system for case in lab.listed)
        for test, code in public.items():
            if test in listed - hidden and every.get(test, code) != code and not has_whole:
                raise ValueError(
                    f"{HIDDEN}/ has another version of the visible test {test}, which would never run; "
                    'rename that version, or hide the test in "visibility"'
                )


def _case(name: str, entry: object, settings: dict[str, Any]) -> SystemCase:
    # The name becomes a folder for the files of a run.
    if not lab_files.is_inside(name) or name != printable(name):
        raise ValueError(f"{name!r} cannot be the name of a test")
    values = tables.entries({"test": entry} if isinstance(entry, str) else entry, KEYS_OF_TEST, name)
    case = SystemCase(name, "", "", "", system=values.get("system", FILE), test=values.get("test"))
    if not isinstance(case.system, str) or not isinstance(case.test, (str, type(None))):
        raise ValueError(f'{name}: "system" and "test" must be strings')
    case.seeds = _count(values, "seeds", _count(settings, "seeds", 1, 1), 1)
    case.late_tries = _count(values, "late tries", _count(settings, "late tries", 0, 0), 0)
    case.crash_points = _count(values, "crash points", 0, 0)
    # The records of a class know a test by this command, so it always names the test.
    case.script = shlex.join(["ovid", "test", case.system, *case.arguments()])
    case.is_together = _flag(values, "together", False) and case.test is not None
    case.is_mark, case.maximum = "max" in values, values.get("max")
    if type(case.maximum) not in (int, float, type(None)):
        raise ValueError(f'{name}: "max" must be a number')
    return case


def _flag(values: dict[str, Any], key: str, default: bool) -> bool:
    value = values.get(key, default)
    if not isinstance(value, bool):
        raise ValueError(f"{key}: must be true or false")
    return value


def _count(values: dict[str, Any], key: str, default: int, least: int) -> int:
    value = values.get(key, default)
    if type(value) is not int or value < least:
        raise ValueError(f"{key}: must be a whole number of at least {least}, not {value!r}")
    return value


def _paths(settings: dict[str, Any], key: str) -> list[str]:
    paths = settings.get(key, [])
    if not isinstance(paths, list) or not all(
        isinstance(it, str) and lab_files.is_inside(it) for it in paths
    ):
        raise ValueError(f"{key}: must be a list of relative paths without `..`")
    return [os.path.normpath(path) for path in paths]


def _belongs_to_suite(name: str) -> bool:
    return name.startswith(f"{suite_files.TESTS}/") or suite_names.is_test_file(name)
