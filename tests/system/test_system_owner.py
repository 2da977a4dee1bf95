"""What root gives to the owner of a folder: only root can give anything away."""

from __future__ import annotations

import os
from pathlib import Path
from typing import Any

import pytest

from heroctl_core.base.files import chown_like, write_atomic


def test_a_file_that_is_swapped_meanwhile_is_not_given_away(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The owner of the folder puts a second name of root's file in the place of their own, between
    our look and the change."""
    mine, roots = tmp_path / "folder" / "mine", tmp_path / "roots"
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
    chown_like(mine.parent, mine.parent)
    assert roots.stat().st_uid == 0
