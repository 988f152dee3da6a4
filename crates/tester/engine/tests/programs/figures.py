"""Reads what monitoring code reads. It must print the same on Linux and in the engine, so it prints only relations."""

import array
import ctypes
import errno
import fcntl
import mmap
import os
import resource
import signal
import socket
import struct
import subprocess
import threading
import time
from pathlib import Path

TICKS, PAGE, MEGABYTE = os.sysconf("SC_CLK_TCK"), os.sysconf("SC_PAGE_SIZE"), 1 << 20


def table(path):
    lines = map(str.split, Path(path).read_text().splitlines())
    return {words[0].rstrip(":"): words[1:] for words in lines}


def field(process, number):
    return int(Path(f"/proc/{process}/stat").read_text().split()[number - 1])


def attempt(action, *arguments):
    try:
        action(*arguments)
    except OSError as error:
        return errno.errorcode[error.errno]
    return "ok"


def work(seconds):
    end = time.thread_time() + seconds
    while time.thread_time() < end:
        pass


def resident_sizes():
    return {
        "status": int(table("/proc/self/status")["VmRSS"][0]) << 10,
        "statm": int(Path("/proc/self/statm").read_text().split()[1]) * PAGE,
        "stat": field("self", 24) * PAGE,
        "smaps": int(table("/proc/self/smaps_rollup")["Rss"][0]) << 10,
    }


def case_the_resident_size_follows_the_memory_in_use():
    before = resident_sizes()
    block = b"x" * (40 * MEGABYTE)
    for name, size in resident_sizes().items():
        yield name, 35 < (size - before[name]) / MEGABYTE < 45
    del block
    with mmap.mmap(-1, 2 << 30, mmap.MAP_PRIVATE | 0x4000):  # MAP_NORESERVE
        for name, size in resident_sizes().items():
            yield name, abs(size - before[name]) < 5 * MEGABYTE
    yield "peak", resource.getrusage(resource.RUSAGE_SELF).ru_maxrss << 10 > 40 * MEGABYTE


def case_the_stacks_of_threads_are_mostly_untouched():
    before, done = resident_sizes()["statm"], threading.Event()
    for _ in range(4):
        threading.Thread(target=done.wait).start()
    yield resident_sizes()["statm"] - before < 16 * MEGABYTE
    done.set()


def case_some_memory_is_used():
    yield 0 < os.sysconf("SC_AVPHYS_PAGES") < os.sysconf("SC_PHYS_PAGES")
    sizes = {name: int(words[0]) for name, words in table("/proc/meminfo").items()}
    for name in "MemFree", "MemAvailable", "Cached", "Active", "Slab", "AnonPages":
        yield name, 0 < sizes[name] < sizes["MemTotal"]


def case_counters_follow_the_clock():
    def counters():
        host = table("/proc/stat")
        return {
            "cpu": sum(map(int, host["cpu"])),
            "cpu0": sum(map(int, host["cpu0"])),
            "ctxt": int(host["ctxt"][0]),
            "uptime": float(Path("/proc/uptime").read_text().split()[0]),
            "switches": int(table("/proc/self/status")["voluntary_ctxt_switches"][0]),
        }

    before = counters()
    time.sleep(0.1)
    for name, count in counters().items():
        yield name, count > before[name]


def case_a_process_keeps_the_time_of_its_start():
    before = time.clock_gettime(time.CLOCK_BOOTTIME)
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as child:
        started = field(child.pid, 22)
        yield before - 0.02 < started / TICKS <= time.clock_gettime(time.CLOCK_BOOTTIME)
        child.stdin.close()
        os.waitid(os.P_PID, child.pid, os.WEXITED | os.WNOWAIT)
        yield field(child.pid, 22) == started == field(f"{child.pid}/task/{child.pid}", 22)


def case_each_process_has_its_own_cpu_time():
    worker = threading.Thread(target=work, args=[0.05])
    before = time.process_time()
    worker.start()
    worker.join()
    yield "an ended thread", time.process_time() - before >= 0.05
    if not (child := os.fork()):
        is_new = time.process_time() < 0.05 and sum(os.times()[:4]) < 0.05
        work(0.05)
        os._exit(not is_new)
    before = sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2])
    _, status, usage = os.wait4(child, 0)
    yield "a child", status, sum(usage[:2]) >= 0.049, usage.ru_maxrss > 0
    yield (
        sum(resource.getrusage(resource.RUSAGE_CHILDREN)[:2]) - before >= 0.049,
        sum(os.times()[2:4]) >= 0.03,
    )


def case_reads_and_writes_are_counted():
    Path("data").write_bytes(bytes(100_000))
    before = table("/proc/self/io")
    for _ in range(20):
        Path("data").read_bytes()
    Path("data").write_bytes(bytes(5000))
    growth = {name: int(words[0]) - int(before[name][0]) for name, words in table("/proc/self/io").items()}
    yield growth["rchar"] // 1000, growth["syscr"] >= 20, growth["wchar"], growth["syscw"]


def case_init_has_the_files_of_a_process():
    yield os.path.isdir("/proc/1/fd"), "1" in os.listdir("/proc/1/task"), "Threads" in table("/proc/1/status")
    yield len(Path("/proc/1/statm").read_text().split())


def case_a_unix_socket_is_listed_by_the_inode_of_its_link():
    with socket.socket(socket.AF_UNIX) as server:
        server.bind("listed")
        server.listen()
        inode = os.readlink(f"/proc/self/fd/{server.fileno()}").strip("socket:[]")
        rows = map(str.split, Path("/proc/net/unix").read_text(errors="replace").splitlines())
        yield [row[3:6] + row[7:] for row in rows if row[6] == inode]


def case_ethtool_knows_every_interface():
    def ask(name):
        request = array.array("I", [0xA, 0])  # ETHTOOL_GLINK
        with socket.socket() as sock:
            fcntl.ioctl(sock, 0x8946, struct.pack("16sP16x", name.encode(), request.buffer_info()[0]))

    yield any(attempt(ask, name) == "ENODEV" for _, name in socket.if_nameindex()), attempt(ask, "missing")


def case_sys_agrees_with_the_calls():
    for index, name in socket.if_nameindex()[:1]:
        yield int(Path("/sys/class/net", name, "ifindex").read_text()) == index
    yield len(list(Path("/sys/devices/system/cpu").glob("cpu[0-9]*/topology/core_id"))) == os.cpu_count()


def case_limits_apply():
    yield attempt(os.sched_setaffinity, 0, {1023})
    signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGRTMIN])
    resource.setrlimit(resource.RLIMIT_SIGPENDING, (0, 0))
    yield ctypes.CDLL(None, use_errno=True).sigqueue(os.getpid(), signal.SIGRTMIN, 0), ctypes.get_errno()


for each in [name for name in globals() if name.startswith("case_")]:
    for result in globals()[each]():
        print(f"{each}: {result}", flush=True)
