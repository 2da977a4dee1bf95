"""A recovery kit yields its key however it was saved, because its title has the key's id."""

from __future__ import annotations

import textwrap
from collections.abc import Callable
from pathlib import Path

import pytest

from heroctl_cli.setup.keys import format_kit, read_kit_destinations
from heroctl_core.config.model import Cluster, Config
from heroctl_core.crypto.keys import generate_key, parse_key
from heroctl_core.errors import NoKey

KEY = generate_key()
KIT = format_kit(KEY, Config(Cluster("production-in-the-second-region"))).decode()


def wrap(text: str) -> str:
    return "\n".join(textwrap.fill(line, 72) for line in text.splitlines())


@pytest.mark.parametrize(
    "save",
    [
        lambda text: "\ufeff" + text.replace("\n", "\r\n"),
        lambda text: textwrap.indent(text, "    "),
        lambda text: f"Hi,\n\n{wrap(text)}\n\nSent from my phone\n",
        lambda text: textwrap.indent(wrap(text), "> "),
        lambda text: text.replace("\n", " "),
        lambda text: text.replace(" ", "\u00a0"),
    ],
)
def test_saved_kit_yields_its_key(save: Callable[[str], str]) -> None:
    assert parse_key(save(KIT).encode(), "kit") == KEY


def test_mail_with_another_key_than_its_title_is_refused() -> None:
    text = "\n".join(["Hi,", *KIT.splitlines()[:-1], "K" * 42 + "A="])
    with pytest.raises(NoKey, match="line 1 is neither a comment nor the key"):
        parse_key(text.encode(), "kit")


@pytest.mark.parametrize(("encoding", "newline"), [("utf-16", "\r\n"), ("utf-8", "\r")])
def test_saved_kit_yields_its_destinations(tmp_path: Path, encoding: str, newline: str) -> None:
    path = tmp_path / "kit"
    path.write_text("#\n  # heroctl recover s3://b/ --key-file KIT\n", encoding, newline=newline)
    assert [each.bucket for each in read_kit_destinations(str(path))] == ["b"]
