"""The manual's health check for reads passes exactly on members that have the cluster's rows."""

from __future__ import annotations

import re
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import (
    Client,
    ControlPlane,
    NodeStatus,
    NotApplied,
    SnapshotHooks,
    Status,
    generate_key_file,
)
from heroctl_core.base.local_ports import find_free_ports
from tests.harness.hook_node import allow_slow_loads
from tests.harness.paths import ROOT
from tests.harness.polling import DEADLINE_S, wait

pytestmark = pytest.mark.process


def read_function(path: str) -> str:
    """Return the source of `can_serve_reads` in a file of the checkout."""
    (source,) = re.findall(r"(?m)^def can_serve_reads.*\n(?:    .*\n)+", (ROOT / path).read_text())
    return str(source)


def load_documented_check() -> Callable[[Status | NodeStatus], bool]:
    names: dict[str, Any] = {"Status": Status, "NodeStatus": NodeStatus}
    exec(read_function("docs/how-to/embedding.md"), names)
    check: Callable[[Status | NodeStatus], bool] = names["can_serve_reads"]
    return check


def test_statefulset_example_has_the_documented_condition() -> None:
    condition = read_function("docs/how-to/embedding.md").partition("\n")[2]
    assert read_function("examples/statefulset/app.py").endswith(condition)


def test_check_follows_the_rows_and_open_waits_for_the_data_of_snapshot_hooks(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    allow_slow_loads(monkeypatch)
    can_serve_reads = load_documented_check()
    generate_key_file(tmp_path / "key")
    peers = [f"127.0.0.1:{port}" for port in find_free_ports(3)]
    loaded: list[bytes] = []
    stack = ExitStack()

    def open_member(number: int, directory: str, wait_s: float = 0) -> ControlPlane:
        hooks = SnapshotHooks(
            "shop",
            serialize=lambda: b"tea",
            deserialize=loaded.append,
            on_disk=False,
            same_on_every_member=True,
        )
        node = ControlPlane.open(
            data_dir=tmp_path / directory,
            key_file=tmp_path / "key",
            listen=peers[number],
            peers=peers,
            extensions=[hooks] if directory == "survivor" else [],
            socket=True,
            wait_s=wait_s,
        )
        return stack.enter_context(node)

    def check(node: ControlPlane) -> set[bool]:
        """Return the results for the node, and for a client of it such as `connect` returns."""
        with Client(node.address) as client:
            return {can_serve_reads(node.status()), can_serve_reads(client.status())}

    with stack:
        survivor = open_member(0, "survivor")
        with pytest.raises(NotApplied):
            survivor.jobs.get("web", consistency="stale")
        assert check(survivor) == {False}

        with open_member(1, "lost-1"), open_member(2, "lost-2"):
            wait(lambda: survivor.status().is_ready and check(survivor) == {True})
            wait(lambda: survivor.jobs.put("web", {"replicas": 3}))
            survivor.snapshot.save(tmp_path / "copy.tar.gz")
        wait(lambda: not survivor.status().has_quorum)
        assert check(survivor) == {True}
        assert check(open_member(1, "empty")) == {False}

        survivor.close()
        loaded.clear()
        survivor = open_member(0, "survivor")
        wait(lambda: check(survivor) == {True})
        with Client(survivor.address) as client:
            assert client.jobs.get("web", consistency="stale").spec == {"replicas": 3}
        assert (survivor.status().is_ready, survivor.status().age_s, loaded) == (False, None, [])

        survivor.close()
        with ThreadPoolExecutor() as pool:
            opening = pool.submit(open_member, 0, "survivor", wait_s=2)
            try:
                wait(lambda: opening.done() or "extension shop cannot load" in caplog.text)
                assert not opening.done()
            finally:
                open_member(2, "lost-2")
            opening.result(DEADLINE_S)
        assert loaded == [b"tea"]
