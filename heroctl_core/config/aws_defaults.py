"""The settings that a bucket takes from the AWS variables and profile of a process."""

from __future__ import annotations

import os
import re
from dataclasses import replace
from pathlib import Path

from ..base.deferred import dataclass
from .model import Storage
from .s3_providers import get_provider


@dataclass(frozen=True, slots=True)
class AwsDefaults:
    """What boto3 finds for a destination that does not name these settings."""

    endpoint_url: str | None = None
    region: str | None = None
    ca_file: str | None = None
    is_region_guessed: bool = False  # Only AWS_REGION names it, so the store may reject it.

    def apply(self, storage: Storage) -> Storage:
        """Return `storage` with the settings that the S3 client would take from these defaults."""
        if storage.type != "s3":
            return storage
        if not (storage.region or get_provider(storage.provider, storage.endpoint_url).region):
            storage = replace(storage, region=self.region)
        if self.ca_file and storage.ca_file is None:
            storage = replace(storage, ca_file=Path(self.ca_file))
        is_unset = storage.endpoint_url is None and storage.provider in (None, "aws")
        if self.endpoint_url and is_unset:
            # With only an endpoint, MinIO's default region would replace that of the environment.
            storage = replace(
                storage, endpoint_url=self.endpoint_url, provider="aws", _has_default_endpoint=True
            )
        return storage


def build_aws_defaults(
    endpoint_url: str | None, region: str | None, ca_file: str | None
) -> AwsDefaults:
    """Return boto3's settings for another process: with AWS_REGION, and without a password."""
    guessed_region = None if region else os.environ.get("AWS_REGION")
    return AwsDefaults(
        endpoint_url=re.sub("//[^/]*@", "//", endpoint_url) if endpoint_url else None,
        region=region or guessed_region or None,
        ca_file=str(Path(ca_file).absolute()) if ca_file else None,
        is_region_guessed=bool(guessed_region),
    )


def read_aws_variables() -> AwsDefaults:
    """Return what boto3 finds if no profile adds anything, without loading boto3."""
    endpoint_url = os.environ.get("AWS_ENDPOINT_URL_S3") or os.environ.get("AWS_ENDPOINT_URL")
    if os.environ.get("AWS_IGNORE_CONFIGURED_ENDPOINT_URLS", "").lower() == "true":
        endpoint_url = None
    region = os.environ.get("AWS_DEFAULT_REGION")
    return build_aws_defaults(endpoint_url, region, os.environ.get("AWS_CA_BUNDLE"))
