"""Where requests to each provider go."""

from __future__ import annotations

import pytest

from heroctl_core.config.s3_providers import resolve_endpoint


@pytest.mark.parametrize(
    ("provider", "region", "found"),
    [
        ("b2", "eu-central-003", "https://s3.eu-central-003.backblazeb2.com"),
        ("wasabi", "eu-central-1", "https://s3.eu-central-1.wasabisys.com"),
        ("aws", "us-east-2", None),  # boto3 knows
        (None, None, None),
    ],
)
def test_the_region_gives_the_address(
    provider: str | None, region: str | None, found: str | None
) -> None:
    """As the providers document it; an address in the configuration counts first."""
    assert resolve_endpoint(provider, None, region) == found
    own = "https://s3.example.org"
    assert resolve_endpoint(provider, own, region) == own
