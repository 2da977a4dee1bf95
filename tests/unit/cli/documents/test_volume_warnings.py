"""A job never swaps a volume for an empty one, and says where the data that it leaves stays."""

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


def write(cli: Cli, command: str, *, code: int = 0, **keys: Any) -> str:
    spec = {"run_by": "heroctl", "image": "v2", "volumes": VOLUMES, **keys}
    document = json.dumps({"kind": "job", "name": "db", "spec": spec})
    done = cli(*command.split(), "-f", "-", stdin=document)
    assert done.code == code, done.err
    return done.err


def test_commands_and_status_name_the_machine_with_the_data(
    cli: Cli, fleet: SimulatedFleet
) -> None:
    assert "warning" not in write(cli, "apply --dry-run", machines=["a", "b"])
    assert deploy(fleet, machines=["a", "b"]) == []
    for command in ("apply --dry-run", "apply", "job put"):
        assert find_machines(write(cli, command, machines=["b"])) == ["a"]
    fleet.settle()
    fleet.replace_scheduler()
    fleet.settle()
    assert find_machines(cli("job", "status", "db").out) == ["a"]
    assert "warning" not in write(cli, "job put", machines=["b"])
    assert settle(fleet) == []
    assert find_machines(cli("job", "delete", "db", "--yes").err) == ["b"]


def assert_refused(fleet: SimulatedFleet, advice: str) -> None:
    assert fleet.settle() == []
    fleet.replace_scheduler()
    assert fleet.settle() == []
    status = fleet.read_status("db")
    assert (status.state, status.warnings) == ("failed", ())
    assert advice in status.message and "heroctl job edit db" in status.message


@pytest.mark.parametrize("command", ["apply", "apply --dry-run", "job put"])
def test_command_refuses_a_swap(cli: Cli, fleet: SimulatedFleet, command: str) -> None:
    revision = fleet.cp.revision
    assert "list both machines" in write(cli, command, code=14, machines=["b"])
    renamed = [{"name": "new", "path": "/data"}]
    assert "list both volumes" in write(cli, command, code=14, machines=["a"], volumes=renamed)
    assert fleet.cp.revision == revision


@pytest.mark.process
def test_swap_fails_until_both_machines_were_listed(
    cli: Cli, fleet: SimulatedFleet, monkeypatch: pytest.MonkeyPatch
) -> None:
    spec = {"run_by": "heroctl", "image": "v2", "volumes": VOLUMES, "machines": ["b"]}
    fleet.cp.jobs.put("db", spec)  # A program's put reaches the scheduler.
    assert_refused(fleet, "list both machines")
    waited = cli("job", "wait", "db", "--timeout", 30)
    assert waited.code == 1 and "the rollout of job db failed: volume data on b" in waited.err
    assert fleet.find_images("db") == {"a": "v1"}
    monkeypatch.setenv("VISUAL", "sed -i -E 's/^( *)- b$/&\\n\\1- a/; s/\\[b\\]/[a, b]/'")
    assert cli("job", "edit", "db").code == 0
    fleet.settle()
    assert fleet.find_images("db") == {"a": "v2", "b": "v2"}
    write(cli, "apply", machines=["b"])
    assert fleet.settle() == ["stop db v2 on a"]
    assert fleet.read_status("db").state == "stable"
    write(cli, "apply", code=14, machines=["a"])  # The data there is outdated by now.
    deploy(fleet, machines=["a"])
    assert_refused(fleet, "list both machines")


def test_machine_can_be_added_while_a_left_volume_is_remembered(fleet: SimulatedFleet) -> None:
    deploy(fleet, machines=["a", "b"])
    assert deploy(fleet, machines=["b"], image="hang") == ["a"]
    deploy(fleet, machines=["b", "c"])
    assert fleet.find_images("db") == {"b": "v1", "c": "v1"}


def test_unrelated_changes_of_machines_and_volumes_are_no_swap(fleet: SimulatedFleet) -> None:
    both = [*VOLUMES, {"name": "new", "path": "/new"}]
    deploy(fleet, machines=["a", "b"])
    assert deploy(fleet, machines=["a"], volumes=both) == ["b"]
    assert fleet.read_status("db").state == "stable"
    fleet.disconnect("c")
    deploy(fleet, machines=["a", "c"], volumes=both)
    deploy(fleet, machines=["a", "c"], image="v2")  # The job has not started on c yet.
    assert fleet.find_images("db") == {"a": "v2"}


def test_last_report_of_a_removed_machine_blocks_no_new_one(fleet: SimulatedFleet) -> None:
    deploy(fleet, machines=["a", "b"])
    fleet.disconnect("b")
    assert deploy(fleet, machines=["a"]) == ["b"]
    deploy(fleet, machines=["a", "c"])
    fleet.cp.nodes.delete("b")
    fleet.settle()
    assert fleet.read_status("db").state == "stable" and "c" in fleet.find_images("db")


def test_move_with_a_new_name_is_refused_even_after_a_rollback(fleet: SimulatedFleet) -> None:
    assert deploy(fleet, machines=["a"], volumes=[], image="crash") == ["a"]
    deploy(fleet, machines=["b"], volumes=[{"name": "new", "path": "/data"}])
    assert_refused(fleet, "list both machines")


def test_move_after_a_pause_and_the_loss_of_the_machine(cli: Cli, fleet: SimulatedFleet) -> None:
    assert "warning" not in write(cli, "apply", replicas=0)
    assert settle(fleet) == []
    fleet.disconnect("a")
    fleet.cp.nodes.delete("a")
    assert "volume data on a" in write(cli, "apply", code=14, machines=["b"])
    deploy(fleet, machines=["b"])
    assert_refused(fleet, "list both machines")
    deploy(fleet, machines=["a", "b"])
    assert deploy(fleet, machines=["b"]) == ["a"]
    assert (fleet.read_status("db").state, fleet.find_images("db")) == ("stable", {"b": "v1"})


def test_mistyped_machine_has_no_data(cli: Cli, fleet: SimulatedFleet) -> None:
    deploy(fleet, machines=["typo"])
    assert_refused(fleet, "list both machines")
    assert "warning" not in write(cli, "apply --dry-run", machines=["a"])
    assert deploy(fleet, machines=["a"]) == []
    assert fleet.read_status("db").state == "stable"


def test_hidden_or_renamed_volume_is_reported(cli: Cli, fleet: SimulatedFleet) -> None:
    inner = [*VOLUMES, {"name": "inner", "path": "/data/inner"}]
    assert "hide the data" in write(cli, "apply", code=14, machines=["a"], volumes=inner)
    fleet.put("db", machines=["a"], volumes=(new := [{"name": "new", "path": "/data"}]))
    assert_refused(fleet, "list both volumes")
    assert deploy(fleet, machines=["a"], volumes=[*VOLUMES, {"name": "new", "path": "/new"}]) == []
    assert deploy(fleet, machines=["a"], volumes=new) == ["a"]


def test_filled_volume_can_be_mounted_inside_another(cli: Cli, fleet: SimulatedFleet) -> None:
    for path in ("/inner", "/data/inner"):
        write(cli, "apply", machines=["a"], volumes=[*VOLUMES, {"name": "inner", "path": path}])
        fleet.settle()
    assert fleet.read_status("db").state == "stable"


@real_node_only
def test_restored_job_warns_before_and_after_it_moves_back(cli: Cli, fleet: SimulatedFleet) -> None:
    fleet.save()
    deploy(fleet, machines=["a", "b"])
    deploy(fleet, machines=["b"])
    fleet.restore()
    assert settle(fleet) == ["b"]
    assert cli("job", "resume", "db").code == 0
    assert settle(fleet) == ["b"]
