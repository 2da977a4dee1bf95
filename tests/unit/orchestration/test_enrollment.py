"""The node, policy and token that enrolling a machine creates."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from heroctl_core import Denied, Invalid
from heroctl_core.orchestration.enrollment import enroll_machine
from tests.harness.in_memory.memory_node import ServedNode, serve


@pytest.fixture
def served(tmp_path: Path) -> Iterator[ServedNode]:
    with serve(tmp_path) as node:
        yield node


def test_token_can_only_act_as_its_own_machine(served: ServedNode) -> None:
    with served.client() as admin:
        enroll_machine(admin, "n10")
        token = enroll_machine(admin, "n1", "10.0.0.1")
        admin.settings.put("heroctl/allocations/web", {})
    with served.client(token) as agent:
        agent.nodes.heartbeat("n1")
        agent.nodes.put_status("n1", {})
        agent.settings.put("heroctl/running/n1/web", {})
        agent.settings.delete("heroctl/running/n1/web")
        assert [row.name for row in agent.settings.list()] == ["heroctl/allocations/web"]
        assert [(node.name, node.address) for node in agent.nodes.list()] == [("n1", "10.0.0.1")]
        assert (agent.restored_revision(), agent.upgraded_revision()) == (0, 0)
        for call in (
            lambda: agent.nodes.put_status("n10", {}),
            lambda: agent.nodes.put("n1", address="10.0.0.2"),
            lambda: agent.settings.put("heroctl/running/n10/web", {}),
            lambda: agent.settings.put("heroctl/allocations/web", {}),
            agent.jobs.list,
            agent.secrets.list,
        ):
            with pytest.raises(Denied):
                call()


def test_enrolling_again_revokes_the_token_and_keeps_the_node(served: ServedNode) -> None:
    with served.client() as admin:
        admin.nodes.put("n1", address="10.0.0.1", labels={"hall": "a"})
        first = enroll_machine(admin, "n1")
        assert admin.nodes.get("n1").address == "10.0.0.1"
        enroll_machine(admin, "n1", "10.0.0.2")
        node = admin.nodes.get("n1")
    assert (node.address, node.labels) == ("10.0.0.2", {"hall": "a"})
    with pytest.raises(Denied):
        served.node.acl.authenticate(first)


@pytest.mark.parametrize(("machine", "address"), [("n*", None), ("n1", "10.0.0.1:80")])
def test_invalid_machine_changes_nothing(
    served: ServedNode, machine: str, address: str | None
) -> None:
    before = served.node.revision
    with served.client() as admin, pytest.raises(Invalid):
        enroll_machine(admin, machine, address)
    assert served.node.revision == before
