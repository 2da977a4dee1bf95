"""A closing client of `connect` waits while its flush makes progress, and then raises."""

from __future__ import annotations

import math
from types import SimpleNamespace
from typing import Any

import pytest

from heroctl_core.errors import PartialCopy
from heroctl_core.node.workers import final_flush
from heroctl_core.node.workers.final_flush import FLUSH_LIMIT_S, FinalFlush
from heroctl_core.raft.interface import Mode

STOP_TIMEOUT_S = 45


class SlowNode:
    """A clock, and a client whose node stores one revision a second until `stalls_s`."""

    def __init__(self, *, stalls_s: float, completes_s: float) -> None:
        self.now_s = 0.0
        self._continuous_backup = self
        self._stalls_s = stalls_s
        self._completes_s = completes_s

    def monotonic(self) -> float:
        return self.now_s

    def sleep(self, duration_s: float) -> None:
        self.now_s += duration_s

    def within(self, _seconds: float) -> SlowNode:
        return self

    def status(self) -> Any:
        return SimpleNamespace(generation=1, mode=Mode.NORMAL)

    def position(self) -> Any:
        return SimpleNamespace(stored={"far": int(min(self.now_s, self._stalls_s))})

    def flush(self) -> Any:
        behind = ["far"] if self.now_s < self._completes_s else []
        return SimpleNamespace(behind=behind, _warning=None)


def finish(node: Any, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(final_flush, "time", node)
    flush = FinalFlush()
    flush.is_needed = True
    flush.set_stop_timeout(STOP_TIMEOUT_S)
    flush.finish(node)


def test_flush_waits_while_the_upload_makes_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    node = SlowNode(stalls_s=math.inf, completes_s=30)
    finish(node, monkeypatch)
    assert node.now_s == 30


@pytest.mark.parametrize(
    ("stalls_s", "limit_s"),
    [(0, FLUSH_LIMIT_S), (20, 20 + FLUSH_LIMIT_S), (math.inf, STOP_TIMEOUT_S)],
)
def test_flush_fails_without_progress_or_at_the_stop_timeout(
    stalls_s: float, limit_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    node = SlowNode(stalls_s=stalls_s, completes_s=math.inf)
    with pytest.raises(PartialCopy, match="changes are missing at far"):
        finish(node, monkeypatch)
    assert limit_s - 5 < node.now_s < limit_s
