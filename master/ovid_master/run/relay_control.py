"""How the master reaches the relay: as another process, or in virtual time as part of the engine."""

from __future__ import annotations

import json
import os
import signal
import socket
import traceback
from collections.abc import Iterable
from typing import Any

from ovid_master.relay.links import Link, Links, matches
from ovid_master.script import faults
from ovid_master.system import linux
from ovid_master.trace.capture import Capture
from ovid_master.virtual_time.engine import Engine

REPLY_SECONDS = 30.0
Ports = tuple[tuple[int, int], ...]


class RelayError(Exception):
    """The relay or a host failed. That is not the servers' fault, and the run cannot continue."""


class RelayProcess:
    """A relay in its own process, so that traffic flows whatever the master waits for."""

    def __init__(self, ports: Ports, capture: Capture | None) -> None:
        from ovid_master.relay.relay import Relay  # It needs Linux.

        self._control, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
        self.pid = os.fork()
        if self.pid:
            theirs.close()
            self._control.settimeout(REPLY_SECONDS)
            return
        try:
            # A session of its own spares it Ctrl-C, and gives it its own share of the processor.
            os.setsid()
            self._control.close()
            for descriptor in (0, 1):
                os.dup2(os.open(os.devnull, os.O_RDWR), descriptor)
            Relay(ports, capture).run(theirs)
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)

    def ask(self, request: dict[str, object], descriptors: list[int]) -> object:
        """The relay's answer to a request."""
        try:
            data = json.dumps(request, default=lambda network: [network.port, network.folder])
            socket.send_fds(self._control, [data.encode()], descriptors)
            reply = self._control.recv(1 << 20)
        except OSError as error:
            raise RelayError(f"the relay does not answer: {linux.describe(error)}") from error
        if not reply:
            raise RelayError("the relay has exited")
        return json.loads(reply)

    def close(self) -> None:
        """Stops the relay."""
        self._control.close()
        os.kill(self.pid, signal.SIGKILL)
        os.waitpid(self.pid, 0)


class EngineRelay:
    """In virtual time the engine carries the traffic, and this answers the requests for a relay."""

    def __init__(self, ports: Ports, engine: Engine) -> None:
        self.pid = os.getpid()
        self._ports, self._engine = ports, engine
        self._links = Links()
        self._servers: set[int] = set()
        self._has_parked = False

    def ask(self, request: dict[str, Any], descriptors: list[int]) -> object:
        """The answer that a relay would give."""
        what, server, links = request["what"], request.get("server", 0), self._links.all
        if what == "scan":
            return self._engine.ask("scan", host=server)
        if what == "sockets":
            return self._engine.ask_quietly("sockets", host=server)
        if what == "summary":
            return {"links": self._engine.ask_quietly("traffic") or [], "overload": 0}
        if what == "delay":
            return self._links.longest_delay_seconds()
        if what == "start":
            self._start(server, request["port"])
        elif what == "links":
            self._links.set_broken(server, request["others"], request["is_broken"])
            self._send_links()
        elif what != "fault":
            self._engine.tell(what, host=server)
        elif (fault := faults.parse(request["words"])).kind in (faults.RESET, faults.PARK, faults.UNPARK):
            self._has_parked |= fault.kind == faults.PARK
            self._engine.tell(
                fault.kind, links=[ends for ends, link in links.items() if matches(fault, link)]
            )
        else:
            self._links.apply(fault)
            self._send_links()
            if fault.kind == faults.HEAL and self._has_parked:
                self._engine.tell(faults.UNPARK, links=list(links))
        return None

    def close(self) -> None:
        """The engine outlives the relay, since it still has the servers."""

    def _start(self, server: int, port: int) -> None:
        # The port for the master is private, unless the lab has its servers share it with their peers.
        is_shared = any(low <= port <= high for low, high in self._ports)
        self._engine.tell("host", host=server, private_port=None if is_shared else port)
        if server not in self._servers:
            pairs = [pair for other in self._servers for pair in ((server, other), (other, server))]
            self._servers.add(server)
            self._send_links(self._links.between(*pair) for pair in pairs)

    def _send_links(self, links: Iterable[Link] | None = None) -> None:
        rows = [
            {
                "sender": it.sender,
                "receiver": it.receiver,
                "is_cut": it.is_cut,
                "delay_us": round(it.delay_seconds * 1e6),
                "is_split": it.is_split,
                "is_merged": it.is_merged,
                "drop_percent": it.drop_percent,
                "duplicate_percent": it.duplicate_percent,
            }
            for it in links or self._links.all.values()
        ]
        self._engine.tell("links", links=rows)
