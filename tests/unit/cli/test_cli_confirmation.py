"""Tests for confirmation prompts that the user declines."""

from __future__ import annotations

import io

import pytest

from heroctl_cli.main import run


class Terminal(io.StringIO):
    """Terminal input that raises KeyboardInterrupt if `typed` is None."""

    def __init__(self, typed: str | None) -> None:
        super().__init__(typed)
        self._interrupts = typed is None

    def isatty(self) -> bool:
        return True

    def readline(self, size: int | None = -1, /) -> str:
        if self._interrupts:
            raise KeyboardInterrupt
        return super().readline(-1 if size is None else size)


UNCHANGED = "not confirmed: nothing was changed"


@pytest.mark.parametrize(
    ("typed", "code", "error"),
    [("n\n", 1, UNCHANGED), ("", 1, UNCHANGED), (None, 130, "interrupted")],
)
def test_declined_or_interrupted_prompt_prints_error_on_a_new_line(
    monkeypatch: pytest.MonkeyPatch,
    capfd: pytest.CaptureFixture[str],
    typed: str | None,
    code: int,
    error: str,
) -> None:
    monkeypatch.setattr("sys.stdin", Terminal(typed))
    assert run(["job", "delete", "web"]) == code
    shown = "".join(capfd.readouterr())
    ended = "" if typed else "\n"
    assert shown.endswith(f"delete job web? [y/N]: {ended}error: {error}\n"), shown
