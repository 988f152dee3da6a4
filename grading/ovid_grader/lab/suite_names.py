"""Finds the names of a suite's tests in its source, as `ovid test --test` takes them.

A run cannot provide the list: the student's code could shorten it, and a lab need not have a solution. Only
`ovid test` parses the system file, because Python has no TOML parser before 3.11.
"""

from __future__ import annotations

import ast
import posixpath
import re
from collections.abc import Iterator

from ovid_grader.lab.lab_files import Files

COMMENT = re.compile(r"^\s*#.*", re.MULTILINE)
LONG_STRING = re.compile(r"\"\"\".*?\"\"\"|'''.*?'''", re.DOTALL)
SERVERS = re.compile(r"""^\s*\[{0,2}\s*["']?servers["']?\s*[].=]""", re.MULTILINE)
CASES = re.compile(r"^\s*\[\s*test\.cases\s*\](.*?)(?=^\s*\[|\Z)", re.MULTILINE | re.DOTALL)
KEY = re.compile(r"""^\s*(?:"([^"]+)"|'([^']+)'|([\w-]+))\s*=""", re.MULTILINE)
SUITE = re.compile(r"^\s*(?:test\.)?(?:suite|once)\s*=", re.MULTILINE)
PYTHON_FILE = re.compile(r"test\w*\.py|\w+_test\.py")
GO_TEST = re.compile(r"^func (Test(?![a-z])\w*)\(\s*\w*\s*\*testing\.T\s*\)", re.MULTILINE)
GO_TEXT = re.compile(r"""//[^\n]*|/\*.*?\*/|`[^`]*`|"(?:\\.|[^"\\\n])*"|'(?:\\.|[^'\\\n])*'""", re.DOTALL)


def has_servers(system: str) -> bool:
    """Whether a system file starts servers. Otherwise its suite runs the student's code itself."""
    return SERVERS.search(LONG_STRING.sub("", system)) is not None


def is_test_file(name: str) -> bool:
    """Whether a runner would look for tests in this file."""
    return name.endswith("_test.go") or PYTHON_FILE.fullmatch(posixpath.basename(name)) is not None


def find(system: str, files: Files) -> list[str]:
    """The tests of a system file, in the order of their source, or a ValueError."""
    system = COMMENT.sub("", system)
    if cases := CASES.search(LONG_STRING.sub("", system)):
        return ["".join(groups) for groups in KEY.findall(cases[1])]
    if not SUITE.search(system):
        return []
    sources = sorted(filter(is_test_file, files))
    words = set(re.findall(r"\w+", system))
    if words & {"pytest", "unittest"}:
        modules = [name for name in sources if name.endswith(".py")]
        named = [name for name in modules if posixpath.basename(name).removesuffix(".py") in words]
        return [test for name in named or modules for test in _of_python(name, files, system)]
    sources = [name for name in sources if name.endswith(".go")]
    if len(packages := sorted({posixpath.dirname(name) or "." for name in sources})) > 1:
        raise ValueError(
            f'several packages have tests ({", ".join(packages)}); narrow "files", or list "tests"'
        )
    return [test for name in sources for test in GO_TEST.findall(GO_TEXT.sub("", files[name].text))]


def _of_python(name: str, files: Files, system: str) -> Iterator[str]:
    try:
        body = ast.parse(files[name].data, name).body
    except SyntaxError as error:
        raise ValueError(f"cannot find the tests: {error}") from error
    is_pytest = "pytest" in system
    module = name.removesuffix(".py").replace("/", ".")
    is_in_package = posixpath.join(posixpath.dirname(name), "__init__.py") in files
    if not (is_in_package or module in system or name in system):
        module = module.rpartition(".")[2]
    if is_pytest:
        yield from (f"{name}::{test}" for test in _functions(body))
    methods: dict[str, list[str]] = {"object": []}
    # A base class from another file is taken for a TestCase.
    is_case = {"object": False}
    for node in body:
        if isinstance(node, ast.ClassDef):
            bases = [ast.unparse(base) for base in node.bases]
            tests = [*(test for base in bases for test in methods.get(base, [])), *_functions(node.body)]
            methods[node.name], is_case[node.name] = tests, any(is_case.get(base, True) for base in bases)
            if is_case[node.name] or (is_pytest and node.name.startswith("Test")):
                prefix = f"{name}::{node.name}::" if is_pytest else f"{module}.{node.name}."
                yield from (prefix + test for test in dict.fromkeys(tests))


def _functions(body: list[ast.stmt]) -> list[str]:
    functions = (node for node in body if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)))
    return [
        node.name
        for node in functions
        if node.name.startswith("test")
        and not any("fixture" in _called(each) for each in node.decorator_list)
    ]


def _called(decorator: ast.expr) -> list[str]:
    return ast.unparse(decorator).partition("(")[0].split(".")
