"""`heroctl status` shows each member's sync and round-trip time."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from tests.harness.in_memory.memory_node import ServedNode


def test_times_are_shown_or_called_unknown(
    cli: Any, served: ServedNode, monkeypatch: pytest.MonkeyPatch
) -> None:
    status = served.node.replicator.status()
    [own] = status.members
    members = replace(own, sync_s=0.0004), replace(own, member_id="b", name="old", rtt_s=0.12)
    monkeypatch.setattr(served.node.replicator, "status", lambda: replace(status, members=members))
    rows = [line.split()[-3:] for line in cli("status").out.splitlines()[-2:]]
    assert rows == [["0.4", "ms", "-"], ["unknown", "120", "ms"]]
