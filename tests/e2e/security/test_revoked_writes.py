"""A real node that has missed a revocation does not accept the token's writes."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path

import pytest

from heroctl_core import Client, ControlPlane, Denied, NotApplied, ReadOnly
from tests.harness.polling import DEADLINE_S, wait
from tests.harness.sites.three_nodes import ThreeNodes, put

pytestmark = pytest.mark.process


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[ThreeNodes]:
    with closing(ThreeNodes(tmp_path)) as cluster:
        cluster.start()
        cluster.wait_ready()
        yield cluster


def test_stalled_follower_refuses_a_revoked_token(cluster: ThreeNodes) -> None:
    leader = cluster.nodes[cluster.leader()]
    follower = cluster.nodes[cluster.followers()[0]]
    actor = follower.acl.authenticate(str(leader.acl.bootstrap().text))
    put(follower, "web", image="good")
    engine = follower._runtime.node
    is_stalled = threading.Event()
    may_continue = threading.Event()
    follower._runtime.call(lambda: (is_stalled.set(), may_continue.wait(DEADLINE_S)))
    with ThreadPoolExecutor() as pool:
        try:
            assert is_stalled.wait(DEADLINE_S)
            leader.acl.reset()
            wait(lambda: follower._state_reader.get_age_s() > 2)
            write = pool.submit(follower.jobs.put, "web", {"image": "revoked"}, actor=actor)
            wait(lambda: engine.reads._inbox or engine.proposals.has_pending)
        finally:
            may_continue.set()
        assert isinstance(write.exception(DEADLINE_S), Denied | NotApplied)
    put(follower, "later")
    assert follower.jobs.get("web").spec == {"image": "good"}


def test_node_without_a_quorum_saves_and_refuses_writes_as_read_only(
    cluster: ThreeNodes, tmp_path: Path
) -> None:
    plane = cluster.nodes["n0"]
    plane.serve()
    token = str(plane.acl.bootstrap().text)
    cluster.stop("n1")
    cluster.stop("n2")
    wait(lambda: plane._state_reader.get_age_s() > 2 and plane.status().mode.name == "READ_ONLY")
    actor = plane.acl.authenticate(token)
    with pytest.raises(ReadOnly) as expected:
        plane.jobs.put("web", {})
    command = plane.jobs.put_command("web", {})
    with Client(cluster.config("n0").api.listen, token=token, fail_fast=True) as client:
        with pytest.raises(ReadOnly, match=expected.value.message):
            client.jobs.put("web", {})
        assert client.snapshot.save(tmp_path / "remote").stale
    with pytest.raises(ReadOnly, match=expected.value.message):
        plane.jobs.put("web", {}, actor=actor)
    assert isinstance(plane.submit(command, actor).exception(DEADLINE_S), ReadOnly)
    from_callback = plane._runtime.call(lambda: plane.submit(command, actor)).result(DEADLINE_S)
    assert isinstance(from_callback.exception(DEADLINE_S), NotApplied)
    assert plane.snapshot.save(tmp_path / "local", actor=actor).stale


def test_revoked_actor_cannot_restore(tmp_path: Path) -> None:
    key_file = ThreeNodes(tmp_path).key_file
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=key_file) as plane:
        archive = tmp_path / "archive"
        name = plane.status().cluster
        plane.snapshot.save(archive)
        actor = plane.acl.authenticate(str(plane.acl.bootstrap().text))
        plane.snapshot.restore(archive, confirm_cluster=name, actor=actor)  # It removes the token.
        with pytest.raises(Denied):
            plane.snapshot.restore(archive, confirm_cluster=name, actor=actor)
