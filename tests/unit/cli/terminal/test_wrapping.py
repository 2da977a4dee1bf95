"""Tests for wrapping messages on a terminal."""

from __future__ import annotations

import pytest

from heroctl_cli.terminal.wrapping import wrap_message, wrap_question


@pytest.mark.parametrize(
    "command",
    [
        "heroctl cluster resume --others-destroyed",
        "heroctl snapshot restore '/my  files/a, b (old). c' --at '10 minutes ago' --online",
        """heroctl server --config '/it'"'"'s here, too' --verbose""",
        "heroctl recover . --key-file KIT",
        "sudo systemctl start heroctl-server",
        "HEROCTL_CONFIG=/a heroctl status",
        "openssl rand -base64 32 > /etc/heroctl/backup.key",
        "--others-destroyed --yes --confirm-cluster prod",
    ],
)
def test_command_stays_whole_at_every_width(command: str) -> None:
    text = f"if the node's disk is lost, run: {command}; then read the node's log"
    for width in range(10, len(text)):
        wrapped = wrap_message(text, width)
        assert command in wrapped
        assert wrapped.replace("\n  ", " ") == text
        assert all(len(line) <= width or line == f"  {command};" for line in wrapped.split("\n"))


def test_further_lines_are_indented() -> None:
    assert wrap_message("one two three", 12, "age  ") == "age  one two\n     three"
    assert wrap_message("  one two three", 12) == "  one two\n    three"


def test_text_is_kept_without_a_width_or_if_it_has_its_own_lines() -> None:
    assert wrap_message("word " * 99, None) == "word " * 99
    assert wrap_message("a: 1\nb: 2", 3) == "a: 1\nb: 2"


def test_question_leaves_room_for_its_answer() -> None:
    assert wrap_question("this is final: type it", 40) == "this is final: type it"
    assert wrap_question("this is final: type it", 25) == "this is final:\ntype it"
