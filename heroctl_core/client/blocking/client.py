# Made by scripts/make_blocking.py of aio/client.py
"""The calls of a control plane for programs that are no node of it."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from copy import copy
from pathlib import Path
from typing import Any, Final, Self

from ...catalogue.values import check_type
from ...errors import UsageError
from ...locks.lock import Fenced
from ...values.rows import NodeStatus, Written
from ..cache_source import Copying
from ..credentials import Credentials
from ..dialing import Target
from ..discovery import named
from ..documents import operation
from ..retry import CALL_S
from ..wire import Answer, call_of
from .acl import Acl
from .activity import Locks, Metrics, Tasks
from .calls import Calls
from .coordination import ClientCoordination
from .extensions import Extensions
from .kinds import Ingress, Jobs, Nodes, Secrets, Settings
from .watching import Watch

_WITHIN_S: Final = 86_400


class Client(ClientCoordination):
    """A cluster, through whichever of its nodes answers. Use it as a context manager.

    `addresses` are those of some nodes, with commas or as a list: `https://HOST:PORT`, `unix:PATH`,
    or `HOST:PORT` on this machine; behind a reverse proxy also `https://HOST` and
    `https://HOST/PATH`. Without any it finds the cluster as the command line does: by
    HEROCTL_ADDR, HEROCTL_CONTEXT, or the node on this machine. With addresses here nothing is taken
    from the environment: `token` or `token_file` say who calls, `ca_file` who may have signed the
    certificates of the nodes.

    A call takes at most 15 seconds. In that time it goes to the next node when one does not answer
    or has no quorum; what may not be done twice is sent once. Then it raises what an embedded
    control plane would, or Unreachable. Made before a fork, it works in the children, too.
    """

    def __init__(
        self,
        addresses: str | Iterable[str] | None = None,
        *,
        token: str | None = None,
        token_file: str | Path | None = None,
        ca_file: str | Path | None = None,
        cert_file: str | Path | None = None,
        key_file: str | Path | None = None,
    ) -> None:
        """`cert_file` and `key_file` are for a proxy that asks who comes."""
        given = named(addresses, token, token_file, (ca_file, cert_file, key_file))
        if not given.addresses:
            raise UsageError("no address of a node is given", hint="as in https://HOST:7100")
        targets, credentials = list(map(Target, given.addresses)), Credentials(given)
        self._calls = Calls(targets, credentials)
        self._copying = Copying(targets, credentials)
        self._begin(CALL_S)

    def _begin(self, within_s: float) -> None:
        self._within_s = within_s
        self.jobs = Jobs(self.request, self._copying)
        self.secrets = Secrets(self.request, self._copying)
        self.settings = Settings(self.request, self._copying)
        self.ingress = Ingress(self.request, self._copying)
        self.nodes = Nodes(self.request, self._copying)
        self.metrics = Metrics(self.request)
        self.acl = Acl(self.request, self._copying)
        self.locks = Locks(self.request, self._copying)
        self.tasks = Tasks(self.request, self._copying)
        self.extensions = Extensions(self.request, self._copying)

    def within(self, seconds: float) -> Self:
        """The same client, whose calls take at most so long. It shares the connections."""
        if type(seconds) not in (int, float) or not 0 < seconds <= _WITHIN_S:
            raise UsageError(f"seconds is {seconds!r}, not a number above 0 up to {_WITHIN_S}")
        client = copy(self)
        client._begin(seconds)
        for shared in ("lock", "elect", "task", "_end_coordination"):  # or `close` would miss some
            setattr(client, shared, getattr(self, shared))
        return client

    def request(
        self,
        method: str,
        path: str,
        *,
        query: Mapping[str, object] | None = None,
        body: object = None,
        expect: int | None = None,
        request_id: bytes | str | None = None,
    ) -> Answer:
        """The answer to any request of the API: docs/reference/api.md lists them. `body` is sent as
        JSON; a write has effect only when its row is at revision `expect`."""
        call = call_of(method, path, query=query, body=body, expect=expect, request_id=request_id)
        return self._calls.ask(call, self._within_s)

    def transaction(
        self,
        parts: Iterable[Any],
        *,
        under: Fenced | None = None,
        request_id: bytes | str | None = None,
    ) -> Written:
        """Writes all of it, with one revision, or nothing: jobs, secrets, settings, ingress routes
        and nodes, each row at most once, as `put_command`, `delete_command` and `expectation` make
        the parts. At most 500 parts, and 256 KiB together. `under` a lock of this process nothing
        is written when somebody else holds it by then: LockLost, or CommandRejected conflict."""
        check_type("parts", parts, Iterable)
        if under is not None:
            check_type("under", under, Fenced)
            under.check()
            parts = [*parts, self.locks.expectation(under.name, under.fence)]
        body = {"operations": list(map(operation, parts))}
        told = self.request("POST", "/v1/transaction", body=body, request_id=request_id)
        return Written(told.body["revision"])

    def watch(self, prefix: str = "", *, since: str | None = None) -> Watch:
        """The changes of rows under `prefix`: "" for all, "jobs/" for a kind, "jobs/web" for names
        that begin so; from the cursor `since` or from now on."""
        return Watch(self._calls, prefix, since, self._within_s).begin()

    def status(self) -> NodeStatus:
        """How the cluster is, seen from one node."""
        told: dict[str, Any] = (self.request("GET", "/v1/status")).body
        return NodeStatus(**{name: told[name] for name in NodeStatus.__slots__})

    def close(self) -> None:
        """Ends what this process does alone, and closes the connections. Idempotent."""
        self._end_coordination()
        self._calls.close()
        self._copying.calls.close()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()
