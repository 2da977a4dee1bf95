"""What differs between the stores that speak S3. Pure.

What one of them needs and the others bear is done for all (backup/storage/s3_client.py,
backup/storage/s3_upload.py): signed payloads and Content-MD5 in the place of the newer checksums,
path style, parts of equal size, single deletes. So this table is short.
"""

from __future__ import annotations

import json
import re
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Provider:
    """`endpoint_url` is made of the region; without one the configuration must give it, except for
    AWS. `connections`: how many requests one upload may have under way."""

    endpoint_url: str | None = None
    region: str | None = None  # the default
    connections: int = 4


PROVIDERS: Final = {
    "aws": Provider(),
    "r2": Provider(region="auto", connections=2),  # more are refused at times
    "b2": Provider("https://s3.{region}.backblazeb2.com"),
    "wasabi": Provider("https://s3.{region}.wasabisys.com"),
    "minio": Provider(region="us-east-1"),
}

_BUCKET: Final = re.compile(r"[A-Za-z0-9._-]{1,255}|arn:[A-Za-z0-9:/._-]+")


def check_bucket(name: str) -> str:
    """`name`, when a bucket may be called so, or is the ARN of an access point; ValueError
    otherwise."""
    if not _BUCKET.fullmatch(name):
        rule = "its name alone, as in heroctl-backups; what is below it belongs into prefix"
        shown = "a name with credentials" if "@" in name else repr(name)
        raise ValueError(f"{shown} is no bucket; allowed: {rule}")
    return name


def lifecycle_rule(prefix: str, days: int) -> str:
    """The rule, as buckets take it, that ends what was deleted or replaced below a prefix so many
    days ago."""
    rule = {
        "ID": "heroctl-former-versions",
        "Status": "Enabled",
        "Filter": {"Prefix": prefix},
        "NoncurrentVersionExpiration": {"NoncurrentDays": days},
        "Expiration": {"ExpiredObjectDeleteMarker": True},
    }
    return json.dumps({"Rules": [rule]})


def provider_of(name: str | None, endpoint_url: str | None) -> Provider:
    """The row of a provider; without a name that of AWS, or of any other at `endpoint_url`."""
    return PROVIDERS[name or ("minio" if endpoint_url else "aws")]


def endpoint_of(name: str | None, endpoint_url: str | None, region: str | None) -> str | None:
    """Where to send requests; None: AWS finds it by the region. ValueError says what is missing."""
    provider = provider_of(name, endpoint_url)
    if endpoint_url or name in (None, "aws"):
        return endpoint_url
    if provider.endpoint_url is None:
        raise ValueError(f"a storage of the provider {name} needs the key endpoint_url")
    if region is None:
        raise ValueError(f"a storage of the provider {name} needs the key region or endpoint_url")
    return provider.endpoint_url.format(region=region)
