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
    is_literal: bool  # whether it spells out the last name of the path


def parse(text: str, folder: str = "") -> list[Rule]:
    """The rules of a file in `folder`, which is empty or ends in a slash."""
    rules = []
    for line in text.splitlines():
        pattern = re.sub(r"(?<!\\) +$", "", line)
        if not pattern or pattern.startswith("#"):
            continue
        is_literal = not re.search(r"[*?\[][^/]*/?$", pattern)
        try:
            expression = re.escape(folder) + _translate(pattern.removeprefix("!"))
            rules.append(Rule(re.compile(expression, re.DOTALL), not pattern.startswith("!"), is_literal))
        except re.error:
            continue  # A range such as [z-a] matches nothing in Git either.
    return rules


def deciding(rules: Sequence[Rule], path: str) -> Rule | None:
    """The last rule that matches. A folder's path ends in a slash."""
    return next((rule for rule in reversed(rules) if rule.expression.fullmatch(path)), None)


def ignores(rules: Sequence[Rule], path: str) -> bool:
    """Whether the rules ignore a path, apart from what they say of the folders above it."""
    rule = deciding(rules, path)
    return rule is not None and rule.ignores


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
