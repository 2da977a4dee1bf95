"""Route handlers for cluster administration: members, generations, alerts and the audit log.

The node's services check the permissions. Only the operator on the node's own machine may make it
join a cluster or change its generation.
"""

from __future__ import annotations

import base64
from typing import Final

from .. import limits
from ..alerts.message import serialize_active_alert
from ..catalogue.access_control.authorization import Actor
from ..catalogue.audit import DEFAULT_LIMIT
from ..catalogue.members import serialize_members
from ..errors import UsageError
from ..raft.interface import Mode
from . import documents, schemas
from .node_interface import ApiNode
from .status import get_member_warnings
from .wire import ApiCall, ApiReply


def list_members(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """List all members as the leader sees them, or as this node does in a stale read.

    The response includes this node's warnings, for example about unreachable members.
    """
    items = serialize_members(node.members.list(consistency=call.consistency), actor)
    body = {
        "kind": "member",
        "items": items,
        "warnings": get_member_warnings(node.status().raft, actor),
    }
    return ApiReply(body, stale=call.is_stale)


def remove_member(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Remove a member by name or id, and optionally revoke its certificates."""
    member, revoke = call.names["name"], call.parse_flag("revoke")
    if revoke and node.status().tls is None:
        raise UsageError(
            f"the cluster does not use TLS, so {member} has no certificate to revoke",
            hint="omit the revoke option; the nodes are reachable only from this machine",
        )
    node.members.remove(member, revoke=revoke, actor=actor)
    return ApiReply({"removed": member})


def transfer_leader(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Transfer leadership to the voter in `to`, or to the most up-to-date voter."""
    to = documents.validate_fields(call, "transfer-leader", "to").get("to")
    [leader] = serialize_members([node.members.transfer_leader(to or "", actor=actor)], actor)
    return ApiReply(leader)


def sync_time(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Advance the cluster's time to match the members' clocks. This cannot be undone."""
    documents.refuse_fields(call)
    return ApiReply({"moved_s": node.members.sync_time(actor=actor)})


def join_cluster(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Join the cluster of the member at `address`. This node's data directory must be empty."""
    actor.check_operator("a node joins a cluster")
    body = documents.validate_fields(call, "join", "address")
    address = documents.require_field(body, "join", "address")
    node.lifecycle.join(address)
    return ApiReply({"joining": address})


_NUMBER_MAX: Final = 2**53  # Every JSON parser represents numbers up to this one exactly.


def list_audit_records(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """List the latest audit records, or those after record number `after`, oldest first."""
    records = node.audit.list(
        limit=call.parse_integer("limit", maximum=limits.AUDIT_ROWS) or DEFAULT_LIMIT,
        after=call.parse_integer("after", maximum=_NUMBER_MAX),
        rights=call.parse_flag("rights"),
        contains=call.query.get("contains", ""),
        consistency=call.consistency,
        actor=actor,
    )
    return ApiReply(
        {"kind": "audit", "items": [record.to_json() for record in records]}, stale=call.is_stale
    )


def get_audit_chain(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Return the stored audit chain in base64, so that the caller can verify it."""
    data = node.audit.chain(consistency=call.consistency, actor=actor)
    return ApiReply({"chain": base64.b64encode(data).decode()}, stale=call.is_stale)


def send_test_alerts(node: ApiNode, actor: Actor, _: ApiCall) -> ApiReply:
    """Send a test message to each of this node's alert channels and return the results."""
    problems = node.alerts.test(actor=actor)
    return ApiReply(
        {"channels": [{"name": name, "problem": problem} for name, problem in problems.items()]}
    )


def acknowledge_alert(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Acknowledge the alert with this `name` and `subject` on all nodes until it resolves."""
    body = documents.validate_fields(call, "acknowledgement", "name subject")
    name, subject = (
        documents.require_field(body, "acknowledgement", "name"),
        body.get("subject") or "",
    )
    return ApiReply(serialize_active_alert(node.alerts.acknowledge(name, subject, actor=actor)))


def resume_cluster(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """End a split-brain conflict or a pause, or declare the other nodes destroyed."""
    actor.check_operator("a running node changes its generation")
    body = documents.validate_fields(call, "resume", "others_destroyed")
    node.lifecycle.resume(others_destroyed=bool(body.get("others_destroyed")), actor=actor)
    return ApiReply(node.status().to_json())


def yield_generation(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Abandon this node's generation in favor of another node's."""
    actor.check_operator("a running node changes its generation")
    body = documents.validate_fields(call, "yield", "to confirm_cluster")
    to, cluster = (documents.require_field(body, "yield", f) for f in ("to", "confirm_cluster"))
    return ApiReply({"done": node.lifecycle.yield_to(to, confirm_cluster=cluster)})


MEMBER: Final = schemas.add_title(
    "Member",
    schemas.make_response(
        name=schemas.TEXT,
        member_id=schemas.TEXT,
        address=schemas.make_nullable(schemas.TEXT),
        role=schemas.make_enum("voter", "learner"),
        voter=schemas.FLAG,
        is_leader=schemas.FLAG,
        is_connected=schemas.FLAG,
        match_index=schemas.make_nullable(schemas.COUNT),
        lag=schemas.make_nullable(schemas.COUNT),
        heard_s=schemas.make_nullable(schemas.NUMBER),
        clock_ahead_s=schemas.make_nullable(schemas.NUMBER),
        version=schemas.TEXT,
    ),
)
STATUS: Final = schemas.add_title(
    "Status",
    schemas.make_response(
        **dict.fromkeys(
            ("cluster", "cluster_id", "node", "caller", "member_id", "version"), schemas.TEXT
        ),
        mode=schemas.make_enum(*Mode),
        mode_since=schemas.TIME,
        **dict.fromkeys(("has_quorum", "is_ready", "is_paused"), schemas.FLAG),
        **dict.fromkeys(("role", "fencing"), schemas.TEXT),
        **dict.fromkeys(("leader", "restore_id"), schemas.make_nullable(schemas.TEXT)),
        **dict.fromkeys(("term", "generation", "revision", "epoch"), schemas.COUNT),
        age_s=schemas.make_nullable(schemas.NUMBER),
        members=schemas.make_array(MEMBER),
        rows=schemas.MAP,
        alerts=schemas.make_array(schemas.MAP),
        warnings=schemas.make_array(schemas.TEXT),
    ),
)
AUDIT_RECORD: Final = schemas.add_title(
    "AuditRecord",
    schemas.make_response(
        number=schemas.COUNT,
        time=schemas.TIME,
        actor=schemas.TEXT,
        source=schemas.TEXT,
        what=schemas.make_array(schemas.TEXT),
        result=schemas.TEXT,
        revision=schemas.COUNT,
    ),
)
