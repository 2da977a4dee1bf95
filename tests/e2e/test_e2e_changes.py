"""Continuous backup of real nodes: what a lost leader had not sent is sent by the next one."""

from __future__ import annotations

from pathlib import Path

from heroctl_core.backup.names import parse_segment_name
from heroctl_core.backup.segments import SegmentStore
from heroctl_core.backup.storage.factory import open_segment_storage
from heroctl_core.config import model
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.recovery.chain import RecoveryTarget
from heroctl_core.recovery.content import read_content
from heroctl_core.recovery.replay import rebuild
from heroctl_core.snapshot.archive import open_archive
from tests.harness.forked import ForkedCluster


def test_nothing_is_lost_with_the_leader(tmp_path: Path) -> None:
    """Its last writes are in the next piece, whoever sends that, and no snapshot is needed."""
    near = tmp_path / "near"
    near.mkdir()
    backup = {
        "enabled": True,
        "schedule": "0 0 29 2 *",
        "storage": {"type": "local", "name": "near", "path": str(near)},
        "continuous": {"every_s": 10},
    }

    def sent() -> int:
        """The newest revision that is stored."""
        found = (parse_segment_name(path.name) for path in (near / "changes").glob("*"))
        return max((says.revision for says in found if says), default=0)

    with ForkedCluster(tmp_path / "nodes", blocks={"backup": backup}) as cluster:
        cluster.start()
        cluster.wait_for_all_voters()
        leader = cluster.wait_leader()
        other = next(name for name in cluster.nodes if name != leader)

        def write(name: str) -> int:
            with cluster.nodes[other].client() as client:
                answer = client.request("PUT", f"/v1/jobs/{name}", body={"spec": {}})
                return int(answer.body["revision"])

        # Before the first change: one that the snapshot has is in no piece.
        cluster.wait(lambda: [*near.glob("*.tar.gz")], "the first snapshot is stored")
        first = write("first")
        cluster.wait(lambda: sent() >= first, "it is stored")
        last = max(write(f"job-{number}") for number in range(20))
        cluster.kill(leader)
        assert sent() < last
        cluster.wait(lambda: sent() >= last, "another leader has sent the rest")
        cluster.kill()
        [snapshot] = near.glob("*.tar.gz")
        keys = [load_key_file(cluster.key_file)]
        pieces = SegmentStore([open_segment_storage(model.Storage("local", "near", path=near))])
        head = rebuild(snapshot, pieces, keys, RecoveryTarget(), tmp_path / "made")
        assert head is not None and head.made_of is not None and not head.made_of.behind_hole
        with open_archive(tmp_path / "made", keys) as archive:
            jobs = {name for name, _ in read_content(archive, keys).view.items("jobs")}
        assert jobs == {"first", *(f"job-{number}" for number in range(20))}
