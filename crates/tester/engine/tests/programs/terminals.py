"""terminals.py SEEDS: uses pseudoterminals. It must print the same on Linux and in the engine.

Linux moves a terminal's data in the background, but finishes that before a read reports that there is none.
"""

import contextlib
import errno
import fcntl
import os
import pty
import random
import select
import signal
import stat
import struct
import subprocess
import sys
import termios
import time
import tty

FLAGS = {
    tty.IFLAG: "ICRNL INLCR IGNCR ISTRIP",
    tty.OFLAG: "OPOST ONLCR OCRNL ONOCR ONLRET XTABS",
    tty.LFLAG: "ICANON ISIG IEXTEN NOFLSH ECHO ECHOE ECHOK ECHOKE ECHOCTL ECHONL",
}
KEYS = b"aaabb_  .;\t\t\r\n\n\x01\x03\x04\x08\x12\x15\x16\x17\x7f\x7f"


def attempt(action, *arguments):
    try:
        return action(*arguments)
    except (OSError, termios.error) as error:
        return errno.errorcode[error.args[0]]


def drain(file, size=999):
    parts = []
    with contextlib.suppress(OSError):
        while True:
            parts.append(os.read(file, size))
    return parts


def read_until(file, end):
    text = b""
    while not text.endswith(end):
        text += os.read(file, 1)
    return text


def events(file):
    poll = select.poll()
    poll.register(file)
    return poll.poll(0)


def status(child):
    return os.waitstatus_to_exitcode(os.waitpid(child, 0)[1])


def spawn(*command):
    child, master = pty.fork()
    if not child:
        for number in (signal.SIGINT, signal.SIGHUP):
            signal.signal(number, signal.SIG_DFL)
        os.execvp(command[0], command)
    return child, master


def random_keys(seed):
    choices = random.Random(seed)
    master, slave = os.openpty()
    os.set_blocking(master, False)
    os.set_blocking(slave, False)
    settings = termios.tcgetattr(slave)
    settings[tty.CC][termios.VEOL] = b";"
    for _ in range(60):
        data = bytes([choices.choice(KEYS)])
        kind = choices.random()
        if kind < 0.15:
            field, action = choices.choice([(it, name) for it in FLAGS for name in FLAGS[it].split()])
            settings[field] ^= getattr(termios, action)
            termios.tcsetattr(slave, termios.TCSANOW, settings)
        else:
            action = "prints" if kind < 0.25 else "types", data
            os.write(slave if kind < 0.25 else master, data)
        yield action, drain(slave, choices.choice([2, 99])), b"".join(drain(master))
    os.close(master)
    os.close(slave)


def case_names():
    master, slave = os.openpty()
    name = os.ttyname(slave)
    yield termios.tcgetattr(master), os.ttyname(master), os.path.basename(name) in os.listdir("/dev/pts")
    yield stat.S_ISCHR(os.fstat(slave).st_mode), os.major(os.stat(name).st_rdev)
    reader = os.open(name, os.O_RDONLY | os.O_NOCTTY)
    yield attempt(os.write, reader, b"x"), attempt(os.lseek, reader, 0, 0), attempt(os.tcgetpgrp, slave)
    yield os.isatty(os.pipe()[0]), os.close(master), os.path.exists(name)


def case_either_end_closes():
    master, slave = os.openpty()
    name = os.ttyname(slave)
    os.write(slave, b"last")
    os.close(slave)
    yield events(master), os.read(master, 9), attempt(os.read, master, 9), events(master)
    slave = os.open(name, os.O_RDWR | os.O_NOCTTY)
    yield events(master), os.close(master), events(slave)
    yield os.read(slave, 9), attempt(os.write, slave, b"x"), attempt(termios.tcgetattr, slave)


def case_a_raw_read_waits_for_a_time_or_a_count():
    master, slave = os.openpty()
    tty.setraw(slave)
    settings = termios.tcgetattr(slave)
    for count, tenths in ((0, 0), (0, 1), (3, 0)):
        settings[tty.CC][termios.VMIN] = count
        settings[tty.CC][termios.VTIME] = tenths
        termios.tcsetattr(slave, termios.TCSANOW, settings)
        start = time.monotonic()
        yield count or os.read(slave, 9), time.monotonic() - start >= 0.08 * tenths
    yield os.write(master, b"ab"), events(slave), os.write(master, b"c"), events(slave), os.read(slave, 9)


def case_epoll_reports_edges():
    master, slave = os.openpty()
    epoll = select.epoll()
    epoll.register(master, select.EPOLLIN | select.EPOLLET)
    yield epoll.poll(0), os.write(slave, b"x"), epoll.poll(), os.read(master, 9), epoll.poll(0)
    yield os.close(slave), epoll.poll(), epoll.poll(0)


def case_a_writer_waits_for_its_reader():
    child, master = spawn("head", "-c", "300000", "/dev/zero")
    time.sleep(0.05)
    yield os.waitpid(child, os.WNOHANG), len(b"".join(drain(master, 9999))), status(child)


def case_the_foreground_group_gets_signals():
    child, master = spawn("sh", "-c", "echo a >/dev/tty; echo b >/dev/stdout; exec sleep 99")
    yield read_until(master, b"b\r\n"), os.tcgetpgrp(master) == child
    yield os.close(master), status(child)
    child, master = spawn("cat")
    yield (
        os.write(master, b"a\n"),
        read_until(master, b"a\r\na\r\n"),
        os.write(master, b"\x03"),
        status(child),
    )
    child, master = spawn("sh", "-c", "trap 'stty size; exit' WINCH; echo; while sleep 0.02; do :; done")
    read_until(master, b"\n")
    fcntl.ioctl(master, termios.TIOCSWINSZ, struct.pack("4H", 30, 100, 0, 0))
    yield b"".join(drain(master)), status(child)


def case_the_death_of_the_leader_hangs_up():
    child, master = spawn("sh", "-c", "(sleep 99; echo survived) & exit 3")
    yield drain(master), status(child)


def case_a_shell_puts_a_job_into_the_foreground():
    job = "read -r _ _ _ _ group session _ front _ </proc/$$/stat; echo $((front == group)) $((group == session))"
    child, master = spawn("bash", "--norc", "-mc", f"sh -c '{job}'; exit 4")
    yield b"".join(drain(master)), status(child)
    yield subprocess.check_output(["script", "-qec", "test -t 0 && echo a", "/dev/null"], stdin=os.pipe()[0])


os.environ.update(SHELL="/bin/sh", LC_ALL="C")
os.closerange(3, 256)
runs = {name: case() for name, case in list(globals().items()) if name.startswith("case_")}
runs |= {seed: random_keys(seed) for seed in range(int(sys.argv[1]))}
for title, results in runs.items():
    for result in results:
        print(f"{title}: {result}", flush=True)
