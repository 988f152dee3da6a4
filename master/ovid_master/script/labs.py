"""Finds labs. The chat room's verbs stand here in a table; every other lab is a folder with a `lab.json`.

A verb's effect is what the master does: it starts a server, crashes it, or sends it the line. Everything else
(which words the verb takes, whether the server answers, what a right answer looks like, the help text) stands
in the table.
"""

from __future__ import annotations

from dataclasses import dataclass, field
from pathlib import Path

from ovid_master import CHECKOUT
from ovid_master.script import faults, lab_file
from ovid_master.script.lab_file import CRASH, SEND, START, LabFile, LabMistake, LabVerb
from ovid_master.system.text import plain


@dataclass(frozen=True)
class Lab:
    """A lab's verbs and what its contract promises about time."""

    name: str
    verbs: dict[str, LabVerb]
    # The verb that asks a server which servers it believes alive, used to wait for a condition instead of a time.
    alive_verb: str
    alive_word: bytes
    # The verb that has a server tell all others something, and the one that asks for what was told. A broadcast that is
    # followed by so much quiet is in all logs, before every later one.
    broadcast_verb: str
    log_verb: str
    quiet_seconds: float
    start_seconds: float
    crash_seconds: float
    count_max: int
    port_min: int
    crash_line: bytes
    # As in LabFile.
    has_ids: bool = True
    separate: bool = True
    ports: tuple[tuple[int, int], ...] = faults.ALL_PORTS
    fault_model: faults.FaultModel = field(default_factory=faults.FaultModel)

    def reported_alive(self, answer: bytes) -> frozenset[int] | None:
        """The ids in the answer to the alive verb; None when it is not made of ids."""
        word, _, ids = answer.partition(b" ")
        parts = ids.strip().split(b",")
        if word != self.alive_word or not all(part.isdigit() and len(part) < 10 for part in parts):
            return None
        return frozenset(int(part) for part in parts)


def _table(*verbs: LabVerb) -> dict[str, LabVerb]:
    return {verb.name: verb for verb in verbs}


CHATROOM = Lab(
    name="chatroom",
    verbs=_table(
        LabVerb(
            "start", START, ("n", "port"), "start server <id> of <n>; it listens for the master on <port>"
        ),
        LabVerb("get", SEND, (), "print the server's message log", answer="messages"),
        LabVerb("alive", SEND, (), "print the ids of the servers that it considers alive", answer="alive"),
        LabVerb("broadcast", SEND, ("message...",), "broadcast a message from this server"),
        LabVerb("crash", CRASH, (), "kill the server"),
    ),
    alive_verb="alive",
    alive_word=b"alive",
    broadcast_verb="broadcast",
    log_verb="get",
    quiet_seconds=1.0,
    start_seconds=3.0,
    crash_seconds=1.0,
    count_max=7000,
    port_min=10000,
    crash_line=b"crash",
    # The course's own solutions use ports from 20000 or 30000.
    ports=((3000, 9999), (20000, 32767)),
    fault_model=faults.FaultModel(
        (faults.DELAY, faults.SPLIT, faults.MERGE, faults.KILL), delay_ms_max=100, messages_max=250
    ),
)

# The labs that come with the master.
SYSTEM_FILE = "system.toml"
FOLDER = Path(CHECKOUT, "labs")


def names() -> list[str]:
    """The labs that need no folder to be named."""
    folders = [path.parent for path in FOLDER.glob(f"*/{lab_file.FILE}")]
    return [CHATROOM.name, *sorted(folder.name for folder in folders if not is_system(folder))]


def is_system(folder: Path) -> bool:
    """Whether a folder is a lab that `ovid test` runs. A lab with verbs is the master's, whatever else it has."""
    if not (folder / SYSTEM_FILE).is_file():
        return False
    try:
        return '"verbs"' not in plain((folder / lab_file.FILE).read_bytes())
    except OSError:
        return True


def folder_of(name: str) -> Path | None:
    """The folder of a lab that is given by its name or by its folder; None for the chat room."""
    if name == CHATROOM.name:
        return None
    is_path = "/" in name and Path(name).is_dir()
    for folder in [Path(name)] if is_path else [FOLDER / name, Path(name)]:
        if is_system(folder):
            raise LabMistake(f"the lab {name} has no scripts for the master; use `ovid grade` or `ovid test`")
        if (folder / lab_file.FILE).is_file():
            return folder.resolve()
    if Path(name).is_dir():
        raise LabMistake(f"the folder {name} has no {lab_file.FILE} and no {SYSTEM_FILE}")
    raise LabMistake(
        f"unknown lab {name!r}: use a folder with a {lab_file.FILE}, or one of {', '.join(names())}"
    )


def find(name: str) -> Lab | LabFile:
    """The lab of this name, in this folder, or described by this text; LabMistake when there is none."""
    if name.lstrip().startswith("{"):
        return lab_file.parse(name, "lab", "the description")
    folder = folder_of(name)
    return CHATROOM if folder is None else lab_file.read(folder)
