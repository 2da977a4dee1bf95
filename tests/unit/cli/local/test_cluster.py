"""Tests for local multi-process clusters."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_cli.local.cluster import LocalCluster, is_settled
from heroctl_core.base.local_ports import _PORTS_PER_PROCESS, find_free_ports
from heroctl_core.errors import Busy, HeroctlError, NodeFault, NoLeader

PRINT_PORTS = (
    "from heroctl_cli.local.cluster import find_free_ports; print(*find_free_ports(3), flush=True)"
)


@pytest.mark.process
def test_ports_of_a_running_process_are_not_handed_out_again() -> None:
    """A stopped node must get its port back on restart, even with parallel test processes."""
    mine = set(find_free_ports(4))
    command = [sys.executable, "-c", f"{PRINT_PORTS}; input()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None
        theirs = {int(port) for port in other.stdout.readline().split()}
        third = subprocess.run(
            [sys.executable, "-c", PRINT_PORTS], capture_output=True, text=True, check=True
        )
        others = {int(port) for port in third.stdout.split()}
        other.communicate(b"\n")
    assert [len(mine), len(theirs), len(others)] == [4, 3, 3]
    assert not mine & theirs and not mine & others and not theirs & others


@pytest.mark.process
def test_only_one_of_two_planned_clusters_gets_the_preferred_ports(tmp_path: Path) -> None:
    """The first cluster is not listening yet when the second one picks its ports."""
    # The first port of this process's range is already claimed, and the range wraps around.
    usual = [port for port in find_free_ports(3) if port % _PORTS_PER_PROCESS][:2]
    first = LocalCluster(tmp_path / "first", size=1, ports=usual)
    plan = f"LocalCluster(Path('second'), size=1, ports={usual}).nodes['node-1'].api"
    program = f"from heroctl_cli.local.cluster import *; print({plan})"
    second = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True)
    assert first.nodes["node-1"].api == f"127.0.0.1:{usual[0]}" != second.strip()


@pytest.mark.process
def test_forked_child_does_not_get_the_ports_of_its_parent() -> None:
    program = f"{PRINT_PORTS}; import os; os.fork() and os.wait(); {PRINT_PORTS}"
    ports = subprocess.check_output([sys.executable, "-c", program], text=True).split()
    assert len(set(ports)) == 9


def test_another_range_is_reserved_when_one_is_not_enough() -> None:
    count = _PORTS_PER_PROCESS + 1
    assert len(set(find_free_ports(count))) == count


def test_consecutive_calls_return_different_ports() -> None:
    """A second cluster may be planned before the first one listens."""
    assert not set(find_free_ports(6)) & set(find_free_ports(6))


@pytest.mark.parametrize("error", [NoLeader("not one"), Busy("a backup is under way")])
def test_wait_retries_errors_and_reports_the_last_on_timeout(
    tmp_path: Path, error: HeroctlError
) -> None:
    cluster = LocalCluster(tmp_path, size=1)
    answers = iter([False, True])

    def ask() -> bool:
        if next(answers, False):
            return True
        raise error

    assert cluster.wait(ask, "an answer")
    with pytest.raises(NodeFault, match=error.message):
        cluster.wait(ask, "an answer", timeout_s=0.1)


@pytest.mark.parametrize("lag", [{"member_id": "old"}, {"voter": False}, {"is_connected": False}])
def test_cluster_is_not_settled_while_one_view_lags(lag: dict[str, object]) -> None:
    members = [{"member_id": name, "voter": True, "is_connected": True} for name in "ab"]
    a, b = ({"member_id": n, "is_ready": True, "leader": "a", "members": members} for n in "ab")
    assert is_settled([a, b], voter_count=2)
    assert not is_settled([a, b], voter_count=3)
    assert not is_settled([a, b | {"leader": "b"}], voter_count=2)
    assert not is_settled([a | {"members": [members[0], members[1] | lag]}, b], voter_count=2)
