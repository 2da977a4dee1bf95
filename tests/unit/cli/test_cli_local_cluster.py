"""Local clusters of several processes on one machine."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import pytest

from heroctl_cli.cluster.local_cluster import LocalCluster, find_free_ports
from heroctl_core.errors import Busy, HeroctlError, NodeFault, NoLeader

SAY = (
    "from heroctl_cli.cluster.local_cluster import find_free_ports; print(*find_free_ports(3), "
    "flush=True)"
)


def test_nobody_else_gets_the_ports_of_a_living_process() -> None:
    """A node that is down has its port back when it starts again: two test processes would
    otherwise fail now and then."""
    mine = set(find_free_ports(4))
    command = [sys.executable, "-c", f"{SAY}; input()"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as other:
        assert other.stdout is not None
        theirs = {int(port) for port in other.stdout.readline().split()}
        third = subprocess.run(
            [sys.executable, "-c", SAY], capture_output=True, text=True, check=True
        )
        others = {int(port) for port in third.stdout.split()}
        other.communicate(b"\n")
    assert [len(mine), len(theirs), len(others)] == [4, 3, 3]
    assert not mine & theirs and not mine & others and not theirs & others


def test_of_two_that_are_planned_at_once_one_gets_the_usual_ports(tmp_path: Path) -> None:
    """As two `heroctl dev` in different folders: nobody listens there yet when the second looks."""
    usual = find_free_ports(3)[1:]  # the first may be the one by which this process holds them all
    first = LocalCluster(tmp_path / "first", size=1, ports=usual)
    plan = f"LocalCluster(Path('second'), size=1, ports={usual}).nodes['node-1'].api"
    program = f"from heroctl_cli.cluster.local_cluster import *; print({plan})"
    second = subprocess.check_output([sys.executable, "-c", program], cwd=tmp_path, text=True)
    assert first.nodes["node-1"].api == f"127.0.0.1:{usual[0]}" != second.strip()


def test_a_process_does_not_get_the_same_ports_twice_in_a_row() -> None:
    """A second cluster is planned while the nodes of the first one do not listen yet."""
    assert not set(find_free_ports(6)) & set(find_free_ports(6))


@pytest.mark.parametrize("error", [NoLeader("not one"), Busy("a backup is under way")])
def test_what_an_error_stops_is_waited_for(tmp_path: Path, error: HeroctlError) -> None:
    """A node that has just lost its leader says so; when time is up, the last error is told."""
    cluster, answers = LocalCluster(tmp_path, size=1), iter([False, True])

    def ask() -> bool:
        if next(answers, False):
            return True
        raise error

    assert cluster.wait(ask, "an answer")
    with pytest.raises(NodeFault, match=error.message):
        cluster.wait(ask, "an answer", timeout_s=0.1)
