"""The options come first, then the node or the kit, and then what boto3 finds."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_cli.setup.bucket_routes import list_node_routes, list_url_routes
from heroctl_cli.setup.destination import BucketOptions
from heroctl_core.backup.inventory.destination_records import compute_url_id
from heroctl_core.config.aws_defaults import AwsDefaults
from heroctl_core.config.destinations import is_among, parse_destination
from heroctl_core.config.model import Secret

URL = parse_destination("s3://backups/prod/")
KIT = replace(URL, endpoint_url="https://kit.test", addressing_style="virtual")
NODE = replace(KIT, access_key_id="node", secret_access_key=Secret("node"))
NO_OPTIONS = BucketOptions()
BARE_SHELL = AwsDefaults()
SHELL = AwsDefaults("https://shell.test")


def test_kit_comes_before_the_shell_and_never_leads_to_aws() -> None:
    assert list_url_routes(URL, NO_OPTIONS, [[KIT]], SHELL) == [KIT]
    assert list_url_routes(URL, NO_OPTIONS, [[KIT]], SHELL, may_change_endpoint=True) == [KIT, URL]
    assert list_url_routes(URL, NO_OPTIONS, [[KIT]], BARE_SHELL, may_change_endpoint=True) == [KIT]


def test_mistyped_prefix_does_not_send_the_key_to_aws() -> None:
    options = BucketOptions(credentials_file=Path("s3"))
    routes = list_url_routes(replace(URL, prefix="prdo/"), options, [[KIT]], BARE_SHELL)
    assert routes == [replace(KIT, prefix="prdo/")]


def test_other_endpoint_or_bucket_gets_nothing_from_the_node() -> None:
    for named in (replace(URL, endpoint_url="https://option.test"), replace(URL, bucket="other")):
        assert list_url_routes(named, BucketOptions(named.endpoint_url), [[NODE]], SHELL) == [named]


def test_other_prefix_uses_the_settings_of_its_bucket() -> None:
    routes = list_url_routes(replace(URL, prefix="old/"), NO_OPTIONS, [[NODE]], BARE_SHELL)
    assert routes == [replace(NODE, prefix="old/"), replace(KIT, prefix="old/")]


def test_options_replace_the_nodes_settings_and_key() -> None:
    named = replace(URL, region="eu", access_key_id="file", secret_access_key=Secret("file"))
    options = BucketOptions(region="eu", credentials_file=Path("s3"), addressing_style="auto")
    expected = replace(named, endpoint_url=KIT.endpoint_url)
    assert list_url_routes(named, options, [[NODE]], BARE_SHELL) == [expected]
    assert list_url_routes(URL, BucketOptions(uses_role=True), [[NODE]], BARE_SHELL) == [KIT]


def test_same_url_at_two_providers_means_aws_without_an_endpoint() -> None:
    assert list_url_routes(URL, NO_OPTIONS, [[KIT, URL]], BARE_SHELL) == [URL]


def test_lost_proxy_and_ca_of_the_kit_are_not_required(tmp_path: Path) -> None:
    named = replace(URL, endpoint_url=KIT.endpoint_url)
    kit = replace(named, proxy_url="http://lost.test", ca_file=tmp_path / "lost")
    routes = list_url_routes(named, BucketOptions(KIT.endpoint_url), [[kit]], BARE_SHELL)
    assert routes == [replace(kit, ca_file=None), named]


def test_nodes_default_endpoint_keeps_the_identity_of_its_destination() -> None:
    [route] = list_node_routes(URL, SHELL, BARE_SHELL)
    assert route.endpoint_url == SHELL.endpoint_url
    assert compute_url_id(route) == compute_url_id(URL)
    assert is_among(route, [URL])


@pytest.mark.parametrize(
    ("endpoint", "region", "expected"),
    [
        pytest.param("https://option.test", None, [None, "eu"], id="endpoint"),
        pytest.param("https://option.test", "us", ["us"], id="endpoint and region"),
        pytest.param(None, None, [None], id="neither"),
    ],
)
def test_shells_region_is_tried_unless_an_option_names_one(
    endpoint: str | None, region: str | None, expected: list[str | None]
) -> None:
    named = replace(URL, endpoint_url=endpoint, region=region)
    routes = list_url_routes(named, BucketOptions(endpoint, region), [], AwsDefaults(region="eu"))
    assert [route.region for route in routes] == expected


def test_region_ca_and_proxy_come_from_the_options_or_else_the_kit(tmp_path: Path) -> None:
    ca_file = tmp_path / "kit.pem"
    ca_file.touch()
    kit = replace(KIT, region="eu", ca_file=ca_file, proxy_url="http://kit-proxy.test")
    assert list_url_routes(URL, NO_OPTIONS, [[kit]], BARE_SHELL)[0] == kit
    options = BucketOptions(region="us", ca_file=tmp_path / "own.pem", proxy="http://proxy.test")
    settings = {"region": options.region, "ca_file": options.ca_file, "proxy_url": options.proxy}
    routes = list_url_routes(replace(URL, **settings), options, [[kit]], BARE_SHELL)
    assert routes == [replace(kit, **settings)]


def test_typed_key_replaces_that_of_the_node() -> None:
    named = replace(URL, access_key_id="typed", secret_access_key=Secret("typed"))
    routes = list_url_routes(named, NO_OPTIONS, [[NODE]], BARE_SHELL)
    assert [route.access_key_id for route in routes] == ["typed"]


@pytest.mark.parametrize(
    ("endpoint", "region", "is_guessed", "expected"),
    [
        pytest.param("https://node.test", None, True, ["eu", "us-east-1"], id="guessed"),
        pytest.param("https://node.test", None, False, ["eu"], id="from the profile"),
        pytest.param("https://node.test", "ap", True, ["ap"], id="configured"),
        pytest.param(None, None, True, ["eu", None], id="at AWS"),
    ],
)
def test_fallback_region_follows_only_a_guessed_one_outside_aws(
    endpoint: str | None, region: str | None, is_guessed: bool, expected: list[str | None]
) -> None:
    node = AwsDefaults(endpoint, "eu", is_region_guessed=is_guessed)
    routes = list_node_routes(replace(URL, region=region), node, BARE_SHELL)
    assert [route.region for route in routes] == expected


def test_shells_endpoint_follows_that_of_the_node() -> None:
    node = AwsDefaults("https://container.test")
    assert list_node_routes(URL, node, SHELL) == [node.apply(URL), URL]


def test_shell_with_the_nodes_settings_uses_the_configured_destination() -> None:
    assert list_node_routes(URL, SHELL, SHELL) == [URL]
