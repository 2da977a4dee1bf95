"""The settings that a bucket takes from the AWS variables and profile of a process."""

from __future__ import annotations

from dataclasses import dataclass, replace
from pathlib import Path

from .model import Storage
from .s3_providers import get_provider


@dataclass(frozen=True, slots=True)
class AwsDefaults:
    """What boto3 finds for a destination that does not name these settings."""

    endpoint_url: str | None = None
    region: str | None = None
    ca_file: str | None = None
    addressing_style: str | None = None  # The S3 client always overrides the profile's style.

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
