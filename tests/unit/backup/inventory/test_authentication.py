"""An object with the name of a change segment cannot exhaust the node's memory."""

import pytest

from heroctl_core import limits
from heroctl_core.backup.inventory.authentication import Unproven, authenticate_segment
from tests.harness.in_memory.memory_node import KEY
from tests.harness.in_memory.memory_storage import MemoryStorage


def test_download_of_an_oversized_segment_is_abandoned(monkeypatch):
    def stream(_name, sink, progress):
        for _ in range(10):
            sink.write(bytes(1000))
            progress(1000)
        pytest.fail("the whole object was downloaded")

    storage = MemoryStorage()
    monkeypatch.setattr(storage, "get", stream)
    monkeypatch.setattr(limits, "CHANGE_SEGMENT_BYTES", 1000)
    assert authenticate_segment(storage, "large.piece", [KEY]) is Unproven.JUNK
