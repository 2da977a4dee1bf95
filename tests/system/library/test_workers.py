"""`heroctl_core.connect` in the workers of real gunicorn and uvicorn."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import Client, generate_key_file
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.polling import wait
from tests.harness.worker_nodes import find_node_processes, list_started_nodes, stop_node

pytestmark = pytest.mark.system

TABLES = """
from heroctl_core import TypedExtension
def add(rows, amount, stamp):
    return {"n": rows.get("n", 0) + amount}
COUNTER = TypedExtension("counter", add, command_type=int, row_type=int)
"""
# Each request counts twice: with the extension, and by reading and writing under a lock.
SERVICE = """
import json, os
from heroctl_core import AsyncClient, connect
from tables import COUNTER

cp = connect(data_dir="state", extensions=["tables:COUNTER"], **json.loads(os.environ["OPTIONS"]))
settings = cp.settings.follow()

def wsgi(environ, start_response):
    with cp.lock("counter"):
        count = sum(setting.value for setting in cp.settings.list())
        settings.wait(cp.settings.put("n", count + 1).revision)
    COUNTER.bind(cp).call(1)
    start_response("200 OK", [])
    return [b"%d" % os.getpid()]

async def asgi(scope, receive, send):
    async with AsyncClient(cp.address) as client:
        async with client.lock("counter"):
            count = sum(setting.value for setting in await client.settings.list())
            await client.settings.put("n", count + 1)
        await COUNTER.bind(client).call(1)
    await send({"type": "http.response.start", "status": 200, "headers": []})
    await send({"type": "http.response.body", "body": b"%d" % os.getpid()})
"""
GUNICORN = "gunicorn service:wsgi --bind 127.0.0.1:{port} --timeout 120 --no-control-socket"
SERVERS = {
    "sync": f"{GUNICORN} --workers 4 --max-requests 5",
    "gevent": f"{GUNICORN} --workers 4 --max-requests 5 --worker-class gevent",
    "preload": f"{GUNICORN} --workers 4 --max-requests 5 --preload",
    "uvicorn": "uvicorn service:asgi --port {port} --lifespan off --workers 4 "
    "--limit-max-requests 5 --timeout-worker-healthcheck 10",
}


class Service:
    """A web server in `directory`, whose workers connect to the node in `directory/state`."""

    def __init__(self, directory: Path, command: str, **options: Any) -> None:
        directory.mkdir(exist_ok=True)
        (directory / "tables.py").write_text(TABLES)
        (directory / "service.py").write_text(SERVICE)
        self.state = directory / "state"
        self.port = find_free_ports(1)[0]
        self.client = Client(f"unix:{self.state}/heroctl.sock").within(60)
        self.process = subprocess.Popen(
            [sys.executable, "-m", *command.format(port=self.port).split()],
            cwd=directory,
            env={**os.environ, "OPTIONS": json.dumps(options)},
            process_group=0,
        )

    def count(self) -> int:
        """Send one request, and return the process id of the worker that handled it."""
        return wait(self._try_request)

    def _try_request(self) -> int | None:
        assert self.process.poll() is None
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        try:
            return int(opener.open(f"http://127.0.0.1:{self.port}/", timeout=120).read())
        except (ConnectionError, urllib.error.URLError) as error:
            # A worker that is recycled may close a connection whose request it has not read.
            assert not isinstance(error, urllib.error.HTTPError)
            return None

    def read_counters(self) -> tuple[int, bytes | None]:
        return self.client.settings.get("n").value, self.client.extensions["counter"].get("n")

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait(120)


@contextmanager
def run_service(directory: Path, command: str, **options: Any) -> Iterator[Service]:
    service = Service(directory, command, **options)
    try:
        yield service
    finally:
        service.client.close()
        with suppress(ProcessLookupError):
            os.killpg(service.process.pid, signal.SIGKILL)
        service.process.wait()
        stop_node(service.state)


@pytest.mark.parametrize("server", SERVERS)
def test_recycled_and_killed_workers_share_one_node(server: str, tmp_path: Path) -> None:
    with run_service(tmp_path, SERVERS[server]) as service, ThreadPoolExecutor(4) as pool:
        workers = set(pool.map(lambda _: service.count(), range(20)))
        with suppress(ProcessLookupError):  # This may have been the worker's last request.
            os.kill(service.count(), signal.SIGKILL)
        count = 21
        while len(workers) <= 4:
            workers.add(service.count())
            count += 1
        (node,) = list_started_nodes(service.state)

        os.kill(node, signal.SIGKILL)
        service.count()
        assert service.read_counters() == (count + 1, bytes([count + 1]))
        assert len(list_started_nodes(service.state)) == 2
        service.stop()
        if server == "preload":  # Wait for the node's own exit only once, because it takes 30 s.
            wait(lambda: not find_node_processes(service.state))
            assert "no user for 30 s" in (service.state / "workers/node.log").read_text()


def test_three_services_form_one_cluster(tmp_path: Path) -> None:
    generate_key_file(key_file := tmp_path / "key")
    peers = [f"127.0.0.1:{port}" for port in find_free_ports(3)]
    commands = ("--workers 2", "--workers 2 --preload --worker-class gevent", "--preload")
    with ExitStack() as stack, ThreadPoolExecutor(3) as pool:
        first, second, third = services = [
            stack.enter_context(
                run_service(
                    tmp_path / str(number),
                    f"{GUNICORN} {command}",
                    key_file=str(key_file),
                    listen=peer,
                    peers=peers,
                    wait_s=100,
                )
            )
            for number, (command, peer) in enumerate(zip(commands, peers, strict=True))
        ]
        list(pool.map(Service.count, services * 3))
        assert [service.read_counters() for service in services] == [(9, b"\x09")] * 3

        # A service restarts its member even while it is idle, so the third one can be lost.
        os.kill(list_started_nodes(second.state)[-1], signal.SIGKILL)
        wait(lambda: len(list_started_nodes(second.state)) == 2)
        third.stop()
        stop_node(third.state)
        list(pool.map(Service.count, (first, second)))
        assert first.read_counters() == (11, b"\x0b")
        assert len(list_started_nodes(first.state)) == 1
