"""Formats the results as Markdown."""

from __future__ import annotations

from judging import COST_FACTOR, COST_MARGIN_S, Answer, Row

COSTLY = f"over {COST_FACTOR} x + {COST_MARGIN_S} s"


def packages(rows: list[Row]) -> str:
    head = [
        "package",
        "verdict",
        "answer",
        "tests on Linux",
        "in ovid",
        "CPU s on Linux",
        "dearest seed",
        COSTLY,
    ]
    return _table(head, [cells(row) for row in rows])


def totals(rows: list[Row]) -> str:
    groups: dict[str, list[Row]] = {}
    for row in rows:
        groups.setdefault(row.name.partition("/")[0], []).append(row)
    head = [
        "source",
        "packages",
        "right",
        "true failures",
        "false alarms",
        "tests",
        "CPU s on Linux",
        "mean seed",
    ]
    lines = [_total(name, group) for name, group in (*groups.items(), ("all", rows))]
    return _table([*head, COSTLY], lines)


def cells(row: Row) -> list[str]:
    linux, ovid = row.linux, row.ovid
    return [
        row.name,
        ovid.verdict if ovid else "",
        row.answer().value,
        str(linux.tests) if linux else "",
        str(ovid.tests) if ovid else "",
        f"{linux.cpu_s:.2f}" if linux else "",
        f"{max(ovid.seed_cpu_s):.2f}" if ovid and ovid.seed_cpu_s else "",
        "yes" if row.is_costly() else "",
    ]


def _total(name: str, rows: list[Row]) -> list[str]:
    answers = [row.answer() for row in rows]
    costs = [
        (row.linux.cpu_s, row.ovid.seed_cpu_s)
        for row in rows
        if row.linux and row.ovid and row.ovid.seed_cpu_s
    ]
    return [
        name,
        str(len(rows)),
        str(sum(row.is_right() for row in rows)),
        str(answers.count(Answer.TRUE_FAILURE)),
        str(answers.count(Answer.FALSE_ALARM)),
        str(sum(row.linux.tests for row in rows if row.linux)),
        f"{sum(linux_s for linux_s, _ in costs):.1f}",
        f"{sum(sum(seeds) / len(seeds) for _, seeds in costs):.1f}",
        str(sum(row.is_costly() for row in rows)),
    ]


def _table(head: list[str], lines: list[list[str]]) -> str:
    widths = [max(map(len, column)) for column in zip(head, *lines)]
    rule = ["-" * width for width in widths]
    return "\n".join(f"| {' | '.join(map(str.ljust, line, widths))} |" for line in [head, rule, *lines])
