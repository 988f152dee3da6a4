"""The compilers and runtimes that a course provides. If one is missing, the machine is at fault and not the student."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import NamedTuple

from ovid_grader.intake import scripts
from ovid_grader.lab.lab_files import Files


class Toolchain(NamedTuple):
    """What a language needs."""

    programs: tuple[str, ...]
    packages: tuple[str, ...]  # of Debian and Ubuntu
    wheels: tuple[str, ...] = ()  # for pip


_C = Toolchain(("cc", "gcc", "c++", "g++", "make"), ("build-essential",))
LANGUAGES = {
    "python": Toolchain(("python3",), ("python3",)),
    "go": Toolchain(("go",), ("golang-go",)),
    "java": Toolchain(("javac", "java"), ("default-jdk-headless",)),
    "rust": Toolchain(("rustc", "cargo", "cc"), ("rustc", "cargo", "build-essential")),
    "c": _C,
    "c++": _C,
    "javascript": Toolchain(("node", "npm"), ("nodejs", "npm")),
}
PYTEST = Toolchain(("pytest",), ("python3-pytest",))
GRADESCOPE_UTILS = Toolchain(("pip3",), ("python3-pip",), ("gradescope-utils",))
# The modules that run a suite, each with the name of its package.
RUNNER_MODULES = {"pytest": "pytest", "gradescope_utils": "gradescope-utils"}
# Any other name is more likely a typing mistake, or a program that the build failed to make.
PROGRAMS = {program for each in LANGUAGES.values() for program in each.programs} | {
    *("clang", "clang++", "cmake", "mvn", "gradle", "ant", "kotlinc", "scala", "scalac", "sbt", "dotnet"),
    *(
        "ghc",
        "cabal",
        "stack",
        "ocaml",
        "dune",
        "erl",
        "erlc",
        "elixir",
        "mix",
        "ruby",
        "tsc",
        "zig",
        "swiftc",
    ),
}
# What suites run besides.
TOOLS = {"pytest", "curl", "docker"}
# How shells, rustc, env, make, Go and Python report a program that is not on the PATH.
NOT_FOUND = re.compile(
    r"(?:^|[ `])([\w+]+)`?:? (?:command )?not found|(?:env|make(?:\[\d+\])?): \W?([\w+]+)\W?: No such file"
    r"|command not found: ([\w+]+)|No such file or directory: '([\w+]+)'|exec: \W([\w+]+)\W: executable file not",
    re.MULTILINE,
)
# The interpreter of a script, and the program that a shell script certainly becomes.
INTERPRETER = re.compile(rb"#! ?/(?:usr/)?bin/env(?: -S)? +([\w+]+)(?:\s|$)")
EXEC = re.compile(rb"^exec +([\w+]+)\s", re.MULTILINE)


def missing_in_output(output: str, is_installed: Callable[[str], bool]) -> str | None:
    """The program for want of which a build failed. A build can print anything, so the claim is checked."""
    return _missing(["".join(groups) for groups in NOT_FOUND.findall(output)], is_installed)


def missing_in_suite(output: str, files: Files, is_installed: Callable[[str], bool]) -> str | None:
    """The program for want of which a suite failed: a compiler, or a tool that the lab's own files name."""
    for name in sorted({"".join(groups) for groups in NOT_FOUND.findall(output)} & TOOLS):
        word = re.compile(rf"(?<!\w){re.escape(name)}(?!\w)")
        if not is_installed(name) and any(word.search(file.text) for file in files.values()):
            return name
    return missing_in_output(output, is_installed)


def missing_for_script(path: str, is_installed: Callable[[str], bool]) -> str | None:
    """The program without which a script cannot start."""
    data = scripts.head(path)
    names = [found[1]] if (found := INTERPRETER.match(data)) else []
    # An earlier command may choose another program, or another PATH.
    if (
        not re.search(rb"PATH|\0|\bexit 0|\bif\b|^\s*(\.|source) ", data, re.MULTILINE)
        and data.count(b"exec ") == 1
    ):
        names += EXEC.findall(data)
    return _missing([name.decode() for name in names], is_installed)


def explain(program: str) -> str:
    """The first line of the finding."""
    return (
        f"{program} is not installed on the grading machine, or not for all users; install it and grade again"
    )


def _missing(names: list[str], is_installed: Callable[[str], bool]) -> str | None:
    return next((name for name in names if name in PROGRAMS and not is_installed(name)), None)
