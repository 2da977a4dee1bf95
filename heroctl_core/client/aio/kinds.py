"""Jobs, secrets, settings, ingress routes and nodes, each with what only that kind has."""

from __future__ import annotations

import base64
from collections.abc import Mapping
from typing import Any

from ...base.quoting import as_text
from ...catalogue.values import check_name, invalid, labels_of, text_map
from ...values.rows import IngressRoute, Job, Node, Secret, Setting, Written
from ..documents import Part, plain
from ..wire import path_of
from .resources import Resource, Versioned


class Jobs(Versioned[Job]):
    """Puts, gets, lists and deletes jobs; one that an ingress points at stays."""

    noun, place, value = "job", "jobs", Job

    async def put(
        self,
        name: str,
        spec: Mapping[str, Any],
        *,
        labels: Mapping[str, str] | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Writes a job: its whole spec and labels, in place of what was there."""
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
        """The same as a part of a transaction."""
        document = {
            "spec": plain(f"spec of job {as_text(name)}", spec),
            "labels": labels_of(f"job {as_text(name)}", labels),
        }
        return self._put(name, document, expect)

    async def put_status(
        self, name: str, status: Mapping[str, Any], *, request_id: bytes | str | None = None
    ) -> Written:
        """Writes what was observed of a job, in place of what was there. The job's own revision
        stays: who changes the spec meets no conflict because of it."""
        path = path_of("job-status", check_name("job", name))
        body = {"status": plain(f"status of job {as_text(name)}", status)}
        told = await self._request("PUT", path, body=body, request_id=request_id)
        return Written(told.body["revision"])


class Secrets(Versioned[Secret]):
    """Puts, gets, lists and deletes secrets; a list has no values."""

    noun, place, value = "secret", "secrets", Secret

    async def put(
        self,
        name: str,
        value: bytes | str,
        *,
        metadata: Mapping[str, str] | None = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Writes a secret: its value and metadata, in place of what was there."""
        return await self._write(
            self.put_command(name, value, metadata=metadata, expect=expect), request_id
        )

    def put_command(
        self,
        name: str,
        value: bytes | str,
        *,
        metadata: Mapping[str, str] | None = None,
        expect: int | None = None,
    ) -> Part:
        """The same as a part of a transaction."""
        try:
            data = value.encode() if isinstance(value, str) else bytes(memoryview(value))
        except UnicodeEncodeError:
            raise invalid(f"value of secret {as_text(name)} is not UTF-8: give its bytes") from None
        except TypeError:
            raise invalid(f"value of secret {as_text(name)} is not text or bytes") from None
        encoded = base64.b64encode(data).decode()
        metadata = text_map(f"metadata of secret {as_text(name)}", metadata)
        return self._put(name, {"value_base64": encoded, "metadata": metadata}, expect)


class Settings(Versioned[Setting]):
    """Puts, gets, lists and deletes settings."""

    noun, place, value = "setting", "settings", Setting

    async def put(
        self,
        name: str,
        value: Any,
        *,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Writes a setting: a map, a list, a text, a number, true, false or None."""
        return await self._write(self.put_command(name, value, expect=expect), request_id)

    def put_command(self, name: str, value: Any, *, expect: int | None = None) -> Part:
        """The same as a part of a transaction."""
        return self._put(name, {"value": plain(f"value of setting {as_text(name)}", value)}, expect)


class Ingress(Resource[IngressRoute]):
    """Puts, gets, lists and deletes ingress routes."""

    noun, place, value = "ingress", "ingress", IngressRoute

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
        """Writes a route to a job that exists."""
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
        """The same as a part of a transaction."""
        spec = {"host": host, "job": job, "port": port, "path": path, "tls": tls}
        return self._put(name, plain(f"ingress {as_text(name)}", spec), expect)


class Nodes(Resource[Node]):
    """Puts, gets, lists and deletes catalogued nodes, and tells that they live."""

    noun, place, value = "node", "nodes", Node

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
        """Writes a node: its address, labels and resources, in place of what was there."""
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
        """The same as a part of a transaction."""
        document = {
            "address": address,
            "labels": labels_of(f"node {as_text(name)}", labels),
            "resources": resources or {},
        }
        return self._put(name, plain(f"node {as_text(name)}", document), expect)

    async def heartbeat(self, name: str, *, ttl_s: int | None = None) -> None:
        """Tells the cluster that a machine lives; its agent calls this every ten seconds or so.
        With `ttl_s` the machine is dropped from the catalogue when it was lost for so long."""
        path = path_of("node-heartbeat", check_name("node", name))
        await self._request("PUT", path, body={} if ttl_s is None else {"ttl_s": ttl_s})
