"""counter.py STORE [fixed]: keeps a counter on disk, and tells a witness each value that it considers durable.

It exits if it finds an older or a damaged value after a restart. Each store lacks a sync, which `fixed` adds.
"""

import ctypes
import mmap
import os
import socket
import sys
import time
from contextlib import suppress

FIXED = "fixed" in sys.argv
DAMAGED = -1


def sync(path):
    file = os.open(path, os.O_RDONLY)
    os.fsync(file)
    os.close(file)


def sync_if_fixed(path):
    if FIXED:
        sync(path)


def put(path, number, page=0, flags=0):
    file = os.open(path, os.O_WRONLY | os.O_CREAT | flags)
    os.pwrite(file, b"%08d" % number, 4096 * page)
    os.close(file)


def get(path, page=0):
    with open(path, "rb") as file:
        return int(os.pread(file.fileno(), 8, 4096 * page).strip(b"\0") or DAMAGED)


def numbered(prefix):
    return {int(name.removeprefix(prefix)) for name in os.listdir() if name.startswith(prefix)}


class Overwrite:
    def save(self, number):
        put("value", number)
        sync_if_fixed("value")

    def load(self):
        return get("value")


class Rename(Overwrite):
    def save(self, number):
        put("new", number, flags=os.O_SYNC)
        os.rename("new", "value")
        sync_if_fixed(".")


class RenameAndLog(Rename):
    def save(self, number):
        super().save(number)
        put("log", number, flags=os.O_APPEND)


class RenameAndOtherSync(Rename):
    def save(self, number):
        super().save(number)
        put("other", number, flags=os.O_DSYNC)


class Header:
    data = "value"

    def save(self, number):
        put(self.data, number, 1 + number % 2)
        sync_if_fixed(self.data)
        put("value", number)
        sync("value")
        sync(self.data)

    def load(self):
        number = get("value")
        return number if get(self.data, 1 + number % 2) == number else DAMAGED


class TwoFiles(Header):
    data = "data"


class Create:
    def save(self, number):
        put(f"done-{number}", 0)
        sync_if_fixed(".")

    def load(self):
        return max(numbered("done-") - numbered("open-"))


class Link(Create):
    def save(self, number):
        os.link("counter.py", f"done-{number}")
        with open("counter.py") as file:
            os.fdatasync(file)
        sync_if_fixed(".")


class Unlink(Create):
    def save(self, number):
        for name in ("open", "done"):
            put(f"{name}-{number}", 0)
            sync(".")
        os.unlink(f"open-{number}")
        sync_if_fixed(".")


class Truncate:
    def save(self, number):
        with open("value", "a") as file:
            file.truncate(10**6 - number)
        sync_if_fixed("value")

    def load(self):
        return 10**6 - os.path.getsize("value")


class StoreAgain(Overwrite):
    """Repeats a store into a mapping until its sync succeeds."""

    def __init__(self):
        self.file = os.open("value", os.O_RDWR | os.O_CREAT)
        os.ftruncate(self.file, 8192)
        self.map = mmap.mmap(self.file, 0)

    def save(self, number):
        while True:
            self.map[:8] = b"%08d" % number
            with suppress(OSError):
                return self.map.flush() if FIXED else None
            time.sleep(0.1)


class Protected(Overwrite):
    """Maps its file for reading, and only then makes the mapping writable."""

    def __init__(self):
        file, self.libc = os.open("value", os.O_RDWR | os.O_CREAT), ctypes.CDLL(None)
        os.ftruncate(file, 4096)
        os.fsync(file)
        self.libc.mmap.restype = ctypes.c_void_p
        self.address = ctypes.c_void_p(
            self.libc.mmap(None, 4096, mmap.PROT_READ, mmap.MAP_SHARED, file, None)
        )
        assert self.libc.mprotect(self.address, 4096, mmap.PROT_READ | mmap.PROT_WRITE) == 0

    def save(self, number):
        ctypes.memmove(self.address, b"%08d" % number, 8)
        sync_if_fixed("value")


class ZeroRange(StoreAgain):
    """The second page marks a value as incomplete."""

    def save(self, number):
        self.map[4096:4104] = b"%08d" % number
        self.map.flush()
        super().save(number)
        allocate, page = ctypes.CDLL(None).fallocate, ctypes.c_long(4096)
        # tmpfs lacks ZERO_RANGE, but has PUNCH_HOLE.
        assert any(allocate(self.file, mode, page, page) == 0 for mode in (16, 3))
        sync_if_fixed("value")
        assert self.map[4096] == 0

    def load(self):
        return get("value") - (get("value", 1) == get("value"))


def rows(number):
    """A transaction writes many pages, and their number varies."""
    return [(b"%02d" % key, b"%08d" % number * (1 + (key * number) % 700)) for key in range(12)]


def number_in(found):
    number = int(found[0][1])
    return number if found == rows(number) else DAMAGED


class Sqlite:
    """By default, a commit deletes the journal and does not sync the folder."""

    def __init__(self):
        import sqlite3

        self.database = sqlite3.connect("database")
        if FIXED:
            self.database.executescript("PRAGMA journal_mode = WAL; PRAGMA synchronous = FULL")
            self.database.execute("PRAGMA wal_autocheckpoint = 50")
        self.database.execute("CREATE TABLE IF NOT EXISTS rows (key PRIMARY KEY, value)")

    def save(self, number):
        with self.database:
            self.database.executemany("REPLACE INTO rows VALUES (?, ?)", rows(number))

    def load(self):
        assert self.database.execute("PRAGMA integrity_check").fetchall() == [("ok",)]
        return number_in(self.database.execute("SELECT * FROM rows ORDER BY key").fetchall())


class Lmdb:
    writes_through_map = False

    def __init__(self):
        import lmdb

        self.database = lmdb.open("database", metasync=FIXED, writemap=self.writes_through_map)

    def save(self, number):
        with self.database.begin(write=True) as transaction:
            transaction.cursor().putmulti(rows(number))

    def load(self):
        with self.database.begin() as transaction:
            return number_in(list(transaction.cursor()))


class MappedLmdb(Lmdb):
    writes_through_map = True


def witness():
    listener, highest = socket.create_server(("", 7000)), 0
    while True:
        with listener.accept()[0] as peer, suppress(OSError):
            peer.settimeout(0.2)  # The peer may lose power before it has sent anything.
            highest = max(highest, int(peer.recv(8) or 0))
            peer.send(b"%d" % highest)


def tell(number):
    """Returns the highest value that the witness has heard."""
    with socket.create_connection(("n2", 7000)) as peer:
        peer.send(b"%d" % number)
        return int(peer.recv(8))


def serve(store):
    if not os.path.exists("prepared"):
        store.save(0)
        put("prepared", 0)
        os.sync()
        time.sleep(0.1)
    number, promised = store.load(), tell(0)
    if number < promised:
        sys.exit(f"LOST: the disk has {number}, but {promised} was acknowledged")
    with socket.create_server(("", 7000)):
        while True:
            time.sleep(0.2)
            number += 1
            store.save(number)
            tell(number)


if sys.argv[1] == "witness":
    witness()
elif sys.argv[1] == "check":
    time.sleep(1)
    sys.exit(tell(0) == 0)
else:
    serve(globals()[sys.argv[1]]())
