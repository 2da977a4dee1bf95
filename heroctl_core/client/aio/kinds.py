"""The client's services for jobs, secrets, settings, ingress routes and nodes."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from ...base.hidden_values import HiddenBytes, HiddenDict, hide
from ...base.quoting import as_text
from ...services.values import (
    check_deletion_prefix,
    check_name,
    invalid_input,
    validate_labels,
    validate_text_map,
)
from ...values.rows import (
    Deleted,
    IngressRoute,
    Job,
    Node,
    Secret,
    Setting,
    Written,
    unwrap_setting,
)
from ...values.value import D, V
from ..documents import Part, to_plain_json
from ..wire import build_path
from .resources import Consistency, RemoteResource, RemoteVersionedResource

if TYPE_CHECKING:
    from ...responses.common import DeletionPreviewJson


class Jobs(RemoteVersionedResource[Job]):
    """Job definitions. A job that an ingress route uses cannot be deleted."""

    _noun = "job"
    _place = "jobs"
    _value = Job

    async def put(
        self,
        name: str,
        spec: Mapping[str, Any],
        *,
        labels: Mapping[str, str] | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Create a job, or replace its whole spec and its labels.

        Args:
            name: The name of the job.
            spec: Any mapping that JSON can represent.
            labels: Labels for selecting the job in lists.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        return await self._write(
            self.put_command(name, spec, labels=labels, expect=expect), request_id
        )

    def put_command(
        self,
        name: str,
        spec: Mapping[str, Any],
        *,
        labels: Mapping[str, str] | None = None,
        expect: int | None = None,
    ) -> Part:
        """Build the transaction part that writes a job.

        Args:
            name: The name of the job.
            spec: Any mapping that JSON can represent.
            labels: Labels for selecting the job in lists.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            A part for `transaction`. Nothing is sent yet.

        Raises:
            Invalid: An argument is not valid.
        """
        document = {
            "spec": to_plain_json(f"spec of job {as_text(name)}", spec),
            "labels": validate_labels(f"job {as_text(name)}", labels),
        }
        return self._build_put(name, document, expect)

    async def put_status(
        self, name: str, status: Mapping[str, Any], *, request_id: bytes | str | None = None
    ) -> Written:
        """Replace the observed status of a job.

        The job's own revision does not change, so this never conflicts with an update of the spec.

        Args:
            name: The name of the job.
            status: Any mapping that JSON can represent.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        path = build_path("job-status", check_name("job", name))
        body = {"status": to_plain_json(f"status of job {as_text(name)}", status)}
        return await self._send_write("PUT", path, body=body, request_id=request_id)


class RemotePrefixDeletable(RemoteVersionedResource[V]):
    """A resource type whose rows can be deleted by prefix."""

    async def delete_prefix(self, prefix: str, *, request_id: bytes | str | None = None) -> Deleted:
        """Delete every resource whose name starts with `prefix`, at one revision, or none.

        The prefix is plain text, so `app` also matches `apple`. One that matches nothing is not an
        error, unless it has a `*`. The caller must be allowed to delete each of the rows.

        Args:
            prefix: The start of the names. It must not be empty.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write, and the number of deleted rows.

        Raises:
            TooLarge: More than 10,000 rows or 24 MiB match.
            Conflict: The caller may delete only some names under the prefix, and rows were added or
                removed there while its permissions were checked. Call it again with a new id.
            CommandRejected: The write was refused, as Denied or Invalid.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        check_deletion_prefix(prefix)
        return await self._delete_prefix({"prefix": prefix}, request_id)

    async def _preview_deletion(self, prefix: str) -> DeletionPreviewJson:
        """Return the number of rows under a prefix, and the digest of their names."""
        preview: DeletionPreviewJson = await self._fetch_body(
            f"/v1/{self._noun}-prefix", prefix=prefix
        )
        return preview

    async def _delete_prefix(
        self, query: Mapping[str, str], request_id: bytes | str | None = None
    ) -> Deleted:
        path = f"/v1/{self._noun}-prefix"
        body = await self._send_request("DELETE", path, query=query, request_id=request_id)
        return Deleted(body["revision"], body["count"])


class Secrets(RemotePrefixDeletable[Secret]):
    """Encrypted secrets: put, get, list and delete them. Lists omit the values."""

    _noun = "secret"
    _place = "secrets"
    _value = Secret

    async def put(
        self,
        name: str,
        value: bytes | str,
        *,
        metadata: Mapping[str, str] | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Store a secret, replacing its value and its metadata.

        Args:
            name: The name of the secret.
            value: The secret value. Text is encoded as UTF-8.
            metadata: Text fields that are stored with the secret and shown in lists. They replace
                the present ones, so they are required if there are any.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        value = hide(value)
        part = self.put_command(name, value, metadata=metadata, expect=expect)
        return await self._write(part, request_id)

    def put_command(
        self,
        name: str,
        value: bytes | str,
        *,
        metadata: Mapping[str, str] | None = None,
        expect: int | None = None,
    ) -> Part:
        """Build the transaction part that writes a secret.

        Args:
            name: The name of the secret.
            value: The secret value. Text is encoded as UTF-8.
            metadata: Text fields that are stored with the secret and shown in lists. They replace
                the present ones, so they are required if there are any.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            A part for `transaction`. Nothing is sent yet.

        Raises:
            Invalid: An argument is not valid.
        """
        value = hide(value)
        try:
            data = HiddenBytes(value.encode() if isinstance(value, str) else memoryview(value))
        except UnicodeEncodeError:
            message = f"value of secret {as_text(name)} is not UTF-8: pass it as bytes"
            raise invalid_input(message) from None
        except TypeError:
            raise invalid_input(f"value of secret {as_text(name)} is not text or bytes") from None
        document = HiddenDict(value_base64=base64.b64encode(data).decode())
        if metadata is not None:  # Otherwise the node refuses to remove any.
            document["metadata"] = validate_text_map(
                f"metadata of secret {as_text(name)}", metadata
            )
        return self._build_put(name, document, expect)


class Settings(RemotePrefixDeletable[Setting]):
    """Configuration values: put, get, list and delete them."""

    _noun = "setting"
    _place = "settings"
    _value = Setting

    async def get_value(
        self, name: str, default: D, *, consistency: Consistency = "linearizable"
    ) -> Any | D:
        """Return the plain value of a setting, or `default` if the setting does not exist.

        Args:
            name: The name of the setting.
            default: The result if it does not exist. A stored null is returned as None.
            consistency: "linearizable", or "stale" to read the node's local state.

        Raises:
            Denied: The caller does not have permission.
            NotApplied: The cluster has no leader or no quorum.
            Unreachable: No node responded.
            HeroctlError: The stored value cannot be decoded.
        """
        setting = await self.get(name, default=None, consistency=consistency)
        return unwrap_setting(setting, default)

    async def put(
        self,
        name: str,
        value: Any,
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Create or replace a setting.

        Args:
            name: The name of the setting.
            value: Any value that JSON can represent, including None.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        return await self._write(self.put_command(name, value, expect=expect), request_id)

    def put_command(self, name: str, value: Any, *, expect: int | None = None) -> Part:
        """Build the transaction part that writes a setting.

        Args:
            name: The name of the setting.
            value: Any value that JSON can represent, including None.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            A part for `transaction`. Nothing is sent yet.

        Raises:
            Invalid: An argument is not valid.
        """
        return self._build_put(
            name, {"value": to_plain_json(f"value of setting {as_text(name)}", value)}, expect
        )


class Ingress(RemoteResource[IngressRoute]):
    """Ingress routes: put, get, list and delete them."""

    _noun = "ingress"
    _place = "ingress"
    _value = IngressRoute

    async def put(
        self,
        name: str,
        *,
        host: str,
        job: str,
        port: int,
        path: str = "/",
        tls: bool = True,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Create or replace an ingress route.

        Args:
            name: The name of the route.
            host: The host name that the route matches.
            job: The job that receives the traffic. It must exist.
            port: The port of that job.
            path: The URL path that the route matches.
            tls: Whether the route uses TLS.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        part = self.put_command(
            name, host=host, job=job, port=port, path=path, tls=tls, expect=expect
        )
        return await self._write(part, request_id)

    def put_command(
        self,
        name: str,
        *,
        host: str,
        job: str,
        port: int,
        path: str = "/",
        tls: bool = True,
        expect: int | None = None,
    ) -> Part:
        """Build the transaction part that writes an ingress route.

        Args:
            name: The name of the route.
            host: The host name that the route matches.
            job: The job that receives the traffic. It must exist.
            port: The port of that job.
            path: The URL path that the route matches.
            tls: Whether the route uses TLS.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            A part for `transaction`. Nothing is sent yet.

        Raises:
            Invalid: An argument is not valid.
        """
        spec = {"host": host, "job": job, "port": port, "path": path, "tls": tls}
        return self._build_put(name, to_plain_json(f"ingress {as_text(name)}", spec), expect)


class Nodes(RemoteResource[Node]):
    """The machines in the catalog, and their heartbeats."""

    _noun = "node"
    _place = "nodes"
    _value = Node

    async def put(
        self,
        name: str,
        *,
        address: str,
        labels: Mapping[str, str] | None = None,
        resources: Mapping[str, int | float] | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Register a machine, or replace its address, labels and resources.

        Args:
            name: The name of the machine.
            address: The network address of the machine.
            labels: Labels for selecting the machine in lists.
            resources: The amount of each resource that the machine offers, by name.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Conflict, Denied, Invalid, NotFound or
                TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        part = self.put_command(
            name, address=address, labels=labels, resources=resources, expect=expect
        )
        return await self._write(part, request_id)

    def put_command(
        self,
        name: str,
        *,
        address: str,
        labels: Mapping[str, str] | None = None,
        resources: Mapping[str, int | float] | None = None,
        expect: int | None = None,
    ) -> Part:
        """Build the transaction part that writes a machine.

        Args:
            name: The name of the machine.
            address: The network address of the machine.
            labels: Labels for selecting the machine in lists.
            resources: The amount of each resource that the machine offers, by name.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            A part for `transaction`. Nothing is sent yet.

        Raises:
            Invalid: An argument is not valid.
        """
        document = {
            "address": address,
            "labels": validate_labels(f"node {as_text(name)}", labels),
            "resources": resources or {},
        }
        return self._build_put(name, to_plain_json(f"node {as_text(name)}", document), expect)

    async def put_status(
        self, name: str, status: Mapping[str, Any], *, request_id: bytes | str | None = None
    ) -> Written:
        """Replace the observed status of a machine. This needs the permission `run` on it.

        The machine's own revision does not change, and the write is not audited.

        Args:
            name: The name of the machine.
            status: Any mapping that JSON can represent.
            request_id: An idempotency key. Reuse it when you retry the write.

        Returns:
            The revision of the write.

        Raises:
            CommandRejected: The write was refused, as Denied, Invalid, NotFound or TooLarge.
            NotApplied: The write had no effect. It is safe to retry.
            OutcomeUnknown: The write may have been applied. Retry with the same `request_id`.
            Unreachable: No node responded.
        """
        path = build_path("node-status", check_name("node", name))
        body = {"status": to_plain_json(f"status of node {as_text(name)}", status)}
        return await self._send_write("PUT", path, body=body, request_id=request_id)

    async def heartbeat(self, name: str, *, ttl_s: int | None = None) -> None:
        """Report that a machine is alive. Its agent calls this about every ten seconds.

        Args:
            name: The name of the machine.
            ttl_s: Delete the machine from the catalog once it has been lost for this many
                seconds.

        Raises:
            CommandRejected: The request was refused, as Denied, Invalid or NotFound.
            NotApplied: The request had no effect. It is safe to retry.
            OutcomeUnknown: The request may have been applied.
            Unreachable: No node responded.
        """
        path = build_path("node-heartbeat", check_name("node", name))
        await self._request("PUT", path, body={} if ttl_s is None else {"ttl_s": ttl_s})
