"""Continuous backup on real nodes: a new leader uploads what the lost one had not."""

from __future__ import annotations

from pathlib import Path

from heroctl_core.backup.inventory.segments import SegmentStore
from heroctl_core.backup.naming.names import parse_segment_name
from heroctl_core.backup.storage.factory import open_segment_storage
from heroctl_core.config import model
from heroctl_core.crypto.keys import load_key_file
from heroctl_core.recovery.planning.content import read_content
from heroctl_core.recovery.source.chain import RecoveryTarget
from heroctl_core.recovery.source.replay import rebuild_archive
from heroctl_core.snapshot.archive import open_archive
from tests.harness.forked import ForkedCluster


def test_next_leader_uploads_changes_of_killed_leader(tmp_path: Path) -> None:
    near = tmp_path / "near"
    near.mkdir()
    backup = {
        "enabled": True,
        "schedule": "0 0 29 2 *",
        "storage": {"type": "local", "name": "near", "path": str(near)},
        "continuous": {"every_s": 10},
    }

    def find_stored_revision() -> int:
        """Return the newest revision in a stored segment."""
        found = (parse_segment_name(path.name) for path in (near / "changes").glob("*"))
        return max((says.revision for says in found if says), default=0)

    with ForkedCluster(tmp_path / "nodes", blocks={"backup": backup}) as cluster:
        cluster.start()
        cluster.wait_for_all_voters()
        leader = cluster.wait_leader()
        other = next(name for name in cluster.nodes if name != leader)

        def write(name: str) -> int:
            with cluster.nodes[other].client() as client:
                response = client.request("PUT", f"/v1/jobs/{name}", body={"spec": {}})
                return int(response.body["revision"])

        # Wait before the first change, because a change in the snapshot is in no segment.
        cluster.wait(lambda: [*near.glob("*.tar.gz")], "the first snapshot is stored")
        first = write("first")
        cluster.wait(lambda: find_stored_revision() >= first, "it is stored")
        last = max(write(f"job-{number}") for number in range(20))
        cluster.kill(leader)
        assert find_stored_revision() < last
        cluster.wait(lambda: find_stored_revision() >= last, "another leader has sent the rest")
        cluster.kill()
        [snapshot] = near.glob("*.tar.gz")
        keys = [load_key_file(cluster.key_file)]
        segments = SegmentStore([open_segment_storage(model.Storage("local", "near", path=near))])
        head = rebuild_archive(snapshot, segments, keys, RecoveryTarget(), tmp_path / "made")
        assert head is not None and head.made_of is not None and not head.made_of.behind_hole
        with open_archive(tmp_path / "made", keys) as archive:
            jobs = {name for name, _ in read_content(archive, keys).view.items("jobs")}
        assert jobs == {"first", *(f"job-{number}" for number in range(20))}
