"""Has the program ovid decode well-known protocols, such as HTTP and gRPC (crates/base/trace/src/capture/protocols.rs)."""

from __future__ import annotations

import json
import re
import subprocess
from collections.abc import Callable, Sequence
from pathlib import Path

from ovid_master.system import traced_host
from ovid_master.trace import line_protocols
from ovid_master.trace.framing import Frame, Stream, frame_limits

# Most labs have a protocol of their own, and need no further process. In all that ovid knows, one end begins with a
# header of a proxy, a line of HTTP, a value of Redis, a handshake of TLS, or a start-up message of PostgreSQL.
CANDIDATE = re.compile(
    rb"PROXY |\r\n\r\n\0\r\nQUIT\n|"
    rb"[\r\n]*\S+ \S+ HTTP/|[-$=!*~>%|+:,#(_][^\r\n]*\r\n|\x16\x03|\0\0..(?:\0\x03|\x04\xd2)",
    re.DOTALL,
)
# Less than the grader gives the master for ending a run.
DECODE_SECONDS = 8
UNKNOWN_COMMAND_STATUS = 2

# The kind and the text of each message in one direction of a connection.
Labels = dict[Frame, tuple[str, str]]


def decode(
    capture: Path,
    streams: Sequence[Stream],
    senders: Sequence[tuple[int, str]],
    remark: Callable[[str], None],
) -> list[Labels]:
    """The messages at the start of each stream. `senders` has the link and the sender of each."""
    if not any(CANDIDATE.match(stream.data) for stream in streams):
        return [{} for _ in streams]
    try:
        found = {(way["link"], way["from"]): way["messages"] for way in json.loads(_run_decoder(capture))}
    except (traced_host.Unavailable, OSError):
        pass  # A sandbox in real time may hide the program.
    except subprocess.CalledProcessError as error:
        # The lab build has no decoders.
        if error.returncode != UNKNOWN_COMMAND_STATUS:
            remark(f"Some messages are not decoded: {error} {error.stderr.decode(errors='replace').strip()}")
    except (ValueError, subprocess.TimeoutExpired) as error:
        remark(f"Some messages are not decoded: {error}")
    else:
        return [
            {Frame(start, end): tuple(label) for start, end, label in found.get(key, [])} for key in senders
        ]
    return list(map(decode_without_ovid, streams, frame_limits(streams)))


def decode_without_ovid(stream: Stream, limit: int) -> Labels:
    """Knows only HTTP/1 and Redis, and sees one direction at a time."""
    spans = line_protocols.cut(stream.data, stream.write_ends, limit)
    return {Frame(start, end): line_protocols.describe(stream.data[start:end]) for start, end in spans}


def _run_decoder(capture: Path) -> bytes:
    program = traced_host.open_program()
    with capture.open("rb") as file:
        return subprocess.run(
            ["ovid", "trace", "decode"],
            executable=f"/proc/self/fd/{program}",
            pass_fds=[program],
            stdin=file,
            capture_output=True,
            timeout=DECODE_SECONDS,
            check=True,
        ).stdout
