"""Recovery from site loss with only continuous backup; scripts/faults site-loss repeats it."""

from __future__ import annotations

import random
from pathlib import Path

import pytest

from tests.harness.servers.s3_server import s3_server
from tests.harness.stress import site_loss

pytestmark = pytest.mark.slow


def test_site_loss_under_writes_stays_within_recovery_point(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(site_loss, "WRITING_S", (12.0, 14.0))
    (tmp_path / "provider").mkdir()
    with s3_server(tmp_path / "provider") as bucket:
        burned = site_loss.run_site_loss(tmp_path / "run", bucket, random.Random(1), pause_s=0.01)
    assert burned.violations == [], burned.format_summary()
    assert len(burned.lost) < burned.writes
