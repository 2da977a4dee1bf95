"""The options come first, then the node or the kit, and then what boto3 finds."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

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
