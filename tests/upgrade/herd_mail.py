"""Upgrades Herd's nodes while a relay holds their mail. The old program must have relays, as 0.2.0 has."""

from __future__ import annotations

import argparse
import signal
import tempfile
from pathlib import Path

from herd import ANN, BEN, EVE, Herd
from rolling import Load


def upgrade(herd: Herd, old: Path, new: Path) -> None:
    def expect(node: int, line: str, part: str = "") -> None:
        Load(herd).wait_until(lambda: None if part in herd.run(node, line) else f"`{line}` lacks {part!r}")

    # Ann's node is the relay of the others.
    for node in (ANN, BEN, EVE):
        herd.start(node, old)
    expect(BEN, "who tea", "user2")
    herd.run(BEN, "found --private attic")
    expect(EVE, f"follow {herd.run(BEN, 'invite attic')}")
    expect(BEN, "members attic", "user2")
    herd.stop(EVE, signal.SIGTERM)
    for line, log in (("say attic", "attic"), ("to user2", "user2")):
        herd.run(BEN, f"{line} by-old")
        expect(BEN, f"log {log}", "[held by a relay] user1: by-old")
    for node in (BEN, ANN):
        herd.stop(node, signal.SIGKILL)

    # Eve can get the mail only from the relay's disk.
    for node in (ANN, EVE):
        herd.start(node, new)
    for log in ("attic", "user1"):
        expect(EVE, f"log {log}", "user1: by-old")
    herd.stop(EVE, signal.SIGTERM)
    herd.start(BEN, new)
    for line, log in (("say attic", "attic"), ("to user2", "user2")):
        expect(BEN, f"log {log}", "[delivered] user1: by-old")
        herd.run(BEN, f"{line} by-new")
        expect(BEN, f"log {log}", "[held by a relay] user1: by-new")
    herd.stop(BEN, signal.SIGKILL)

    # A recipient who has gone back to the old program reads the mail of the new one.
    herd.start(EVE, old)
    for log in ("attic", "user1"):
        expect(EVE, f"log {log}", "user1: by-new")

    # The old program reads the key epoch that a departure starts, and the new one reads the old one's keys.
    herd.start(BEN, new)
    expect(BEN, "members attic", "user2")
    expect(ANN, f"follow {herd.run(BEN, 'invite attic')}")
    expect(EVE, "members attic", "user0")
    herd.run(ANN, "leave attic")
    Load(herd).wait_until(lambda: "Ann is listed" if "user0" in herd.run(BEN, "members attic") else None)
    for writer, reader in ((BEN, EVE), (EVE, BEN)):
        herd.run(writer, f"say attic after-{writer}")
        expect(reader, "log attic", f"after-{writer}")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old", type=Path)
    parser.add_argument("new", type=Path)
    args = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="ovid-upgrade-") as folder:
        herd = Herd(Path(folder))
        try:
            upgrade(herd, args.old.resolve(), args.new.resolve())
        finally:
            herd.close()
    print("herd with held mail: ok")


if __name__ == "__main__":
    main()
