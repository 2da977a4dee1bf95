"""Write a server.yaml, and list its validation errors."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from heroctl_core.config import load
from heroctl_core.errors import ConfigError


def write_config(folder: Path, text: str, mode: int = 0o600) -> Path:
    path = folder / "server.yaml"
    path.write_text(text, encoding="utf-8")
    path.chmod(mode)
    return path


def list_config_errors(folder: Path, text: str, mode: int = 0o600) -> list[str]:
    """Return the lines of the validation error, without the file name."""
    path = write_config(folder, text, mode)
    with pytest.raises(ConfigError) as caught:
        load.load(path)
    lines = str(caught.value).split("\n")
    assert all(re.match(rf"{re.escape(str(path))}:\d+:\d+: ", line) for line in lines), lines
    return [line.removeprefix(f"{folder}/server.yaml:") for line in lines]
