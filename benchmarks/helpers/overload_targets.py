"""The two systems of the overload benchmark: their requests, and a lock holder and a machine."""

from __future__ import annotations

import base64
import http.client
import math
import os
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from typing import Final

from benchmarks.helpers import etcd
from benchmarks.helpers.cluster import serving
from benchmarks.helpers.load_generator import Crowd, build_request
from benchmarks.helpers.scale import scale
from benchmarks.helpers.write_workloads import make_value
from heroctl_cli.local.agents import enroll_machine
from heroctl_core import Client
from heroctl_core.config.model import Limits
from heroctl_core.raft.leases.waiter_ids import PARK_S, make_waiter_id

ROWS: Final = scale(1000, small=100)  # in one list
WRITES_PER_REQUEST: Final = 32
WATCHERS: Final = scale(1000, small=20)
WAITERS: Final = scale(1000, small=100)
WAITERS_PER_REQUEST: Final = 50
LOCK_TTL_S: Final = 5
SILENCE_S: Final = 15  # An agent sends a heartbeat every 10 s.
# The rate limit would hide the node's behavior under overload.
_LIMITS: Final = Limits(api_requests_per_s=1_000_000, node_silence_s=SILENCE_S)
_VARIANTS: Final = 251  # Requests with different values, so that no write repeats a row's value.


@dataclass(frozen=True, slots=True)
class Target:
    """A running cluster, whose leader gets all requests.

    Attributes:
        requests: The requests of each kind of load. Those for `watches` write the watched key.
        watchers: The crowd that watches that key.
        idle_waiters: The crowds that make up WAITERS processes waiting for a held lock.
        count_incidents: Returns the term, and the numbers of lost locks and machines so far.
    """

    address: str
    leader_pid: int
    requests: dict[str, Sequence[bytes]]
    watchers: Crowd
    idle_waiters: Sequence[Crowd]
    count_incidents: Callable[[], dict[str, int]]


class _Monitor:
    """Calls `is_healthy` in a thread every `interval_s`, and counts the times that it fails."""

    def __init__(self, stack: ExitStack, is_healthy: Callable[[], bool], interval_s: float) -> None:
        self.losses = 0
        stopped = threading.Event()

        def run() -> None:
            was_healthy = False
            while not stopped.wait(interval_s):
                is_now_healthy = is_healthy()
                self.losses += was_healthy and not is_now_healthy
                was_healthy = is_now_healthy

        self.thread = threading.Thread(target=run)
        self.thread.start()
        stack.callback(self.thread.join)
        stack.callback(stopped.set)

    def count_losses(self) -> int:
        """Return the number of failures so far. A monitor that has crashed proves nothing."""
        if not self.thread.is_alive():
            raise RuntimeError("a monitor of the benchmark has crashed")
        return self.losses


def _split(items: Sequence[object], size: int) -> list[Sequence[object]]:
    return [items[start : start + size] for start in range(0, len(items), size)]


@contextmanager
def run_heroctl() -> Iterator[Target]:
    """Start three servers, a lock holder that shares its token with the load, and an agent."""
    with ExitStack() as stack:
        nodes = stack.enter_context(serving(3, limits=_LIMITS))
        leader = nodes.leader()
        operator = stack.enter_context(Client(f"unix:{nodes.socket(leader)}"))
        token = operator.request("POST", "/v1/acl/bootstrap", body={}).body["token"]
        client = stack.enter_context(Client(nodes.api(leader), token=token))
        puts = [client.settings.put_command(f"row-{n}", make_value()) for n in range(ROWS)]
        for write in [client.submit(put) for put in puts]:
            write.result()

        agent = subprocess.Popen(
            [
                *(sys.executable, "-m", "heroctl_cli", "agent", "--machine=machine"),
                *("--driver=process", f"--data-dir={nodes.folder / 'agent'}"),
                f"--job-user={os.geteuid()}",
            ],
            env={name: text for name, text in os.environ.items() if not name.startswith("HEROCTL_")}
            | {"HEROCTL_ADDR": nodes.api(leader)}
            | {"HEROCTL_TOKEN": enroll_machine(client, "machine", address="127.0.0.1")},
            stderr=subprocess.DEVNULL,
        )
        stack.callback(agent.wait)
        stack.callback(agent.kill)

        def is_machine_ready() -> bool:
            return operator.nodes.get("machine", consistency="stale").state == "ready"

        while not is_machine_ready():
            if agent.poll() is not None:
                raise RuntimeError(f"the agent has exited with code {agent.returncode}")
            time.sleep(0.1)
        locks = [client.lock("held", ttl_s=LOCK_TTL_S)]

        def is_lock_held() -> bool:
            if not (is_held := locks[-1].is_held):
                locks.append(client.lock(f"held-{len(locks)}", ttl_s=LOCK_TTL_S))
            return is_held

        holder = _Monitor(stack, is_lock_held, 0.25)
        machine = _Monitor(stack, is_machine_ready, 0.5)
        request = partial(build_request, token=token)
        sessions = [number.to_bytes(8) for number in range(WAITERS)]
        waiters = [
            {"waiter": make_waiter_id(s, 0).hex(), "lock": "held", "holder": "web", "waited_ms": 0}
            for s in sessions
        ]
        parked_polls = [
            request("POST", "/v1/lock-turns", {"session": s.hex(), "lock": "held", "waiting": [w]})
            for s, w in zip(sessions, waiters, strict=True)
        ]

        def build_batch() -> bytes:
            body = {"value": make_value()}
            paths = [f"/v1/settings/key-{number}" for number in range(WRITES_PER_REQUEST)]
            writes = [{"method": "PUT", "path": path, "body": body} for path in paths]
            return request("POST", "/v1/batch", {"writes": writes})

        watch = request("GET", "/v1/watch?prefix=settings/hot")
        yield Target(
            nodes.api(leader),
            nodes.process_ids()[leader],
            {
                "lists": [request("GET", "/v1/settings?prefix=row-")],
                "watches": [
                    request("PUT", "/v1/settings/hot", {"value": make_value()})
                    for _ in range(_VARIANTS)
                ],
                "waiters": [
                    request("POST", "/v1/lock-renewals", {"waiting": part})
                    for part in _split(waiters, WAITERS_PER_REQUEST)
                ],
                "writes": [build_batch() for _ in range(_VARIANTS)],
            },
            Crowd([watch], WATCHERS, deadline_s=math.inf, event=b"event: put"),
            [Crowd(parked_polls, WAITERS, ramp_s=PARK_S, deadline_s=math.inf)],
            lambda: {
                "elections": max(nodes.status(name)["term"] for name in nodes.names),
                "lost_locks": holder.count_losses(),
                "lost_machines": machine.count_losses(),
            },
        )


def _encode(text: str) -> str:
    return base64.b64encode(text.encode()).decode()


def _keep_lease(stack: ExitStack, address: str, ttl_s: int, interval_s: float) -> _Monitor:
    """Renew an etcd lease. As with HeroCtl's locks, it is lost unless renewed within its TTL."""
    lease = etcd.Connection(address).post("/v3/lease/grant", {"TTL": ttl_s})["ID"]
    until_s = time.monotonic() + ttl_s + interval_s

    def renew() -> bool:
        nonlocal until_s
        sent_s = time.monotonic()
        valid_until_s = until_s
        with suppress(OSError, RuntimeError, http.client.HTTPException):
            connection = etcd.Connection(address, ttl_s)
            if "TTL" in connection.post("/v3/lease/keepalive", {"ID": lease}).get("result", {}):
                until_s = sent_s + ttl_s
            else:
                connection.post("/v3/lease/grant", {"TTL": ttl_s, "ID": lease})
                return False
        return time.monotonic() < valid_until_s

    return _Monitor(stack, renew, interval_s)


@contextmanager
def run_etcd() -> Iterator[Target]:
    """Start three etcd nodes. Leases stand for the lock holder, the machine and the waiters."""
    with ExitStack() as stack:
        cluster = stack.enter_context(etcd.running(3))
        address = cluster.leader
        value = str(make_value())
        connection = etcd.Connection(address)
        connection.put_all((f"row-{number}", value.encode()) for number in range(ROWS))
        leases = [{"ID": number + 1} for number in range(WAITERS + 1)]
        for lease in leases:
            connection.post("/v3/lease/grant", {"TTL": 3600, **lease})
        name = _encode("held")
        connection.post("/v3/lock/lock", {"name": name, "lease": leases.pop()["ID"]})
        holder = _keep_lease(stack, address, LOCK_TTL_S, LOCK_TTL_S / 4)
        machine = _keep_lease(stack, address, SILENCE_S, 10)
        post = partial(build_request, "POST")
        puts = [
            {"request_put": {"key": _encode(f"key-{number}"), "value": _encode(value)}}
            for number in range(WRITES_PER_REQUEST)
        ]
        rows = {"key": _encode("row-"), "range_end": _encode("row.")}
        watch = post("/v3/watch", {"create_request": {"key": _encode("hot")}})
        attempts = [post("/v3/lock/lock", {"name": name, "lease": one["ID"]}) for one in leases]
        renewals = [post("/v3/lease/keepalive", lease) for lease in leases]
        yield Target(
            address,
            cluster.process_ids()[cluster.leader_name()],
            {
                "lists": [post("/v3/kv/range", rows)],
                "watches": [post("/v3/kv/put", {"key": _encode("hot"), "value": _encode(value)})],
                "waiters": [
                    post("/v3/lease/keepalive", *part)
                    for part in _split(leases, WAITERS_PER_REQUEST)
                ],
                "writes": [post("/v3/kv/txn", {"success": puts})],
            },
            Crowd([watch], WATCHERS, deadline_s=math.inf, event=b'"kv":'),
            [
                Crowd(renewals, WAITERS, interval_s=PARK_S, ramp_s=PARK_S),
                Crowd(attempts, WAITERS, ramp_s=PARK_S / 2, deadline_s=math.inf),
            ],
            lambda: {
                "elections": int(etcd.Connection(address).status()["raftTerm"]),
                "lost_locks": holder.count_losses(),
                "lost_machines": machine.count_losses(),
            },
        )
