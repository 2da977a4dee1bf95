"""Ingress routes, which map a host and path to a port of a job."""

from __future__ import annotations

from ...base.quoting import as_text
from ...state.commands import Command, DeleteIngress, PutIngress
from ...values.rows import IngressRoute, Written
from ..access_control.authorization import OPERATOR, Actor, check_permission
from ..values import check_new_name, check_unambiguous, validate_expected_revision
from ..writes import document_write
from .base import Resource


class Ingress(Resource[IngressRoute], kind="ingress"):
    """Ingress routes: put, get, list and delete them. Thread-safe."""

    _deletion = DeleteIngress
    _value = IngressRoute

    @staticmethod
    def put_command(
        name: str,
        *,
        host: str,
        job: str,
        port: int,
        path: str = "/",
        tls: bool = True,
        expect: int | None = None,
    ) -> Command:
        """Build the command that writes an ingress route, for `submit` or `transaction`.

        Args:
            name: The name of the route.
            host: The host name that the route matches.
            job: The job that receives the traffic. It must exist.
            port: The port of that job.
            path: The URL path that the route matches.
            tls: Whether the route uses TLS.
            expect: The revision that the row must have, 0 if it must not exist, or None for any.

        Returns:
            The command. Nothing is written until it is submitted.

        Raises:
            Invalid: An argument is not valid.
        """
        check_new_name("ingress", name)
        validate_expected_revision(expect)
        check_unambiguous(f"ingress {name}: host", host)
        check_unambiguous(f"ingress {name}: path", path)
        spec = {"host": host, "job": job, "path": path, "port": port, "tls": tls}
        return PutIngress(name, spec, expect)

    @document_write
    def put(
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
        actor: Actor = OPERATOR,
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
            actor: The caller whose permissions are checked.

        Returns:
            The revision of the write.
        """
        check_permission(actor, "write", "ingress", as_text(name))
        command = self.put_command(
            name, host=host, job=job, port=port, path=path, tls=tls, expect=expect
        )
        return self._write(command, actor, request_id)
