"""Mechanical changes to a Python program, each of which is probably a bug (mutation testing; DeMillo et al., 1978)."""

from __future__ import annotations

import ast
import copy
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from ovid_grader.lab.cases import UsageError
from ovid_master.system.text import in_utf8, printable

# An order is off by one, and any other comparison is negated.
_PAIRS: list[tuple[type[ast.cmpop], type[ast.cmpop]]] = [
    (ast.Lt, ast.LtE),
    (ast.Gt, ast.GtE),
    (ast.Eq, ast.NotEq),
    (ast.In, ast.NotIn),
    (ast.Is, ast.IsNot),
]
SWAPPED = {**dict(_PAIRS), **{other: one for one, other in _PAIRS}}
SHOWN_CHARACTERS_MAX = 80


@dataclass(frozen=True)
class Mutant:
    """A program with one change."""

    name: str  # It has no line number, so it survives edits elsewhere.
    file: str
    line: int
    source: bytes  # of the changed file


def of_folder(folder: Path) -> list[Mutant]:
    """The mutants of the functions in a folder's Python files, or a UsageError."""
    mutants, seen = [], Counter[str]()
    for path in sorted(folder.rglob("*.py")):
        file = path.relative_to(folder).as_posix()
        try:
            source = in_utf8(path.read_bytes())
            tree = ast.parse(source)
        except (OSError, SyntaxError, ValueError) as error:
            raise UsageError(printable(f"cannot mutate {path}: {error}")) from error
        for function, node in _in_functions(tree, ""):
            for changed in _changes(node):
                assert isinstance(node, (ast.expr, ast.stmt))
                name = f"{file} {function}: {_shown(node)} -> {_shown(changed)}"
                seen[name] += 1
                name += f" ({seen[name]})" if seen[name] > 1 else ""
                mutants.append(Mutant(name, file, node.lineno, _replaced(source, node, changed)))
    return mutants


def _in_functions(node: ast.AST, function: str) -> Iterator[tuple[str, ast.AST]]:
    """The nodes inside functions. A change to an assertion or to a formatted string would be no bug of a protocol."""
    if function:
        yield function, node
    if isinstance(node, (ast.FunctionDef, ast.AsyncFunctionDef)):
        for statement in node.body:
            yield from _in_functions(statement, node.name)
    elif not isinstance(node, (ast.Assert, ast.JoinedStr)):
        for child in ast.iter_child_nodes(node):
            yield from _in_functions(child, function)


def _changes(node: ast.AST) -> Iterator[ast.AST]:
    if isinstance(node, ast.Compare):
        for place, operator in enumerate(node.ops):
            changed = copy.deepcopy(node)
            changed.ops[place] = SWAPPED[type(operator)]()
            yield changed
    elif isinstance(node, ast.BoolOp):
        for place in range(len(node.values)):
            rest = node.values[:place] + node.values[place + 1 :]
            yield ast.BoolOp(node.op, rest) if len(rest) > 1 else rest[0]
    elif isinstance(node, ast.BinOp) and isinstance(node.op, (ast.Add, ast.Sub)):
        if isinstance(node.right, ast.Constant) and node.right.value == 1:
            yield node.left
    elif _can_be_dropped(node):
        yield ast.Pass()


def _can_be_dropped(node: ast.AST) -> bool:
    """Dropping the assignment of a local variable would mostly raise a NameError, which any test notices."""
    if isinstance(node, ast.Expr):
        return isinstance(node.value, (ast.Call, ast.Await))
    if isinstance(node, ast.Assign):
        return any(isinstance(each, (ast.Attribute, ast.Subscript)) for each in ast.walk(node.targets[0]))
    if isinstance(node, ast.Return):
        return node.value is None
    return isinstance(node, (ast.AugAssign, ast.Delete, ast.Break, ast.Continue))


def _replaced(source: bytes, node: ast.expr | ast.stmt, changed: ast.AST) -> bytes:
    assert node.end_lineno is not None and node.end_col_offset is not None
    lines = source.splitlines(keepends=True)
    before = b"".join(lines[: node.lineno - 1]) + lines[node.lineno - 1][: node.col_offset]
    after = lines[node.end_lineno - 1][node.end_col_offset :] + b"".join(lines[node.end_lineno :])
    text = ast.unparse(changed)
    return before + (f"({text})" if isinstance(node, ast.expr) else text).encode() + after


def _shown(node: ast.AST) -> str:
    """Versions of Python differ in the parentheses that they print, so the name has none around tuples."""
    text = ast.unparse(node)
    if isinstance(node, ast.Assign) and text.startswith("("):
        text = text[1:].replace(") = ", " = ", 1)
    return text if len(text) <= SHOWN_CHARACTERS_MAX else f"{text[: SHOWN_CHARACTERS_MAX - 3]}..."
