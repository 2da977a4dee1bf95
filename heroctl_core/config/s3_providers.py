"""Differences between S3-compatible providers.

The table is short because anything that one provider needs and the others tolerate is done for all
of them (backup/storage/s3_client.py, backup/storage/s3_upload.py): signed payloads and Content-MD5
instead of the newer checksums, path-style addressing, equal part sizes, and single-object deletes.
"""

from __future__ import annotations

import json
import re
from typing import Final, NamedTuple
from urllib.parse import urlsplit


class S3Provider(NamedTuple):
    """The defaults for one S3 provider.

    Attributes:
        endpoint_url: A URL template with `{region}`. If it is None, the configuration must set the
            endpoint, except for AWS.
        region: The default region.
        connections: The maximum number of concurrent requests for one upload.
    """

    endpoint_url: str | None = None
    region: str | None = None
    connections: int = 4


_B2_DOMAIN: Final = ".backblazeb2.com"

PROVIDERS: Final = {
    "aws": S3Provider(),
    "r2": S3Provider(region="auto", connections=2),  # R2 sometimes rejects more connections.
    "b2": S3Provider("https://s3.{region}" + _B2_DOMAIN),
    "wasabi": S3Provider("https://s3.{region}.wasabisys.com"),
    "minio": S3Provider(region="us-east-1"),
}

ADDRESSING_STYLES: Final = ("auto", "path", "virtual")

_BUCKET: Final = re.compile(r"[A-Za-z0-9._-]{1,255}|arn:[A-Za-z0-9:/._-]+")


def check_bucket(name: str) -> str:
    """Return `name` if it is a valid bucket name or access point ARN, or raise ValueError."""
    if not _BUCKET.fullmatch(name):
        rule = "only the name, as in heroctl-backups; put any path in prefix"
        label = "a name with credentials" if "@" in name else repr(name)
        raise ValueError(f"{label} is not a bucket name; allowed: {rule}")
    return name


def ends_with_bucket(endpoint_url: str | None, bucket: str | None) -> bool:
    """Return whether the last part of an endpoint's path is the name of the bucket."""
    return urlsplit(endpoint_url or "").path.rstrip("/").endswith(f"/{bucket}")


def is_backblaze(name: str | None, endpoint_url: str | None) -> bool:
    """Return whether the provider's name or the endpoint shows that a bucket is at B2."""
    host = urlsplit(endpoint_url or "").hostname or ""
    return name == "b2" or host.rstrip(".").endswith(_B2_DOMAIN)


def build_lifecycle_rule(
    prefix: str, days: int, sign_prefix: str | None = None, *, is_for_b2: bool = False
) -> str:
    """Return a JSON lifecycle rule that expires noncurrent versions after `days` days.

    Below `sign_prefix` they expire after one day, because the sign of life adds 2,880 a day.
    """
    rules = [_build_expiration("heroctl-former-versions", prefix, days)]
    if sign_prefix is not None:
        rules.append(_build_expiration("heroctl-former-signs", sign_prefix, 1))
    # B2 accepts this only beside a rule that expires current objects, which would delete backups.
    if not is_for_b2:
        for rule in rules:
            rule["Expiration"] = {"ExpiredObjectDeleteMarker": True}
    return json.dumps({"Rules": rules})


def _build_expiration(name: str, prefix: str, days: int) -> dict[str, object]:
    return {
        "ID": name,
        "Status": "Enabled",
        "Filter": {"Prefix": prefix},
        "NoncurrentVersionExpiration": {"NoncurrentDays": days},
    }


def get_provider(name: str | None, endpoint_url: str | None) -> S3Provider:
    """Return a provider's defaults; without a name, MinIO's if there is a URL, else AWS's."""
    return PROVIDERS[name or ("minio" if endpoint_url else "aws")]


def resolve_endpoint(name: str | None, endpoint_url: str | None, region: str | None) -> str | None:
    """Return the S3 endpoint URL, or None if the AWS SDK should derive it from the region.

    Raises:
        ValueError: The provider needs an endpoint or region that is not configured.
    """
    provider = get_provider(name, endpoint_url)
    if endpoint_url or name in (None, "aws"):
        return endpoint_url
    if provider.endpoint_url is None:
        raise ValueError(f"provider {name} needs the key endpoint_url")
    if region is None:
        raise ValueError(f"provider {name} needs the key region or endpoint_url")
    return provider.endpoint_url.format(region=region)
