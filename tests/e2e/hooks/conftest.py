"""Each test runs in a directory that has a key and a backup destination."""

from __future__ import annotations

from pathlib import Path

import pytest

from heroctl_core import generate_key_file


@pytest.fixture(autouse=True)
def directory(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    generate_key_file("key")
    Path("backups").mkdir()
