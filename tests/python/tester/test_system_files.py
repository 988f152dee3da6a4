"""`ovid test`: the hosts' files, what a power loss takes from them, and their limits."""

import os
import shutil

import restricted
import tiers
from systems import CHECKOUT, InFolder

ALL_POINTS = "--crash-points=20"


@tiers.sampled
class PowerLoss(InFolder):
    def write(self, store):
        source = CHECKOUT / "tests/systems/disk"
        shutil.copy(source / "counter.py", self.folder)
        shutil.copy(source / "sqlite.toml", self.folder / "system.toml")
        self.edit("system.toml", "counter.py Sqlite", f"-S counter.py {store}")

    def check(self, *stores, **options):
        for store in tiers.size(stores[:1], stores):
            with self.subTest(store):
                self.write(store)
                self.assertRegex(
                    self.ovid("--seeds", 3, *tiers.size([], [ALL_POINTS]), status=0, **options),
                    r"[1-9]\d* power-loss",
                )
                self.edit("system.toml", " fixed", "")
                self.assertIn("LOST: the disk has", self.failure(**options))

    def test_unsynced_changes_to_folders_and_lengths_are_lost(self):
        self.check("Create", "Link", "Unlink", "Truncate", "Rename")

    def test_writes_to_other_files_do_not_save_a_rename(self):
        self.check("RenameAndLog", "RenameAndOtherSync")

    def test_pages_reach_the_disk_in_any_order(self):
        self.check("Overwrite", "Header", "TwoFiles")

    def test_sqlite_loses_a_commit_by_default_and_none_in_wal_mode(self):
        self.check("Sqlite")

    def test_a_default_container_is_enough(self):
        self.check("Unlink", prefix=restricted.command("docker"))

    def test_a_synced_range_of_zeros_in_a_mapped_file_stays_under_any_path(self):
        self.folder /= os.fsdecode(b"caf\xe9")
        self.folder.mkdir()
        self.check("ZeroRange")

    def test_a_mapping_that_becomes_writable_later_loses_its_changes_too(self):
        self.check("Protected")

    def test_a_failed_sync_of_a_mapping_can_be_repaired(self):
        self.write("StoreAgain")
        self.edit("system.toml", '"power-loss"', '"sync-error", "power-loss"')
        self.assertRegex(
            self.ovid("--seeds", 6, *tiers.size([], [ALL_POINTS]), status=0), r"[1-9]\d* sync-error"
        )


class Files(InFolder):
    def once(self, script, *words, top="", status=0):
        self.put("system.toml", f'{top}\n[test]\nonce = "./script"\n')
        self.put("script", script if script.startswith("#!") else f"#!/bin/sh -e\n{script}\n")
        return self.ovid("--seed", 1, *words, status=status)

    def test_another_start_sees_the_same_times_and_inodes(self):
        status = "stat -c '%n %i %y' *.log"
        once = f"for name in c a b; do echo >$name.log; sleep 60; done; {status} >before"
        check = f"ls -t *.log | xargs | grep 'b.log a.log c.log' && {status} | diff before -"
        self.put("system.toml", f'progress-timeout = 1\n[test]\nonce = "{once}"\ncheck = "{check}"')
        self.ovid("--seed", 1, status=0)

    def test_the_path_of_the_store_does_not_show(self):
        script = """#!/usr/bin/env python3
import socket
server, name = socket.socket(socket.AF_UNIX), "/tmp/" + 100 * "s"
server.bind(name)
assert server.getsockname() == name
"""
        self.once(script, "--store", "long" * 40)

    def test_only_reserved_space_is_usable_on_a_full_disk(self):
        system = """faults = ["disk-full"]
progress-timeout = 1
[servers]
setup = "touch log && fallocate --keep-size --length 4M log"
run = "python3 -S server.py"
[test]
check = "bash -c 'grep -x 0 </dev/tcp/n1/7000'"
"""
        server = """import os, select, socket
listener, log, failures = socket.create_server(("", 7000)), os.open("log", os.O_WRONLY), 0
while True:
    try: os.write(log, bytes(4096))
    except OSError: failures += 1
    if select.select([listener], [], [], 0.2)[0]: listener.accept()[0].send(b"%d" % failures)
"""
        self.put("system.toml", system)
        self.put("server.py", server)
        self.assertRegex(self.ovid("--seeds", 3, status=0), r"[1-9]\d* disk-full")
        self.edit("system.toml", "4M", "1")
        self.assertIn("grep -x 0", self.failure())

    def test_a_large_project_is_shared_and_only_changes_are_stored(self):
        modules = self.folder / "node_modules"
        modules.mkdir()
        for number in range(25_000):
            (modules / str(number)).touch()
        self.once("cd node_modules; [ $(ls | wc -l) = 25000 ]; cat 1; echo new >>2; rm 3; ! [ -e 3 ]")
        stored = self.folder / "store/latest/nodes/test"
        files = {str(it.relative_to(stored)): it.read_text() for it in stored.rglob("*") if it.is_file()}
        self.assertEqual(files, {"node_modules/2": "new\n"})
        self.assertEqual([(modules / name).read_text() for name in "23"], ["", ""])

    def test_a_copy_on_write_reaches_mappings_and_descriptors_in_flight(self):
        for name in "ab":
            self.put(name, "0" * 8192)
        self.once("""#!/usr/bin/env python3
import mmap, os, socket
private = mmap.mmap(os.open("a", os.O_RDONLY), 0, mmap.MAP_PRIVATE)
private[:1] = b"2"
sender, receiver = socket.socketpair()
socket.send_fds(sender, [b"x"], [os.open("b", os.O_RDONLY)])
for name in "ab": os.write(os.open(name, os.O_WRONLY), b"1" * 8192)
assert private[:2] + private[-1:] == b"201"
assert os.read(socket.recv_fds(receiver, 1, 1)[1][0], 1) == b"1"
""")

    def test_a_descriptor_cannot_change_a_file_of_the_machine(self):
        self.put("tools/file", "")
        self.put("project/system.toml", '[test]\nonce = "python3 change.py"')
        path = self.folder / "tools/file"
        self.put("project/change.py", f"import os\nos.fchmod(os.open('{path}', os.O_RDONLY), 0o600)")
        said = self.ovid("project/system.toml", status=1, PATH=f"{os.environ['PATH']}:{path.parent}")
        self.assertIn("Read-only file system", said)
        self.assertIn(f"tries to change {path}, which Linux would allow", " ".join(said.split()))
        self.assertEqual(path.stat().st_mode & 0o777, 0o644)

    def test_the_project_keeps_its_links_and_the_order_of_its_times(self):
        for name, seconds in (("product", 1_750_000_000), ("source", 1_750_000_001)):
            self.put(name, "")
            os.utime(self.folder / name, (seconds, seconds))
        (self.folder / "absolute").symlink_to(self.folder / "source")
        (self.folder / "detour").symlink_to(f"../{self.folder.name}/source")
        self.once("find source -newer product | grep .; [ absolute -ef source ]; [ detour -ef source ]")

    def test_inotify_wakes_another_command(self):
        self.put("log", "")
        commands = '["timeout 9 tail -f log | grep new", "sleep 3; echo new >>log"]'
        self.put("system.toml", f"[test]\nonce = {commands}")
        self.ovid("--seed", 1, status=0)

    def test_the_limit_on_files_names_the_program_and_can_be_raised(self):
        script = "dd if=/dev/zero of=a bs=1M count=6; dd if=/dev/zero of=/tmp/b bs=1M count=6"
        said = self.once(script, top="disk-limit = 10", status=2)
        self.assertRegex(said, r"(?s)10 MiB.*\bdd\b.*raise `disk-limit`")
        self.once(script, top="disk-limit = 13")
        self.once(script.replace(";", "; rm a;"), top="disk-limit = 10")

    def test_the_limit_on_memory_names_the_program_and_can_be_raised(self):
        script = """#!/usr/bin/env python3
import os
data = b"x" * (100 << 20)
while True: os.stat(".")
"""
        said = self.once(script, top="memory-limit = 50", status=2)
        self.assertRegex(said, r"(?s)50 MiB.*python3.*raise `memory-limit`")
        self.once(script.replace("while True", "for _ in range(20_000)"), top="memory-limit = 200")
