"""A Herd node with 10,000 groups. One private group has 5,000 messages, and three have long ones."""

from __future__ import annotations

from probe import HOST, Bench, Web, irc, load

NODE, HTTP, IRC = 14870, 14871, 14872


def measure(bench: Bench) -> None:
    ports = (f"--{name}={HOST}:{port}" for name, port in (("listen", NODE), ("http", HTTP), ("irc", IRC)))
    words = ["herd", "serve", "--data=herd", "--nick=ann", *ports]
    server, web = bench.start(IRC, *words), Web(HTTP)
    for group in range(4):
        web.ok("POST", "command", f"found private full{group}".encode())
        run([f"say full{group} {'x' * 16_000}"] * bench.scaled(100 * bool(group)))
    with bench.row("Herd: write ten of the longest messages at once", server):
        run([f"say full1 {'x' * 16_000}"] * 10)
    run(["say full0 hello"] * bench.scaled(5000))
    run([f"follow group{number}" for number in range(bench.scaled(9996))])
    with bench.row("Herd: log in on the page", server):
        web.log_in(nick="ann")
    for path in ("conversations", "channels", "search?q=absent"):
        with bench.row(f"Herd: `GET /v1/{path}`", server):
            web.ok("GET", path)
    with bench.connect(IRC) as link:
        with bench.row("Herd: log in by IRC", server, settle=1.5):
            irc(link, "NICK ann", "USER ann 0 * ann")
        with bench.row("Herd: `AWAY`", server, settle=1.5):
            irc(link, "AWAY :out")
    for command in ("groups", "status", "log full0 10000", "delivery full0 10000", "leave full0", "nick bea"):
        with bench.row(f"Herd: `{command}`", server, settle=1.2):
            web.ok("POST", "command", command.encode())
    server.kill()
    server = bench.start(IRC, *words)
    # Loading the groups and starting their overlays is not sliced, so this row has no limit.
    irc(bench.connect(IRC))
    print(f"| Herd: restart, until its first answer | | {server.cpu_ms():.0f} |", flush=True)
    with bench.row("Herd: the timers of the next 22 s", server, settle=22):
        pass


def run(commands: list[str]) -> None:
    load(HTTP, [("POST /v1/command", command) for command in commands], 10)
