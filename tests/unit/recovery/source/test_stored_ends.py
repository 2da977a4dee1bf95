"""Looking up the last stored revisions repeatedly, as the restore plans of a running node do."""

from __future__ import annotations

from pathlib import Path
from unittest.mock import Mock

import pytest

from heroctl_core import ControlPlane
from heroctl_core.backup.inventory import catalog
from heroctl_core.config.model import Backup, Cluster, Config, Storage
from heroctl_core.crypto.keys import generate_key_file
from heroctl_core.recovery.source import stored_ends
from tests.harness.in_memory.bucket import Bucket
from tests.harness.in_memory.changing_cluster import KEY, ChangingCluster
from tests.harness.polling import wait


def test_manifest_is_read_once_and_kept_only_while_it_is_listed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    bucket = Bucket(tmp_path, "far")
    cluster = ChangingCluster()
    name = bucket.store_snapshot(cluster)
    read_header = Mock(wraps=catalog.read_header)
    monkeypatch.setattr(catalog, "read_header", read_header)
    monkeypatch.setattr(stored_ends, "open_locations", lambda _: [bucket.location])
    backup = Backup(storage=(Storage("local", "far", path=tmp_path),))
    config = Config(cluster=Cluster(cluster.name), backup=backup)
    manifests: catalog.ManifestCache = {}
    first = stored_ends.find_stored_ends(config, [KEY], manifests=manifests)
    assert stored_ends.find_stored_ends(config, [KEY], manifests=manifests).ends == first.ends
    assert first.ends and read_header.call_count == 1
    bucket.snapshots.delete(name)
    stored_ends.find_stored_ends(config, [KEY], manifests=manifests)
    assert not manifests


@pytest.mark.process
def test_first_restore_plan_reuses_the_manifests_that_the_scheduler_has_read(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    generate_key_file(tmp_path / "key")
    (far := tmp_path / "far").mkdir()
    with ControlPlane.open(data_dir=tmp_path / "data", key_file=tmp_path / "key", backup=far) as cp:
        wiring = cp._wiring
        wait(lambda: list(far.rglob("*.tar.gz")) and wiring.backups.manifests)
        monkeypatch.setattr(catalog, "read_header", read_header := Mock())
        assert wiring.lifecycle._find_last_backed_up_revisions().ends
        read_header.assert_not_called()
