"""A proxy that makes random requests to a real S3 server fail."""

from __future__ import annotations

import threading
import time
from collections import Counter
from collections.abc import Iterable
from random import Random
from typing import Final

from tests.harness.injectors.s3_faults import Fault, S3Faults
from tests.harness.servers.s3_server import S3Server

_FAULT_SHARE: Final = 0.06
_FAULTS: Final = {
    "errors": (Fault(status=500, code="InternalError"), Fault(status=503, code="SlowDown")),
    "cut connections": (Fault(cut_request=0.5), Fault(cut_answer=0.5)),
    "lost responses": (Fault(loses_answer=True),),
    "slow requests": (Fault(pause_s=0.01),),
}
_OUTAGE_SHARE: Final = 0.004
_OUTAGES_S: Final = (0.3, 0.5, 1.0, 2.0, 6.0)  # The last one outlasts the wait of a write.
_UNAVAILABLE: Final = Fault(status=503, code="ServiceUnavailable")


class FlakyBucket(S3Faults):
    """The proxy. `injected` counts its faults by kind."""

    def __init__(self, behind: S3Server, rng: Random) -> None:
        self.injected = Counter[str]()
        self._rng = rng
        self._choice_lock = threading.Lock()
        self._outage_ends_s = 0.0
        self._handlers = set[threading.Thread]()
        super().__init__(behind)

    def record_request(self, request: str, headers: Iterable[tuple[str, str]]) -> Fault:
        """Record a request, and choose its fault."""
        super().record_request(request, headers)
        with self._choice_lock:
            self._handlers.add(threading.current_thread())
            return self._choose_fault(time.monotonic())

    def is_idle(self) -> bool:
        """Check whether every connection has ended, so that no upload can still arrive."""
        with self._choice_lock:
            self._handlers = {handler for handler in self._handlers if handler.is_alive()}
            return not self._handlers

    def _choose_fault(self, now_s: float) -> Fault:
        if now_s < self._outage_ends_s:
            return _UNAVAILABLE
        if self._rng.random() < _OUTAGE_SHARE:
            self._outage_ends_s = now_s + self._rng.choice(_OUTAGES_S)
            self.injected["outages"] += 1
            return _UNAVAILABLE
        if self._rng.random() < _FAULT_SHARE:
            kind = self._rng.choice(list(_FAULTS))
            self.injected[kind] += 1
            return self._rng.choice(_FAULTS[kind])
        return Fault()
