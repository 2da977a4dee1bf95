"""A fixture for the tests of rival timelines."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.backups.monitored_leader import MonitoredLeader


@pytest.fixture
def leader(tmp_path: Path) -> MonitoredLeader:
    return MonitoredLeader(tmp_path)
