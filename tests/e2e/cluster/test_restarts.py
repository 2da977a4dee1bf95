"""Three real nodes that stop, restart or lose their disks."""

from __future__ import annotations

from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from heroctl_core.config.model import Backup, Cluster
from heroctl_core.crypto.keys import generate_key_file, load_key_file
from heroctl_core.errors import CommandRejected, NodeFault, NotApplied, OutcomeUnknown, ReadOnly
from heroctl_core.node.control_plane import ControlPlane
from heroctl_core.raft.interface import Mode
from heroctl_core.server.status import Status
from heroctl_core.snapshot.archive import open_archive
from tests.harness.polling import wait
from tests.harness.sites.three_nodes import ThreeNodes, put


@pytest.fixture
def three(tmp_path: Path) -> Iterator[ThreeNodes]:
    """Run a ready cluster."""
    cluster = ThreeNodes(tmp_path)
    try:
        cluster.start()
        cluster.wait_ready()
        yield cluster
    finally:
        cluster.close()


def list_jobs_by_node(cluster: ThreeNodes) -> dict[str, list[str]]:
    """Return the job names from a linearizable read on each node."""
    return {n: [job.name for job in p.jobs.list()] for n, p in cluster.nodes.items()}


def lose_quorum(cluster: ThreeNodes) -> str:
    """Stop two nodes, and return the third's name once it is read-only."""
    last, *others = cluster.followers()
    for name in [*others, cluster.leader()]:
        cluster.stop(name)
    wait(lambda: cluster.nodes[last].status().mode is Mode.READ_ONLY)
    wait(lambda: cluster.nodes[last].status().raft.read_only_s > 0.1)  # a metric
    return last


def test_write_through_any_node_is_visible_on_every_node(three: ThreeNodes) -> None:
    for writer, plane in three.nodes.items():
        revision = plane.jobs.put("web", {"written by": writer}).revision
        for reader in three.nodes.values():
            job = reader.jobs.get("web")
            assert job.spec == {"written by": writer}
            assert job.revision == revision
    for name, plane in three.nodes.items():
        plane.secrets.put(f"secret-{name}", name.encode())
    for reader in three.nodes.values():
        for name in three.nodes:
            assert reader.secrets.get(f"secret-{name}").value == name.encode()


def test_only_one_conditional_write_wins_a_race(three: ThreeNodes) -> None:

    def create(name: str) -> str:
        try:
            three.nodes[name].jobs.put("raced", {"by": name}, expect=0)
        except CommandRejected as error:
            return error.reason
        return "applied"

    with ThreadPoolExecutor(9) as pool:
        ends = list(pool.map(create, [*three.nodes] * 3))
    assert sorted(ends) == ["applied"] + ["conflict"] * 8


def test_cluster_survives_leader_loss_and_old_leader_catches_up(three: ThreeNodes) -> None:
    for number in range(20):
        three.nodes[three.leader()].jobs.put(f"before-{number}", {})
    old = three.leader()
    three.stop(old)
    survivor = next(iter(three.nodes.values()))
    put(survivor, "after")
    assert three.leader() != old
    wait(lambda: survivor.status().mode is Mode.DEGRADED)
    three.start(old)
    three.wait_ready()
    wait(lambda: three.nodes[old].status().mode is Mode.NORMAL)
    everywhere = list_jobs_by_node(three)
    assert everywhere[old] == ["after", *sorted(f"before-{n}" for n in range(20))]
    assert len({tuple(found) for found in everywhere.values()}) == 1


def test_disconnected_voter_implies_degraded_in_same_status(three: ThreeNodes) -> None:
    leader = three.leader()
    plane = three.nodes[leader]
    wait(lambda: plane.status().mode is Mode.NORMAL)
    three.stop(next(name for name in three.nodes if name != leader))

    def without_it() -> Status | None:
        look = plane.status()
        return None if all(member.connected for member in look.raft.members) else look

    assert wait(without_it).mode is Mode.DEGRADED


def test_last_node_is_read_only_until_quorum_returns(three: ThreeNodes) -> None:
    three.nodes["n0"].jobs.put("web", {"replicas": 3})
    last = lose_quorum(three)
    plane = three.nodes[last]
    # A write that waited would raise NoLeader.
    with pytest.raises(ReadOnly, match="read-only") as caught:
        plane.jobs.put("web", {})
    assert "--force-bootstrap" in str(caught.value.hint)
    with pytest.raises(ReadOnly):
        plane.jobs.get("web")
    assert plane.jobs.get("web", consistency="stale").spec == {"replicas": 3}
    age_s = plane.status().age_s
    assert 0.0 < age_s < 60.0
    wait(lambda: plane.status().age_s > age_s)
    assert not plane.status().is_ready
    others = [name for name in three.addresses if name != last]
    three.start(others[0])
    wait(lambda: plane.status().mode is Mode.DEGRADED)
    put(plane, "web", replicas=4)
    three.start(others[1])
    three.wait_ready()
    wait(lambda: plane.status().mode is Mode.NORMAL)
    for node in three.nodes.values():
        assert node.jobs.get("web").spec == {"replicas": 4}


def test_write_during_quorum_loss_fails_early_and_retries_once(three: ThreeNodes) -> None:
    leader = three.leader()
    plane = three.nodes[leader]
    for name in three.followers():
        three.stop(name)
    request_id = plane._catalogue.writer.new_request_id()
    with pytest.raises((OutcomeUnknown, NotApplied)) as caught:
        plane.jobs.put("web", {}, expect=0, request_id=request_id)
    assert "within" not in str(caught.value), "it waited for an answer that cannot come"
    three.start(*[name for name in three.addresses if name != leader])
    three.wait_ready()
    written = wait(lambda: plane.jobs.put("web", {}, expect=0, request_id=request_id))
    again = plane.jobs.put("web", {}, expect=0, request_id=request_id)
    assert written == again
    assert list_jobs_by_node(three) == {name: ["web"] for name in three.nodes}


def test_node_with_lost_disk_rejoins_as_new_member(three: ThreeNodes) -> None:
    for number in range(50):
        three.nodes["n0"].jobs.put(f"job-{number}", {"number": number})
    lost = three.followers()[0]
    old_id = three.nodes[lost].status().raft.member_id
    three.wipe(lost)
    three.start(lost)
    wait(lambda: three.nodes[lost].status().is_ready)
    three.wait_ready()
    new_id = three.nodes[lost].status().raft.member_id
    assert new_id != old_id
    for plane in three.nodes.values():
        wait(lambda plane=plane: new_id in {m.member_id for m in plane.status().raft.members})
        members = plane.status().raft.members
        assert {m.name for m in members} == set(three.addresses)
        assert old_id not in {m.member_id for m in members}
    assert len(three.nodes[lost].jobs.list()) == 50
    three.stop(next(n for n in three.nodes if n != lost))
    put(three.nodes[lost], "counts as a voter")


def test_snapshots_are_identical_through_every_node(three: ThreeNodes, tmp_path: Path) -> None:
    for number in range(10):
        three.nodes["n1"].jobs.put(f"job-{number}", {"number": number})
    three.nodes["n2"].secrets.put("db-password", b"geheim")
    key = load_key_file(three.key_file)
    rows = []
    for name, plane in three.nodes.items():
        saved = plane.snapshot.save(tmp_path / f"{name}.tar.gz")
        assert not saved.stale
        assert saved.counts == {"jobs": 10, "secrets": 1, "acl_rules": 0, "nodes": 0}
        with open_archive(tmp_path / f"{name}.tar.gz", [key]) as archive:
            archive.verify()
            rows.append(dict(archive.records("jobs")))
    assert rows[0] == rows[1] == rows[2]
    assert len(rows[0]) == 10


def test_snapshot_without_quorum_is_marked_stale(three: ThreeNodes, tmp_path: Path) -> None:
    three.nodes["n0"].jobs.put("web", {})
    last = lose_quorum(three)
    saved = three.nodes[last].snapshot.save(tmp_path / "stale.tar.gz")
    assert saved.stale
    assert saved.counts["jobs"] == 1
    with open_archive(tmp_path / "stale.tar.gz", [load_key_file(three.key_file)]) as archive:
        assert archive.manifest.header.stale


def test_node_of_another_cluster_is_refused(three: ThreeNodes) -> None:
    name = three.followers()[0]
    three.wipe(name)
    stranger = three.config(name, cluster=Cluster(name="another"))
    three.nodes[name] = ControlPlane.open(stranger, wait_s=0)
    other = three.nodes[three.leader()]
    wait(lambda: any("'another'" in warning for warning in other.status().raft.warnings))
    assert three.nodes[name].status().mode is Mode.STARTING
    put(other, "goes on")


@pytest.mark.parametrize("wait_s", [0.0, 30.0])
def test_first_call_after_restart_waits_for_quorum(three: ThreeNodes, wait_s: float) -> None:
    """`open` waits until the node hears from its peers; with wait_s=0, the call does."""
    name = three.followers()[0]
    three.stop(name)
    three.nodes[name] = ControlPlane.open(three.config(name), wait_s=wait_s)
    written = three.nodes[name].jobs.put("first", {})  # The nodes' own metrics may precede it.
    listed = three.nodes[name].jobs.list()
    assert [(job.name, job.revision) for job in listed] == [("first", written.revision)]


def test_node_with_wrong_key_stops(three: ThreeNodes, tmp_path: Path) -> None:
    name = three.followers()[0]
    three.wipe(name)
    generate_key_file(tmp_path / "wrong.key")
    wrong = three.config(name, backup=Backup(encryption_key_file=(tmp_path / "wrong.key",)))
    three.nodes[name] = ControlPlane.open(wrong, wait_s=0)
    fault = wait(lambda: three.nodes[name].fault)
    assert getattr(fault, "exit_code", None) == 8
    with pytest.raises(NodeFault):
        three.nodes[name].jobs.put("web", {})
    put(three.nodes[three.leader()], "goes on")


def test_acknowledged_writes_survive_leader_changes(three: ThreeNodes) -> None:
    acknowledged: list[str] = []
    running = True

    def write(writer: int) -> None:
        number = 0
        turn = writer
        while running:
            plane = list(three.nodes.values())[turn % 2]
            name = f"job-{writer}-{number}"
            try:
                plane.jobs.put(name, {}, expect=0)
            except (NotApplied, NodeFault, OutcomeUnknown):
                turn += 1
            else:
                acknowledged.append(name)
            number += 1

    with ThreadPoolExecutor(3) as pool:
        writers = [pool.submit(write, number) for number in range(3)]
        try:
            for _ in range(3):
                before = len(acknowledged)
                leader = three.leader()
                three.stop(leader)
                wait(lambda before=before: len(acknowledged) > before + 20)
                three.start(leader)
                three.wait_ready()
        finally:
            running = False
        for item in writers:
            item.result()
    assert len(acknowledged) == len(set(acknowledged)) > 60
    for found in list_jobs_by_node(three).values():
        assert set(acknowledged) <= set(found)
