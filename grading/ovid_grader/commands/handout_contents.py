"""Selects the files of a handout. A file gets in only if a rule here names it, so new files of a lab stay private."""

from __future__ import annotations

import os
import re
import urllib.parse
from dataclasses import dataclass, field
from fnmatch import fnmatch
from pathlib import Path

from ovid_grader.commands import course_runtime, dev_container, editor_settings, handout_secrets, starters
from ovid_grader.commands.lab_choice import is_included, public_name, require_solution
from ovid_grader.lab import lab_model, maelstrom_lab
from ovid_grader.lab.cases import ENDINGS, Case, UsageError, find_cases, points_file
from ovid_grader.lab.graded_lab import GradedLab
from ovid_grader.lab.lab_files import Files
from ovid_grader.lab.lab_folder import ScriptLab
from ovid_grader.lab.suite_listing import OVERALL
from ovid_grader.lab.system_lab import SystemCase, SystemLab
from ovid_master import CHECKOUT
from ovid_master.script import handout_file, lab_file

README, STARTERS = "README.md", "starters"
CHATROOM_ASSIGNMENT = Path(CHECKOUT, "docs", "lab", "chatroom.md")
SECRET_FOLDERS = ("solution", "reference", "wrong", "variants", "tests", "hidden")
NEVER_COPIED = (".git", "__pycache__", ".DS_Store")
# The target of an inline link or image, of a link definition, or of an HTML element.
LINK = re.compile(
    r"""(?:\]\(\s*|^ {0,3}\[[^\]^]+\]:\s*|\b(?:src|href)=["'])(<[^>]*>|[^\s)"']+)""", re.MULTILINE
)
CODE = re.compile(r"^```.*?^```|`[^`\n]*`", re.MULTILINE | re.DOTALL)
# How many seeds are tried against the visibility table.
SEEDS_CHECKED = 1000


@dataclass
class Contents:
    """The files to write, by their relative paths."""

    files: dict[str, bytes] = field(default_factory=dict)
    executables: set[str] = field(default_factory=set)  # besides those that begin with `#!`
    optional: set[str] = field(default_factory=set)  # those that give way to a file of the user
    language: str | None = None  # of the starter code
    notes: list[str] = field(default_factory=list)
    warnings: list[str] = field(default_factory=list)

    def add(self, name: str, data: bytes) -> None:
        """Adds a file, unless another one has its path."""
        if self.files.setdefault(name, data) != data:
            raise UsageError(f"the handout would have two different files named {name}; rename the starter's")

    def copy(self, name: str, path: Path) -> None:
        """Adds a file from the disk."""
        self.add(name, _read(path))
        if path.stat().st_mode & 0o100:
            self.executables.add(name)


def whole(lab: GradedLab, language: str | None) -> Contents:
    """A copy of the lab for a teacher, with its starter code in one language or in all."""
    if lab.folder is None:
        raise UsageError(
            "--whole: choose another lab; chatroom is spread over several folders and cannot be copied"
        )
    require_solution(lab)
    contents, home = Contents(), Path(lab.folder)
    for name, path in _walk(home, [*NEVER_COPIED]).items():
        if not name.startswith(f"{STARTERS}/"):
            contents.copy(name, path)
    for each in [_choose_language(lab, language)] if language else languages(lab):
        _add_starter(contents, lab, str(each), f"{STARTERS}/{each}/")
    if README in contents.files:
        contents.files[README] = _without_lab_option(contents.files[README], lab)
    return contents


def handout(lab: GradedLab, language: str | None, earlier: handout_file.Handout | None = None) -> Contents:
    """What students get. The update of an `earlier` handout has no starter, and keeps the course's runtimes."""
    contents = Contents(language=None if earlier else _choose_language(lab, language))
    runtimes = earlier.runtimes if earlier else _versions(contents.language)
    cases = lab.cases(None, lab_model.SEEDS)
    # ovid for students lacks an included lab in which a teacher has hidden tests; see build.rs.
    is_withheld = (
        isinstance(lab, ScriptLab)
        and lab.file is not None
        and (
            bool(lab.file.visibility) or any(case.is_hidden for case in cases) or _hides_generated_tests(lab)
        )
    )
    if isinstance(lab, SystemLab):
        is_withheld = "visibility" in lab.settings or any(case.is_hidden for case in cases)
        contents.warnings += [
            note.removeprefix("warning: ") for note in lab.notes if note.startswith("warning: ")
        ]
    is_own = not is_included(lab) or is_withheld
    contents.add(handout_file.FILE, handout_file.contents(lab.name(), is_own, runtimes))
    if isinstance(lab, ScriptLab):
        _add_tests(contents, lab, cases, is_own)
    elif isinstance(lab, SystemLab):
        if is_own:
            contents.add(
                f"{handout_file.LAB_FOLDER}/{lab_file.FILE}", lab.description(has_hidden_tests=False)
            )
    elif is_own:
        contents.copy(f"{handout_file.LAB_FOLDER}/{maelstrom_lab.FILE}", Path(lab.home(), maelstrom_lab.FILE))
    if contents.language:
        _add_starter(contents, lab, contents.language, "")
    public = (
        handout_secrets.of_lab(lab) if isinstance(lab, SystemLab) else handout_secrets.PublicFiles(lab.files)
    )
    for name in lab.files.keys() - public.files.keys():
        contents.files.pop(name, None)
    contents.notes += public.notes
    _add_lab_files(contents, public.files, is_own)
    _add_editor_settings(contents, lab, cases)
    _add_container(contents, lab, runtimes)
    _add_assignment(contents, lab)
    handout_secrets.check_copies(public, contents.files)
    for case in cases:
        if case.is_hidden and case.path:
            _warn_of_mentions(contents, case.name)
        elif case.is_hidden and isinstance(case, SystemCase) and case.test != OVERALL:
            _warn_of_mentions(contents, re.split("[.:]", case.test)[-1] if case.test else case.name)
    return contents


def _add_editor_settings(contents: Contents, lab: GradedLab, cases: list[Case]) -> None:
    """A teacher's starter may bring its own instead."""
    first = next((case for case in cases if not case.is_hidden), None)
    has_own = any(name.startswith(f"{editor_settings.FOLDER}/") for name in contents.files)
    if contents.language and first and not has_own:
        test, server = first.name, "n1" if isinstance(lab, SystemLab) else "n0"
        if isinstance(lab, ScriptLab):
            test, server = public_name(lab, first), str(min(lab.survey(first).servers, default=0))
        settings = editor_settings.files(contents.language, test, server)
        contents.files.update(settings)
        contents.optional.update(settings)


def _versions(language: str | None) -> dict[str, str]:
    version = language and course_runtime.version(language)
    return {language: version} if language and version else {}


def _add_container(contents: Contents, lab: GradedLab, runtimes: dict[str, str]) -> None:
    """A teacher's starter may bring its own instead."""
    if contents.language is None:
        return
    files = {name: data for name, data in dev_container.ATTRIBUTES.items() if name not in contents.files}
    if not any(map(dev_container.is_part, contents.files)):
        files |= dev_container.files(lab.name(), contents.language, _versions("python") | runtimes)
    contents.files.update(files)
    contents.optional.update(files)
    if contents.language in course_runtime.RUNTIMES and not runtimes:
        runtime = course_runtime.RUNTIMES[contents.language]
        contents.notes.append(
            f"{runtime.program} does not run here, so the handout fixes no version of {runtime.title}."
        )


def _add_lab_files(contents: Contents, files: Files, is_own: bool) -> None:
    """Students work with the copies beside their code. As in a grade, those replace the starter's files."""
    for prefix in ["", *[f"{handout_file.LAB_FOLDER}/"] * is_own]:
        for name, file in files.items():
            contents.files[prefix + name] = file.data
            if file.is_executable:
                contents.executables.add(prefix + name)
    if is_own and files:
        contents.notes.append(f"Included the lab's files: {', '.join(sorted(files))}.")


def _add_tests(contents: Contents, lab: ScriptLab, cases: list[Case], is_own: bool) -> None:
    public = [case for case in cases if not case.is_hidden]
    if len(public) < len(cases):
        contents.notes.append(
            f"Left out {len(cases) - len(public)} of {len(cases)} tests, because they are hidden."
        )
    if is_own:
        contents.add(f"{handout_file.LAB_FOLDER}/{lab_file.FILE}", lab.for_master.encode())
        if _hides_generated_tests(lab):
            judged = [case for case in public if not lab_model.is_promises_only(case)]
            contents.warnings.append(
                f"{lab_model.FILE} stays out of the handout, because it generates hidden tests. Students' own runs "
                f"check no promises, and lack {len(public) - len(judged)} visible tests that have no expected output"
            )
            public = judged
        else:
            for path in sorted(Path(lab.home()).glob(lab_model.FILES)):
                contents.copy(f"{handout_file.LAB_FOLDER}/{path.name}", path)
    if not public:
        contents.warnings.append("the handout has no tests")
    for case in public:
        stem = f"{handout_file.TESTS}/{public_name(lab, case)}"
        if case.path:
            for ending in ENDINGS:
                contents.add(stem + ending, _read(Path(case.path + ending)))
        elif is_own:
            # The grader does not run a handout's generator.
            for ending, text in zip(ENDINGS, (case.script, case.expected + "\n")):
                contents.add(stem + ending, text.encode())
    named = [Case(public_name(lab, case), "", "", "", case.points) for case in public]
    if points := points_file(named):
        contents.add(f"{handout_file.TESTS}/points.json", points)


def _hides_generated_tests(lab: ScriptLab) -> bool:
    """The teacher may grade with more seeds than the default."""
    if lab.model is None or lab.model.generate is None:
        return False
    seeds = [Case(f"{lab_model.GENERATED}seed-{seed}", "", "", "") for seed in range(1, SEEDS_CHECKED + 1)]
    return any(case.is_hidden and not case.path for case in find_cases(lab.tests, lab.points(), seeds))


def _warn_of_mentions(contents: Contents, test: str) -> None:
    """The teacher's own text cannot be removed automatically."""
    mention = re.compile(rb"(?<![\w-])" + re.escape(test.rpartition("/")[2].encode()) + rb"(?![\w-])")
    written = sorted(contents.files.keys() - contents.optional)
    names = [name for name in written if mention.search(contents.files[name])]
    if names:
        contents.warnings.append(f"the name of the hidden test {test} occurs in {', '.join(names[:5])}")


# Starter code


def starter_code(lab: GradedLab) -> list[bytes]:
    """The files of the lab's starters in all languages, and those that it brings."""
    contents = Contents()
    for language in languages(lab):
        _add_starter(contents, lab, language, f"{language}/")
    return [*contents.files.values(), *(file.data for file in lab.files.values())]


def languages(lab: GradedLab) -> list[str]:
    """The languages in which the lab has starter code."""
    if _has_assembled_starters(lab):
        return [language for language in starters.LANGUAGES if starters.files(lab.name(), language)]
    return sorted(path.name for path in Path(lab.home(), STARTERS).glob("[!.]*") if path.is_dir())


def _has_assembled_starters(lab: GradedLab) -> bool:
    return is_included(lab) and not Path(lab.home(), STARTERS).is_dir()


def _choose_language(lab: GradedLab, wanted: str | None) -> str | None:
    offered = languages(lab)
    if wanted is None and ("python" in offered or len(offered) <= 1):
        return "python" if "python" in offered else next(iter(offered), None)
    if wanted in offered:
        return wanted
    if not offered:
        place = "" if is_included(lab) else f"; put it in {Path(lab.home(), STARTERS, wanted or '')}"
        raise UsageError(f"--language {wanted}: the lab {lab.name()} has no starter code{place}")
    problem = f"--language {wanted}" if wanted else "--language is missing"
    raise UsageError(f"{problem}: the lab {lab.name()} has starter code in {', '.join(offered)}; choose one")


def _add_starter(contents: Contents, lab: GradedLab, language: str, prefix: str) -> None:
    if _has_assembled_starters(lab):
        for name, data in starters.files(lab.name(), language).items():
            contents.add(prefix + name, data)
        return
    folder = Path(lab.home(), STARTERS, language)
    ignore = folder / ".gitignore"
    products = _read(ignore).decode(errors="replace").splitlines() if ignore.is_file() else []
    for name, path in _walk(
        folder, [*NEVER_COPIED, *(line.strip().rstrip("/") for line in products)]
    ).items():
        if not prefix and _is_secret(path, lab):
            raise UsageError(
                f"{path} leads to {path.resolve()}, which students must not get; replace the link"
            )
        contents.copy(prefix + name, path)


def _is_secret(path: Path, lab: GradedLab) -> bool:
    real, home = path.resolve(), Path(lab.home())
    private = [
        *(home / name for name in (*SECRET_FOLDERS, ".git", lab_file.FILE)),
        *home.glob(lab_model.FILES),
    ]
    return any(real.is_relative_to(each.resolve()) for each in private)


def _walk(folder: Path, skipped: list[str], prefix: str = "") -> dict[str, Path]:
    """The files below a folder, by their relative paths. `skipped` are patterns as in a simple .gitignore."""
    found = {}
    for path in sorted(folder.iterdir()):
        name = prefix + path.name
        if any(fnmatch(path.name, pattern) or fnmatch(name, pattern.lstrip("/")) for pattern in skipped):
            continue
        if not path.is_dir():
            found[name] = path
        elif any(path.resolve() == parent.resolve() for parent in path.parents):
            raise UsageError(f"{path} is a link to a folder that contains it; remove the link")
        else:
            found.update(_walk(path, skipped, f"{name}/"))
    return found


# The assignment


def _add_assignment(contents: Contents, lab: GradedLab) -> None:
    """Adds the assignment with the files that it links to, such as figures."""
    home = Path(lab.home())
    source = home / README if lab.folder else CHATROOM_ASSIGNMENT
    if not source.is_file():
        raise UsageError(f"{source} is missing; it becomes the handout's {handout_file.ASSIGNMENT}")
    contents.add(handout_file.ASSIGNMENT, _without_lab_option(_read(source), lab))
    pages = [handout_file.ASSIGNMENT]
    for page in pages:
        for target in _links(contents.files[page]):
            name = os.path.normpath(os.path.join(os.path.dirname(page), target))
            if name == "." or any(Path(each).is_relative_to(name) for each in contents.files):
                continue
            path = home / name
            is_inside = not name.startswith(("..", os.sep)) and path.resolve().is_relative_to(home)
            # One of the lab's files is missing here only if it belongs to hidden tests.
            is_secret = name in (README, *lab.files) or _is_secret(path, lab)
            if is_inside and path.is_file() and not is_secret:
                contents.copy(name, path)
                contents.notes.append(f"Included {name}, because {page} links to it.")
                pages += [name] if name.endswith(".md") else []
            else:
                contents.warnings.append(f"{page} links to {target}, which is not in the handout")


def _links(page: bytes) -> list[str]:
    """The relative paths to which a Markdown page links."""
    targets = [target.strip("<>") for target in LINK.findall(CODE.sub("", page.decode(errors="replace")))]
    local = [target for target in targets if not re.match(r"[A-Za-z][\w+.-]*:|//", target)]
    paths = [urllib.parse.unquote(re.split("[#?]", target)[0]) for target in local]
    return [path for path in dict.fromkeys(paths) if path and "\0" not in path]


def _without_lab_option(page: bytes, lab: GradedLab) -> bytes:
    """In a handout, `--lab` would leave out the student's tests, or name a folder that only the teacher has."""
    option = rb"(ovid (?:grade|master)) --lab " + re.escape(os.fsencode(lab.name())) + rb"(?![\w./-])"
    return re.sub(option, rb"\1", page)


def _read(path: Path) -> bytes:
    try:
        if path.exists() and not path.is_file():
            raise UsageError(f"{path} is not a regular file")
        return path.read_bytes()
    except OSError as error:
        raise UsageError(f"{path}: {error.strerror}") from error
