"""Takes the hidden tests of a suite out of the files that students get.

A test that is defined only in `hidden/` is in none of them. Any other is cut out of its Python file, together with the
helpers and the data files that nothing else uses, or is left out with its Go file. Where that is not certain to remove
the test, there is no handout.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections import Counter
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from ovid_grader.lab import suite_autograder, suite_names
from ovid_grader.lab.cases import UsageError
from ovid_grader.lab.lab_files import HIDDEN, Files
from ovid_grader.lab.suite_listing import OVERALL, without_parameters
from ovid_grader.lab.system_lab import FILE, SystemLab

FUNCTIONS = (ast.FunctionDef, ast.AsyncFunctionDef)
WORD = re.compile(rb"\w+")
# A runner finds these by their names.
FOR_RUNNER = re.compile(rb"(?i)__|test|pytest|load_tests|(async)?(setup|teardown)")
GO_NAME = re.compile(r"^(?:func|type|var|const) (\w+)", re.MULTILINE)
HIDES_TESTS = re.compile(rb"""\bvisibility\W+(?:hidden|after_due_date|after_published)\b""")


@dataclass
class PublicFiles:
    """The lab's files without its hidden tests."""

    files: Files
    removed: list[bytes] = field(default_factory=list)  # the source of each hidden test
    notes: list[str] = field(default_factory=list)


def of_lab(lab: SystemLab) -> PublicFiles:
    """Raises a UsageError if a hidden test cannot be removed."""
    _check_knowledge(lab)
    public = PublicFiles(dict(lab.files))
    visible = {case.test for case in lab.listed if not case.is_hidden and case.test}
    hidden, removed = _hidden_tests(lab, visible), set()
    for name in sorted(lab.files):
        if name.endswith(".py"):
            removed |= _cut_python(public, name, hidden, visible)
        elif name.endswith("_test.go"):
            removed |= _drop_go(public, name, hidden)
    if hidden - removed:
        raise _refusal(min(hidden - removed), "ovid cannot remove it from the lab's files")
    for system in lab.systems() - {FILE, *(case.system for case in lab.listed if not case.is_hidden)}:
        public.files.pop(system, None)
    _drop_unused(public, lab.files)
    changed = [name for name, file in sorted(public.files.items()) if file != lab.files[name]]
    dropped = sorted(lab.files.keys() - public.files.keys())
    public.notes += [f"Cut the hidden tests out of {', '.join(changed)}."] * bool(changed)
    public.notes += [f"Left out {', '.join(dropped)}, which only hidden tests use."] * bool(dropped)
    return public


def check_copies(public: PublicFiles, handout: dict[str, bytes]) -> None:
    """A starter or the assignment may have a copy of a hidden test."""
    secrets = [b"".join(source.split()) for source in public.removed]
    for name, data in sorted(handout.items()) if secrets else []:
        text = b"".join(data.split())
        if any(secret in text for secret in secrets):
            raise UsageError(
                f"the handout's {name} would have a copy of a hidden test; remove it from that file"
            )


def _check_knowledge(lab: SystemLab) -> None:
    if lab.is_autograder() and "files" not in lab.settings:
        raise UsageError(
            "an autograder is not meant for students, and may contain answers. To hand it out all the same, "
            'list its files under "files" in lab.json'
        )
    if answers := [name for name in lab.files if name.partition("/")[0] in suite_autograder.ANSWERS]:
        raise UsageError(
            f"the autograder needs {answers[0]}, which students must not get; hand out other tests"
        )
    is_known = lab.listing is not None and lab.listing.is_complete
    hiding = [name for name, file in sorted(lab.files.items()) if HIDES_TESTS.search(file.data)]
    if hiding and not is_known and lab.settings.get("weights", True):
        raise UsageError(
            f"{hiding[0]} hides tests, but no run has shown which ones, so the handout might contain them. "
            "Add solution/ to the lab, and check that it passes"
        )


def _hidden_tests(lab: SystemLab, visible: set[str]) -> set[str]:
    """Those that may be in the public files. A visible test may run once more as a hidden one, with more seeds."""
    systems = {FILE, *(case.system for case in lab.listed if not case.is_hidden)}
    hidden = {
        case.test
        for case in lab.listed
        if case.is_hidden and case.test and not case.is_only_in_hidden_files
        if case.system in systems or case.test not in lab.outline_of(case).cases
    }
    # The lab may skip a test that its suite hides, or leave it out of "tests".
    for test in lab.listing.tests if lab.listing and lab.settings.get("weights", True) else []:
        if test.visibility not in (None, "visible") and not test.needs_hidden_files:
            hidden.add(test.name)
    return hidden - visible - {OVERALL}


def _refusal(test: str, why: str) -> UsageError:
    return UsageError(
        f"the handout would contain the hidden test {test}, because {why}. Move the test into {HIDDEN}/, "
        "whose files are laid over the lab's for the hidden tests alone"
    )


def _drop_go(public: PublicFiles, name: str, hidden: set[str]) -> set[str]:
    """Returns the hidden tests of a file. Cutting them out could leave an unused import, which does not compile."""
    tests = dict(suite_names.of_go(public.files[name].text))
    found = {test for test in hidden if test.rpartition(".")[2] in tests}
    if not found:
        return found
    file = public.files.pop(name)
    others = _words(each.data for other, each in public.files.items() if other.endswith(".go"))
    shared = {word for word in GO_NAME.findall(file.text) if word == "TestMain" or others[word.encode()]}
    if shared or tests.keys() - {test.rpartition(".")[2] for test in found}:
        raise _refusal(min(found), f"visible tests need {name}")
    public.removed += [source.encode() for source in tests.values()]
    return found


def _cut_python(public: PublicFiles, name: str, hidden: set[str], visible: set[str]) -> set[str]:
    """Returns the hidden tests of a file."""
    file, module = public.files[name], posixpath.basename(name).removesuffix(".py")
    if not any(module in _parts(test) for test in hidden):
        return set()
    try:
        tree = ast.parse(file.data)
    except (SyntaxError, ValueError):
        return set()
    found = {test: nodes for test in hidden if (nodes := _definitions(tree, name, test))}
    for test in found:
        # Such a test may be inherited from the hidden one.
        heirs = (it for it in visible if _parts(it)[-1] == _parts(test)[-1] and module in _parts(it))
        if heir := next((it for it in heirs if not _definitions(tree, name, it)), None):
            raise _refusal(test, f"the visible test {heir} has the same code")
    if not found:
        return set()
    lines = file.data.splitlines(keepends=True)
    cut = [node for nodes in found.values() for node in nodes]
    public.removed += [b"".join(lines[node.lineno - 1 : node.end_lineno]) for node in cut]
    others = (each.data for other, each in public.files.items() if other != name)
    elsewhere = _words(data for data in others if module.encode() in data)
    while unused := list(_unused(tree, cut, lines, elsewhere, visible)):
        cut += unused
    if not elsewhere[module.encode()] and not any(module in _parts(test) for test in visible):
        del public.files[name]
        return set(found)
    public.files[name] = file._replace(data=_without(lines, cut))
    try:
        ast.parse(public.files[name].data)
    except SyntaxError:
        raise _refusal(min(found), f"the rest of {name} needs it") from None
    return set(found)


def _parts(test: str) -> list[str]:
    """The folders, the module, the classes and the function in a name of unittest or of pytest."""
    return re.split(r"::|[./]", without_parameters(test).replace(".py::", "::"))


def _definitions(tree: ast.Module, name: str, test: str) -> list[ast.stmt]:
    """The function of a test, if this file defines it. A later definition of a name replaces an earlier one."""
    path, parts = name.removesuffix(".py").split("/"), _parts(test)
    if path[-1] not in parts[:-1]:
        return []
    end = parts.index(path[-1]) + 1
    # The runner may start in any folder.
    if any(ours != theirs for ours, theirs in zip(reversed(path), reversed(parts[:end]))):
        return []
    body = tree.body
    for owner in parts[end:-1]:
        body = [
            it for node in body if isinstance(node, ast.ClassDef) and node.name == owner for it in node.body
        ]
    return [node for node in body if isinstance(node, FUNCTIONS) and node.name == parts[-1]]


def _unused(
    tree: ast.Module, cut: list[ast.stmt], lines: list[bytes], elsewhere: Counter[bytes], visible: set[str]
) -> Iterator[ast.stmt]:
    """The classes that have lost all their tests, and the definitions that only the removed code has used."""
    before, after = _words(lines), _words([_without(lines, cut)])
    classes = [it for it in tree.body if isinstance(it, ast.ClassDef) and set(it.body).intersection(cut)]
    for node in [*tree.body, *(member for each in classes for member in each.body)]:
        names, own = _names(node), _words([_without(lines, cut, node)])
        if node in cut or not names or not own or own[b"autouse"]:
            continue
        if isinstance(node, ast.ClassDef) and node in classes:
            has_lost_use = not any(node.name in _parts(test) for test in visible)
        else:
            has_lost_use = all(
                before[it] > after[it] and not _is_for_runner(node, it, visible) for it in names
            )
        if has_lost_use and all(after[it] == own[it] and not elsewhere[it] for it in names):
            yield node


def _is_for_runner(node: ast.stmt, name: bytes, visible: set[str]) -> bool:
    """A constant such as TEST_DATA is no test."""
    if isinstance(node, ast.ClassDef):
        return any(node.name in _parts(test) for test in visible)
    return FOR_RUNNER.match(name) is not None and (isinstance(node, FUNCTIONS) or not name.isupper())


def _names(node: ast.stmt) -> list[bytes]:
    """What a statement defines."""
    if isinstance(node, (*FUNCTIONS, ast.ClassDef)):
        return [node.name.encode()]
    targets = (
        node.targets
        if isinstance(node, ast.Assign)
        else [node.target]
        if isinstance(node, ast.AnnAssign)
        else []
    )
    return [target.id.encode() for target in targets if isinstance(target, ast.Name)]


def _without(lines: list[bytes], cut: list[ast.stmt], inside: ast.stmt | None = None) -> bytes:
    """The remaining text of a file, or of one statement."""
    gone = {number for node in cut for number in _span(lines, node)}
    numbers = range(len(lines)) if inside is None else _span(lines, inside)
    return b"".join(lines[number] for number in numbers if number not in gone)


def _span(lines: list[bytes], node: ast.stmt) -> range:
    """The lines of a statement, with its decorators, its comments and the empty lines before it."""
    start = min(each.lineno for each in [node, *getattr(node, "decorator_list", [])]) - 1
    while start > 0 and lines[start - 1].lstrip().startswith(b"#") and not lines[start - 1].startswith(b"#!"):
        start -= 1
    while start > 0 and not lines[start - 1].strip():
        start -= 1
    end = last = node.end_lineno or node.lineno
    while end < len(lines) and (
        not lines[end].strip() or re.match(rb"\s{%d,}#" % (node.col_offset + 1), lines[end])
    ):
        end += 1
        last = end if lines[end - 1].strip() else last
    return range(start, last)


def _drop_unused(public: PublicFiles, every: Files) -> None:
    """Leaves out the data files and the modules that only the removed code has named."""

    def is_named(name: str, files: Files) -> bool:
        word = re.escape(posixpath.basename(name).removesuffix(".py").encode())
        pattern = re.compile(rb"(?<![\w-])" + word + rb"(?![\w-])")
        return any(pattern.search(file.data) for other, file in files.items() if other != name)

    while changed := {name: file for name, file in every.items() if public.files.get(name) != file}:
        unused = [
            name
            for name in public.files
            if name != FILE and not suite_names.is_test_file(name)
            if not re.fullmatch(r"__\w+__\.py|conftest\.py|build|go\.\w+", posixpath.basename(name))
            if is_named(name, changed) and not is_named(name, public.files)
        ]
        if not unused:
            return
        for name in unused:
            del public.files[name]


def _words(texts: Iterable[bytes]) -> Counter[bytes]:
    return Counter(word for text in texts for word in WORD.findall(text))
