"""A bucket in MinIO, and what its owner or provider can do to it."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from dataclasses import replace
from typing import Final

from botocore.credentials import Credentials

from tests.harness.servers.minio_server import Minio

from .gateway import ClockGateway

PREFIX: Final = "prod/"


class OffsiteBucket:
    """The first bucket of a MinIO server. Nodes reach it through `gateway`."""

    def __init__(self, minio: Minio, now_s: Callable[[], float]) -> None:
        self.minio = minio
        self.name = minio.server.bucket
        self.gateway = ClockGateway(minio.server, now_s)
        self._original = minio.server
        self._full_access = self.gateway.credentials
        self._client = minio.client()

    def list_keys(self, part: str = "") -> list[str]:
        """Return the keys that contain `part`, in order."""
        objects = self._client.list_objects_v2(Bucket=self.name).get("Contents", ())
        return [each["Key"] for each in objects if part in each["Key"]]

    def delete_objects(self, keys: Iterable[str]) -> None:
        """Delete objects."""
        for key in keys:
            self._client.delete_object(Bucket=self.name, Key=key)

    def edit_objects(self, keys: Iterable[str], change: Callable[[bytes], bytes]) -> None:
        """Change the content of objects, but not their metadata."""
        for key in keys:
            stored = self._client.get_object(Bucket=self.name, Key=key)
            body = change(stored["Body"].read())
            metadata = stored["Metadata"]
            self._client.put_object(Bucket=self.name, Key=key, Body=body, Metadata=metadata)

    def empty(self) -> None:
        """Delete every object."""
        self.delete_objects(self.list_keys())

    def delete(self) -> None:
        """Delete the bucket itself."""
        self.empty()
        self._client.delete_bucket(Bucket=self.name)

    def create(self) -> None:
        """Create the bucket again, empty."""
        self._client.create_bucket(Bucket=self.name)

    def revoke_key(self) -> None:
        """Replace the server's access key, so that it no longer knows that of the nodes."""
        self._restart_with_key("AKIAANOTHER")

    def reinstate_key(self) -> None:
        """Make the nodes' access key valid again."""
        self._restart_with_key(self._original.access_key_id)

    def allow_only(self, *permissions: str) -> None:
        """Restrict the nodes' requests with a policy."""
        role = self.minio.create_role(self.name, PREFIX, permissions)
        self.gateway.credentials = Credentials(*role.environment.values())

    def allow_all(self) -> None:
        """Remove the policy."""
        self.gateway.credentials = self._full_access

    def _restart_with_key(self, access_key_id: str) -> None:
        self.minio.kill()
        self.minio.server = replace(self._original, access_key_id=access_key_id)
        self.minio.start()
