"""Standalone nodes whose next release adds `listen` and `peers`."""

from __future__ import annotations

import math
import shutil
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

from heroctl_core import ControlPlane, NodeFault, NotApplied, generate_key_file, restore
from heroctl_core.base.local_ports import find_free_ports
from heroctl_core.raft.generations import standalone
from tests.harness.forked import run_command
from tests.harness.polling import wait


@pytest.fixture
def peers(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    monkeypatch.chdir(tmp_path)
    generate_key_file("key")
    return [f"127.0.0.1:{port}" for port in find_free_ports(2)]


def open_node(directory: str, **options: Any) -> ControlPlane:
    return ControlPlane.open(data_dir=directory, key_file="key", **options)


def create_standalone(directory: str, **options: Any) -> None:
    with open_node(directory, **options) as node:
        node.settings.put("owner", directory)


@pytest.mark.parametrize("second", ["standalone", "single member", "copy"])
def test_separate_clusters_stop_until_one_is_kept(peers: list[str], second: str) -> None:
    create_standalone("a")
    if second == "copy":
        shutil.copytree("a", "b")
    elif second == "single member":
        create_standalone("b", listen=peers[1], bootstrap=True)
    else:
        create_standalone("b")
    with open_node("a", listen=peers[0], peers=peers) as first:
        with pytest.raises(NodeFault, match="hold different data") as caught:
            open_node("b", listen=peers[1], peers=peers).close()
        assert "hold different data" in str(wait(lambda: first.fault))
    assert f"heroctl snapshot save FILE --data-dir {Path('b').absolute()}" in str(caught.value.hint)
    if second != "standalone":
        return
    saved = run_command("snapshot", "save", "b.tar.gz", "--data-dir", "b")
    assert "0 nodes, 1 setting" in saved.stdout, saved.stderr
    with open_node("b") as alone:
        assert alone.settings.get("owner").value == "b"
    Path("b").rename("aside")
    for _ in range(2):  # The cluster grows, and then restarts.
        with (
            open_node("a", listen=peers[0], peers=peers, wait_s=0) as first,
            open_node("b", listen=peers[1], peers=peers) as joined,
        ):
            assert wait(lambda: joined.settings.get("owner")).value == "a"
            wait(lambda: len(first.members.list()) == 2)


def test_stopped_node_does_not_serve_while_its_peer_restarts(
    peers: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    create_standalone("a")
    create_standalone("b")
    with open_node("a", listen=peers[0], peers=peers), pytest.raises(NodeFault):
        open_node("b", listen=peers[1], peers=peers).close()
    monkeypatch.setattr(standalone, "RECHECK_S", math.inf)
    with open_node("b", listen=peers[1], peers=peers, wait_s=0) as node:
        wait(lambda: not node._runtime.generations.neighbours.has_unanswered_queries)
        with pytest.raises(NotApplied):
            node.within(0.5).lock("a", wait_s=0)
        monkeypatch.setattr(standalone, "RECHECK_S", 0.0)
        wait(lambda: node.lock("a", wait_s=0))
    assert not Path("b/separate.json").exists()


@pytest.mark.parametrize("kind", ["restored", "grown"])
def test_only_the_standalone_node_stops(peers: list[str], kind: str) -> None:
    create_standalone("a")
    create_standalone("b")
    with ExitStack() as stack:
        if kind == "restored":
            with open_node("a") as node:
                node.snapshot.save("a.tar.gz")
            restore(
                "a.tar.gz",
                data_dir="a",
                key_file="key",
                confirm_cluster="heroctl",
                others_destroyed=True,
            )
        first = stack.enter_context(open_node("a", listen=peers[0], peers=peers))
        if kind == "grown":
            third = f"127.0.0.1:{find_free_ports(1)[0]}"
            stack.enter_context(open_node("c", listen=third, peers=[peers[0], third]))
            wait(lambda: len(first.members.list()) == 2)
        with pytest.raises(NodeFault, match="hold different data"):
            open_node("b", listen=peers[1], peers=peers).close()
        wait(lambda: "its cluster id is" in str(first._runtime.status().warnings))
        assert wait(lambda: first.settings.get("owner")).value == "a"
        assert first.fault is None
