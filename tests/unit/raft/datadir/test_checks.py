"""Creating a data directory."""

from __future__ import annotations

from pathlib import Path

from heroctl_core.raft.datadir.checks import create_data_directory


def test_another_worker_may_create_the_directory_first(tmp_path, monkeypatch):
    mkdir = Path.mkdir

    def lose_the_race(path, **options):
        mkdir(path, mode=0o700)
        mkdir(path, **options)

    monkeypatch.setattr(Path, "mkdir", lose_the_race)
    create_data_directory(tmp_path / "state")
    assert (tmp_path / "state").is_dir()
