"""Tests for the endpoints of S3 providers."""

from __future__ import annotations

import pytest

from heroctl_core.config.s3_providers import resolve_endpoint


@pytest.mark.parametrize(
    ("provider", "region", "found"),
    [
        ("b2", "eu-central-003", "https://s3.eu-central-003.backblazeb2.com"),
        ("wasabi", "eu-central-1", "https://s3.eu-central-1.wasabisys.com"),
        ("aws", "us-east-2", None),  # boto3 chooses the endpoint.
        (None, None, None),
    ],
)
def test_region_determines_the_endpoint_unless_configured(
    provider: str | None, region: str | None, found: str | None
) -> None:
    assert resolve_endpoint(provider, None, region) == found
    own = "https://s3.example.org"
    assert resolve_endpoint(provider, own, region) == own
