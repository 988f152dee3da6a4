"""Builds self-contained HTML pages. Plain strings are always escaped; only `Html` values are markup."""

from __future__ import annotations

import html
from collections.abc import Iterable

from ovid_master.system.text import printable

# Inline scripts and styles are allowed because an embedded trace page inherits this policy. Nothing can be loaded.
POLICY = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; img-src data:"
# The frame of a trace page cannot reach the page around it. Its help closes by a form, and it copies commands.
FRAME = {"sandbox": "allow-scripts allow-forms", "allow": "clipboard-write *"}
STYLE = """
:root { color-scheme: light dark; --text: #1c2330; --soft: #5a6575; --back: #fff; --panel: #f3f5f8; --line: #d8dde5;
  --accent: #2458d3; --good: #17753a; --bad: #bd2730; }
@media (prefers-color-scheme: dark) { :root { --text: #e4e8ef; --soft: #9ba6b6; --back: #14181f; --panel: #1e242e;
  --line: #333c4a; --accent: #7fa5ff; --good: #62cf8a; --bad: #ff8a8f; } }
body { font: 16px/1.5 system-ui, sans-serif; color: var(--text); background: var(--back); max-width: 72rem;
  margin: 0 auto; padding: 1rem 1.25rem 3rem; overflow-wrap: anywhere; }
h1 { font-size: 1.6rem; margin: .5rem 0 0; }
h2 { font-size: 1.2rem; margin: 2rem 0 .5rem; }
a { color: var(--accent); }
pre { font-size: .85rem; background: var(--panel); padding: .75rem; border-radius: 6px; white-space: pre-wrap; }
table { border-collapse: collapse; width: 100%; }
th, td { text-align: left; vertical-align: top; padding: .35rem .75rem .35rem 0; border-bottom: 1px solid var(--line); }
th { color: var(--soft); font-weight: 600; }
td { min-width: 7rem; }
td.number { min-width: 0; }
summary { cursor: pointer; }
iframe { width: 100%; height: 85vh; border: 1px solid var(--line); border-radius: 6px; margin-top: .5rem; }
.number { text-align: right; white-space: nowrap; font-variant-numeric: tabular-nums; }
.score { font-size: 1.35rem; font-weight: 600; margin: .75rem 0; }
.soft { color: var(--soft); }
.good { color: var(--good); }
.bad { color: var(--bad); }
.test { border-bottom: 1px solid var(--line); padding: .4rem 0; }
.test details { margin: .4rem 0 .4rem 1rem; }
.histogram { display: flex; gap: 4px; height: 11rem; max-width: 46rem; font-size: .8rem; text-align: center; }
.histogram > div { flex: 1; display: flex; flex-direction: column; justify-content: flex-end; }
.histogram .bar { background: var(--accent); border-radius: 3px 3px 0 0; min-height: 1px; }
@media (max-width: 40rem) {
  thead { display: none; }
  table, tbody { display: block; }
  tr { display: flex; flex-wrap: wrap; gap: 0 1rem; padding: .5rem 0; border-bottom: 1px solid var(--line); }
  td, td.number { min-width: 0; padding: 0; border: 0; text-align: left; }
  td:first-child { flex-basis: 100%; }
  td:empty { display: none; }
  td + td::before { content: attr(data-heading) ": "; color: var(--soft); }
  .histogram { gap: 2px; font-size: .7rem; white-space: nowrap; }
}
"""


class Html(str):
    """Markup that is already escaped."""


def join(parts: Iterable[str]) -> Html:
    """The parts one after another, with plain strings escaped."""
    return Html("".join(part if isinstance(part, Html) else _escaped(part) for part in parts))


def tag(name: str, *children: str, **attributes: str) -> Html:
    """An element. In an attribute's name, a trailing `_` is dropped and the others become hyphens."""
    pairs = (f' {key.rstrip("_").replace("_", "-")}="{_escaped(value)}"' for key, value in attributes.items())
    return Html(f"<{name}{''.join(pairs)}>{join(children)}</{name}>")


def table(headings: list[str], rows: Iterable[list[str]], numbers: tuple[int, ...] = ()) -> Html:
    """A table, in which the columns with the indices `numbers` are aligned right. On a phone, each row is a block."""

    def row(name: str, cells: list[str]) -> Html:
        classes = [{"class_": "number"} if index in numbers else {} for index in range(len(cells))]
        return tag(
            "tr",
            *(
                tag(name, cell, data_heading=heading, **each)
                for cell, heading, each in zip(cells, headings, classes)
            ),
        )

    return tag(
        "table", tag("thead", row("th", headings)), tag("tbody", *(row("td", cells) for cells in rows))
    )


def page(title: str, body: Iterable[str], script: str = "", policy: str = POLICY) -> str:
    """A whole document. `script` must not contain any user's text."""
    return (
        '<!doctype html>\n<html lang="en">\n<meta charset="utf-8">\n'
        f'<meta http-equiv="Content-Security-Policy" content="{policy}">\n'
        '<meta name="viewport" content="width=device-width, initial-scale=1">\n'
        f"{tag('title', title)}\n<style>{STYLE}</style>\n{tag('body', *body, tag('script', Html(script)))}\n</html>\n"
    )


def _escaped(text: str) -> str:
    return html.escape(printable(text, keep="\n\t"))
