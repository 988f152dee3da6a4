"""The steps from which the scripts for a replicated chat log are made."""

from __future__ import annotations

import random
from collections.abc import Iterable

WORDS = ("river", "hill", "sea", "wood", "lake", "field", "cloud", "stone")
FIRST_PORT = 10000
# Longer than the model's RECOVERY_SECONDS and LAG_SECONDS, so that the last reads must be complete.
RECOVERY_MS, LAG_MS = 3100, 1100


class Steps:
    """A script under construction."""

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self.servers = list(range(rng.choice((3, 3, 4, 5))))
        self.lines: list[str] = []
        self._majority = len(self.servers) // 2 + 1
        self._words: list[str] = []  # by mid
        self._open: list[int] = []  # mids that the script has not waited for
        self._starts = 0

    def start(self, servers: Iterable[int]) -> None:
        for server in servers:
            self._add(f"{server} start {len(self.servers)} {FIRST_PORT + self._starts}")
            self._starts += 1

    def commit(self, server: int) -> None:
        self._await([self._send(server)])

    def finish(self) -> None:
        self._add("heal")
        self._check_recovery(RECOVERY_MS)

    def _check_recovery(self, after_ms: int) -> None:
        self._add(f"sleep {after_ms - LAG_MS}")
        self.commit(self._rng.choice(self.servers))
        # Unlike `sleep`, a read waits for the acknowledgement.
        self._read(self.servers[:1])
        self._add(f"sleep {LAG_MS}")
        self._read(self.servers)

    def _recover(self, victims: list[int]) -> None:
        """Restarts servers. Each message that may have died with them is sent again or abandoned."""
        self.start(victims)
        self._open = [mid for mid in self._open if self._rng.random() < 0.6]
        for mid in self._open:
            self._send(self._rng.choice(self.servers), mid)
        self._await(self._open)

    def _send(self, server: int, mid: int | None = None) -> int:
        if mid is None:
            mid = len(self._words)
            is_repeated = self._words and self._rng.random() < 0.1
            self._words.append(self._words[-1] if is_repeated else f"{self._rng.choice(WORDS)}{mid}")
            self._open.append(mid)
        self._add(f"{server} msg {mid} {self._words[mid]}")
        return mid

    def _await(self, mids: list[int]) -> None:
        self._add(*(f"-1 waitForAck {mid}" for mid in mids))
        self._open = [mid for mid in self._open if mid not in mids]

    def _read(self, servers: Iterable[int]) -> None:
        self._add(*(f"{server} get chatLog" for server in servers))

    def _sleep(self, ms_min: int, ms_max: int) -> None:
        self._add(f"sleep {self._rng.randint(ms_min, ms_max)}")

    def _others(self, servers: list[int]) -> list[int]:
        return [server for server in self.servers if server not in servers]

    def _partition(self, *groups: Iterable[int]) -> None:
        self._add(" ".join(["partition", *(",".join(map(str, sorted(group))) for group in groups)]))

    def _add(self, *lines: str) -> None:
        self.lines.extend(lines)
