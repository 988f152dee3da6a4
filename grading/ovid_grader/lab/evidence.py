"""Finds the tests of a lab that only an exit status decides, and tells from the sources whose status that is.

judge/early_exit.py keeps an upload from passing them by exiting with 0 before they have checked anything.
"""

from __future__ import annotations

import posixpath
import re
import shlex

from ovid_grader.lab.lab_files import Files
from ovid_grader.lab.system_outline import Outline
from ovid_master.system.text import printable

NAMES_MAX = 5
# `ovid test` recognises these runners by the contents of the file that a command starts.
GO_BINARY, PYTHON_RUNNER = re.compile(r"\S\.test(\s|$)"), re.compile(r"(unittest|pytest)\.main\(")
NATIVE = (".c", ".cc", ".cpp", ".cxx", ".h", ".hpp", ".go", ".rs")
JAVA = (".java", ".kt")
PYTHON, JAVASCRIPT, RUBY, SHELL = (".py",), (".js", ".cjs", ".mjs", ".ts"), (".rb",), (".sh",)
SCRIPTS = (*PYTHON, *JAVASCRIPT, *RUBY, *SHELL)
# The endings of the sources that can run inside each program.
INTERPRETERS: dict[str, tuple[str, ...]] = {
    **{"python": PYTHON, "node": JAVASCRIPT, "ruby": RUBY, "java": JAVA, "kotlin": JAVA},
    **{"sh": SHELL, "bash": SHELL},
}
# Commands that only prepare a test.
BUILDERS = {"cd", "make", "cc", "gcc", "c++", "g++", "clang", "clang++", "javac", "kotlinc", "rustc", "go"}
PREFIX = re.compile(r"exec|env|timeout|\d[\d.]*[sm]?|\w+=.*")
MAIN = re.compile(r"\b(?:int|void|func|fn|fun)\s+main\s*\(")
LOADS = re.compile(r"\b(?:import|import_module|require|require_relative|from|source)\b|(?:^|[;&]) *\. ")
COMMENT = re.compile(r"\s*(?:#|//|\*)")


def warnings(is_shared: bool, files: Files, tests: list[tuple[str, str | None, Outline]]) -> list[str]:
    """`tests` has the name of each, its name in its system file, and that file.

    On hosts of their own, servers cannot end the suite's process.
    """
    if not is_shared:
        return []
    cases = [
        name
        for name, test, system in tests
        if test and test in system.cases and has_only_status(test, system, files)
    ]
    whole = [name for name, test, system in tests if test is None and not system.cases]
    found = []
    if cases:
        found.append(
            f"warning: only an exit status decides {_listed(cases)}, which is weak evidence that its checks have "
            "run. Let each command print a line after its checks, and require it with `pass` in the system file"
        )
    if whole:
        found.append(
            f"warning: the whole suite is the one test {_listed(whole)}, which only an exit status may "
            "decide. Name the command in `suite`, and add solution/, so that a run can list its tests; "
            "`verdicts` in the system file describes the lines of a script"
        )
    return found


def has_only_status(case: str | None, system: Outline, files: Files) -> bool:
    """Whether nothing else shows that a test of a system file has passed. None stands for the whole file."""
    if case not in system.cases:
        return case is None and "pass" not in system.test
    assert case is not None
    command = system.cases[case]
    named = (files.get(posixpath.normpath(word)) for word in command.split())
    has_runner = case in system.cases_with_runners or GO_BINARY.search(command) is not None
    has_runner |= any(file and PYTHON_RUNNER.search(file.text) for file in named)
    return "pass" not in system.test and not has_runner


def own_program(command: str, files: Files) -> str | None:
    """The upload's program, if a command does nothing but run it. The lab may compile one of its own instead."""
    words = _only_program(command)
    if words and _language(words[0]) not in ((), JAVA):
        words = [word for word in words[1:] if not re.fullmatch("-[BESIOeu]+", word)]
    elif not words or not words[0].startswith("./") or _has_main(files, NATIVE):
        return None
    if not words or not re.fullmatch(r"[\w.][\w./-]*", words[0]):
        return None
    is_of_lab = any(posixpath.basename(name) == posixpath.basename(words[0]) for name in files)
    return None if is_of_lab else words[0]


def endings_inside(command: str, files: Files) -> tuple[str, ...]:
    """The endings of the sources that may run in the one process whose status is the command's.

    None do if the status may be passed on from another process, or if the input may tell the program to exit.
    """
    words = _only_program(command)
    if not words or "<" in words:
        return ()
    if script := files.get(posixpath.normpath(words[0])):
        first = script.text.partition("\n")[0] if script.data.startswith(b"#!") else "sh"
        return next(filter(None, map(_language, first.split())), ())
    return _language(words[0]) or (NATIVE if "/" in words[0] else ())


def _only_program(command: str) -> list[str]:
    """The words of the last command of a line, if the others only build it, and no pipe or file takes its output."""
    lexer = shlex.shlex(command.strip().replace("\n", ";"), posix=True, punctuation_chars=True)
    lexer.whitespace_split = True
    commands: list[list[str]] = [[]]
    try:
        for word in lexer:
            if word in ("&&", ";"):
                commands.append([])
            elif commands[-1] or not PREFIX.fullmatch(word):
                commands[-1].append(word)
    except ValueError:
        return []
    is_alone = all(each and each[0] in BUILDERS for each in commands[:-1])
    return commands[-1] if is_alone and not any(word[:1] in tuple("|&>(`") for word in commands[-1]) else []


def _language(program: str) -> tuple[str, ...]:
    return INTERPRETERS.get(posixpath.basename(program).rstrip("0123456789."), ())


def loaded(upload: Files, files: Files, commands: str) -> Files:
    """The upload's sources that run inside a program of the lab. A program of the upload may end as it likes."""
    texts = [
        commands,
        *(file.text for name, file in files.items() if name.endswith(SCRIPTS) or file.is_executable),
    ]
    lines = [line for text in texts for line in text.splitlines() if not COMMENT.match(line)]
    loading = "\n".join(line for line in lines if LOADS.search(line))
    others = "\n".join(line for line in lines if not LOADS.search(line))
    stems = {name: re.escape(posixpath.splitext(posixpath.basename(name))[0]) for name in upload}

    def is_loaded_script(name: str) -> bool:
        started = rf"(?<![\w-]){re.escape(posixpath.basename(name))}\b|-m\W+[\w.]*\b{stems[name]}\b"
        return bool(re.search(rf"\b{stems[name]}\b", loading)) and not re.search(started, others)

    names = [name for name in upload if name.endswith(SCRIPTS) and is_loaded_script(name)]
    if _has_main(files, NATIVE) and not _has_main(upload, NATIVE):
        names += [name for name in upload if name.endswith(NATIVE)]
    # Students often leave a `main` in a class, to try it out.
    classes = [name for name in upload if name.endswith(JAVA)]
    starts = (rf"(?<![.\w])(?:java|kotlin)\b[^&;\n]*(?:-jar|\b{stems[name]}(?:Kt)?\b)" for name in classes)
    if _has_main(files, JAVA) and not any(re.search(start, others) for start in starts):
        names += classes
    return {name: upload[name] for name in names}


def _has_main(files: Files, endings: tuple[str, ...]) -> bool:
    return any(MAIN.search(file.text) for name, file in files.items() if name.endswith(endings))


def _listed(names: list[str]) -> str:
    more = f" and {len(names) - NAMES_MAX} more" * (len(names) > NAMES_MAX)
    return printable(", ".join(names[:NAMES_MAX]) + more)
