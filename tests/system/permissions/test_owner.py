"""Changing file ownership to that of the directory, which only root can do."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.base.files import chown_to_match_owner, write_atomic


def test_file_swapped_for_hard_link_is_not_chowned(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The directory's owner links in root's file between the check and the chown."""
    mine = tmp_path / "folder" / "mine"
    roots = tmp_path / "roots"
    mine.parent.mkdir()
    write_atomic(mine, b"")
    write_atomic(roots, b"")
    os.chown(mine.parent, 1234, 1235)
    chown = os.chown

    def swap(*where: Any, **how: Any) -> None:
        mine.unlink()
        mine.hardlink_to(roots)
        chown(*where, **how)

    monkeypatch.setattr(os, "chown", swap)
    chown_to_match_owner(mine.parent, mine.parent)
    assert roots.stat().st_uid == 0
