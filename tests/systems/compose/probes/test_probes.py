"""What a container sees under Docker Compose. Every test passes there, and so must pass under `ovid test`."""

import contextlib
import socket
import subprocess
import time

import pytest

PLAIN, ALICE, LOCKED, SLOW, LATE, PHOENIX, POLITE, STUBBORN = range(9001, 9009)
PRELUDE = """
error() { (eval "$1") 2>&1 | sed 's/.*: //'; }
addresses() { getent ahostsv4 $1 | cut -d' ' -f1 | sort -u; }
reaches() { timeout ${2:-60} bash -c "until : </dev/tcp/$1/80; do sleep 1; done" 2>/dev/null && echo yes || echo no; }
"""
DENIED, FORBIDDEN, READ_ONLY = "Permission denied", "Operation not permitted", "Read-only file system"
# The service, a script, and its output with single spaces.
PROBES = {
    "environment": (PLAIN, 'echo $FROM_IMAGE $OVERRIDDEN "$LITERAL"', "image compose $HOME {name} 'a b'"),
    "defaults": (
        PLAIN,
        "echo $HOME $PWD; umask; id",
        "/root /srv 0022 uid=0(root) gid=0(root) groups=0(root)",
    ),
    "image-command": (PLAIN, r"tr '\0' , </proc/1/cmdline", "python3,-S,/agent.py,default,"),
    "own-command": (ALICE, r"tr '\0' , </proc/1/cmdline", "python3,-S,/agent.py,one,two words,"),
    "working-directory": (ALICE, "pwd -P; stat -c %U .", "/made/here root"),
    "host-name": (
        ALICE,
        "hostname; cat /etc/hostname; printenv HOSTNAME",
        "wonderland wonderland wonderland",
    ),
    "standard-input": (PLAIN, "timeout 30 cat; echo $?", "0"),
    "pid-1": (PLAIN, "echo $PPID; cat /proc/1/comm", "1 python3"),
    "pid-1-ignores-signals": (PLAIN, "kill 1; kill -9 1; sleep 1; wc -l </tmp/starts", "1"),
    "pid-1-adopts": (PLAIN, "grep PPid /proc/$(sleep 60 >/dev/null 2>&1 & echo $!)/status", "PPid: 1"),
    "pid-1-output": (PLAIN, "echo hello >/proc/1/fd/1; echo $?", "0"),
    "init": (LOCKED, "echo $((PPID > 1))", "1"),
    "own-program": (PLAIN, "readlink /proc/self/{exe,root,cwd}", "/usr/bin/readlink / /srv"),
    "own-libraries": (PLAIN, "grep -o ' /[^/]*/[^/]*' /proc/self/maps | sort -u", "/usr/bin /usr/lib"),
    "loader-as-program": (PLAIN, "ldd /bin/true | grep -c 'libc.so.6 => /'", "1"),
    "devices": (ALICE, "head -c3 /dev/urandom | wc -c; cat <(echo a); stat -c %a /dev/shm", "3 a 1777"),
    "terminal": (ALICE, "python3 -c 'import os; print(os.stat(os.ttyname(os.openpty()[1])).st_uid)'", "1000"),
    "origin": (PLAIN, "LD_PRELOAD='$ORIGIN/../$LIB/libm.so.6' grep -om1 libm /proc/self/maps", "libm"),
    "deleted-program": (PLAIN, "cp /bin/dash d; ./d -c 'rm d; /proc/$$/exe -c \"echo again\"'", "again"),
    "busy-program": (PLAIN, "cp /bin/dash b; error \"./b -c ': >>b'\"", "Text file busy"),
    "script-without-shebang": (PLAIN, "echo echo ran >s; chmod +x s; env ./s", "ran"),
    "lock-on-image-file": (PLAIN, "flock /first flock -n /first true; echo $?", "1"),
    "named-pipe": (ALICE, "mkfifo ~/p; echo a >~/p & cat ~/p; stat -c %U ~/p", "a alice"),
    "mount-table": (PLAIN, "mountpoint -q /seeded && df --output=fstype /scratch", "Type tmpfs"),
    "kernel-settings": (PLAIN, "test -w /proc/sys/vm/overcommit_memory; echo $?", "1"),
    "whiteouts": (PLAIN, "ls -A /replaced; error 'cat /etc/issue'", "new No such file or directory"),
    "links": (PLAIN, "cat /absolute /../../second; stat -c %h /first", "linked linked 2"),
    "edit-in-place": (PLAIN, "sed -i 1d /etc/gshadow; stat -c '%U %G %a' /etc/gshadow", "root shadow 640"),
    "move-a-folder": (PLAIN, "mv /etc/skel /opt; ls -A /opt/skel", ".bash_logout .bashrc .profile"),
    "named-user": (ALICE, "id -u; id -G; echo $HOME", "1000 1000 2000 /home/alice"),
    "numeric-user": (LOCKED, "id -u; id -G; echo $HOME", "1234 5678 2000 /"),
    "user-in-proc": (ALICE, "grep ^Uid /proc/1/status; stat -c %u /proc/1", "Uid: 1000 1000 1000 1000 1000"),
    "user-cannot-read": (ALICE, "error 'cat /etc/shadow'", DENIED),
    "user-cannot-search": (ALICE, "error 'stat /root/.bashrc'", DENIED),
    "user-cannot-create": (ALICE, "error 'touch /etc/new'", DENIED),
    "user-cannot-delete": (ALICE, "error 'rm -f /first'", DENIED),
    "user-cannot-chmod": (ALICE, "error 'chmod 777 /first'", FORBIDDEN),
    "user-cannot-chown": (ALICE, "touch ~/mine; error 'chown root ~/mine'", FORBIDDEN),
    "user-cannot-be-root": (ALICE, "error 'setpriv --reuid 0 true'", FORBIDDEN),
    "user-cannot-signal": (PLAIN, "error 'gosu alice bash -c \"kill -0 1\"'", f"(1) - {FORBIDDEN}"),
    "access": (ALICE, "for it in /etc /crew; do test -w $it; echo $?; done", "1 0"),
    "sticky-folder": (PLAIN, "error 'gosu alice rm -f /tmp/starts'", FORBIDDEN),
    "setgid-folder": (ALICE, "mkdir /crew/new; stat -c '%U %G %a' /crew/new", "alice crew 2755"),
    "setuid-program": (ALICE, "id-as-root -u; id-as-root -ru", "0 1000"),
    "root-ignores-modes": (PLAIN, "mkdir -m0 shut; echo a >shut/a; chmod 0 shut/a; cat shut/a", "a"),
    "root-needs-an-x-bit": (PLAIN, "install -m644 /bin/true .; error ./true", DENIED),
    "chown": (PLAIN, "chown -R 7:8 /etc/apt; mv /etc/apt/apt.conf.d a; stat -c %u:%g a", "7:8"),
    "tar-keeps-owners": (PLAIN, "tar cC /home alice | tar x; stat -c %U alice/.bashrc", "alice"),
    "useradd": (PLAIN, "useradd -m -u 1500 bob; stat -c %u ~bob; gosu bob id -un", "1500 bob"),
    "su": (PLAIN, "su alice -c 'id -G'; runuser -u alice whoami", "1000 2000 alice"),
    "capabilities": (PLAIN, "grep CapEff /proc/self/status", "CapEff: 00000000a80425fb"),
    "setpriv": (
        PLAIN,
        "setpriv --reuid alice --regid crew --clear-groups --nnp --bounding-set -all id -G",
        "2000",
    ),
    "volume-from-image": (PLAIN, "cat /seeded/file; stat -c '%U %G %a' /seeded", "image alice crew 750"),
    "volume-is-a-mount": (PLAIN, "error 'ln /seeded/file /tmp/link'", "Invalid cross-device link"),
    "mount-point-stays": (PLAIN, "error 'rmdir /scratch'", "Device or resource busy"),
    "bind-covers": (PLAIN, "ls /covered; cat /etc/note", "note original"),
    "bind-is-writable": (PLAIN, "echo a >/covered/.new; cat /covered/.new", "a"),
    "read-only-bind": (
        PLAIN,
        "error ': >>/read-only/note'; error 'mkdir /read-only/a'",
        f"{READ_ONLY} {READ_ONLY}",
    ),
    "read-only-root": (LOCKED, "error 'touch /var/tmp/a'; touch /tmp/a /dev/shm/a", READ_ONLY),
    "secret": (PLAIN, "cat /run/secrets/note; error ': >>/run/secrets/note'", f"original {READ_ONLY}"),
    "config": (PLAIN, "cat /etc/deep/note", "original"),
    "shared-network": (
        ALICE,
        "for it in plain hidden vault 10.77.0.50; do reaches $it; done",
        "yes yes yes yes",
    ),
    "other-network-has-no-names": (PLAIN, "addresses hidden; addresses vault", ""),
    "other-network-is-cut-off": (PLAIN, "reaches 10.77.0.50 3", "no"),
    "fixed-address": (ALICE, "addresses hidden", "10.77.0.50"),
    "replicas": (PLAIN, "for it in $(addresses many); do reaches $it; done", "yes yes yes"),
    "container-names": (PLAIN, "reaches probes-many-2; reaches butler; reaches wonderland", "yes yes yes"),
    "own-address": (PLAIN, "test $(hostname -i) = $(addresses plain); echo $?", "0"),
    "address-per-network": (ALICE, "hostname -i | wc -w", "2"),
    "extra-hosts": (PLAIN, "addresses elsewhere", "192.0.2.7"),
    "edit-hosts": (PLAIN, "echo 192.0.2.8 added >>/etc/hosts; addresses added", "192.0.2.8"),
    "published-ports-are-outside": (PLAIN, "error ': </dev/tcp/127.0.0.1/9002' | uniq", "Connection refused"),
    "inactive-profile": (PLAIN, "addresses optional", ""),
    "health-check-runs-inside": (SLOW, "head -1 /tmp/checks", "/srv 3"),
}


def send(port, text):
    """The reply, which is empty if the service is down."""
    with contextlib.suppress(OSError), socket.create_connection(("127.0.0.1", port), 90) as connection:
        connection.sendall(text.encode())
        connection.shutdown(socket.SHUT_WR)
        with connection.makefile() as stream:
            return stream.read()
    return ""


def wait_until(condition):
    deadline = time.monotonic() + 60
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.2)


def shell(port, script):
    wait_until(lambda: send(port, ":"))
    reply = send(port, PRELUDE + script)
    assert reply, "the service has not answered"
    return " ".join(reply.split())


def docker(*words):
    return subprocess.check_output(["docker", *words], text=True).strip()


def state(container):
    return docker("inspect", "--format", "{{.State.Status}} {{.State.ExitCode}}", container)


def starts(port):
    return [float(word) for word in shell(port, "cat /tmp/starts").split()]


@pytest.mark.parametrize("name", PROBES)
def test_probe(name):
    port, script, expected = PROBES[name]
    assert shell(port, script) == expected


def test_containers_of_one_image_do_not_share_writes():
    assert shell(LATE, "echo changed >/replaced/new; cat /replaced/new") == "changed"
    assert shell(SLOW, "cat /replaced/new") == ""


def test_services_wait_for_health_and_for_completion():
    assert starts(SLOW)[0] + 4 <= float(shell(SLOW, "cat /tmp/job")) < starts(LATE)[0]


def test_a_restart_keeps_files_and_volumes_but_not_memory_or_processes():
    paths = "/srv /kept /scratch /dev/shm"
    shell(PHOENIX, f"for it in {paths}; do install -o 7 /first $it; done; setsid sleep 999 >/dev/null 2>&1 &")
    send(PHOENIX, "0")
    assert len(starts(PHOENIX)) == 2
    assert shell(PHOENIX, f"find {paths} -user 7; grep -s sleep /proc/*/comm") == "/srv/first /kept/first"


def test_a_stopped_service_gets_its_signal_and_loses_its_name():
    assert len(starts(POLITE)) == 1
    docker("stop", "butler")
    time.sleep(2)
    found = state("butler"), shell(PLAIN, "addresses polite")
    docker("start", "butler")
    assert found == ("exited 0", "")
    assert shell(POLITE, "cat /tmp/signals") == "SIGUSR1"


def test_pid_1_without_a_handler_is_killed_after_the_grace_period():
    starts(STUBBORN)
    begun = time.monotonic()
    docker("compose", "stop", "stubborn")
    seconds, found = time.monotonic() - begun, state("probes-stubborn-1")
    docker("compose", "start", "stubborn")
    assert seconds >= 2
    assert found == "exited 137"


def test_init_forwards_the_stop_signal():
    starts(LOCKED)
    docker("stop", "--time", "60", "probes-locked-1")
    found = state("probes-locked-1")
    docker("start", "probes-locked-1")
    assert found == "exited 143"


def test_exec_has_the_user_and_the_directory_of_its_service():
    assert docker("compose", "exec", "-T", "alice", "sh", "-c", "whoami; pwd") == "alice\n/made/here"


def test_on_failure_restarts_only_after_a_failure():
    before = len(starts(STUBBORN))
    send(STUBBORN, "3")
    assert len(starts(STUBBORN)) == before + 1
    send(STUBBORN, "0")
    wait_until(lambda: state("probes-stubborn-1") == "exited 0")
    time.sleep(2)
    assert not send(STUBBORN, ":")
