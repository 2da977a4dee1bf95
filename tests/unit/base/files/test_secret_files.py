"""Tests for reading a file that contains one secret."""

from __future__ import annotations

import codecs
from pathlib import Path

import pytest

from heroctl_core.base.files.secret_files import (
    is_secret_file_exposed,
    read_secret,
    register_configured_path,
)
from heroctl_core.errors import FileFault

SECRET = "wJalrXUtnFEMI/K7MDENG+bPxRfiCYEXAMPLEKEY"


def write_secret_file(folder: Path, data: bytes, mode: int = 0o600) -> Path:
    path = folder / "s3.secret"
    path.write_bytes(data)
    path.chmod(mode)
    return path


@pytest.mark.parametrize(
    "data",
    [
        SECRET.encode(),
        f"{SECRET}\n".encode(),
        f"  {SECRET}\t\r\n\r\n".encode(),
        codecs.BOM_UTF8 + SECRET.encode() + b"\r\n",
        f"{SECRET}\r\n".encode("utf-16"),
    ],
)
def test_whitespace_bom_and_encoding_are_stripped(tmp_path: Path, data: bytes) -> None:
    assert read_secret(write_secret_file(tmp_path, data)) == SECRET


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("", "is empty"),
        (" \r\n", "is empty"),
        (f'"{SECRET}"', "has quotes around the secret"),
        (f"'{SECRET}'\n", "has quotes around the secret"),
        (f"\u201c{SECRET}\u201d", r"has U\+201C \(left double quotation mark\)"),
        (f"{SECRET}\u200b\n", r"has U\+200B \(zero width space\)"),
    ],
)
def test_invalid_secret_file_is_named_without_its_content(
    tmp_path: Path, text: str, expected: str
) -> None:
    path = write_secret_file(tmp_path, text.encode())
    with pytest.raises(FileFault, match=expected) as caught:
        read_secret(path)
    assert str(path) in str(caught.value)
    assert SECRET[:8] not in str(caught.value) + str(caught.value.hint)


def test_password_may_contain_quotes(tmp_path: Path) -> None:
    assert (
        read_secret(write_secret_file(tmp_path, b"'n0 qu0te'\n"), allow_any_text=True)
        == "'n0 qu0te'"
    )


def test_systemd_credential_takes_precedence_and_may_be_group_readable(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    own = tmp_path / "own"
    credentials = tmp_path / "credentials"
    own.mkdir()
    credentials.mkdir()
    path = write_secret_file(own, b"own", 0o440)
    handed_in = write_secret_file(credentials, b"handed in", 0o440)
    assert is_secret_file_exposed(path)
    with pytest.raises(FileFault, match="mode 0440"):
        read_secret(path)
    monkeypatch.setenv("CREDENTIALS_DIRECTORY", str(credentials))
    assert is_secret_file_exposed(path)  # No configuration names it yet.
    register_configured_path(path)
    assert read_secret(path) == read_secret(handed_in) == "handed in"
    assert not is_secret_file_exposed(path) and not is_secret_file_exposed(handed_in)
