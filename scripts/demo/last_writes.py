"""Write until the cluster is destroyed, and report which writes the restore lacks."""

from __future__ import annotations

import time
from dataclasses import dataclass

from heroctl_cli.local.cluster import LocalCluster
from tests.harness.stress.write_record import (
    UPLOAD_S,
    Write,
    Writers,
    find_lost_writes,
    read_restored_revision,
)

from .screen import DemoFailed, say

WRITING_INTERVALS = 1.7  # By then, some changes are uploaded and others are pending.
WRITES_PER_INTERVAL = 100  # Each client writes at most this often.


@dataclass(frozen=True, slots=True)
class LastWrites:
    """All writes, the monotonic time at which the nodes were killed, and the backup interval."""

    written: list[Write]
    killed_at_s: float
    every_s: int

    def report_loss(self, cluster: LocalCluster) -> None:
        """Print the writes that are missing from the first node's restored state.

        Raises:
            DemoFailed: The loss exceeds the backup interval plus the upload time.
        """
        first_node = next(iter(cluster.nodes.values()))
        acknowledged = [write for write in self.written if write.revision is not None]
        lost = find_lost_writes(acknowledged, read_restored_revision(first_node.data_dir))
        say(f"{len(acknowledged):,} writes were acknowledged before the site was lost")
        if not lost:
            say("no write was lost")
            return
        lost_s = self.killed_at_s - min(write.at_s for write in lost)
        first = lost[0]
        last = lost[-1]
        say(f"lost in the last {lost_s:.1f} s: {len(lost):,} writes,")
        say(f"from {first.job} at revision {first.revision} to {last.job} at {last.revision}")
        if lost_s > self.every_s + UPLOAD_S:
            raise DemoFailed(
                f"{lost_s:.1f} s of writes were lost; the limit is {self.every_s} s plus the "
                "upload time"
            )


def write_until_killed(cluster: LocalCluster, every_s: int) -> LastWrites:
    """Write to every node for a while, then kill all nodes at once."""
    writing_s = WRITING_INTERVALS * every_s
    say(f"clients write to every node for {writing_s:.0f} s")
    clients = [node.client for node in cluster.nodes.values()]
    writers = Writers(clients, pause_s=every_s / WRITES_PER_INTERVAL)
    writers.start()
    time.sleep(writing_s)
    lag = cluster.status(cluster.wait_leader())["exposure"]
    if lag is None:
        raise DemoFailed("the leader does not report the lag of its continuous backup")
    say(f"after {writers.acknowledged:,} writes, heroctl status says: {lag['text']}")
    killed_at_s = time.monotonic()
    cluster.kill()
    return LastWrites(writers.stop(), killed_at_s, every_s)
