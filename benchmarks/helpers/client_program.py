"""Measure one client in a fresh interpreter: `client_program.py KIND ADDRESS TOKEN_FILE CA_FILE`.

Each kind is typical code for that library, with persistent connections, a token, a CA and JSON
decoding. No library is imported before the timer starts.
"""

import json
import resource
import sys
import time

PATH = "/v1/jobs/web"
SECONDS = 1.0  # The duration of each measurement.
PAGES_PER_MIB = 256


def read_cpu_and_memory():
    used = resource.getrusage(resource.RUSAGE_SELF)
    with open("/proc/self/statm") as file:
        pages = int(file.read().split()[1])
    return used.ru_utime + used.ru_stime, pages / PAGES_PER_MIB


def connect_heroctl(address, token, ca):
    from heroctl_core import Client

    return Client(address, token=token, ca_file=ca).jobs.get, "web"


def connect_http_client(address, token, ca):
    import http.client
    import ssl
    import threading

    own = threading.local()
    context = ssl.create_default_context(cafile=ca)
    host = address.removeprefix("https://")

    def get(path):
        if not hasattr(own, "connection"):
            own.connection = http.client.HTTPSConnection(host, context=context)
        own.connection.request("GET", path, headers={"Authorization": f"Bearer {token}"})
        return json.loads(own.connection.getresponse().read())

    return get, PATH


def connect_urllib3(address, token, ca):
    import urllib3

    pool = urllib3.PoolManager(maxsize=16, ca_certs=ca)
    headers = {"Authorization": f"Bearer {token}"}
    return lambda path: pool.request("GET", address + path, headers=headers).json(), PATH


def connect_httpx(address, token, ca):
    import ssl

    import httpx

    context = ssl.create_default_context(cafile=ca)
    client = httpx.Client(
        base_url=address, verify=context, headers={"Authorization": f"Bearer {token}"}
    )
    return lambda path: client.get(path).json(), PATH


def connect_heroctl_async(address, token, ca):
    from heroctl_core import AsyncClient

    return AsyncClient(address, token=token, ca_file=ca).jobs.get, "web"


def connect_httpx_async(address, token, ca):
    import ssl

    import httpx

    context = ssl.create_default_context(cafile=ca)
    client = httpx.AsyncClient(
        base_url=address, verify=context, headers={"Authorization": f"Bearer {token}"}
    )

    async def get(path):
        return (await client.get(path)).json()

    return get, PATH


def connect_aiohttp(address, token, ca):
    import ssl

    import aiohttp

    context = ssl.create_default_context(cafile=ca)
    sessions = []

    async def get(path):
        if not sessions:
            connector = aiohttp.TCPConnector(ssl=context, limit=16)
            headers = {"Authorization": f"Bearer {token}"}
            sessions.append(aiohttp.ClientSession(address, connector=connector, headers=headers))
        async with sessions[0].get(path) as response:
            return await response.json()

    return get, PATH


def measure_threads(get, what, count):
    """Return the calls per second of `count` threads, and the CPU microseconds per call."""
    from concurrent.futures import ThreadPoolExecutor

    def work(_):
        done = 0
        while time.perf_counter() < until:
            get(what)
            done += 1
        return done

    with ThreadPoolExecutor(count) as pool:
        cpu = read_cpu_and_memory()[0]
        until = time.perf_counter() + SECONDS
        done = sum(pool.map(work, range(count)))
    return done / SECONDS, (read_cpu_and_memory()[0] - cpu) / done * 1e6


def main(kind, address, token_file, ca):
    with open(token_file) as file:
        token = file.read().strip()
    (cpu, memory) = read_cpu_and_memory()
    begun = time.perf_counter()
    get, what = KINDS[kind](address, token, ca)
    if kind not in ASYNC:
        get(what)
        figures = {"first_ms": (time.perf_counter() - begun) * 1000}
        figures["first_cpu_ms"] = (read_cpu_and_memory()[0] - cpu) * 1000
        figures["mib"] = read_cpu_and_memory()[1] - memory
        figures["threads1_per_s"], figures["cpu_us"] = measure_threads(get, what, 1)
        figures["threads16_per_s"], _ = measure_threads(get, what, 16)
        return figures
    import asyncio

    async def run():
        await get(what)
        figures = {"first_ms": (time.perf_counter() - begun) * 1000}
        figures["first_cpu_ms"] = (read_cpu_and_memory()[0] - cpu) * 1000
        figures["mib"] = read_cpu_and_memory()[1] - memory
        used = read_cpu_and_memory()[0]
        until = time.perf_counter() + SECONDS

        async def work():
            done = 0
            while time.perf_counter() < until:
                await get(what)
                done += 1
            return done

        done = sum(await asyncio.gather(*(work() for _ in range(100))))
        figures["tasks100_per_s"] = done / SECONDS
        figures["cpu_us"] = (read_cpu_and_memory()[0] - used) / done * 1e6
        return figures

    return asyncio.run(run())


ASYNC = {
    "AsyncClient": connect_heroctl_async,
    "httpx, async": connect_httpx_async,
    "aiohttp": connect_aiohttp,
}
KINDS = {
    "Client": connect_heroctl,
    "http.client": connect_http_client,
    "urllib3": connect_urllib3,
    "httpx": connect_httpx,
    **ASYNC,
}

if __name__ == "__main__":
    print(json.dumps(main(*sys.argv[1:])))
    sys.stdout.flush()
    sys.stderr.close()  # Suppress the warnings about unclosed sessions.
