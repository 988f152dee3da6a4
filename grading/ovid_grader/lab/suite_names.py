"""Finds the definitions of a suite's tests in its source, under the names that `ovid test --test` takes.

They show whether the hidden files change a test. Their names are a lab's tests only where no run can list those, and
for the grades that earlier versions have stored.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Iterator
from pathlib import PurePosixPath

from ovid_grader.lab.lab_files import Files
from ovid_grader.lab.system_outline import Outline

DISCOVER = re.compile(r"unittest\s+discover\b([^;&|>\n]*)")
START = re.compile(r"""(?:\s-s\s*|--start-directory[\s=]+|^(?:\s+-[vqfbc]+)*\s+(?!-))["']?([\w./-]+)""")
TOP = re.compile(r"""(?:\s-t\s*|--top-level-directory[\s=]+)["']?([\w./-]+)""")
PYTHON_FILE = re.compile(r"test\w*\.py|\w+_test\.py")
GO_TEST = re.compile(r"^func (Test(?![a-z])\w*)\(\s*\w*\s*\*testing\.T\s*\)", re.MULTILINE)
GO_TEXT = re.compile(r"""//[^\n]*|/\*.*?\*/|`[^`]*`|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'""", re.DOTALL)


def is_test_file(name: str) -> bool:
    """Whether a runner would look for tests in this file."""
    return name.endswith("_test.go") or PYTHON_FILE.fullmatch(posixpath.basename(name)) is not None


def find(system: Outline, files: Files) -> dict[str, str]:
    """The tests of a system file with their definitions, in the order of their source, or a ValueError."""
    cases = dict(system.cases)
    if not system.has_suite():
        return cases
    suite = _of_suite("\n".join(system.test.values()), files)
    if cases and not suite:
        raise ValueError('cannot find the tests of `suite`; list them and the cases in "tests"')
    return suite | cases


def _of_suite(commands: str, files: Files) -> dict[str, str]:
    sources = sorted(filter(is_test_file, files))
    words = set(re.findall(r"\w+", commands))
    if words & {"pytest", "unittest"}:
        modules = [name for name in sources if name.endswith(".py")]
        named = [name for name in modules if posixpath.basename(name).removesuffix(".py") in words]
        return dict(test for name in named or modules for test in _of_python(name, files, commands))
    sources = [name for name in sources if name.endswith(".go")]
    if len(packages := sorted({posixpath.dirname(name) or "." for name in sources})) > 1:
        raise ValueError(
            f'several packages have tests ({", ".join(packages)}); add solution/, narrow "files", or list "tests"'
        )
    return dict(test for name in sources for test in of_go(files[name].text))


def of_go(source: str) -> Iterator[tuple[str, str]]:
    """The name and the source of each test in a file."""
    code = GO_TEXT.sub(lambda text: " " * len(text[0]), source)
    for test in GO_TEST.finditer(code):
        depth, end = 0, len(code)
        for brace in re.compile("[{}]").finditer(code, test.end()):
            depth += 1 if brace[0] == "{" else -1
            if depth == 0:
                end = brace.end()
                break
        yield test[1], source[test.start() : end]


def _module(name: str, files: Files, commands: str) -> str | None:
    """The name under which unittest imports a file, or None if its discovery starts elsewhere."""
    path = PurePosixPath(name).with_suffix("")
    if (discover := DISCOVER.search(commands)) and (start := START.search(discover[1])):
        folder = PurePosixPath(*re.findall(r"\bcd +([\w./-]+)", commands[: discover.start()]))
        top = posixpath.normpath(folder / (TOP.search(discover[1]) or start)[1])
        is_found = path.is_relative_to(posixpath.normpath(folder / start[1])) and path.is_relative_to(top)
        return ".".join(path.relative_to(top).parts) if is_found else None
    module = ".".join(path.parts)
    is_in_package = str(path.with_name("__init__.py")) in files
    return module if is_in_package or module in commands or name in commands else path.name


def _of_python(name: str, files: Files, commands: str) -> Iterator[tuple[str, str]]:
    if (module := _module(name, files, commands)) is None:
        return
    try:
        body = ast.parse(files[name].data, name).body
    except SyntaxError as error:
        raise ValueError(f"cannot find the tests: {error}") from error
    is_pytest = "pytest" in commands
    if is_pytest:
        yield from ((f"{name}::{test}", code) for test, code in _functions(body))
    methods: dict[str, list[tuple[str, str]]] = {"object": []}
    # A base class from another file is taken for a TestCase.
    is_case = {"object": False}
    for node in body:
        if isinstance(node, ast.ClassDef):
            bases = [ast.unparse(base) for base in node.bases]
            tests = [*(test for base in bases for test in methods.get(base, [])), *_functions(node.body)]
            methods[node.name], is_case[node.name] = tests, any(is_case.get(base, True) for base in bases)
            if is_case[node.name] or (is_pytest and node.name.startswith("Test")):
                prefix = f"{name}::{node.name}::" if is_pytest else f"{module}.{node.name}."
                yield from ((prefix + test, code) for test, code in tests)


def _functions(body: list[ast.stmt]) -> list[tuple[str, str]]:
    functions = (node for node in body if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)))
    return [
        (node.name, ast.unparse(node))
        for node in functions
        if node.name.startswith("test")
        and not any("fixture" in _called(each) for each in node.decorator_list)
    ]


def _called(decorator: ast.expr) -> list[str]:
    return ast.unparse(decorator).partition("(")[0].split(".")
