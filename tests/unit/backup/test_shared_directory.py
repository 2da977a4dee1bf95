"""The doctor notices a directory destination that is not the same directory on every node."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.backup.destination_doctor import Level
from heroctl_core.backup.shared_directory import check_visibility, publish_visibility
from heroctl_core.backup.storage.directory import DirectoryStorage
from tests.harness.backups.shop_backups import Shop, outline_of


def test_doctor_names_the_node_that_does_not_see_the_newest_snapshot(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    shop = Shop(tmp_path)
    mounts = {}
    status = shop.replicator.status()
    monkeypatch.setattr(
        shop.replicator, "status", lambda: replace(status, members=status.members * 2)
    )
    for node in ("n1", "n2"):
        (tmp_path / node).mkdir()
        mounts[node] = DirectoryStorage("disk", tmp_path / node)

    def examine() -> list[tuple[Level, str]]:
        findings = check_visibility(shop.backups, mounts["n1"], "n1", ["n1", "n2"])
        return [(finding.level, finding.text) for finding in findings]

    def publish() -> int:
        publish_visibility(shop.replicator, shop.backups, mounts["n2"], "n2")
        return shop.replicator.machine.revision

    assert examine() == []
    shop.fill(mounts["n1"], [0])
    assert examine() == [(Level.OK, "this node sees the newest snapshot; no report yet from n2")]
    assert publish() == publish(), "an unchanged result is not written again"
    assert examine() == [(Level.WARN, "the newest snapshot is not in this directory on n2")]
    shop.put(mounts["n2"], outline_of(0))
    publish()
    assert examine() == [(Level.OK, "every node sees the newest snapshot")]
