"""The debugger's port admits only root and the user who started the run, also from within the grader's sandbox."""

import os
import platform
import shutil
import socket
import subprocess
import sys
import unittest

import restricted
from debuggers import DEBUGPY, Terminal
from grading_support import InSandbox, copy_checkout
from systems import OVID

OWNER, STRANGER = restricted.NOBODY, restricted.NOBODY - 1
# GDB's first question, and its request to detach.
QUESTION, DETACH = b"$?#3f", b"$D#44"
# Java connects by the second address.
ADDRESSES = ["127.0.0.1", "::ffff:127.0.0.1"][: 1 + os.path.exists("/proc/net/tcp6")]


def connect(user, port, address=ADDRESSES[0]):
    """A socket belongs to the user who has created it."""
    os.seteuid(user)
    try:
        peer = socket.socket(socket.AF_INET6 if ":" in address else socket.AF_INET)
    finally:
        os.seteuid(0)
    peer.settimeout(120)
    peer.connect((address, port))
    return peer


def is_answered(peer, request=QUESTION):
    with peer:
        try:
            peer.sendall(request)
            return bool(peer.recv(100))
        except ConnectionError:
            return False


@unittest.skipUnless(os.geteuid() == 0 and platform.machine() == "x86_64", "it needs root and x86-64")
class PortTest(InSandbox):
    def setUp(self):
        super().setUp()
        self.folder.chmod(0o755)
        self.ovid, self.work = shutil.copy(OVID, self.folder), self.folder / "work"
        self.work.mkdir()
        os.chown(self.work, OWNER, OWNER)
        source = b"#include <unistd.h>\nint main(void) { pause(); }"
        subprocess.run(["gcc", "-xc", "-", "-o", self.work / "process"], input=source, check=True)

    def start(self, way, *command, **variables):
        words = [*(restricted.command(way) if way else []), *command, "--debug-port=0"]
        return Terminal(self, words, cwd=self.work, env={**os.environ, "OVID_BIN": self.ovid, **variables})

    def start_node(self, way, **variables):
        words = "maelstrom test --virtual-time -w echo --bin ./process --node-count 1 --seed 1 --attach n0"
        return self.start(way, self.ovid, *words.split(), **variables)

    def start_grader(self, way):
        (self.work / "stopall").write_text("#!/bin/sh\n")
        (self.work / "stopall").chmod(0o755)
        grader = (
            copy_checkout(self.folder / "checkout", "labs/chatroom", "tests/chatroom") / "grading/grading.py"
        )
        return self.start(
            way, sys.executable, grader, ".", "--lab=chatroom", "-kbroadcast-single", "--attach=0"
        )

    def check(self, run, owner):
        port = run.port()
        # While one connection is served, another user's waits. Once closed, that seems to be root's.
        with connect(owner, port) as first:
            first.sendall(QUESTION)
            self.assertTrue(first.recv(100))
            with connect(STRANGER, port) as closed:
                closed.sendall(DETACH)
        for address in ADDRESSES:
            for user in STRANGER, OWNER, 0:
                self.assertEqual(
                    is_answered(connect(user, port, address)), user in (owner, 0), (user, address)
                )
        self.assertTrue(is_answered(connect(owner, port), DETACH))
        run.expect(f"refused: it came from user {STRANGER}, and the run belongs to user {owner}")
        self.assertEqual(run.finish().count("it came from user"), 1)

    def test_a_port_that_ovid_opens(self):
        self.check(self.start_node("user"), OWNER)

    def test_the_grader_of_an_ordinary_user(self):
        self.check(self.start_grader("user"), OWNER)

    def test_the_grader_of_root(self):
        self.check(self.start_grader(None), 0)

    def test_the_grader_in_a_container(self):
        self.check(self.start_grader("docker"), 0)

    @unittest.skipUnless(DEBUGPY.is_dir(), ".ci/tools has not installed debugpy")
    def test_an_agent(self):
        (self.work / "process").write_text(f"#!{sys.executable}\ninput()\n")
        run = self.start_node(None, PYTHONPATH=str(DEBUGPY))
        self.assertFalse(is_answered(connect(STRANGER, run.port())))
        run.expect(f"refused: it came from user {STRANGER}")
