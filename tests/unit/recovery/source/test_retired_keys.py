"""A recovery does not trust what a retired key wrote after a newer one."""

from __future__ import annotations

from pathlib import Path
from typing import Any

import pytest

from heroctl_core.config.model import Cluster, Config
from heroctl_core.crypto.keys import BackupKey, combine_keys
from heroctl_core.errors import RecoveryError
from heroctl_core.recovery.source import discovery
from heroctl_core.recovery.source.replay import load_snapshot_for_replay
from heroctl_core.recovery.source.repository import BackupRepository
from heroctl_core.recovery.source.request import RecoveryRequest
from heroctl_core.state.commands import PutNode
from tests.harness.in_memory.bucket import Bucket, restore
from tests.harness.in_memory.changing_cluster import KEY, ChangingCluster

KIT = combine_keys(BackupKey(b"n" * 32), [KEY])


class History:
    """A cluster that has stored one snapshot with the old key, and then one with the new key."""

    def __init__(self, directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
        self._bucket = Bucket(directory, "far")
        self._cluster = ChangingCluster()
        self._patch = monkeypatch
        self.store("old", KEY)
        self.old_revision = self._cluster.machine.revision
        self.snapshot = self.store("new", KIT)

    def store(self, row: str, key: BackupKey, *, is_segment: bool = False) -> str:
        self._patch.setattr("tests.harness.in_memory.changing_cluster.KEY", key)
        self._cluster.key = key
        if not is_segment:
            self._cluster.time_ms += 1000
        assert self._cluster.apply_command(PutNode(row, "10.0.0.1", {}, {}))
        store = self._bucket.store_segment if is_segment else self._bucket.store_snapshot
        return store(self._cluster)

    def begin_generation(self, seed: int) -> None:
        self._cluster = restore(self._cluster, seed, self._cluster.machine.revision + 1000)

    def recover(self, **request: Any) -> set[str]:
        repository = BackupRepository([self._bucket.location], "shop", [KIT], is_continuous=True)
        with repository.recover(RecoveryRequest(**request)) as state:
            rows = load_snapshot_for_replay(state.path, [KIT]).tables["nodes"].view()
        return {name for name, _ in rows.items()}

    def discover_key_ids(self, **request: Any) -> list[str]:
        """Return the keys of the snapshot from which `heroctl recover` takes its CA."""
        self._patch.setattr(discovery, "open_locations", lambda _: [self._bucket.location])
        repository = discovery.DiscoveringRepository(Config(Cluster("shop")), [KIT])
        with repository.recover(RecoveryRequest(**request)):
            return list(repository.newest_key_ids)


@pytest.fixture
def history(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> History:
    return History(tmp_path, monkeypatch)


def test_newest_kit_recovers_the_states_of_both_keys(history: History) -> None:
    history.store("later", KIT, is_segment=True)
    assert history.recover() == {"old", "new", "later"}
    assert history.recover(before=history.old_revision + 1) == {"old"}


@pytest.mark.parametrize("is_segment", [False, True])
def test_later_backup_with_the_old_key_needs_a_decision(history: History, is_segment: bool) -> None:
    forged = history.store("forged", KEY, is_segment=is_segment)
    with pytest.raises(RecoveryError, match="has a retired key") as refusal:
        history.recover()
    assert forged in refusal.value.message
    assert history.recover(allow_older=True) == {"old", "new"}
    named = history.snapshot if is_segment else forged
    assert named in str(refusal.value.hint)
    assert history.recover(timeline=named) == {"old", "new", "forged"}


def test_skipped_snapshot_does_not_decide_the_ca_or_the_destinations(history: History) -> None:
    forged = history.store("forged", KEY)
    assert history.discover_key_ids(allow_older=True) == [KIT.key_id]
    assert history.discover_key_ids(before=history.old_revision + 1) == [KIT.key_id]
    assert history.discover_key_ids(timeline=forged) == [KEY.key_id]


def test_forged_generations_do_not_hide_the_newer_key_from_a_start(history: History) -> None:
    for seed in (1, 2):
        history.begin_generation(seed)
        history.store(f"forged-{seed}", KEY)
    with pytest.raises(RecoveryError, match="has a retired key"):
        history.recover(_recent_only=True)
