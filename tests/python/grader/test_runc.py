"""Grading in a real container, which runc starts with the namespaces, capabilities and refusals of Docker."""

import json
import os
import platform
import shutil
import subprocess
import unittest

import restricted
from grading_support import CHECKOUT, PATIENCE_SECONDS, WithFolder
from scripts.test_virtual_time import OVID

RUNC = shutil.which("runc", path=f"{os.environ['PATH']}:/usr/sbin")
CAPABILITIES = (
    "CHOWN DAC_OVERRIDE FOWNER FSETID KILL SETGID SETUID SETPCAP NET_BIND_SERVICE NET_RAW SYS_CHROOT MKNOD"
)
SCRIPT = """
grade() { python3 /course/grading/grading.py --lab raft --virtual-time --runs none --shrink-seconds 0 "$@"; }
! unshare --user true && grade -k 1-election/leader-crashes &&
    grade /course/labs/raft/wrong/forgets-its-vote.patch -k vote-survives
"""


@unittest.skipUnless(RUNC and os.geteuid() == 0, "this needs root and runc; .ci/tools installs it")
@unittest.skipUnless(platform.machine() == "x86_64", "virtual time needs x86-64")
class Runc(WithFolder):
    def run_in_container(self, *command):
        root = self.folder / "root"
        root.mkdir()
        shown = {f"/course/{name}": CHECKOUT / name for name in ("grading", "master", "labs")}
        for name in ("/usr", "/etc", "/bin", "/sbin", "/lib", "/lib64"):
            if os.path.islink(name):
                (root / name[1:]).symlink_to(os.readlink(name))
            else:
                shown[name] = name
        kinds = {"/proc": "proc", "/dev": "tmpfs", "/dev/shm": "tmpfs", "/tmp": "tmpfs"}
        mounts = [{"destination": path, "type": kind, "source": kind} for path, kind in kinds.items()]
        mounts.append({"destination": "/sys", "type": "sysfs", "source": "sysfs", "options": ["ro"]})
        for path, source in {**shown, "/course/ovid": OVID}.items():
            mounts.append({"destination": path, "source": str(source), "options": ["rbind", "ro"]})
        # Otherwise a grader outside could take the same user id, and kill this one's processes as its own.
        locks = next(filter(os.path.isdir, ("/run/lock", "/tmp")))
        mounts.append({"destination": "/run/lock", "source": locks, "options": ["rbind", "rw"]})
        capabilities = [f"CAP_{name}" for name in CAPABILITIES.split()]
        config = {
            "ociVersion": "1.0.2",
            "root": {"path": "root"},
            "mounts": mounts,
            "process": {
                "cwd": "/tmp",
                "args": command,
                "env": ["PATH=/usr/bin:/bin", "HOME=/root", "OVID_BIN=/course/ovid", "OVID_RUN_DIR=/tmp/run"],
                "capabilities": dict.fromkeys(("bounding", "effective", "permitted"), capabilities),
            },
            "linux": {
                "namespaces": [{"type": name} for name in ("pid", "network", "ipc", "uts", "mount")],
                "seccomp": {"defaultAction": "SCMP_ACT_ALLOW", "syscalls": self.refusals()},
                "maskedPaths": ["/proc/kcore", "/proc/keys", "/proc/timer_list", "/sys/firmware"],
                "readonlyPaths": ["/proc/bus", "/proc/fs", "/proc/irq", "/proc/sys", "/proc/sysrq-trigger"],
            },
        }
        (self.folder / "config.json").write_text(json.dumps(config))
        runc = [RUNC, "--root", self.folder / "state"]
        self.addCleanup(subprocess.run, [*runc, "delete", "--force", self.folder.name], capture_output=True)
        words = [*runc, "run", "--bundle", self.folder, self.folder.name]
        return subprocess.run(
            words, input="", capture_output=True, text=True, timeout=PATIENCE_SECONDS, check=False
        )

    @staticmethod
    def refusals():
        """The calls that ovid could use, and that Docker's default seccomp profile refuses."""
        names = (
            "unshare setns mount umount2 pivot_root open_tree move_mount fsopen fsmount mount_setattr kcmp"
        )
        rules = [
            {"names": [*names.split(), "pidfd_getfd", "io_uring_setup"]},
            {"names": ["clone3"], "errnoRet": 38},
        ]
        for name, number in (("clone", restricted.CLONE), ("personality", restricted.PERSONALITY)):
            bits = [1 << shift for shift in range(32) if restricted.DOCKER_FLAGS[number] >> shift & 1]
            # The top bit is set only in the question personality(-1).
            tests = [
                {"index": 0, "op": "SCMP_CMP_MASKED_EQ", "value": bit | 1 << 31, "valueTwo": bit}
                for bit in bits
            ]
            rules += [{"names": [name], "args": [test]} for test in tests]
        return [{**rule, "action": "SCMP_ACT_ERRNO"} for rule in rules]

    def test_a_correct_raft_passes_and_a_wrong_one_fails(self):
        done = self.run_in_container("sh", "-c", SCRIPT)
        self.assertEqual(done.returncode, 1, done.stdout + done.stderr)
        self.assertIn("isolation: processes", done.stderr)
        self.assertRegex(
            done.stdout,
            r"(?s)leader-crashes correct \([^\n]*virtual.*vote-survives-a-restart wrong \([^\n]*virtual",
        )
