"""A long request shows the node's progress, and ends when the node stops responding."""

from __future__ import annotations

import threading
from functools import partial
from pathlib import Path
from queue import SimpleQueue
from typing import NoReturn

import pytest

from heroctl_cli.backups import online_restore, restores, running
from heroctl_cli.cluster import long_requests
from heroctl_cli.terminal import output
from heroctl_core import Client, RestoreOptions
from heroctl_core.backup.storage.watchdog import Watchdog
from heroctl_core.base.listing_progress import count_listed_objects, track_listing
from heroctl_core.errors import ObjectMissing, Unreachable
from heroctl_core.recovery.source.request import RecoveryRequest
from tests.harness.in_memory.memory_node import ServedNode
from tests.harness.in_memory.memory_storage import MemoryStorage


@pytest.fixture(autouse=True)
def _poll_often(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(long_requests, "_PROGRESS_EVERY_S", 0.01)


def test_running_listing_is_shown(served: ServedNode, monkeypatch: pytest.MonkeyPatch) -> None:
    storage = MemoryStorage("distant")
    shown = threading.Event()
    for number in range(100):
        storage.put_bytes(f"{number:02}", b"")
    expected = "listing distant: 100 objects so far"
    monkeypatch.setattr(output, "print_notice", lambda text: expected in text and shown.set())

    def list_until_shown(_: object) -> list[bool]:
        listing = Watchdog().guard(storage).list()
        return [shown.wait(30) for listed in listing if listed.name == "99"]

    with Client(f"unix:{served.socket}") as client:
        assert long_requests.wait_for_node(client, list_until_shown) == [True]
    assert "distant" not in count_listed_objects()


def test_export_and_online_restore_show_listings(
    served: ServedNode, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    notices = SimpleQueue[str]()
    monkeypatch.setattr(output, "print_notice", notices.put)
    monkeypatch.setattr(restores, "is_verbose", lambda: False)

    def list_until_shown(name: str, *_: object) -> NoReturn:
        with track_listing(name) as update:
            update(100)
            while f"listing {name}: 100" not in notices.get(timeout=30):
                pass
        raise ObjectMissing("there is no snapshot")

    monkeypatch.setattr(running, "_download_export", partial(list_until_shown, "export"))
    with Client(f"unix:{served.socket}") as client:
        with pytest.raises(ObjectMissing):
            running.download_backed_up_state(client, RecoveryRequest(), tmp_path, with_key=False)
        send = partial(list_until_shown, "restore")
        options = RestoreOptions(online=True)
        with pytest.raises(ObjectMissing):
            online_restore.restore_through_node(client, send, options, dry_run=True, yes=True)


def test_wait_ends_when_the_node_is_unreachable(tmp_path: Path) -> None:
    end = threading.Event()
    with Client(f"unix:{tmp_path}/gone", fail_fast=True) as client, pytest.raises(Unreachable):
        long_requests.wait_for_node(client, lambda _: end.wait(30))
    end.set()
