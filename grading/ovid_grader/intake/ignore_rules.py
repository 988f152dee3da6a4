"""The patterns of .gitignore files, as gitignore(5) defines them. A student's folder need not be a repository."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

FILE = ".gitignore"
# A backslash with its character, a set, a run of asterisks, or any other character.
TOKEN = re.compile(r"\\.|\[[!^]?\]?[^\]]*\]|\*+|.", re.DOTALL)


@dataclass(frozen=True)
class Rule:
    """One line."""

    expression: re.Pattern[str]  # for a whole path, with a slash at the end of a folder's
    ignores: bool  # False after `!`


def parse(text: str, folder: str = "") -> list[Rule]:
    """The rules of a file in `folder`, which is empty or ends in a slash."""
    rules = []
    for line in text.splitlines():
        pattern = re.sub(r"(?<!\\) +$", "", line)
        if not pattern or pattern.startswith("#"):
            continue
        ignores = not pattern.startswith("!")
        try:
            expression = re.escape(folder) + _translate(pattern.removeprefix("!"))
            rules.append(Rule(re.compile(expression, re.DOTALL), ignores))
        except re.error:
            continue  # A range such as [z-a] matches nothing in Git either.
    return rules


def decide(rules: Sequence[Rule], path: str) -> bool | None:
    """Whether the last matching rule ignores a path; None if none matches. A folder's path ends in a slash."""
    return next((rule.ignores for rule in reversed(rules) if rule.expression.fullmatch(path)), None)


def _translate(pattern: str) -> str:
    names = pattern.removesuffix("/").split("/")
    if len(names) == 1:
        names.insert(0, "**")
    *folders, last = names[1:] if not names[0] else names
    start = "".join("(?:[^/]+/)*" if name == "**" else f"{_translate_name(name)}/" for name in folders)
    end = "[^/]+(?:/[^/]+)*" if last == "**" else f"(?=[^/]){_translate_name(last)}"
    return start + end + ("/" if pattern.endswith("/") else "/?")


def _translate_name(name: str) -> str:
    parts = []
    for token in TOKEN.findall(name):
        if token.startswith("*"):
            parts.append("[^/]*")
        elif token == "?":
            parts.append("[^/]")
        elif token.startswith("[") and len(token) > 1:
            is_negated = token[1] in "!^"
            members = "-".join(map(re.escape, token[1 + is_negated : -1].split("-")))
            parts.append(f"(?!/)[{'^' * is_negated}{members}]")
        else:
            parts.append(re.escape(token[-1]))
    return "".join(parts)
