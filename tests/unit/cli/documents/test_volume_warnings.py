"""Commands and statuses say where the data stays when a job leaves a volume behind."""

from __future__ import annotations

import json
import re
from typing import Any

import pytest

from tests.harness.cli.results import Cli
from tests.harness.node_kinds import real_node_only
from tests.harness.simulation.agents import VOLUMES, SimulatedFleet


@pytest.fixture
def fleet(fleet: SimulatedFleet) -> SimulatedFleet:
    """Return a fleet whose job `db` has its data on machine a."""
    assert deploy(fleet, machines=["a"]) == []
    return fleet


def find_machines(text: str) -> list[str]:
    return re.findall(r"the data of volume data stays on (\w+)", text)


def settle(fleet: SimulatedFleet) -> list[str]:
    fleet.settle()
    return find_machines(str(fleet.read_status("db").warnings))


def deploy(fleet: SimulatedFleet, **keys: Any) -> list[str]:
    fleet.put("db", **{"volumes": VOLUMES, **keys})
    return settle(fleet)


def write(cli: Cli, command: str, **keys: Any) -> str:
    spec = {"run_by": "heroctl", "image": "v2", "volumes": VOLUMES, **keys}
    document = json.dumps({"kind": "job", "name": "db", "spec": spec})
    done = cli(*command.split(), "-f", "-", stdin=document)
    assert done.code == 0, done.err
    return done.err


def test_commands_and_status_name_the_machine_with_the_data(
    cli: Cli, fleet: SimulatedFleet
) -> None:
    assert "warning" not in write(cli, "apply --dry-run", machines=["a", "b"])
    for command in ("apply --dry-run", "apply", "job put"):
        assert find_machines(write(cli, command, machines=["b"])) == ["a"]
    fleet.settle()
    fleet.replace_scheduler()
    fleet.settle()
    assert find_machines(cli("job", "status", "db").out) == ["a"]
    assert "warning" not in write(cli, "job put", machines=["b"])
    assert settle(fleet) == []
    fleet.cp.jobs.revert("db", to=1)
    assert settle(fleet) == ["b"]
    assert find_machines(cli("job", "delete", "db", "--yes").err) == ["a"]


def test_move_after_a_pause_and_the_loss_of_the_machine(cli: Cli, fleet: SimulatedFleet) -> None:
    assert "warning" not in write(cli, "apply", replicas=0)
    assert settle(fleet) == []
    fleet.disconnect("a")
    fleet.cp.nodes.delete("a")
    assert find_machines(write(cli, "apply", machines=["b"])) == ["a"]
    assert settle(fleet) == ["a"]


def test_mistyped_machine_has_no_data(cli: Cli, fleet: SimulatedFleet) -> None:
    assert deploy(fleet, machines=["typo"]) == ["a"]
    assert "warning" not in write(cli, "apply --dry-run", machines=["a"])
    assert deploy(fleet, machines=["b"]) == ["a"]


def test_hidden_or_renamed_volume_is_reported(cli: Cli, fleet: SimulatedFleet) -> None:
    inner = [*VOLUMES, {"name": "inner", "path": "/data/inner"}]
    assert "hides the data" in write(cli, "apply --dry-run", machines=["a"], volumes=inner)
    assert deploy(fleet, machines=["a"], volumes=[{"name": "new", "path": "/data"}]) == ["a"]


@real_node_only
def test_restored_job_warns_before_and_after_it_moves_back(cli: Cli, fleet: SimulatedFleet) -> None:
    fleet.save()
    deploy(fleet, machines=["b"])
    fleet.restore()
    assert settle(fleet) == ["b"]
    assert cli("job", "resume", "db").code == 0
    assert settle(fleet) == ["b"]
