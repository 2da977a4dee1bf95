"""`heroctl agent` refuses bad options before it creates anything."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ("", "--machine is missing"),
        ("--machine ../m1", "--machine is invalid"),
        ("--machine m1 --ports 9-1", "is not a range of ports"),
        ("--machine m1 --driver podman --driver docker", "one container engine"),
        ("--machine m1 --driver docker", "docker is not installed"),
        ("token m1", "put the options after token"),
    ],
)
def test_bad_option_is_a_usage_error(
    cli: Callable[..., Any],
    options: str,
    message: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.delenv("HEROCTL_DATA_DIR", raising=False)
    monkeypatch.setenv("HEROCTL_ADDR", f"unix:{tmp_path}/absent.sock")
    result = cli("agent", "--data-dir", str(tmp_path / "agent"), *options.split())
    assert result.code == 2 and message in result.err
    assert not (tmp_path / "agent").exists()
