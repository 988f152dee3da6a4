"""`ovid test`: the virtual time that work takes, and what the clocks show."""

import platform
import re
import subprocess

import restricted
from systems import InFolder

PRELUDE = """import queue, select, signal, socket, threading, time, os

def count_for(seconds, action):
    count, end = 0, time.monotonic() + seconds
    while time.monotonic() < end:
        action()
        count += 1
    return count
"""


class Costs(InFolder):
    def holds(self, script):
        self.put("script.py", PRELUDE + script)
        self.put("system.toml", '[test]\ntimeout = 100\nonce = "python3 -S script.py"\n')
        # Only the prices of calls may take time here.
        return self.ovid("--seed", 1, "--holds", 0, status=0)

    def test_the_table_of_costs_repeats_and_changes_no_run(self):
        words = [
            "--seed",
            1,
            "--date",
            "2024-01-01",
            "--",
            "sh",
            "-c",
            "/bin/true; /bin/true; mkdir a && rmdir a",
        ]
        plain, first, second = (self.ovid(*flag, *words, status=0) for flag in ([], ["--costs"], ["--costs"]))
        self.assertNotIn("Costs", plain)
        self.assertEqual(*(re.findall(r"with hash (\w+)", it)[0] for it in (plain, first)))
        # The seed runs twice.
        self.assertRegex(first, r"\n +10  programs executed\n")
        self.assertRegex(first, r"\n +2  rmdir\n" if platform.machine() == "x86_64" else "unlinkat")
        counts = (re.search(r"(?s)\n  work\n.*(?=\n  calls of the tracer)", it)[0] for it in (first, second))
        self.assertEqual(*(re.sub(r"\n.*by the real clock", "", it) for it in counts))

    def test_a_loop_without_pauses_does_about_as_much_work_as_on_linux(self):
        self.holds("""
there, back = queue.Queue(), queue.Queue()
threading.Thread(target=lambda: [back.put(it) for it in iter(there.get, None)], daemon=True).start()
count = count_for(0.5, lambda: (there.put(1), back.get()))
assert 1000 < count < 8000, count
with socket.create_server(("127.0.0.1", 7000)) as listener:
    near, far = socket.create_connection(("127.0.0.1", 7000)), listener.accept()[0]
count = count_for(0.5, lambda: (near.send(bytes(50)), far.recv(50)))
assert 5000 < count < 15000, count
""")

    def test_a_loop_that_ends_at_a_time_makes_no_more_rounds_than_on_linux_whatever_it_calls(self):
        self.holds("""
import contextlib, fcntl
holder, null = open("lock", "wb"), open("/dev/null", "wb", buffering=0)
fcntl.flock(holder, fcntl.LOCK_EX)
def lock():
    with open("lock", "wb") as other, contextlib.suppress(BlockingIOError):
        fcntl.flock(other, fcntl.LOCK_EX | fcntl.LOCK_NB)
reader, writer = os.pipe()
def look():
    os.write(writer, b"x"), os.read(reader, 1), [os.stat("/usr") for _ in range(50)]

for action, most in (lock, 2000), (lambda: null.write(b"x"), 8000), (look, 600):
    time.sleep(1)
    count = count_for(0.05, action)
    assert most / 4 < count < most, (action, count)
""")

    def test_a_thread_that_is_busy_with_files_delays_no_other(self):
        self.holds("""
reader, writer = os.pipe()
def look():
    os.write(writer, b"x"), os.read(reader, 1), [os.stat("/usr") for _ in range(500)]
threading.Thread(target=count_for, args=[0.1, look]).start()
assert count_for(0.1, lambda: time.sleep(0.002)) > 25
""")

    def test_unused_descriptors_and_sockets_are_closed_without_a_stop(self):
        if platform.machine() != "x86_64":
            self.skipTest("only x86-64 has the patches")
        self.put(
            "script.py",
            """import contextlib, os, socket, time
began = time.monotonic()
for number in range(10, 50000):
    with contextlib.suppress(OSError):
        os.close(number)
assert time.monotonic() - began < 0.1
for _ in range(1000):
    with socket.socket(socket.AF_UNIX) as link, contextlib.suppress(OSError):
        link.bind("script.py")
""",
        )
        report = self.ovid("--seed", 1, "--costs", "--", "python3", "-S", "script.py", status=0)
        stops = {name: int(count) for count, name in re.findall(r"(\d+)  (close|socket|bind)\n", report)}
        self.assertEqual(stops["bind"], 2000)
        self.assertLess(stops["close"] + stops["socket"], 500)

    def test_redials_without_a_pause_slow_down_and_delay_no_other_thread(self):
        report = self.holds("""
def dial():
    with socket.socket() as link:
        assert link.connect_ex(("127.0.0.1", 7000))

assert count_for(0.05, dial) > 1000
ticks = []
thread = threading.Thread(target=lambda: ticks.append(count_for(20, lambda: time.sleep(0.05))))
thread.start()
count = count_for(20, dial)
thread.join()
assert count < 6000 and ticks[0] > 380, (count, ticks)
signal.signal(signal.SIGALRM, lambda *_: None)
signal.setitimer(signal.ITIMER_REAL, 0.001, 0.001)
assert count_for(0.1, dial) > 5
signal.setitimer(signal.ITIMER_REAL, 0)
""")
        self.assertIn("dials a closed port in a loop without a pause", report)

    def test_a_ready_descriptor_that_is_ignored_is_no_progress(self):
        self.holds("""
near, far = socket.socketpair()
poll, epoll = select.poll(), select.epoll()
poll.register(near, select.POLLOUT), epoll.register(near, select.EPOLLOUT)
for wait in lambda: select.select([], [near], []), poll.poll, epoll.poll:
    count = count_for(0.2, wait)
    assert 500 < count < 1200, count
count = count_for(0.2, lambda: (epoll.poll(), near.send(b"x"), far.recv(1)))
assert count > 10000, count
""")

    def holds_in_c(self, source):
        if platform.machine() != "x86_64":
            self.skipTest("the instructions are those of x86-64")
        self.put("spin.c", "#include <x86intrin.h>\n" + source)
        subprocess.run(["cc", "-O1", "spin.c"], cwd=self.folder, check=True)
        self.assertIn("the same transcript", self.holds('os.execl("a.out", "a.out")'))

    def test_waiting_for_the_cpus_counter_takes_few_rounds_but_timing_work_takes_little_time(self):
        self.holds_in_c("""
static volatile long rounds;
__attribute__((noipa)) long counter(void) { return __rdtsc(); }
int main(void) {
    for (long start = counter(); counter() - start < 1 << 26;) rounds++;
    long start = counter();
    for (int item = 0; item < 2000; item++) counter();
    return rounds > 500 || counter() - start > 3000000;
}""")

    def test_a_loop_of_pauses_gets_faster_and_ends_in_the_same_state(self):
        # The second loop also stores, so it must make all its rounds.
        self.holds_in_c(r"""
#include <sched.h>
extern volatile unsigned char skipped, kept;
volatile int flag; volatile long stored;
#define SPIN(name, extra) __asm__ volatile(".globl " name "; " name ": pause;" extra \
    "add $1, %0; cmp %3, %0; je 1f; cmpl $0, %2; je " name "; 1:" \
    : "+&r"(round), "+m"(stored) : "m"(flag), "r"(limit) : "cc")
int main(void) {
    long limit = 300000, sum = 0, expected = 0;
    for (int wait = 0; wait < 400; wait++, sched_yield()) {
        long round = 0;
        flag = wait % 8 == 7;
        SPIN("skipped", "");
        sum += round, expected += flag ? 1 : limit;
    }
    flag = 0;
    for (int wait = 0; wait < 400; wait++, sched_yield()) {
        long round = 0;
        SPIN("kept", "addq $1, %1;");
    }
    return sum != expected || stored != 400 * limit || skipped != 0xcc || kept != 0x66;
}""")

    def test_a_thread_that_polls_delays_no_thread_that_works(self):
        self.holds_in_c("""
#include <pthread.h>
#include <sched.h>
#include <time.h>
#include <unistd.h>
void *spin(void *unused) { for (;;) sched_yield(); }
long now(void) { struct timespec it; clock_gettime(CLOCK_MONOTONIC, &it); return it.tv_sec * 1000000000 + it.tv_nsec; }
int main(void) {
    pthread_t thread; int ends[2]; char byte;
    pthread_create(&thread, 0, spin, 0), pipe(ends), usleep(100000);
    long start = now();
    for (int round = 0; round < 1000; round++) write(ends[1], "x", 1), read(ends[0], &byte, 1);
    return now() - start > 20000000;
}""")

    def test_a_goroutine_that_polls_yields_after_few_rounds_and_repeats(self):
        if platform.machine() != "x86_64":
            self.skipTest("only x86-64 has the patches")
        self.put(
            "spin.go",
            """package main
import ("fmt"; "time")
func poll(name string, isDone func(<-chan time.Time) bool) {
    start, done, rounds := time.Now(), time.After(100 * time.Millisecond), 0
    for ; !isDone(done); rounds++ {}
    fmt.Println(name, rounds)
    if rounds > 2048 * 1000 || time.Since(start) > 125 * time.Millisecond { panic(name) }
}
func main() {
    never, jobs := make(chan int), map[int]int{1: 1, 2: 2}
    poll("one case", func(done <-chan time.Time) bool { select { case <-done: return true; default: return false } })
    poll("two cases", func(done <-chan time.Time) bool {
        select { case <-done: return true; case <-never: return true; default: return false }
    })
    poll("a map", func(done <-chan time.Time) bool { for range jobs {}; return len(done) > 0 })
}""",
        )
        subprocess.run(["go", "build", "spin.go"], cwd=self.folder, check=True)
        report = self.holds('os.execl("spin", "spin")')
        self.assertIn("the same transcript", report)
        self.assertNotIn("real clock", report)

    def test_cpuid_traps_before_any_code_of_the_program_runs(self):
        self.holds_in_c("""
#include <cpuid.h>
#include <sys/syscall.h>
#include <unistd.h>
static int sees_core(void) { unsigned a, b, c, d; __cpuid(1, a, b, c, d); return b >> 24 || c >> 30 & 1; }
static int early;
__attribute__((constructor)) static void before_main(void) { early = sees_core(); }
int main(void) { return syscall(SYS_arch_prctl, 0x1012, 0) == 0 && early; }""")

    def test_every_reading_of_the_monotonic_clock_is_later(self):
        self.holds("""
os.getppid()
readings = [time.monotonic_ns() for _ in range(500)]
assert all(later > earlier for earlier, later in zip(readings, readings[1:]))
assert readings[36] - readings[35] >= 1000, "a calibration ends"
time.sleep(0.001)
assert time.monotonic_ns() - readings[-1] >= 1_000_000
""")

    def test_a_compiled_program_can_calibrate_a_loop_with_two_readings(self):
        self.put(
            "clock.c",
            """#include <time.h>
long now(void) { struct timespec it; clock_gettime(CLOCK_MONOTONIC, &it); return it.tv_nsec; }
int main(void) { long start = now(); return now() - start <= 1000; }""",
        )
        subprocess.run(["cc", "-O2", "clock.c"], cwd=self.folder, check=True)
        self.holds('os.execl("a.out", "a.out")')

    def test_each_thread_has_its_own_cpu_time(self):
        self.holds("""
count_for(0.1, os.sched_yield)
main, seen = time.pthread_getcpuclockid(threading.get_ident()), []
thread = threading.Thread(target=lambda: seen.extend([time.thread_time(), time.clock_gettime(main)]))
thread.start()
thread.join()
assert seen[0] < 0.01 and seen[1] > 0.09, seen
""")

    def test_epoll_reports_as_many_pipes_as_are_ready(self):
        self.holds("""
epoll = select.epoll()
for _ in range(300):
    epoll.register(os.pipe()[1], select.EPOLLOUT)
assert len(epoll.poll(0, 1000)) == 300
""")

    def test_a_pipe_keeps_its_place_on_the_ready_list_as_on_linux(self):
        self.holds("""
epoll, one, other = select.epoll(), os.pipe(), os.pipe()
for reader, _ in one, other:
    epoll.register(reader, select.EPOLLIN)
for _ in range(20):
    os.write(one[1], b"x"), epoll.poll(0), os.read(one[0], 1), os.getpid()
    os.write(other[1], b"x"), os.write(one[1], b"x")
    assert [number for number, _ in epoll.poll(0)] == [one[0], other[0]]
    os.read(one[0], 1), os.read(other[0], 1), epoll.poll(0)
""")

    def test_idle_threads_do_not_slow_down_accept(self):
        self.holds("""
listener = socket.create_server(("127.0.0.1", 7000))
for _ in range(100):
    threading.Thread(target=lambda: [it.close() for it, _ in iter(listener.accept, None)], daemon=True).start()
time.sleep(1)
count = count_for(0.05, lambda: socket.create_connection(("127.0.0.1", 7000)).recv(1))
assert count > 100, count
""")


class Shortcuts(InFolder):
    def test_a_wait_that_the_real_clock_has_ended_gives_no_verdict_and_its_counter_does_not_jump(self):
        self.put(
            "count.c",
            """#include <pthread.h>
#include <stdio.h>
#include <unistd.h>
_Atomic int narrow, stop; _Atomic long wide;
void *count(void *unused) { while (!stop) narrow++, wide++; return unused; }
int main(void) {
    pthread_t thread; pthread_create(&thread, 0, count, 0);
    usleep(10000); stop = 1; pthread_join(thread, 0);
    puts(narrow == wide ? "in step" : "apart");
    return narrow % 2;
}""",
        )
        subprocess.run(["cc", "-O1", "-pthread", "count.c"], cwd=self.folder, check=True)
        self.put("system.toml", '[test]\nonce = "./a.out >out"\n')
        self.assertIn("the real clock decided its number of rounds", self.ovid("--seed", 1, status=2))
        self.assertEqual((self.folder / "store/latest/nodes/test/out").read_text(), "in step\n")

    def test_many_mappings_get_the_same_addresses_in_a_container(self):
        self.put(
            "map.py",
            """import ctypes, mmap
kept, places = [], []
for number in range(1500):
    kept.append(mmap.mmap(-1, 4096 << number % 3))
    places.append(ctypes.addressof(ctypes.c_char.from_buffer(kept[-1])))
    if number % 50 == 49:
        del kept[number // 2]
open("out", "w").write(str(places))
""",
        )
        self.put("system.toml", '[test]\nonce = "ulimit -n 100000 && taskset -c 3,9 python3 -S map.py"\n')
        found = set()
        for prefix in (), restricted.command("docker"):
            self.ovid("--seed", 1, status=0, prefix=prefix)
            found.add((self.folder / "store/latest/nodes/test/out").read_text())
        self.assertEqual(len(found), 1)

    def test_a_full_pipe_is_full_after_a_snapshot(self):
        self.put(
            "server.py",
            """import contextlib, os, socket
reader, writer = os.pipe2(os.O_NONBLOCK)
def fill():
    with contextlib.suppress(BlockingIOError):
        while os.write(writer, bytes(3000)): pass
fill()
listener = socket.create_server(("0.0.0.0", 8000))
link = listener.accept()[0]
fill()
link.send(b"%d\\n" % len(os.read(reader, 99999)))
listener.accept()
""",
        )
        once = "bash -c 'head -1 </dev/tcp/n1/8000' | grep -x 48000"
        self.put("system.toml", f'[servers]\nrun = "python3 -S server.py"\n[test]\nonce = "{once}"\n')
        self.assertNotRegex(self.ovid("--seeds", 3, "--jobs", 1, status=0), "defect|cannot be saved")
