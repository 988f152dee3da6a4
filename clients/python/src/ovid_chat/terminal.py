"""The chat in a terminal: `ovid-chat --server HOST:PORT --user NAME`."""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import getpass
import io
import os
import signal
import sys
import threading
from collections.abc import Awaitable, Callable, Coroutine, Iterator, Sequence

from ovid_chat.aio import AsyncClient
from ovid_chat.errors import ChatError, WrongPassword
from ovid_chat.lines import clean
from ovid_chat.talk import Quit, Talk

SLOW_AFTER_S = 2
"""After this time it is told that it takes so long."""
END = "/quit"
"""Stands for the end of standard input. Lines from there end with a newline."""


def main(arguments: Sequence[str] | None = None) -> int:
    """Runs it; the exit status."""
    options = _options(arguments)
    for stream, errors in ((sys.stdin, "surrogateescape"), (sys.stdout, "backslashreplace")):
        # What is not in this machine's encoding is told where it is to be sent, and shown as it can be.
        if isinstance(stream, io.TextIOWrapper):
            stream.reconfigure(errors=errors)
    try:
        client = _client(options)
    except (EOFError, KeyboardInterrupt):
        # While it asked for the password.
        print(file=sys.stderr)
        return 130
    except (OSError, ValueError) as error:
        print(f"ovid-chat: {error}", file=sys.stderr)
        return 2
    is_plain = options.plain or not (sys.stdin.isatty() and sys.stdout.isatty())
    read = (None if is_plain else _nicely()) or _plain
    try:
        return asyncio.run(_until_ctrl_c(_run(client, read, options.register, options.invitation)))
    except (KeyboardInterrupt, asyncio.CancelledError):
        return 130


def _options(arguments: Sequence[str] | None) -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="ovid-chat",
        description="A terminal client for the ovid chat.",
        epilog="Prompts for the password unless OVID_CHAT_PASSWORD is set. Discovery requires OVID_CHAT_SECRET.",
    )
    parser.add_argument("--user", required=True, metavar="NAME", help="your user name")
    parser.add_argument(
        "--server",
        action="append",
        default=[],
        metavar="HOST:PORT",
        help="a server's address; may be repeated",
    )
    parser.add_argument(
        "--discovery",
        action="append",
        default=[],
        metavar="HOST:PORT",
        help="a UDP address at which to discover a server; may be repeated",
    )
    parser.add_argument(
        "--group-tag", default="", metavar="TAG", help="the group tag of the cluster to discover"
    )
    parser.add_argument("--register", action="store_true", help="register the user if the name is not taken")
    parser.add_argument("--invitation", metavar="CODE", help="register with this code; implies --register")
    parser.add_argument("--tls", action="store_true", help="encrypt the connection")
    parser.add_argument(
        "--ca", metavar="FILE", help="trust only the CA certificate in this PEM file; implies --tls"
    )
    parser.add_argument(
        "--tls-name",
        metavar="NAME",
        help="the name to expect in server certificates, instead of the address; implies --tls",
    )
    parser.add_argument("--plain", action="store_true", help="read plain lines, without prompt_toolkit")
    options = parser.parse_args(arguments)
    options.register |= options.invitation is not None
    if not options.server and not options.discovery:
        parser.error("either --server HOST:PORT or --discovery HOST:PORT is required")
    if not options.server and not os.environ.get("OVID_CHAT_SECRET"):
        parser.error("--discovery needs the cluster's secret: set OVID_CHAT_SECRET to it")
    return options


def _client(options: argparse.Namespace) -> AsyncClient:
    password = os.environ.get("OVID_CHAT_PASSWORD")
    if password is None:
        if not sys.stdin.isatty():
            raise ValueError("cannot prompt for the password without a terminal; set OVID_CHAT_PASSWORD")
        password = _ask_password(options.user, options.register)
    return AsyncClient(
        options.user,
        password,
        options.server,
        options.discovery,
        group_tag=options.group_tag,
        secret=os.environ.get("OVID_CHAT_SECRET", ""),
        tls=options.ca or options.tls or options.tls_name is not None,
        tls_name=options.tls_name,
        echo=True,
    )


def _ask_password(user: str, is_new: bool) -> str:
    """Asks for a password; for a new one twice, since it is not shown."""
    while True:
        password = getpass.getpass(f"{user}'s password: ")
        if not is_new or getpass.getpass("Repeat the password: ") == password:
            return password
        print("The passwords do not match. Try again.", file=sys.stderr)


async def _until_ctrl_c(run: Coroutine[None, None, int]) -> int:
    """Lets Ctrl-C cancel the task that runs this, and it alone. Before Python 3.11 it would break into whatever task
    goes on at that moment."""
    loop, task = asyncio.get_running_loop(), asyncio.current_task()
    assert task is not None, "a task runs this"
    # Not by the loop, from which prompt_toolkit takes the handler away.
    before = signal.signal(signal.SIGINT, lambda *_: loop.call_soon_threadsafe(task.cancel))
    try:
        return await run
    finally:
        signal.signal(signal.SIGINT, before)


async def _run(
    client: AsyncClient,
    read: Callable[[Talk], Awaitable[None]],
    register: bool,
    invitation: str | None = None,
) -> int:
    talk = Talk(client, lambda line: print(line, flush=True))
    async with client:
        slow = asyncio.get_running_loop().call_later(SLOW_AFTER_S, _tell_slow, client)
        try:
            if register:
                await client.register(exist_ok=True, invitation=invitation)
            else:
                await client.log_in()
            slow.cancel()
            print(f"* logged in to {client.server} as {client.user}; /help lists all commands", flush=True)
            await talk.begin()
        except WrongPassword:
            hint = "" if register else "; use --register to create a new user"
            print(f"ovid-chat: wrong user name or password{hint}", file=sys.stderr)
            return 1
        except ChatError as error:
            print(f"ovid-chat: {error}", file=sys.stderr)
            return 1
        finally:
            slow.cancel()
        await read(talk)
        await talk.end()
    return 0


def _tell_slow(client: AsyncClient) -> None:
    why = f" ({clean(client.trouble)})" if client.trouble else ""
    print(f"* cannot reach a server{why}; retrying (press Ctrl-C to quit)", file=sys.stderr, flush=True)


async def _plain(talk: Talk) -> None:
    """Reads lines as they come."""
    loop = asyncio.get_running_loop()
    lines: asyncio.Queue[str] = asyncio.Queue()

    def read() -> None:
        try:
            for line in sys.stdin:
                # Some programs write a mark of the encoding first.
                loop.call_soon_threadsafe(lines.put_nowait, line.removeprefix("\ufeff"))
            loop.call_soon_threadsafe(lines.put_nowait, END)
        except RuntimeError:
            # The loop has ended before.
            return

    async def ask(words: str) -> str:
        with _no_echo():
            print(words, end="", flush=True)
            line = await lines.get()
            print(flush=True)
        if line == END:
            lines.put_nowait(line)
            return ""
        return line.rstrip("\r\n")

    talk.ask = ask
    # A thread that may be left waiting for a line.
    threading.Thread(target=read, daemon=True).start()
    try:
        while True:
            await talk.line(await lines.get())
    except Quit:
        return


@contextlib.contextmanager
def _no_echo() -> Iterator[None]:
    """What is entered meanwhile is not shown, if it comes from a terminal."""
    try:
        import termios
    except ImportError:
        # Another system.
        yield
        return
    if not sys.stdin.isatty():
        yield
        return
    modes = termios.tcgetattr(sys.stdin)
    silent = [*modes[:3], modes[3] & ~termios.ECHO, *modes[4:]]
    termios.tcsetattr(sys.stdin, termios.TCSADRAIN, silent)
    try:
        yield
    finally:
        termios.tcsetattr(sys.stdin, termios.TCSADRAIN, modes)


def _nicely() -> Callable[[Talk], Awaitable[None]] | None:
    """What reads lines by prompt_toolkit, if that is there."""
    try:
        from ovid_chat.nice import read_lines
    except ImportError:
        return None
    return read_lines


if __name__ == "__main__":
    sys.exit(main())
