"""Ingress routes: a host and path that lead to a port of a job."""

from __future__ import annotations

from ...base.quoting import as_text
from ...state.commands import Command, DeleteIngress, PutIngress
from ...values.rows import IngressRoute as IngressRoute
from ...values.rows import Written
from ..access_control.authorization import OPERATOR, Actor, check_right
from ..values import check_expect, check_new_name, check_typed
from ..writes import writing
from .base import Resource


class Ingress(Resource[IngressRoute]):
    """Puts, gets, lists and deletes ingress routes. Any thread."""

    noun = right = table = collection = "ingress"
    deletion, value = DeleteIngress, IngressRoute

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
        """The validated command, for submit and transactions."""
        check_new_name("ingress", name)
        check_expect(expect)
        check_typed(f"ingress {name}: host", host)
        check_typed(f"ingress {name}: path", path)
        spec = {"host": host, "job": job, "path": path, "port": port, "tls": tls}
        return PutIngress(name, spec, expect)

    @writing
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
        """Writes a route to a job that exists."""
        check_right(actor, "write", "ingress", as_text(name))
        command = self.put_command(
            name, host=host, job=job, port=port, path=path, tls=tls, expect=expect
        )
        return self._write(command, actor, request_id)
