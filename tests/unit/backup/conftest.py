"""Fixtures for the tests of backup runs, uploads and retention."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.harness.backups.backed_up import BackedUp


@pytest.fixture
def node(tmp_path: Path) -> BackedUp:
    return BackedUp(tmp_path)
