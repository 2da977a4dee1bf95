"""A client program in the style of docs/how-to/clients.md, without error handling.

It writes, reads and follows rows until its input ends.
"""

from __future__ import annotations

import asyncio
import sys
import threading
from concurrent.futures import ThreadPoolExecutor

from heroctl_core import Applied, AsyncClient, Client

MIN_WRITES = 11  # A slow machine makes the rest after the input has ended.
ended = threading.Event()


def write(cp: Client) -> int:
    """Increment a counter until the end, and return its final value."""
    number = 0
    while not ended.wait(0.01) or number < MIN_WRITES:
        revision = cp.jobs.get("counter").revision if number else 0
        number += 1
        cp.jobs.put("counter", {"number": number}, expect=revision)
    return number


def follow(cp: Client) -> int:
    """Check that each write reaches the local cache, and return the number of writes."""
    number = 0
    with cp.settings.follow() as settings:
        while not ended.wait(0.01) or number < MIN_WRITES:
            number += 1
            settings.wait(cp.settings.put("limit", number).revision, timeout_s=30)
            assert settings["limit"].value == number
    return number


def create_in_bursts(cp: Client) -> int:
    """Create rows with `submit`, which would conflict if applied twice, and return their number."""
    number = 0
    while not ended.wait(0.1) or number < MIN_WRITES:
        commands = [cp.jobs.put_command(f"burst-{number + n}", {}, expect=0) for n in range(8)]
        for future in list(map(cp.submit, commands)):
            assert isinstance(future.result(), Applied)
        number += len(commands)
    assert len(cp.jobs.list("burst-")) == number
    return number


async def write_async() -> int:
    """Write from ten tasks, each to its own row, and return the lowest write count."""

    async def one(cp: AsyncClient, name: str) -> int:
        number = 0
        while not ended.is_set() or number < MIN_WRITES:
            await asyncio.sleep(0.01)
            number += 1
            await cp.jobs.put(name, {"number": number})
            assert (await cp.jobs.get(name)).spec == {"number": number}
        return number

    async with AsyncClient() as cp:
        return min(await asyncio.gather(*(one(cp, f"task-{task}") for task in range(10))))


with Client() as cp, ThreadPoolExecutor(4) as pool:
    works = [
        pool.submit(write, cp),
        pool.submit(follow, cp),
        pool.submit(create_in_bursts, cp),
        pool.submit(asyncio.run, write_async()),
    ]
    print("begun", flush=True)
    sys.stdin.read()
    ended.set()
    print(*(work.result() for work in works))
