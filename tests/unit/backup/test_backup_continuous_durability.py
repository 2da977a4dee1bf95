"""Property test: every destination can restore the state after any sequence of events."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from hypothesis import given, settings
from hypothesis import strategies as st

from heroctl_core.catalogue.access_control.authorization import LEADER
from heroctl_core.errors import CommandRejected, StorageUnavailable
from heroctl_core.state.cluster_commands import CommitRestore, StageRows
from heroctl_core.state.lock_commands import TakeLock
from heroctl_core.state.locks import LEASE_BYTES
from tests.harness.backups.continuous_node import ContinuousNode, read_fingerprints
from tests.harness.example_counts import scale_examples

EVENTS = (
    *("write",) * 6,
    *("wait",) * 4,
    *("far is away", "far is back", "restart", "restart after a long time", "another node leads"),
    *("another node leads, which was away", "rotation", "restore into the cluster", "snapshot"),
)


class Story:
    """A node to which random events are applied."""

    def __init__(self, folder: Path, seed: int) -> None:
        self.random = Random(seed)
        self.node = ContinuousNode(folder)
        self.replicator = self.node.node.replicator

    def happens(self, event: str) -> None:
        node = self.node
        plane = self.node.node
        match event:
            case "write":
                self.write()
            case "wait":
                node.advance(self.random.choice([1, 5, 10, 70]))
            case "far is away":
                node.changes["far"].failures["put"] = StorageUnavailable("far: no answer")
            case "far is back":
                node.changes["far"].failures.clear()
            case "restart":
                node.begin()
            case "restart after a long time":
                self.replicator.machine.journal = None
                node.begin()
            case "another node leads":
                node.spool.drop(lambda _: True)
                node.begin()
            case "another node leads, which was away":
                node.spool.drop(lambda _: True)
                self.replicator.machine.journal = None
                node.begin()
            case "rotation":
                plane.secrets.put("pw", b"x")
                plane.rotation.begin()
                for _ in range(10):
                    plane.rotation.advance()
            case "restore into the cluster":
                self.restore()
            case "snapshot":
                node.save()

    def write(self) -> None:
        plane = self.node.node
        name = f"n{self.random.randrange(5)}"
        plane.jobs.put(name, {"image": self.random.random()})
        plane.secrets.put(name, self.random.randbytes(4))
        plane.settings.put(name, self.random.random())
        self._lock(name)
        with suppress(CommandRejected):
            plane.jobs.delete(f"n{self.random.randrange(5)}")

    def _lock(self, name: str) -> None:
        """Acquire a lock, which is in no backup and must not disturb one."""
        lease = self.random.randbytes(LEASE_BYTES)
        with suppress(CommandRejected):
            self.node.node.jobs._writer.write(TakeLock(name, lease, "me", 60_000), LEADER)

    def restore(self) -> None:
        write = self.node.node.jobs._writer.write
        row = self.replicator.machine.get("jobs", "n1")
        rows = [["n1", row]] if row else []
        write(StageRows("r", "", []), LEADER)
        write(StageRows("r", "jobs", rows), LEADER)
        view = self.replicator.machine.view()
        prints = {"jobs": view.tables["staged-jobs"].fingerprint.to_bytes(32)}
        write(CommitRestore("r", 0, 0, prints, paused=False), LEADER)


@settings(max_examples=scale_examples(40), deadline=None)
@given(st.integers(0, 2**32), st.lists(st.sampled_from(EVENTS), max_size=25))
def test_each_destination_restores_all_writes(seed: int, events: list[str]) -> None:
    with TemporaryDirectory() as name:
        folder = Path(name)
        story = Story(folder, seed)
        node = story.node
        story.write()
        for event in events:
            story.happens(event)
        story.happens("far is back")
        for _ in range(3):
            node.advance(3600)
            node.save()
        node.advance(3600)
        expected = read_fingerprints(story.replicator.machine.view())
        for place in node.stores:
            assert node.get_lag(place).waiting_since_ms is None
            assert node.restore_fingerprints(place, folder) == expected
