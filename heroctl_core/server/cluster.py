"""Route handlers for cluster administration: members, generations, alerts and the audit log.

The node's services check the permissions. Only the operator on the node's own machine may make it
join a cluster or change its generation.
"""

from __future__ import annotations

import base64
import re
from typing import Annotated, Final

from .. import limits
from ..alerts.message import serialize_active_alert
from ..base.listing_progress import count_listed_objects
from ..errors import CommandRejected, UsageError
from ..responses.cluster import (
    ActiveAlertJson,
    AuditAuthorsJson,
    AuditChainJson,
    AuditRecordJson,
    ChannelTestJson,
    ConfigCheckJson,
    JoiningJson,
    KeyChangeJson,
    MemberJson,
    MemberListJson,
    RevisionsJson,
    SharedConfigJson,
    StatusJson,
    TimeSyncJson,
    YieldJson,
)
from ..responses.common import ListJson
from ..services.access_control.authorization import Actor
from ..services.members import serialize_members
from .declaration import IGNORED, operation
from .node_interface import ApiNode
from .query import AFTER, CONSISTENCY, Consistency, Query, flag, integer, page_limit, read_query
from .schemas import Json
from .status import get_member_warnings
from .wire import ApiCall

_REVISION_LIST: Final = re.compile(r"[0-9]{1,18}(,[0-9]{1,18})*")


@operation("GET /v1/status", permission="any token", is_bound=True)
def get_status(node: ApiNode, actor: Actor) -> StatusJson:
    """Return the status of the cluster as this node sees it."""
    status = node.status().to_json(actor)
    counts = count_listed_objects()
    listings = {name: count for name, count in counts.items() if actor.may_see("backup", name)}
    return {**status, "listings": listings} if listings else status


@operation("GET /v1/revisions", permission="any token")
def get_revisions(node: ApiNode) -> RevisionsJson:
    """Return the revisions of the latest restore and of the confirmed upgrade, or 0 for none."""
    return {"restored": node.restored_revision(), "upgraded": node.upgraded_revision()}


_AUDIT_QUERY: Final = {
    # Every JSON parser represents numbers up to this maximum exactly.
    "after": integer(AFTER.description, 2**53)._replace(type=str),
    "limit": page_limit(limits.AUDIT_ROWS),
    "rights": flag("only permission changes and restores"),
    "contains": Query("only records whose actor, action or result contains this text"),
    "consistency": CONSISTENCY,
}


@operation("GET /v1/audit", permission="read on operator", query=_AUDIT_QUERY)
def list_audit(node: ApiNode, actor: Actor, call: ApiCall) -> ListJson[AuditRecordJson]:
    """List the latest audit records, or those after record number `after`, oldest first."""
    query = {name: value for name, value in read_query(_AUDIT_QUERY, call).items() if value}
    records = node.audit.list(**query, actor=actor)
    return {"kind": "audit", "items": [record.to_json() for record in records]}


_Revisions = Annotated[str, Query("comma-separated revisions, such as 17,42")]


@operation("GET /v1/audit/authors", permission="read on operator")
def get_audit_authors(node: ApiNode, actor: Actor, revisions: _Revisions = "") -> AuditAuthorsJson:
    """Return the author of each given revision that is still in the audit log."""
    actor.check("read", "operator", "audit")
    if not _REVISION_LIST.fullmatch(revisions):
        raise UsageError("revisions must be comma-separated numbers, such as 17,42")
    by_revision = node.audit.authors([*map(int, revisions.split(","))], actor=actor)
    return {"authors": {str(revision): by for revision, by in by_revision.items()}}


@operation("GET /v1/audit/chain", permission="read on operator")
def get_audit_chain(node: ApiNode, actor: Actor, consistency: Consistency) -> AuditChainJson:
    """Return the stored audit chain in base64, so that the caller can verify it."""
    data = node.audit.chain(consistency=consistency, actor=actor)
    return {"chain": base64.b64encode(data).decode()}


@operation("GET /v1/cluster/members", permission="any token")
def list_cluster_members(node: ApiNode, actor: Actor, consistency: Consistency) -> MemberListJson:
    """List all members as the leader sees them, or as this node does in a stale read.

    The response includes this node's warnings, for example about unreachable members.
    """
    items = serialize_members(node.members.list(consistency=consistency), actor)
    key_ids = node._key_change.get_member_keys()
    for item in items:
        if (key_id := key_ids.get(item["name"])) and actor.may("read", "operator", item["name"]):
            item["key_id"] = key_id
    warnings = get_member_warnings(node.status().raft, actor)
    return {"kind": "member", "items": items, "warnings": warnings}


_Revoke = Annotated[bool, flag("also revoke the member's certificates")]


@operation(
    "DELETE /v1/cluster/members/{name}", permission="delete on operator", returns={"removed": str}
)
def delete_cluster_member(node: ApiNode, actor: Actor, name: str, revoke: _Revoke) -> Json:
    """Remove a member by name or id, and optionally revoke its certificates."""
    if revoke and node.status().tls is None:
        raise UsageError(
            f"the cluster does not use TLS, so {name} has no certificate to revoke",
            hint="omit the revoke option; the nodes are reachable only from this machine",
        )
    node.members.remove(name, revoke=revoke, actor=actor)
    return {"removed": name}


@operation(
    "POST /v1/cluster/transfer-leader", permission="write on operator", body="transfer-leader"
)
def transfer_leader(node: ApiNode, actor: Actor, *, to: str | None = None) -> MemberJson:
    """Transfer leadership to the voter in `to`, or to the most up-to-date voter."""
    return serialize_members([node.members.transfer_leader(to or "", actor=actor)], actor)[0]


@operation("POST /v1/cluster/sync-time", permission="write on operator")
def sync_time(node: ApiNode, actor: Actor) -> TimeSyncJson:
    """Advance the cluster's time to match the members' clocks. This cannot be undone."""
    return {"moved_s": node.members.sync_time(actor=actor)}


@operation(
    "POST /v1/cluster/join",
    permission="the machine's operator",
    body="join",
    guard=lambda actor: actor.check_operator("a node can join a cluster"),
    is_exempt_from_catch_up=True,
)
def join_cluster(node: ApiNode, *, address: str) -> JoiningJson:
    """Join the cluster of the member at `address`. This node's data directory must be empty."""
    node._lifecycle.join(address)
    return {"joining": address}


def _require_operator(actor: Actor) -> None:
    actor.check_operator("a running node can change its generation")


@operation(
    "POST /v1/cluster/resume",
    permission="the machine's operator",
    body="resume",
    guard=_require_operator,
    is_bound=True,
    is_exempt_from_catch_up=True,
)
def resume_cluster(node: ApiNode, actor: Actor, *, others_destroyed: bool = False) -> StatusJson:
    """End a split-brain conflict or a pause, or declare the other nodes destroyed."""
    skipped = node._lifecycle.resume(others_destroyed=others_destroyed, actor=actor)
    status = node.status().to_json()
    return {**status, "skipped_checks": list(skipped)} if skipped else status


@operation(
    "POST /v1/cluster/yield",
    permission="the machine's operator",
    body="yield",
    guard=_require_operator,
    is_bound=True,
    is_exempt_from_catch_up=True,
)
def yield_generation(node: ApiNode, *, to: str, confirm_cluster: str) -> YieldJson:
    """Resolve a split brain by abandoning this node's generation for that of the node `to`."""
    return {"done": node._lifecycle.yield_to(to, confirm_cluster=confirm_cluster)}


def _require_operator_for_shared_config(actor: Actor) -> None:
    actor.check_operator("the shared configuration can be used")


@operation(
    "GET /v1/cluster/config",
    permission="the machine's operator",
    guard=_require_operator_for_shared_config,
    is_bound=True,
)
def get_shared_config(node: ApiNode, actor: Actor) -> SharedConfigJson:
    """Return the shared configuration, without its secrets and defaults."""
    if (shared := node.shared_config.get(actor=actor)) is None:
        raise CommandRejected(
            "not_found",
            "the cluster has no shared configuration",
            hint="create it: heroctl config share FILE",
        )
    return {**shared.to_json(), "warnings": node.shared_config._list_warnings()}


@operation(
    "PUT /v1/cluster/config",
    permission="the machine's operator",
    body="shared configuration",
    guard=_require_operator_for_shared_config,
    is_bound=True,
)
def put_shared_config(
    node: ApiNode, actor: Actor, *, backup: Json | None = None, alerts: list[Json] | None = None
) -> SharedConfigJson:
    """Replace the `backup` and `alerts` blocks that all nodes share."""
    shared = node.shared_config.share({"backup": backup, "alerts": alerts}, actor=actor)
    warnings = node.shared_config._list_warnings() + node._file_reporter.await_warnings()
    return {**shared.to_json(), "warnings": warnings}


def _require_operator_for_config_check(actor: Actor) -> None:
    actor.check_operator("a node checks its configuration file")


@operation(
    "GET /v1/cluster/config/check",
    permission="the machine's operator",
    guard=_require_operator_for_config_check,
    is_bound=True,
)
def check_config_file(node: ApiNode) -> ConfigCheckJson:
    """Check whether this node could reload its server.yaml and read the files that it names."""
    return node._check_config_file()


@operation("GET /v1/cluster/key", permission="read on operator", is_bound=True)
def get_key_change(node: ApiNode, actor: Actor) -> KeyChangeJson:
    """Return the ids of this node's keys, newest first, and the stage of the change to that one."""
    return node._key_change.describe(actor)


@operation("POST /v1/cluster/key/finish", permission="write on operator", body="key change")
def advance_key_change(
    node: ApiNode, actor: Actor, *, key_ids: list[str], cut_off_clients: bool = False
) -> KeyChangeJson:
    """Begin the next stage of the change to the kit with `key_ids`, or report what it waits for."""
    return node._key_change.advance(key_ids, actor, cut_off_clients=cut_off_clients)


@operation(
    "POST /v1/alerts/test",
    permission="write on operator",
    id="test_alerts",
    body=IGNORED,
    is_exempt_from_catch_up=True,
)
def send_test_alerts(node: ApiNode, actor: Actor) -> ChannelTestJson:
    """Send a test message to each of this node's alert channels and return the results."""
    problems = node.alerts.test(actor=actor)
    return {"channels": [{"name": name, "problem": problem} for name, problem in problems.items()]}


@operation("POST /v1/alerts/acknowledge", permission="write on operator", body="acknowledgement")
def acknowledge_alerts(
    node: ApiNode, actor: Actor, *, name: str, subject: str | None = None
) -> ActiveAlertJson:
    """Acknowledge the alert with this `name` and `subject` on all nodes until it resolves."""
    return serialize_active_alert(node.alerts.acknowledge(name, subject or "", actor=actor))
