"""Send requests to the replicas of the demo's web service, and check every response."""

from __future__ import annotations

import threading
from collections.abc import Mapping
from contextlib import closing
from dataclasses import dataclass, field
from http.client import HTTPConnection, HTTPException
from typing import Final, Self

from .screen import DemoFailed, say

_PAUSE_S: Final = 0.1
_TIMEOUT_S: Final = 10.0


@dataclass(slots=True)
class _Tally:
    """The results of the requests to one replica."""

    requests: int = 0
    errors: list[str] = field(default_factory=list)
    pids: set[int] = field(default_factory=set)


class Traffic:
    """A context manager that requests each replica ten times a second, without retries."""

    def __init__(self, ports: Mapping[str, int]) -> None:
        """Prepare the requests. `ports` has the loopback port of each machine's replica."""
        self.ports = ports
        self._tallies = {machine: _Tally() for machine in ports}
        self._lock = threading.Lock()
        self._stopped = threading.Event()
        self._thread = threading.Thread(target=self._run, daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()

    def stop(self) -> None:
        """Send no further requests. Idempotent."""
        self._stopped.set()
        self._thread.join()

    def check(self) -> None:
        """Request each replica once more, and print the results since the start.

        Raises:
            DemoFailed: A request has failed, or a replica's process id has changed.
        """
        with self._lock:
            self._request_replicas()
            for machine, tally in self._tallies.items():
                pids = " and ".join(map(str, sorted(tally.pids))) or "none"
                counts = f"{tally.requests:,} requests so far, {len(tally.errors):,} failed"
                say(f"{machine}: {counts}, answered by process {pids}")
                if tally.errors:
                    raise DemoFailed(f"a request to {machine} failed: {tally.errors[0]}")
                if len(tally.pids) > 1:
                    raise DemoFailed(f"the replica on {machine} was restarted")

    def _run(self) -> None:
        while not self._stopped.wait(_PAUSE_S):
            with self._lock:
                self._request_replicas()

    def _request_replicas(self) -> None:
        for machine, tally in self._tallies.items():
            tally.requests += 1
            try:
                tally.pids.add(_request_pid(self.ports[machine]))
            except (OSError, HTTPException, ValueError) as error:
                tally.errors.append(str(error))


def _request_pid(port: int) -> int:
    with closing(HTTPConnection("127.0.0.1", port, timeout=_TIMEOUT_S)) as connection:
        connection.request("GET", "/")
        return int(connection.getresponse().read())
