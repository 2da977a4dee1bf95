"""Route handlers for cluster administration: members, generations, alerts and the audit log.

The node's services check the permissions. Only the operator on the node's own machine may make it
join a cluster or change its generation.
"""

from __future__ import annotations

import base64
from typing import Final

from .. import limits
from ..alerts.message import told_of
from ..catalogue.access_control.authorization import Actor
from ..catalogue.audit import NEWEST
from ..catalogue.members import shown
from ..errors import UsageError
from ..raft.interface import Mode
from . import documents, schemas
from .node_interface import Node
from .status import member_warnings
from .wire import Call, Reply


def members(node: Node, actor: Actor, call: Call) -> Reply:
    """List all members as the leader sees them, or as this node does in a stale read.

    The response includes this node's warnings, for example about unreachable members.
    """
    items = shown(node.members.list(consistency=call.consistency), actor)
    body = {
        "kind": "member",
        "items": items,
        "warnings": member_warnings(node.status().raft, actor),
    }
    return Reply(body, stale=call.is_stale)


def remove(node: Node, actor: Actor, call: Call) -> Reply:
    """Remove a member by name or id, and optionally revoke its certificates."""
    member, revoke = call.names["name"], call.flag("revoke")
    if revoke and node.status().tls is None:
        raise UsageError(
            f"the cluster does not use TLS, so {member} has no certificate to revoke",
            hint="omit the revoke option; the nodes are reachable only from this machine",
        )
    node.members.remove(member, revoke=revoke, actor=actor)
    return Reply({"removed": member})


def transfer_leader(node: Node, actor: Actor, call: Call) -> Reply:
    """Transfer leadership to the voter in `to`, or to the most up-to-date voter."""
    to = documents.fields(call, "transfer-leader", "to").get("to")
    [leader] = shown([node.members.transfer_leader(to or "", actor=actor)], actor)
    return Reply(leader)


def sync_time(node: Node, actor: Actor, call: Call) -> Reply:
    """Advance the cluster's time to match the members' clocks. This cannot be undone."""
    documents.refuse_fields(call)
    return Reply({"moved_s": node.members.sync_time(actor=actor)})


def join(node: Node, actor: Actor, call: Call) -> Reply:
    """Join the cluster of the member at `address`. This node's data directory must be empty."""
    actor.check_operator("a node joins a cluster")
    body = documents.fields(call, "join", "address")
    address = documents.required(body, "join", "address")
    node.lifecycle.join(address)
    return Reply({"joining": address})


_NUMBER_MAX: Final = 2**53  # Every JSON parser represents numbers up to this one exactly.


def audit_records(node: Node, actor: Actor, call: Call) -> Reply:
    """List the latest audit records, or those after record number `after`, oldest first."""
    records = node.audit.list(
        limit=call.number("limit", maximum=limits.AUDIT_ROWS) or NEWEST,
        after=call.number("after", maximum=_NUMBER_MAX),
        rights=call.flag("rights"),
        contains=call.query.get("contains", ""),
        consistency=call.consistency,
        actor=actor,
    )
    return Reply(
        {"kind": "audit", "items": [record.to_json() for record in records]}, stale=call.is_stale
    )


def audit_chain(node: Node, actor: Actor, call: Call) -> Reply:
    """Return the stored audit chain in base64, so that the caller can verify it."""
    data = node.audit.chain(consistency=call.consistency, actor=actor)
    return Reply({"chain": base64.b64encode(data).decode()}, stale=call.is_stale)


def try_channels(node: Node, actor: Actor, _: Call) -> Reply:
    """Send a test message to each of this node's alert channels and return the results."""
    problems = node.alerts.test(actor=actor)
    return Reply(
        {"channels": [{"name": name, "problem": problem} for name, problem in problems.items()]}
    )


def acknowledge(node: Node, actor: Actor, call: Call) -> Reply:
    """Acknowledge the alert with this `name` and `subject` on all nodes until it resolves."""
    body = documents.fields(call, "acknowledgement", "name subject")
    name, subject = documents.required(body, "acknowledgement", "name"), body.get("subject") or ""
    return Reply(told_of(node.alerts.acknowledge(name, subject, actor=actor)))


def resume(node: Node, actor: Actor, call: Call) -> Reply:
    """End a split-brain conflict or a pause, or declare the other nodes destroyed."""
    actor.check_operator("a running node changes its generation")
    body = documents.fields(call, "resume", "others_destroyed")
    node.lifecycle.resume(others_destroyed=bool(body.get("others_destroyed")), actor=actor)
    return Reply(node.status().to_json())


def yield_to(node: Node, actor: Actor, call: Call) -> Reply:
    """Abandon this node's generation in favor of another node's."""
    actor.check_operator("a running node changes its generation")
    body = documents.fields(call, "yield", "to confirm_cluster")
    to, cluster = (documents.required(body, "yield", f) for f in ("to", "confirm_cluster"))
    return Reply({"done": node.lifecycle.yield_to(to, confirm_cluster=cluster)})


MEMBER: Final = schemas.titled(
    "Member",
    schemas.answer(
        name=schemas.TEXT,
        member_id=schemas.TEXT,
        address=schemas.optional(schemas.TEXT),
        role=schemas.one_of("voter", "learner"),
        voter=schemas.FLAG,
        is_leader=schemas.FLAG,
        is_connected=schemas.FLAG,
        match_index=schemas.optional(schemas.COUNT),
        lag=schemas.optional(schemas.COUNT),
        heard_s=schemas.optional(schemas.NUMBER),
        clock_ahead_s=schemas.optional(schemas.NUMBER),
        version=schemas.TEXT,
    ),
)
STATUS: Final = schemas.titled(
    "Status",
    schemas.answer(
        **dict.fromkeys(
            ("cluster", "cluster_id", "node", "caller", "member_id", "version"), schemas.TEXT
        ),
        mode=schemas.one_of(*Mode),
        mode_since=schemas.TIME,
        **dict.fromkeys(("has_quorum", "is_ready", "is_paused"), schemas.FLAG),
        **dict.fromkeys(("role", "fencing"), schemas.TEXT),
        **dict.fromkeys(("leader", "restore_id"), schemas.optional(schemas.TEXT)),
        **dict.fromkeys(("term", "generation", "revision", "epoch"), schemas.COUNT),
        age_s=schemas.optional(schemas.NUMBER),
        members=schemas.listed(MEMBER),
        rows=schemas.MAP,
        alerts=schemas.listed(schemas.MAP),
        warnings=schemas.listed(schemas.TEXT),
    ),
)
AUDIT_RECORD: Final = schemas.titled(
    "AuditRecord",
    schemas.answer(
        number=schemas.COUNT,
        time=schemas.TIME,
        actor=schemas.TEXT,
        source=schemas.TEXT,
        what=schemas.listed(schemas.TEXT),
        result=schemas.TEXT,
        revision=schemas.COUNT,
    ),
)
