"""What the routes for those who run the cluster do: members, generations, alerts and the audit log.

Rights are checked by what `node` gives; which cluster an empty node joins, and what becomes of a
generation, is for the operator of its own machine.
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
    """All members, as the leader sees them or, when stale, as this node does; and what this node
    warns of, as who is not reached."""
    found = shown(node.members.list(consistency=call.consistency), actor)
    told = {
        "kind": "member",
        "items": found,
        "warnings": member_warnings(node.status().raft, actor),
    }
    return Reply(told, stale=call.is_stale)


def remove(node: Node, actor: Actor, call: Call) -> Reply:
    """Removes one member, by name or id, and revokes its certificates when that is asked for."""
    member, revoke = call.names["name"], call.flag("revoke")
    if revoke and node.status().tls is None:
        raise UsageError(
            f"the nodes talk without TLS: {member} has no certificate to revoke",
            hint="leave revoke out; only this machine reaches them",
        )
    node.members.remove(member, revoke=revoke, actor=actor)
    return Reply({"removed": member})


def transfer_leader(node: Node, actor: Actor, call: Call) -> Reply:
    """Lets another voter lead: the one in `to`, or the most caught-up one."""
    to = documents.fields(call, "transfer-leader", "to").get("to")
    [leader] = shown([node.members.transfer_leader(to or "", actor=actor)], actor)
    return Reply(leader)


def sync_time(node: Node, actor: Actor, call: Call) -> Reply:
    """Move the state's time forward to the clocks. This cannot be undone."""
    documents.refuse_fields(call)
    return Reply({"moved_s": node.members.sync_time(actor=actor)})


def join(node: Node, actor: Actor, call: Call) -> Reply:
    """Names a member of the cluster that this node, with an empty folder, shall join."""
    actor.check_operator("a node joins a cluster")
    body = documents.fields(call, "join", "address")
    address = documents.required(body, "join", "address")
    node.lifecycle.join(address)
    return Reply({"joining": address})


_NUMBER_MAX: Final = 2**53  # every JSON reader keeps it exactly


def audit_records(node: Node, actor: Actor, call: Call) -> Reply:
    """The newest records, or those behind the number `after`; oldest first."""
    found = node.audit.list(
        limit=call.number("limit", most=limits.AUDIT_ROWS) or NEWEST,
        after=call.number("after", most=_NUMBER_MAX),
        rights=call.flag("rights"),
        contains=call.query.get("contains", ""),
        consistency=call.consistency,
        actor=actor,
    )
    return Reply(
        {"kind": "audit", "items": [record.to_json() for record in found]}, stale=call.is_stale
    )


def audit_chain(node: Node, actor: Actor, call: Call) -> Reply:
    """Everything as it is kept, in base64, so that whoever asks can verify it."""
    data = node.audit.chain(consistency=call.consistency, actor=actor)
    return Reply({"chain": base64.b64encode(data).decode()}, stale=call.is_stale)


def try_channels(node: Node, actor: Actor, _: Call) -> Reply:
    """Sends a test message over every channel of this node, and tells which of them took it."""
    tried = node.alerts.test(actor=actor)
    return Reply({"channels": [{"name": n, "problem": problem} for n, problem in tried.items()]})


def acknowledge(node: Node, actor: Actor, call: Call) -> Reply:
    """Notes that the caller is on an alert, which `name` and `subject` say: for every node, until
    the alert is over."""
    body = documents.fields(call, "acknowledgement", "name subject")
    name, subject = documents.required(body, "acknowledgement", "name"), body.get("subject") or ""
    return Reply(told_of(node.alerts.acknowledge(name, subject, actor=actor)))


def resume(node: Node, actor: Actor, call: Call) -> Reply:
    """Ends a contest or a pause, or declares the other nodes destroyed."""
    actor.check_operator("a running node changes its generation")
    body = documents.fields(call, "resume", "others_destroyed")
    node.lifecycle.resume(others_destroyed=bool(body.get("others_destroyed")), actor=actor)
    return Reply(node.status().to_json())


def yield_to(node: Node, actor: Actor, call: Call) -> Reply:
    """Gives the generation of this node up."""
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
