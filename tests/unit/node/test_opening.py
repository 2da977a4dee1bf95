"""The `backup` and `alerts` arguments of `open` and `connect`, and functions as alert channels."""

from __future__ import annotations

import asyncio
import re
import sys
import traceback
from collections.abc import Callable, Iterator
from pathlib import Path
from types import MappingProxyType
from typing import Any

import pytest

from heroctl_core import Client, Config, ConfigError, ControlPlane, connect, generate_key_file
from heroctl_core.alerts.function_channel import FunctionChannel, open_function_channels
from heroctl_core.alerts.message import AlertMessage
from heroctl_core.config.model import Backup
from heroctl_core.errors import ChannelError, UsageError
from heroctl_core.node.opening import resolve_config
from tests.harness.polling import wait

SECRET = "Hush9XyZ/0hush"
HOOK = {"type": "webhook", "name": "pager", "url": f"https://example.org/{SECRET}"}
MESSAGE = AlertMessage("heroctl", "n1", 0, ())
CYCLE: dict[str, Any] = {}
CYCLE["keep"] = CYCLE


def parse(backup: Any) -> Backup:
    return resolve_config(None, "state", "key", backup=backup)[0].backup


@pytest.mark.parametrize("destination", ["s3://bucket/prod", "far", Path("far")])
def test_mapping_with_only_a_destination_equals_that_destination(destination: str | Path) -> None:
    assert parse({"storage": destination}) == parse(destination)
    assert parse(MappingProxyType({"storage": (destination,)})) == parse(destination)


def test_mapping_takes_every_setting_and_mixes_kinds_of_destinations() -> None:
    third = {"type": "local", "name": "tape", "path": Path("tape")}
    block = parse({"storage": ["s3://bucket/", "/mnt/far", third], "jitter": 5, "continuous": None})
    assert [storage.name for storage in block.storage] == ["s3-1", "local-2", "tape"]
    assert block.storage[2].path == Path("tape").absolute()
    assert (block.enabled, block.jitter_s, block.continuous) == (True, 5, None)
    assert parse({"enabled": False}) == parse(None)


@pytest.mark.parametrize("opener", [ControlPlane.open, connect])
@pytest.mark.parametrize(
    ("arguments", "expected"),
    [
        ({"backup": {"retention_day": 9}}, "backup.retention_day: unknown key; did you mean"),
        ({"backup": {"retention_days": 0}}, "backup.retention_days: is 0"),
        ({"backup": {"storage": [f"s3://id:{SECRET}@bucket/"]}}, "backup.storage[0]: is not a"),
        ({"backup": {"storage": HOOK["url"]}}, "backup.storage: is not a"),
        ({"backup": {"storage": ["./~/far"]}}, "backup.storage[0]: is not a"),
        ({"backup": {"storage": ["/far", "/far"]}}, "backup.storage: local-1 and local-2 are"),
        ({"backup": {"storage": {SECRET}}}, "backup.storage: has the type set"),
        ({"backup": {SECRET: SECRET.encode()}}, "backup: has the type bytes"),
        ({"backup": {}}, "backup.storage: has no destination"),
        ({"backup": {"retention_days": 9}}, "backup.storage: has no destination"),
        ({"backup": {"storage": "s3:/b/p"}}, "backup.storage: s3:/ with one slash"),
        ({"backup": {"storage": [Path("s3://b/p")]}}, "backup.storage: s3:/ with one slash"),
        ({"backup": Path("s3://b/p"), "recover": True}, "backup: s3:/ with one slash"),
        (
            {"backup": {"storage": "/far", "continuous": None}, "recover": True},
            "recover: it needs continuous backup; allowed: with backup.continuous",
        ),
        ({"backup": f"s3://id:{SECRET}@bucket/"}, "backup: "),
        ({"backup": {1: SECRET}}, "backup: has a key of type int"),
        ({"backup": CYCLE}, "backup.keep.keep"),
        ({"backup": [{"secret_access_key": SECRET}]}, "backup: has the type list"),
        ({"backup": {"encryption_key_file": "/other"}}, "backup.encryption_key_file: pass"),
        ({"backup": {"test_restore": {"target": "staging"}}}, "backup.test_restore.target: "),
        ({"alerts": HOOK}, "alerts: has the type dict"),
        ({"alerts": [HOOK["url"]]}, "alerts[0]: this text is not"),
        ({"alerts": [None]}, "alerts[0]: has the type NoneType"),
        ({"alerts": [lambda: None]}, "alerts[0]: the function must take one argument"),
        ({"alerts": ["no_such_module:notify"]}, "alerts[0]: cannot import"),
        ({"alerts": ["builtins:print", HOOK | {"type": "pigeon"}]}, "alerts[1].type: is 'pigeon'"),
        ({"alerts": [HOOK | {"url": SECRET}]}, "alerts[0]: the url of pager is not valid"),
        ({"alerts": [HOOK | {"url_file": HOOK["url"]}]}, "alerts[0].url_file: "),
        ({"alerts": [HOOK, HOOK]}, "alerts[1].name: another channel"),
    ],
)
def test_invalid_setting_is_named_without_its_secret_and_changes_nothing(
    tmp_path: Path, opener: Callable[..., Any], arguments: dict[str, Any], expected: str
) -> None:
    generate_key_file(tmp_path / "key")
    with pytest.raises(ConfigError) as error:
        opener(data_dir=tmp_path / "state", key_file=tmp_path / "key", **arguments)
    assert error.value.message.startswith(expected)
    assert "hush" not in "".join(traceback.format_exception(error.value)).lower()
    assert list(tmp_path.iterdir()) == [tmp_path / "key"]


@pytest.mark.parametrize("backup", ["gs://bucket/", "s3://a b/", "./~/far", "", 1, ["far"]])
def test_invalid_destination_is_also_a_usage_error(backup: object) -> None:
    with pytest.raises(ConfigError, match=r"^backup: ") as error:
        parse(backup)
    assert isinstance(error.value, UsageError)


def test_connect_refuses_a_function_that_its_node_cannot_import(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match=r'alerts\[0\]: .* as "module:attribute"'):
        connect(data_dir=tmp_path / "state", alerts=[print])  # type: ignore[list-item]
    assert not list(tmp_path.iterdir())


def test_channels_cannot_be_added_to_a_configuration() -> None:
    with pytest.raises(ConfigError, match="alerts: only functions"):
        ControlPlane.open(Config(), alerts=[HOOK])


@pytest.mark.parametrize("exists", [False, True])
def test_data_directory_as_the_first_argument_is_pointed_to_data_dir(
    tmp_path: Path, exists: bool
) -> None:
    if exists:
        (tmp_path / "state").mkdir()
    with pytest.raises(ConfigError) as error:
        ControlPlane.open(tmp_path / "state")
    assert error.value.hint == f"for a data directory, pass data_dir='{tmp_path}/state'"


@pytest.mark.process
def test_address_works_with_a_comma_in_the_data_directory(tmp_path: Path) -> None:
    with ControlPlane.open(data_dir=tmp_path / "a,b") as node, Client(node.address) as client:
        assert client.settings.list() == []


@pytest.mark.process
def test_node_without_backups_names_the_argument(tmp_path: Path) -> None:
    with ControlPlane.open(data_dir=tmp_path / "state") as node:
        wait(lambda: "to turn them on" in repr(node.backups.status()))
        assert "to turn them on, pass backup=" in repr(node.backups.status())


def test_functions_get_distinct_valid_names() -> None:
    channels = open_function_channels([print, print, lambda _: 0, lambda _: 0], ["print"])
    assert [each.name for each in channels] == ["print-2", "print-3", "function", "function-2"]


def test_async_function_is_run() -> None:
    received = []

    async def notify(message: AlertMessage) -> None:
        await asyncio.sleep(0)
        received.append(message)

    FunctionChannel("notify", notify).send(MESSAGE)
    assert received == [MESSAGE]


async def fail_later(_: AlertMessage) -> None:
    raise ValueError(SECRET)


def never_run(message: AlertMessage) -> Iterator[AlertMessage]:
    yield message


@pytest.mark.parametrize(
    "function", [lambda _: int(SECRET), lambda _: sys.exit(SECRET), fail_later, never_run]
)
def test_failing_function_is_located_without_its_message(function: Callable[..., Any]) -> None:
    with pytest.raises(ChannelError, match=rf"raised \w+ at {re.escape(__file__)}, line \d+$"):
        FunctionChannel("notify", function).send(MESSAGE)


@pytest.mark.parametrize("backup", ["s3://bucket/p\n", {"storage": "s3://bucket/p\n"}])
def test_line_break_in_a_prefix_is_reported_and_kept(
    backup: object, caplog: pytest.LogCaptureFixture
) -> None:
    assert parse(backup).storage[0].prefix == "p\n/"
    assert caplog.text.count("has a line break") == 1


def test_line_break_after_a_bucket_is_named() -> None:
    with pytest.raises(ConfigError, match="ends with a line break"):
        parse("s3://bucket\n")
