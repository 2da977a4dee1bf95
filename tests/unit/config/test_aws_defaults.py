"""The AWS variables fill in only the settings that a bucket does not have."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

import pytest

from heroctl_core.config.aws_defaults import AwsDefaults, build_aws_defaults
from heroctl_core.config.destinations import parse_destination
from heroctl_core.config.model import Storage

BUCKET = parse_destination("s3://backups/prod/")
WITH_CA = replace(BUCKET, ca_file=Path("/own.pem"))
DEFAULTS = AwsDefaults("https://shell.test", "shell-region", "/shell.pem")


def test_bucket_without_settings_takes_the_defaults() -> None:
    storage = DEFAULTS.apply(BUCKET)
    assert storage.endpoint_url == "https://shell.test"
    assert storage.region == "shell-region"
    assert storage.ca_file == Path("/shell.pem")


def test_empty_defaults_change_nothing() -> None:
    assert AwsDefaults().apply(BUCKET) == BUCKET


@pytest.mark.parametrize(
    "storage",
    [
        pytest.param(parse_destination("/mnt/backups"), id="directory"),
        pytest.param(replace(WITH_CA, endpoint_url="https://own.test"), id="endpoint"),
        pytest.param(replace(WITH_CA, provider="wasabi", region="eu-central-1"), id="provider"),
    ],
)
def test_own_settings_are_kept(storage: Storage) -> None:
    assert DEFAULTS.apply(storage) == storage


@pytest.mark.parametrize(
    ("configured", "variable", "expected"),
    [
        ("us", "eu", AwsDefaults(region="us")),
        (None, "eu", AwsDefaults(region="eu", is_region_guessed=True)),
        (None, "", AwsDefaults()),
    ],
)
def test_aws_region_is_the_last_resort(
    monkeypatch: pytest.MonkeyPatch, configured: str | None, variable: str, expected: AwsDefaults
) -> None:
    monkeypatch.setenv("AWS_REGION", variable)
    assert build_aws_defaults(None, configured, None) == expected
