"""Which settings a command ends up with when some of them fail. The stores are in memory."""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from pathlib import Path

import click
import pytest

from heroctl_cli.setup import buckets
from heroctl_cli.setup.destination import BucketOptions
from heroctl_core.backup.storage import s3_session
from heroctl_core.config.aws_defaults import AwsDefaults
from heroctl_core.config.destinations import parse_destination
from heroctl_core.config.model import Secret, Storage
from heroctl_core.errors import StorageDenied, StorageError, StorageUnavailable
from tests.harness.in_memory.memory_storage import MemoryStorage

URL = parse_destination("s3://backups/prod/")
KIT = replace(URL, endpoint_url="https://kit.test")
WITH_KEY = replace(KIT, access_key_id="node", secret_access_key=Secret("node"))
NO_OPTIONS = BucketOptions()
SHELL = AwsDefaults("https://shell.test")

# A store either lists one object of this name, or raises this error.
SNAPSHOT = "heroctl-shop-20261216T030000Z-g2-r4711-c3f9a1b2c4d5-8e7f6a5b.tar.gz"
NO_SNAPSHOT = "notes.txt"
DENIED = StorageDenied("access denied")
DOWN = StorageUnavailable("no response")
Response = str | StorageError


@dataclass
class World:
    """The stores, the shell's AWS settings (None if invalid), and an operator at a terminal."""

    respond: Callable[[Storage], Response] = lambda _: SNAPSHOT
    shell: AwsDefaults | None = field(default_factory=AwsDefaults)
    tried: list[Storage] = field(default_factory=list)

    def open_storage(self, route: Storage, _retry_policy: object) -> MemoryStorage:
        self.tried.append(route)
        storage = MemoryStorage()
        response = self.respond(route)
        if isinstance(response, StorageError):
            storage.failures["list"] = response
        else:
            storage.put_bytes(response, b"")
        return storage


@pytest.fixture(autouse=True)
def world(monkeypatch: pytest.MonkeyPatch) -> Iterator[World]:
    world = World()
    for name in list(os.environ):
        if name.startswith("AWS_") and name != "AWS_EC2_METADATA_DISABLED":
            monkeypatch.delenv(name)
    monkeypatch.setattr(buckets, "open_storage", world.open_storage)
    monkeypatch.setattr(s3_session, "find_aws_defaults", lambda: world.shell)
    monkeypatch.setattr("sys.stdin.isatty", lambda: True)
    monkeypatch.setattr(click, "prompt", lambda *_, **__: "typed")
    with click.Context(click.Command("list")):
        yield world


@pytest.mark.parametrize(
    ("named", "options", "response", "key_id"),
    [
        pytest.param(KIT, NO_OPTIONS, DENIED, "typed", id="denied"),
        pytest.param(KIT, NO_OPTIONS, SNAPSHOT, None, id="readable"),
        pytest.param(KIT, NO_OPTIONS, DOWN, None, id="unreachable"),
        pytest.param(KIT, BucketOptions(uses_role=True), DENIED, None, id="role"),
        pytest.param(WITH_KEY, NO_OPTIONS, DENIED, "node", id="given key"),
        pytest.param(parse_destination("/mnt/backups"), NO_OPTIONS, DENIED, None, id="directory"),
    ],
)
def test_operator_is_asked_for_a_key_only_if_none_was_chosen_and_one_is_needed(
    world: World, named: Storage, options: BucketOptions, response: Response, key_id: str | None
) -> None:
    world.shell = AwsDefaults(region="eu")
    world.respond = lambda _: response
    assert buckets.find_bucket(named, options, []).access_key_id == key_id


def test_unused_endpoint_is_reported_once_before_a_key_is_asked_for(world: World, capsys) -> None:
    world.shell = SHELL
    world.respond = lambda route: SNAPSHOT if route.access_key_id else DENIED
    assert buckets.find_bucket(URL, NO_OPTIONS, [[KIT]]).access_key_id == "typed"
    before, _, after = capsys.readouterr().err.partition(DENIED.message)
    assert before.count(SHELL.endpoint_url) == 1
    assert after and SHELL.endpoint_url not in after


def test_shells_key_is_used_if_that_of_the_node_cannot_read(world: World) -> None:
    world.respond = lambda route: DENIED if route.access_key_id else SNAPSHOT
    assert buckets.find_bucket(URL, NO_OPTIONS, [[WITH_KEY]]) == KIT


def test_unreachable_store_is_not_tried_with_another_key(world: World) -> None:
    world.respond = lambda _: DOWN
    assert buckets.find_bucket(URL, NO_OPTIONS, [[WITH_KEY]]) == WITH_KEY
    assert world.tried == [WITH_KEY]


def test_route_that_reaches_an_emptied_bucket_is_preferred(world: World) -> None:
    """The bucket may still have former versions."""
    world.respond = lambda route: DENIED if route.access_key_id else NO_SNAPSHOT
    assert buckets.find_bucket(URL, NO_OPTIONS, [[WITH_KEY]]) == KIT


@pytest.mark.parametrize(
    ("response", "expected"), [(SNAPSHOT, URL), (NO_SNAPSHOT, KIT)], ids=["snapshot", "none"]
)
def test_shells_store_replaces_an_unreachable_one_only_if_it_has_snapshots(
    world: World, response: Response, expected: Storage
) -> None:
    world.shell = SHELL
    world.respond = lambda route: DOWN if route == KIT else response
    assert buckets.find_bucket(URL, NO_OPTIONS, [[KIT]], may_change_endpoint=True) == expected


@pytest.mark.parametrize(
    ("named", "response", "is_hidden"),
    [
        pytest.param(WITH_KEY, DOWN, True, id="profile is in the way"),
        pytest.param(WITH_KEY, SNAPSHOT, False, id="profile works"),
        pytest.param(KIT, DOWN, False, id="profile has the key"),
        pytest.param(replace(WITH_KEY, endpoint_url=None), DOWN, False, id="profile has the store"),
    ],
)
def test_profile_is_hidden_only_if_it_fails_and_is_not_needed(
    world: World, named: Storage, response: Response, is_hidden: bool
) -> None:
    os.environ["AWS_PROFILE"] = "shop"
    world.shell = SHELL
    world.respond = lambda _: response if "AWS_PROFILE" in os.environ else SNAPSHOT
    assert buckets.find_bucket(named, NO_OPTIONS, []) == named
    assert ("AWS_PROFILE" not in os.environ) == is_hidden


@pytest.mark.parametrize(
    ("shell", "endpoint"), [(SHELL, None), (None, KIT.endpoint_url)], ids=["valid", "invalid"]
)
def test_shells_profile_replaces_the_unreachable_endpoint_of_a_node(
    world: World,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    shell: AwsDefaults | None,
    endpoint: str | None,
) -> None:
    monkeypatch.setattr(buckets, "load_aws_defaults", lambda _: AwsDefaults(KIT.endpoint_url))
    world.shell = shell
    world.respond = lambda route: DOWN if route.endpoint_url else SNAPSHOT
    assert buckets.find_node_bucket(URL, tmp_path).endpoint_url == endpoint


def test_bucket_of_a_node_that_recorded_no_settings_is_unchanged(tmp_path: Path) -> None:
    assert buckets.find_node_bucket(URL, tmp_path) == URL


@pytest.mark.parametrize(("region", "expected"), [("guessed", "us-east-1"), ("own", "own")])
def test_only_a_guessed_region_is_replaced(world: World, region: str, expected: str) -> None:
    node = AwsDefaults(region="guessed", is_region_guessed=True)
    world.respond = lambda route: SNAPSHOT if route.region == "us-east-1" else DENIED
    assert buckets.replace_rejected_region(replace(KIT, region=region), node).region == expected


@pytest.mark.parametrize(
    ("shell", "expected"),
    [
        pytest.param(SHELL, [SHELL.endpoint_url], id="other store"),
        pytest.param(AwsDefaults(KIT.endpoint_url), [], id="same store"),
        pytest.param(AwsDefaults(), [], id="no store"),
        pytest.param(None, [], id="invalid profile"),
    ],
)
def test_recovery_also_reads_only_another_store_that_the_shell_names(
    world: World, shell: AwsDefaults | None, expected: list[str]
) -> None:
    world.shell = shell
    assert [each.endpoint_url for each in buckets.list_overridden_buckets(URL, KIT)] == expected
