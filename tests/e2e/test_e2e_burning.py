"""A cluster of which nothing is left but what continuous backup has stored; scripts/burn does the
same a hundred times."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.harness import site_loss
from tests.harness.s3_server import s3_server


def test_a_fire_under_writes_takes_no_more_than_promised(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The restored state is what the cluster had at that revision, some seconds before the end."""
    monkeypatch.setattr(site_loss, "WRITING_S", (12.0, 14.0))
    (tmp_path / "provider").mkdir()
    with s3_server(tmp_path / "provider") as bucket:
        burned = site_loss.run_site_loss(tmp_path / "run", bucket, random.Random(), pause_s=0.01)
    assert burned.violations == [], burned.format_summary()
    assert len(burned.lost) < burned.writes
