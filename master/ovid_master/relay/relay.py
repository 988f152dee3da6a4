"""The relay: a process that carries all traffic between servers, each of which has a network of its own.

For every port that a server opens, the relay opens a mirror, a socket with the same address, in the namespace of every
other server. Unmodified programs thus reach each other on 127.0.0.1, the namespace of the mirror identifies the sender,
and there is no way around the relay.

A network is a namespace of the kernel, or that of a traced host. The relay polls for new listeners.
It also scans a server before it passes on anything from it: a peer that learns of a port, or of a crash, finds the
mirrors up to date.
"""

from __future__ import annotations

import errno
import json
import math
import os
import resource
import socket
from typing import Any

from ovid_master.relay.links import Link, Links, matches
from ovid_master.relay.relay_loop import KernelNamespace, Loop, Namespace, SteeredNamespace
from ovid_master.relay.relay_tcp import Dialer, Stream
from ovid_master.relay.relay_udp import Datagrams, UdpMirror
from ovid_master.script import faults
from ovid_master.system import clock
from ovid_master.system.listeners import Endpoint
from ovid_master.system.steering import SteeredNetwork
from ovid_master.trace.capture import Capture

MESSAGE_BYTES_MAX = 1 << 20
# Servers open their ports soon after they start, so they are scanned more often at first.
STARTUP_SECONDS, STARTUP_SCAN_SECONDS, SCAN_SECONDS = 1.0, 0.01, 0.1
DESCRIPTORS_PER_PEER = 6


class Peer:
    """One server id. Its namespace outlives restarts."""

    def __init__(self, namespace: Namespace) -> None:
        self.namespace = namespace
        self.endpoints: set[Endpoint] = set()
        self.master_ports: set[int] = set()
        # The mirrors of its endpoints, by the server in whose namespace they are.
        self.mirrors: dict[tuple[int, Endpoint], socket.socket | UdpMirror] = {}
        self.lacks_mirrors = False
        self.started_at: float | None = None  # None while it is down
        self.scanned_at = 0.0
        self.scanned_in_turn = -1


class Relay:
    """Serves the master's requests and the servers' traffic."""

    def __init__(self, ports: tuple[tuple[int, int], ...], capture: Capture | None) -> None:
        _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (hard, hard))
        self._ports = ports
        self._loop = Loop(capture)
        self._links = Links()
        self._datagrams = Datagrams(self._loop, self._links, self._scan_once)
        self._peers: dict[int, Peer] = {}
        self._streams: dict[Stream, None] = {}
        self._dialers: dict[tuple[Link, int], Dialer] = {}
        self._overload = 0  # the number of streams at which the relay last had to refuse one
        self._has_request = False
        self._poll_at = math.inf
        self._cut_pairs: list[tuple[int, int]] = []

    def run(self, control: socket.socket) -> None:
        """Returns when the master closes the control socket."""
        self._loop.watch(control, self._on_control)
        while True:
            self._loop.run_once()
            if self._has_request and not self._serve(control):
                return

    # Requests of the master

    def _on_control(self, _events: int) -> None:
        self._has_request = True

    def _serve(self, control: socket.socket) -> bool:
        """Answers a request, if one is waiting. False if the master is gone."""
        self._has_request = False
        control.setblocking(False)
        try:
            data, descriptors, _, _ = socket.recv_fds(control, MESSAGE_BYTES_MAX, 1)
        except BlockingIOError:
            return True
        if not data:
            return False
        # What the servers sent before this request is delivered before it takes effect.
        self._loop.run_once(may_wait=False)
        control.setblocking(True)
        control.send(json.dumps(self.answer(json.loads(data), descriptors)).encode())
        return True

    def answer(self, request: dict[str, Any], descriptors: list[int]) -> object:
        """Carries out a request of the master."""
        what, server = request["what"], request.get("server", -1)
        if what == "start":
            self._start(server, request, descriptors)
        elif what == "scan":
            self._scan(self._peers[server])
            return bool(self._peers[server].endpoints)
        elif what == "sockets":
            found = self._peers[server].namespace.endpoints()
            tcp = (each for each in found if each.kind == socket.SOCK_STREAM)
            return {"listening": sorted(f"{each.address}:{each.port}" for each in tcp)}
        elif what == "died":
            self._died(server)
        elif what == "killed":
            for stream in list(self._streams):
                stream.interrupt_write(server)
        elif what == "fault":
            self._inject(faults.parse(request["words"]))
        elif what == "links":
            self._links.set_broken(server, request["others"], request["is_broken"])
            self._links_changed()
        elif what == "delay":
            return self._links.longest_delay_seconds()
        elif what == "summary":
            links = [[*ends, link.delivered_bytes] for ends, link in self._links.all.items()]
            return {"links": [link for link in links if link[2]], "overload": self._overload}
        return None

    def _start(self, server: int, request: dict[str, Any], descriptors: list[int]) -> None:
        if server not in self._peers:
            network = request["network"]
            namespace = (
                SteeredNamespace(server, SteeredNetwork(*network))
                if network
                else KernelNamespace(server, descriptors[0])
            )
            for other in self._peers:
                self._links.between(server, other)
                self._links.between(other, server)
            self._peers[server] = Peer(namespace)
            self._links_changed()
        # The port for the master is private, unless the lab has its servers share it with their peers.
        if not any(low <= request["port"] <= high for low, high in self._ports):
            self._peers[server].master_ports.add(request["port"])
        self._peers[server].started_at = clock.now()
        for peer in self._peers.values():
            self._scan(peer)
        self._schedule_poll(clock.now() + STARTUP_SCAN_SECONDS)

    def _died(self, server: int) -> None:
        peer = self._peers[server]
        self._scan(peer)
        if not peer.endpoints:
            peer.started_at = None
        self._datagrams.close_reply_mirrors(peer.namespace)
        for stream in list(self._streams):
            if server in (stream.forward.link.sender, stream.forward.link.receiver):
                stream.lose_held_data()

    def _inject(self, fault: faults.Fault) -> None:
        if fault.kind != faults.RESET:
            self._links.apply(fault)
            self._links_changed()
            return
        for stream in list(self._streams):
            if matches(fault, stream.forward.link) or matches(fault, stream.backward.link):
                stream.abort("reset by the script")

    def _links_changed(self) -> None:
        cut_pairs = [ends for ends, link in self._links.all.items() if link.is_cut]
        if cut_pairs != self._cut_pairs and self._loop.capture is not None:
            self._loop.capture.write("cut", line=0, pairs=cut_pairs)
        self._cut_pairs = cut_pairs
        for peer in self._peers.values():
            self._update_mirrors(peer)
        for dialer in list(self._dialers.values()):
            dialer.dial()
        for stream in list(self._streams):
            stream.pump()

    # Mirrors

    def _schedule_poll(self, due: float) -> None:
        if due < self._poll_at:
            self._poll_at = due
            self._loop.call_at(due, lambda: self._poll(due))

    def _poll(self, due: float) -> None:
        """Scans the running servers whose turn it is, and sleeps until the next one's."""
        if due != self._poll_at:
            return  # An earlier poll has replaced this one.
        now, self._poll_at = clock.now(), math.inf
        next_at = math.inf
        for peer in self._peers.values():
            if peer.started_at is None:
                continue
            is_starting = now - peer.started_at < STARTUP_SECONDS
            if is_starting or now - peer.scanned_at >= SCAN_SECONDS:
                self._scan(peer)
            next_at = min(next_at, now if is_starting else peer.scanned_at + SCAN_SECONDS)
        self._schedule_poll(max(next_at, now + STARTUP_SCAN_SECONDS))

    def _scan_once(self, server: int) -> None:
        if self._peers[server].scanned_in_turn != self._loop.turn:
            self._scan(self._peers[server])

    def _scan(self, peer: Peer) -> None:
        peer.scanned_at, peer.scanned_in_turn = clock.now(), self._loop.turn
        endpoints = peer.namespace.endpoints()
        if endpoints != peer.endpoints or peer.lacks_mirrors:
            peer.endpoints = endpoints
            self._update_mirrors(peer)

    def _update_mirrors(self, peer: Peer) -> None:
        owner = peer.namespace.server
        wanted = set()
        for endpoint in sorted(peer.endpoints):
            if endpoint.kind == socket.SOCK_STREAM and endpoint.port in peer.master_ports:
                continue
            for place in self._peers.keys() - {owner}:
                # Without its mirror a connection across a partition is refused.
                if endpoint.kind == socket.SOCK_DGRAM or not self._links.between(place, owner).is_cut:
                    wanted.add((place, endpoint))
        for key in sorted(peer.mirrors.keys() - wanted):
            mirror = peer.mirrors.pop(key)
            if isinstance(mirror, UdpMirror):
                self._datagrams.close(mirror)
            else:
                self._peers[key[0]].namespace.own_inodes.discard(os.fstat(mirror.fileno()).st_ino)
                self._loop.close(mirror)
        peer.lacks_mirrors = False
        for place, endpoint in sorted(wanted - peer.mirrors.keys()):
            try:
                peer.mirrors[place, endpoint] = self._open(
                    self._peers[place].namespace, peer.namespace, endpoint
                )
            except OSError as error:
                if error.errno != errno.EADDRINUSE:
                    raise
                peer.lacks_mirrors = True

    def _open(self, place: Namespace, owner: Namespace, endpoint: Endpoint) -> socket.socket | UdpMirror:
        if endpoint.kind == socket.SOCK_DGRAM:
            self._datagrams.close_reply_mirrors(owner, endpoint.port)
            return self._datagrams.open(place, owner, endpoint, endpoint.port)
        sock = place.socket(endpoint.address, socket.SOCK_STREAM)
        try:
            sock.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
            if sock.family == socket.AF_INET6:
                sock.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, endpoint.is_v6_only)
            sock.bind((endpoint.address, endpoint.port))
            sock.listen(socket.SOMAXCONN)
        except OSError:
            sock.close()
            raise
        place.own_inodes.add(os.fstat(sock.fileno()).st_ino)
        link = self._links.between(place.server, owner.server)
        dialer = self._dialers.setdefault((link, endpoint.port), Dialer(self._loop, link, owner, self._adopt))
        self._loop.watch(sock, lambda _: dialer.accept(sock))
        return sock

    def _streams_max(self) -> int:
        """Each stream needs two descriptors. A fifth of them is kept for mirrors that are opened later."""
        in_use = sum(len(peer.namespace.own_inodes) + DESCRIPTORS_PER_PEER for peer in self._peers.values())
        return (resource.getrlimit(resource.RLIMIT_NOFILE)[0] * 4 // 5 - in_use) // 2

    def _adopt(self, near: socket.socket, link: Link) -> Stream:
        """Makes a stream of a connection that a mirror has accepted."""
        self._scan_once(link.sender)
        links = (link, self._links.between(link.receiver, link.sender))
        stream = Stream(self._loop, near, links, self._scan_once)
        if len(self._streams) >= self._streams_max():
            self._overload = len(self._streams)
            stream.abort("too many connections")
        else:
            self._streams[stream] = None
            stream.on_close = self._streams.pop
        return stream
