"""Tests for how `heroctl ui` opens a browser."""

from __future__ import annotations

import webbrowser
from pathlib import Path

import pytest

from heroctl_cli.commands import ui

LINK = "http://127.0.0.1:7480/?key=secret"


def test_link_is_passed_in_a_private_temporary_file(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """The link contains a key and must not appear in the process list."""
    opened: list[str] = []
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.setattr(webbrowser, "open", opened.append)
    with ui._open_in_browser(LINK):
        [page] = tmp_path.glob("heroctl-*/*.html")
        assert opened == [page.as_uri()]
        assert f"url={LINK}" in page.read_text()
        assert (page.stat().st_mode & 0o777, page.parent.stat().st_mode & 0o777) == (0o600, 0o700)
    assert not list(tmp_path.iterdir())


def test_unwritable_home_warns_instead_of_opening_a_browser(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.setenv("HOME", str(tmp_path / "none"))
    monkeypatch.setenv("DISPLAY", ":0")
    monkeypatch.setattr(webbrowser, "open", lambda _: pytest.fail("opened"))
    with ui._open_in_browser(LINK):
        assert "could not open a browser" in capsys.readouterr().err


def test_no_browser_is_opened_without_a_display(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    """A text browser would take over the terminal."""
    monkeypatch.setenv("HOME", str(tmp_path))
    for name in ("DISPLAY", "WAYLAND_DISPLAY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(webbrowser, "open", lambda _: pytest.fail("opened"))
    with ui._open_in_browser(LINK):
        assert not list(tmp_path.iterdir())
