"""The first listing of a URL gives up on a directory that hangs, such as a lost NFS mount."""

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
from heroctl_core.errors import StorageUnavailable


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
