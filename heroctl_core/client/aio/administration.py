"""The client's services for members, the audit log, alerts and key rotation."""

from __future__ import annotations

import base64
import builtins
from collections.abc import Collection, Mapping
from typing import Any, Final

from ...base.clock import parse_optional_time, parse_rfc3339
from ...limits import AUDIT_ROWS
from ...raft.interface import Member
from ...services.audit import DEFAULT_LIMIT, AuditRecord
from ...services.reads import check_limit, check_type
from ...services.rotation import Progress
from ...values.alerts import Acknowledgement, Alert, Severity
from ..documents import Document, parse_dataclass
from ..wire import build_path
from .resources import Consistency, RemoteService

_REVISIONS_PER_REQUEST: Final = 300  # A request line is limited to about 8 KB.


class Members(RemoteService):
    """The Raft members of the cluster. The methods are those of `ControlPlane.members`."""

    async def list(self, *, consistency: Consistency = "linearizable") -> tuple[Member, ...]:
        """Return all members. An address that the caller may not read is empty."""
        page = await self._fetch_body("/v1/cluster/members", consistency=consistency)
        return tuple(map(_parse_member, page["items"]))

    async def remove(self, member: str, *, revoke: bool = False) -> None:
        """Remove a member by name or id, and with `revoke` also revoke its certificates."""
        check_type("member", member, str)
        path = build_path("cluster", "members", member)
        await self._request("DELETE", path, query={"revoke": revoke or None})

    async def transfer_leader(self, to: str = "") -> Member:
        """Transfer leadership to the voter `to`, or to the most up-to-date one, and return it."""
        check_type("to", to, str)
        return _parse_member(await self._post("/v1/cluster/transfer-leader", to=to))

    async def sync_time(self) -> float:
        """Advance the state's time to the wall-clock time, and return by how many seconds."""
        return float((await self._post("/v1/cluster/sync-time"))["moved_s"])


class AuditLog(RemoteService):
    """The audit log. The methods are those of `ControlPlane.audit`."""

    async def list(
        self,
        *,
        limit: int = DEFAULT_LIMIT,
        after: int | None = None,
        rights: bool = False,
        contains: str = "",
        consistency: Consistency = "linearizable",
    ) -> builtins.list[AuditRecord]:
        """Return the newest records, or those after a given one. Times are whole seconds."""
        check_limit(limit)
        check_type("after", after, int | None)
        check_type("contains", contains, str)
        # The API has no `after=0`, so read all records and keep the oldest ones.
        page = await self._fetch_body(
            "/v1/audit",
            limit=AUDIT_ROWS if after == 0 else min(limit or AUDIT_ROWS, AUDIT_ROWS),
            after=after or None,
            rights=rights or None,
            contains=contains or None,
            consistency=consistency,
        )
        return [
            parse_dataclass(AuditRecord, item, time_ms=parse_rfc3339(item["time"]))
            for item in page["items"][:limit]
        ]

    async def authors(self, revisions: Collection[int]) -> dict[int, str]:
        """Look up the actor who created each revision that is still in the audit log."""
        numbers = [*map(str, revisions)]
        authors = dict[int, str]()
        for start in range(0, len(numbers), _REVISIONS_PER_REQUEST):
            batch = ",".join(numbers[start : start + _REVISIONS_PER_REQUEST])
            body = await self._fetch_body("/v1/audit/authors", revisions=batch)
            authors |= {int(revision): author for revision, author in body["authors"].items()}
        return authors

    async def chain(self, *, consistency: Consistency = "linearizable") -> bytes:
        """Export the audit log as the hash chain that `heroctl audit verify` checks."""
        body = await self._fetch_body("/v1/audit/chain", consistency=consistency)
        return base64.b64decode(body["chain"])


class Alerts(RemoteService):
    """The alerts of the node that responds. The methods are those of `ControlPlane.alerts`."""

    async def list(self) -> builtins.list[Alert]:
        """Return the active alerts that the caller may see. `is_local` is not transmitted."""
        return [*map(_parse_alert, (await self._fetch_body("/v1/status"))["alerts"])]

    async def acknowledge(self, name: str, subject: str = "") -> Alert:
        """Acknowledge an active alert on every node, and return it."""
        return _parse_alert(await self._post("/v1/alerts/acknowledge", name=name, subject=subject))

    async def test(self) -> Mapping[str, str | None]:
        """Send a test notification, and return the error of each channel, or None."""
        channels = (await self._post("/v1/alerts/test"))["channels"]
        return {channel["name"]: channel["problem"] for channel in channels}


class Rotation(RemoteService):
    """Rotation of the key that encrypts secrets, as in `ControlPlane.rotation`."""

    async def begin(self, *, request_id: bytes | str | None = None) -> Progress:
        """Start rotating the data key, unless a rotation is already in progress."""
        response = await self._request("POST", "/v1/keyring/rotate", body={}, request_id=request_id)
        return parse_dataclass(Progress, response.body, is_done=response.body["done"])

    async def progress(self) -> Progress:
        """Return the progress of the rotation."""
        body = await self._fetch_body("/v1/keyring")
        return parse_dataclass(Progress, body, is_done=body["done"])


def _parse_member(item: Document) -> Member:
    address = item["address"] or ""
    connected = item["is_connected"]
    leads = item["is_leader"]
    return parse_dataclass(Member, item, address=address, connected=connected, leads=leads)


def _parse_alert(item: Document) -> Alert:
    fields: dict[str, Any] = {"since_ms": parse_optional_time(item["since"])}
    if seen := item["acknowledged"]:
        at_ms = parse_rfc3339(seen["at"])
        fields["acknowledged"] = Acknowledgement(item["name"], item["subject"], seen["by"], at_ms)
    return parse_dataclass(Alert, item, severity=Severity(item["severity"]), **fields)
