"""A destination is built from a URL and a file of credentials, and is listed without hanging."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import click
import pytest

from heroctl_cli.setup.destination import (
    BucketOptions,
    build_destination,
    hide_personal_aws_settings,
    list_clusters,
)
from heroctl_core.backup.storage import factory, watchdog
from heroctl_core.backup.storage.base import ListedObject
from heroctl_core.config.destinations import parse_destination
from heroctl_core.config.model import Secret, Storage
from heroctl_core.errors import StorageUnavailable, UsageError


def test_silent_directory_is_given_up(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    storage = parse_destination(str(tmp_path))
    released = threading.Event()
    caller = threading.current_thread()

    def hang(*_: object) -> Iterator[ListedObject]:
        assert threading.current_thread() is not caller, "the command would hang"
        released.wait()
        return iter(())

    monkeypatch.setattr(type(factory.open_storage(storage)), "list", hang)
    monkeypatch.setattr(watchdog, "time", SimpleNamespace(monotonic=count(step=200).__next__))
    try:
        with pytest.raises(StorageUnavailable, match="no response within"):
            list_clusters(storage)
    finally:
        released.set()


def test_line_break_in_a_url_is_reported(capsys: pytest.CaptureFixture[str]) -> None:
    with click.Context(click.Command("init")):
        build_destination("s3://bucket/p/\n", BucketOptions(uses_role=True))
    assert "has a line break" in capsys.readouterr().err


def test_storage_error_says_that_the_endpoint_variable_is_ignored(monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL", "http://127.0.0.1:9")
    with pytest.raises(StorageUnavailable) as caught, hide_personal_aws_settings():
        raise StorageUnavailable("no response", hint="check the network")
    assert caught.value.hint.endswith("ignores AWS_ENDPOINT_URL; check the network")


def read_credentials(directory: Path, text: str) -> Storage:
    path = directory / "s3.env"
    path.touch(0o600)
    path.write_bytes(text.encode())
    return build_destination("s3://bucket/p/", BucketOptions(credentials_file=path))


@pytest.mark.parametrize(
    ("text", "secret"),
    [
        ("AWS_ACCESS_KEY_ID=id # backups\nAWS_SECRET_ACCESS_KEY=a#b;c\t# new", "a#b;c"),
        ("[default]\naws_access_key_id = id ; backups\naws_secret_access_key = #a", "#a"),
        ('AWS_ACCESS_KEY_ID=\'id\' # Ann\'s\nAWS_SECRET_ACCESS_KEY="a # b" # "new"', "a # b"),
        ("export\xa0AWS_ACCESS_KEY_ID\xa0=\xa0id\xa0\n\xa0AWS_SECRET_ACCESS_KEY=a", "a"),
        ("AWS_ACCESS_KEY_ID=id\rAWS_SECRET_ACCESS_KEY=a\r", "a"),
        ("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a\nAWS_SESSION_TOKEN=", "a"),
        ("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a\nAWS_SESSION_TOKEN= # not used", "a"),
        ("#AWS_ACCESS_KEY_ID=old\nAWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=a", "a"),
    ],
)
def test_unambiguous_credentials_are_accepted(tmp_path: Path, text: str, secret: str) -> None:
    storage = read_credentials(tmp_path, text)
    assert (storage.access_key_id, storage.secret_access_key) == ("id", Secret(secret))


@pytest.mark.parametrize(
    ("line", "problem"),
    [
        ("AWS_SECRET_ACCESS_KEY=hush\xa0hush", r"line 3: .* U\+00A0"),
        ("AWS_SECRET_ACCESS_KEY=hush\u200b", r"line 3: .* U\+200B"),
        ("AWS_SECRET_ACCESS_KEY=\u201chush\u201d", r"line 3: .* U\+201C"),
        ("AWS_SECRET_ACCESS_KEY=hush hush", "line 3: .* has a space"),
        ("AWS_ACCESS_KEY_ID=hush", "line 3 sets AWS_ACCESS_KEY_ID again"),
        ("AWS_SECRET_KEY=hush", "no line sets AWS_SECRET_ACCESS_KEY"),
        ("AWS_SESSION_TOKEN=hush # expires soon", "temporary credentials"),
    ],
)
def test_unclear_credentials_are_explained_without_their_values(
    tmp_path: Path, line: str, problem: str
) -> None:
    with pytest.raises(UsageError, match=problem) as caught:
        read_credentials(tmp_path, f"\r\nAWS_ACCESS_KEY_ID=id\r\n{line}\r\n")
    assert "hush" not in f"{caught.value} {caught.value.hint}"
