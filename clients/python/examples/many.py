"""Sends many messages from one user to another, each acknowledged: python many.py HOW_MANY SERVER..."""

from __future__ import annotations

import asyncio
import sys
import time

from ovid_chat import AsyncClient


async def main() -> None:
    count, servers = int(sys.argv[1]), sys.argv[2:]
    names = ("many-sender", "many-receiver")
    sender, receiver = (AsyncClient(name, "open sesame", servers) for name in names)
    async with sender, receiver:
        await sender.register(exist_ok=True)
        await receiver.register(exist_ok=True)
        start = time.monotonic()
        pending = [sender.post(receiver.user, f"message {number}") for number in range(count)]
        received = 0
        async for _ in receiver.messages():
            received += 1
            if received == count:
                break
        await asyncio.gather(*pending)
        print(f"{count} messages sent and received in {time.monotonic() - start:.2f} s")


if __name__ == "__main__":
    asyncio.run(main())
