"""Damage files that a running node may list or read at the same time."""

from __future__ import annotations

from pathlib import Path


def overwrite(path: Path, content: bytes) -> None:
    """Replace a file's content with as many other bytes.

    `Path.write_bytes` empties the file first. A node that lists it at that moment finds the wrong
    size, and repairs it before the test has seen the damage.
    """
    assert len(content) == path.stat().st_size
    with path.open("r+b") as file:
        file.write(content)
