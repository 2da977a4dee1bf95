"""People write until the moment in which everything is destroyed: what is missing afterwards."""

from __future__ import annotations

import time
from dataclasses import dataclass

from heroctl_cli.cluster.local_cluster import LocalCluster
from tests.harness.write_record import (
    EVERY_S,
    UPLOAD_S,
    Write,
    Writers,
    find_lost_writes,
    read_restored_revision,
)

from .screen import StoryFailed, say

WRITING_S = 17.0  # some changes are stored by then, others wait


@dataclass(frozen=True, slots=True)
class LastWrites:
    """Every write, and when no node was left, by time.monotonic()."""

    written: list[Write]
    burned_s: float

    def tell(self, cluster: LocalCluster) -> None:
        """What the state that was restored on the first node lacks; StoryFailed when that is more
        than was promised."""
        first_node = next(iter(cluster.nodes.values()))
        acknowledged = [write for write in self.written if write.revision is not None]
        lost = find_lost_writes(acknowledged, read_restored_revision(first_node.data_dir))
        say(f"{len(acknowledged):,} writes were acknowledged until the end")
        if not lost:
            say("none is missing")
            return
        lost_s = self.burned_s - min(write.at_s for write in lost)
        first, last = lost[0], lost[-1]
        say(f"missing are those of the last {lost_s:.1f} s: {len(lost):,} writes,")
        say(f"from {first.job} at revision {first.revision} to {last.job} at {last.revision}")
        if lost_s > EVERY_S + UPLOAD_S:
            raise StoryFailed(f"{lost_s:.1f} s are lost, {EVERY_S} and the upload are promised")


def write_until_the_end(cluster: LocalCluster) -> LastWrites:
    """Lets people write at every node for a while, then kills all nodes at once."""
    say(f"people write at every node, for {WRITING_S:.0f} s")
    writers = Writers([node.client for node in cluster.nodes.values()], pause_s=0.01)
    writers.start()
    time.sleep(WRITING_S)
    told = cluster.status(cluster.wait_leader())["exposure"]["text"]
    say(f"{writers.acknowledged:,} writes later heroctl status says: {told}")
    burned_s = time.monotonic()
    cluster.kill()
    return LastWrites(writers.stop(), burned_s)
