"""Assembles the starter code of a lab from the parts in examples/starters, whose README describes them."""

from __future__ import annotations

from fnmatch import fnmatch
from pathlib import Path

from ovid_master import CHECKOUT

_ROOT = Path(CHECKOUT, "examples", "starters")
_SUFFIXES = {"python": ".py", "go": ".go", "java": ".java", "rust": ".rs"}
LANGUAGES = tuple(_SUFFIXES)

# The folders that are laid over the chat room's starter, in order.
_LAYERS: dict[str, tuple[str, ...]] = {
    "chatroom": (),
    "commit": ("helpers/peers", "helpers/journal", "labs/commit"),
    "paxos": ("helpers/peers", "helpers/journal", "labs/paxos"),
    "raft": ("helpers/peers", "helpers/journal", "labs/raft"),
    "chain": ("helpers/peers", "labs/chain"),
    "bayou": ("helpers/peers", "labs/bayou"),
    "glomers": ("labs/glomers/{language}",),
}
# A Glomers node has no master and no sockets, so it takes only these files of the chat room's starter.
_GLOMERS_BASE = (".gitignore", "build", "go.mod", "loop.py", "loop.go", "Loop.java")


def files(lab: str, language: str) -> dict[str, bytes]:
    """Maps each path in the handout to its contents. The result is empty if the lab has no starter code.

    The caller makes the files that begin with `#!` executable.
    """
    if language not in LANGUAGES:
        raise ValueError(f"there is no starter code in {language!r}; choose one of {', '.join(LANGUAGES)}")
    if lab not in _LAYERS or not _ROOT.is_dir():
        return {}
    # A checkout may hold build products, since the chat room's starters can be built in place.
    ignored = [line.strip("/") for line in (_ROOT / language / ".gitignore").read_text("utf-8").split()]
    foreign = [f"*{suffix}" for name, suffix in _SUFFIXES.items() if name != language]
    found = _read(_ROOT / language, ignored)
    if lab == "glomers":
        found = {name: data for name, data in found.items() if name in _GLOMERS_BASE}
    for layer in _LAYERS[lab]:
        found.update(_read(_ROOT / layer.format(language=language), [*foreign, "__pycache__"]))
    return dict(sorted(found.items()))


def _read(folder: Path, skipped: list[str]) -> dict[str, bytes]:
    found = {}
    for path in folder.iterdir():
        if any(fnmatch(path.name, pattern) for pattern in skipped):
            continue
        if path.is_dir():
            found.update({f"{path.name}/{name}": data for name, data in _read(path, skipped).items()})
        else:
            found[path.name] = path.read_bytes()
    return found


def python_transport() -> list[Path]:
    """The Python starter's modules for messages between servers."""
    return [
        _ROOT / "python" / "loop.py",
        _ROOT / "python" / "net.py",
        _ROOT / "helpers" / "peers" / "peers.py",
    ]
