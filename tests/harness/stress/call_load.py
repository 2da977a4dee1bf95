"""Client threads that read and write through all real nodes while faults are injected.

Each call has a request id and is retried through other nodes with the same id, as a careful client
would do. Half of the clients wait for a response as long as the engine may take; the others try
another node after one second. Some calls come in bursts, which `Client` combines into batches.
"""

from __future__ import annotations

import random
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, field
from itertools import count
from typing import Final

from heroctl_core import Client, build_path
from heroctl_core.client.wire import Answer, new_request_id
from heroctl_core.errors import CommandRejected, HeroctlError, NotApplied, Unreachable

from .call_history import CALL_DEADLINE_S, SLACK_S, CallHistory, make_unknown_write
from .linearizability import Kind, Operation, State

KEYS: Final = 4  # The number of keys that are contended at a time.
# The keys change this often, so that each history stays short enough to check.
ROTATE_S: Final = 3.0
ATTEMPTS: Final = 5
PACE_S: Final = 0.01  # The default pause between the calls of one client.
_SHORT_TIMEOUT_S: Final = 1.0
_LONG_TIMEOUT_S: Final = 30.0
_WRITE_ONCE_SHARE: Final = 0.2
_BURST_SHARE: Final = 0.1
_BURST_CALLS: Final = 8


@dataclass(frozen=True, slots=True)
class LoadTargets:
    """The nodes that the clients call.

    `names` returns the current nodes. `client` creates a client from a node name and a timeout
    in seconds. `paused_s` returns how many seconds of an interval the named node was paused.
    """

    names: Callable[[], list[str]]
    client: Callable[[str, float], Client]
    paused_s: Callable[[str, float, float], float]


class CallLoad:
    """Client threads that run from start() until stop()."""

    def __init__(
        self, nodes: LoadTargets, history: CallHistory, *, seed: int, pace_s: float = PACE_S
    ) -> None:
        """Create two clients per node, one with a long timeout and one with a short one."""
        self._stopped = threading.Event()
        self._clients = [
            _LoadClient(number, nodes, history, random.Random(f"{seed} {number}"), self._stopped)
            for number in range(2 * len(nodes.names()))
        ]
        self._threads = [
            threading.Thread(
                target=client.run, args=(pace_s,), name=f"client-{client.number}", daemon=True
            )
            for client in self._clients
        ]

    def start(self) -> None:
        """Start the client threads."""
        for thread in self._threads:
            thread.start()

    def stop(self) -> None:
        """Stop making calls and wait for those in flight."""
        self._stopped.set()
        for thread in self._threads:
            thread.join()


@dataclass(slots=True)
class _LoadClient:
    """A client with its own connections that tracks the newest revision it has seen."""

    number: int
    nodes: LoadTargets
    history: CallHistory
    rng: random.Random
    stopped: threading.Event
    _connections: dict[str, Client] = field(default_factory=dict)
    _calls: Iterator[int] = field(default_factory=lambda: count(1))
    _revision: int = 0

    def run(self, pace_s: float) -> None:
        """Make calls until the load is stopped."""
        with ThreadPoolExecutor(_BURST_CALLS) as pool:
            while not self.stopped.wait(pace_s * self.rng.uniform(0.5, 1.5)):
                try:
                    if self.rng.random() < _BURST_SHARE:
                        self._make_burst(pool)
                    elif self.rng.random() < _WRITE_ONCE_SHARE:
                        self._create_unique_key(next(self._calls))
                    else:
                        self._access_contended_key(next(self._calls))
                except Exception as error:  # noqa: BLE001 – a bug must fail the whole run
                    self.history.record_violation(f"client {self.number} failed: {error!r}")
                    return
        for connection in self._connections.values():
            connection.close()

    def _make_burst(self, pool: ThreadPoolExecutor) -> None:
        """Make concurrent calls. The contended ones come last, because the first are sent alone."""
        calls = [self._create_unique_key] * (_BURST_CALLS - 2) + [self._access_contended_key] * 2
        for future in [pool.submit(call, next(self._calls)) for call in calls]:
            future.result()

    def _create_unique_key(self, call: int) -> None:
        """Create a key that nothing else writes."""
        key = f"kept-{self.number}-{call}"
        accepted = self._write_key(Kind.CREATE, key, call, once=True)
        if accepted is False:
            self.history.refused_keys.add(key)

    def _access_contended_key(self, call: int) -> None:
        """Read or write a key that other clients also use."""
        moment = int(time.monotonic() / ROTATE_S)
        key = f"shared-{moment}-{self.rng.randrange(KEYS)}"
        kind = self.rng.choices(list(Kind), (45, 40, 8, 7))[0]
        if kind is Kind.READ:
            self._read_key(key)
        else:
            value = None if kind is Kind.DELETE else call * 1000 + self.number
            self._write_key(kind, key, value, once=False)

    def _read_key(self, key: str) -> None:
        started_s = time.monotonic()
        for node in self._choose_nodes():
            try:
                response = self._attempt_call(node, lambda at: at.get(build_path("jobs", key)))
                value = int(response.body["spec"]["v"])
            except CommandRejected as error:
                self._check_guarantee(error.reason == "not_found", f"reading {key}: {error}")
                value = None
            except HeroctlError:
                continue  # Reads have no effect, so try another node.
            self.history.count("reads answered")
            self.history.record_operation(
                key, Operation(Kind.READ, value, started_s, time.monotonic())
            )
            return

    def _write_key(self, kind: Kind, key: str, value: State, *, once: bool) -> bool | None:
        """Write a key and return whether the write was applied, or None if that is unknown."""
        started_s = time.monotonic()
        request_id = new_request_id().hex()
        maybe_applied = False
        for node in self._choose_nodes():
            began_s = time.monotonic()
            try:
                response = self._attempt_call(
                    node,
                    lambda at: _send_write(at, kind, key, value, request_id),
                    is_repeated_write=maybe_applied,
                )
            except (NotApplied, Unreachable):
                continue
            except CommandRejected as error:
                return self._record_rejection(
                    kind, key, value, started_s, error, maybe_applied=maybe_applied, once=once
                )
            except HeroctlError:  # OutcomeUnknown, or the node is shutting down.
                maybe_applied = True
                continue
            revision = int(response.body["revision"])
            self.history.record_write(node, began_s, key, revision, once=once)
            if not once:
                ended_s = time.monotonic()
                operation = Operation(kind, value, started_s, ended_s, revision=revision)
                self.history.record_operation(key, operation)
            return True
        self.history.count("writes unknown" if maybe_applied else "writes refused")
        if maybe_applied and not once:
            self.history.record_operation(key, make_unknown_write(kind, value, started_s))
        return None if maybe_applied else False

    def _record_rejection(
        self,
        kind: Kind,
        key: str,
        value: State,
        started_s: float,
        error: CommandRejected,
        *,
        maybe_applied: bool,
        once: bool,
    ) -> bool | None:
        self.history.count(f"writes {error.reason}")
        if error.reason == "request_expired":
            if maybe_applied and not once:
                self.history.record_operation(key, make_unknown_write(kind, value, started_s))
            return None if maybe_applied else False
        expected_reason = {Kind.CREATE: "conflict", Kind.DELETE: "not_found"}.get(kind)
        self._check_guarantee(
            not once and error.reason == expected_reason, f"{kind.value} of {key}: {error}"
        )
        operation = Operation(kind, value, started_s, time.monotonic(), accepted=False)
        self.history.record_operation(key, operation)
        return False

    def _choose_nodes(self) -> list[str]:
        """Return the nodes to try, starting with the client's preferred node."""
        names = self.nodes.names()
        own = names[self.number % len(names)]
        self.rng.shuffle(names)
        return [own, *(name for name in names * 2 if name != own)][:ATTEMPTS]

    def _attempt_call(
        self, node: str, request: Callable[[Client], Answer], *, is_repeated_write: bool = False
    ) -> Answer:
        """Make one attempt and check its deadline and revision.

        The attempt must finish in time, not counting time during which the node was paused. Its
        revision must not be older than the last one that this client saw. A repeated write is
        exempt, because a node that is behind answers it on applying the first attempt.
        """
        timeout_s = _SHORT_TIMEOUT_S if self.number % 2 else _LONG_TIMEOUT_S
        if node not in self._connections:
            self._connections.setdefault(node, self.nodes.client(node, timeout_s))
        began_s = time.monotonic()
        revision = self._revision
        try:
            response = request(self._connections[node])
        finally:
            ended_s = time.monotonic()
            late_s = ended_s - began_s - self.nodes.paused_s(node, began_s, ended_s)
            self._check_guarantee(
                late_s < CALL_DEADLINE_S + SLACK_S, f"a call to {node} took {late_s:.1f} s"
            )
        seen = response.revision or 0
        self._revision = max(self._revision, seen)
        self._check_guarantee(
            seen >= revision or is_repeated_write,
            f"client {self.number} saw revision {revision}, then {seen} on {node}",
        )
        return response

    def _check_guarantee(self, condition: bool, message: str) -> None:
        if not condition:
            self.history.record_violation(message)


def _send_write(client: Client, kind: Kind, key: str, value: State, request_id: str) -> Answer:
    if kind is Kind.DELETE:
        return client.request("DELETE", build_path("jobs", key), request_id=request_id)
    body: Mapping[str, object] = {"spec": {"v": value}}
    expect = 0 if kind is Kind.CREATE else None
    return client.request(
        "PUT", build_path("jobs", key), body=body, expect=expect, request_id=request_id
    )
