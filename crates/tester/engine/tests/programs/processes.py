"""Uses the attributes and names of processes. It must print the same on Linux and in the engine."""

import ctypes
import errno
import os
import random
import resource
import signal
import socket
import struct
import subprocess
import threading
from pathlib import Path

libc = ctypes.CDLL(None, use_errno=True)
IOPRIO_SET, IOPRIO_GET, SCHED_SETATTR, SCHED_GETATTR = {
    "x86_64": (251, 252, 314, 315),
    "aarch64": (30, 31, 274, 275),
}[os.uname().machine]


def attempt(action, *arguments):
    try:
        return action(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]


def call(*words):
    result = libc.syscall(*words)
    return errno.errorcode[ctypes.get_errno()] if result < 0 else result


def in_thread(action, *arguments):
    thread = threading.Thread(target=action, args=arguments)
    thread.start()
    thread.join()


def show_priorities(*labels):
    attributes = ctypes.create_string_buffer(48)
    call(SCHED_GETATTR, 0, attributes, 48, 0)
    fields = Path("/proc/thread-self/stat").read_text().split()
    by_calls = os.nice(0), os.sched_getscheduler(0), call(IOPRIO_GET, 1, 0)
    print(*labels, by_calls, struct.unpack_from("IIQiI", attributes), fields[17:19], fields[39:41])


def change_priorities(seed):
    choices = random.Random(seed)
    # The test itself may have been started with other values.
    os.setpriority(os.PRIO_PROCESS, 0, 19)
    call(IOPRIO_SET, 1, 0, 2 << 13)
    for _ in range(8):
        target = choices.choice([0, 0, threading.get_native_id(), -1, 2**30])
        policy = choices.choice([0, 1, 2, 3, 4, 5])
        level, nice, resets = choices.choice([0, 0, 0, 1, 100]), choices.randint(17, 22), choices.randrange(2)
        changes = [
            (os.setpriority, os.PRIO_PROCESS, target, nice),
            (os.sched_setscheduler, target, policy | resets << 30, os.sched_param(level)),
            (os.sched_setparam, target, os.sched_param(level)),
            (call, SCHED_SETATTR, target, struct.pack("IIQiI24x", 48, policy, resets, nice, level), 0),
            (call, IOPRIO_SET, 1, 0, choices.randint(1, 4) << 13 | policy),
        ]
        kind = choices.randrange(len(changes))
        # Under SCHED_IDLE, a thread could starve on a busy machine.
        if policy != os.SCHED_IDLE or level != 0:
            show_priorities(f"{seed}:", kind, policy, level, nice, resets, attempt(*changes[kind]))
    in_thread(show_priorities, f"{seed}: inherited")


def pin():
    cpu = max(os.sched_getaffinity(0))
    print("affinity:", attempt(os.sched_setaffinity, 0, []), os.sched_setaffinity(0, [cpu]))
    status = subprocess.check_output(["cat", "/proc/self/status"], text=True)
    print(
        "affinity:",
        os.sched_getaffinity(0) == {cpu},
        {libc.sched_getcpu() for _ in range(200)} == {cpu},
        hasattr(ctypes.CDLL("linux-vdso.so.1"), "__vdso_getcpu"),
        f"_list:\t{cpu}\n" in status,
    )


before = os.sched_getaffinity(0)
in_thread(pin)
print("affinity:", os.sched_getaffinity(0) == before, attempt(os.sched_getaffinity, -1))

child = subprocess.Popen(["sleep", "99"], start_new_session=True)
print("group:", os.setpriority(os.PRIO_PGRP, child.pid, 19), os.getpriority(os.PRIO_PROCESS, child.pid))
folder = os.open(f"/proc/{child.pid}", os.O_DIRECTORY)
print("pidfd:", signal.pidfd_send_signal(folder, signal.SIGKILL), child.wait(), attempt(os.pidfd_open, -1))
print("pidfd:", [attempt(signal.pidfd_send_signal, it, 0) for it in (folder, os.open("/proc", os.O_RDONLY))])

for length in (100, 101, 108):
    name = b"\0" + os.urandom(length - 1)
    with (
        socket.create_server(name, family=socket.AF_UNIX) as listener,
        socket.socket(socket.AF_UNIX) as client,
    ):
        print(
            "abstract:", attempt(client.bind, name), attempt(client.connect, name[:-1]), client.connect(name)
        )
        print("abstract:", listener.getsockname() == client.getpeername() == name)

# What root may do depends on the machine.
for limit in (resource.RLIMIT_NICE, resource.RLIMIT_RTPRIO):
    resource.setrlimit(limit, (0, 0))
if os.geteuid() == 0:
    os.setuid(65534)
    libc.prctl(4, 1)  # PR_SET_DUMPABLE
for number in range(15):
    in_thread(change_priorities, number)
