"""The route that reads a program's secrets and settings from a single revision."""

from __future__ import annotations

import math
import time
from collections.abc import Iterator

from .. import limits
from ..base.kinds import KINDS
from ..errors import CommandRejected, NoLeader
from ..responses.resources import ValuesJson
from ..services.access_control.authorization import Actor
from ..services.reads import check_list_permission, check_prefix_is_granted
from ..services.values import check_name
from ..state.view import View
from . import documents
from .declaration import operation
from .node_interface import ApiNode
from .pages import PAGE_BYTES
from .query import Consistency
from .resource_routes import get_service
from .route import Retry
from .wire import ApiReply


@operation(
    "POST /v1/values",
    permission="that of reading each selected secret and setting",
    retry=Retry.SAFE,
    body="selection",
    returns=ValuesJson,
    is_query=True,
)
def read_values(
    node: ApiNode,
    actor: Actor,
    consistency: Consistency,
    *,
    secrets: list[str] | None = None,
    settings: list[str] | None = None,
    secret_prefixes: list[str] | None = None,
    setting_prefixes: list[str] | None = None,
) -> ApiReply:
    """Return secrets with their values and settings, by name or prefix, all from one revision.

    Names that do not exist are omitted, as are rows under a prefix that the caller may not see. A
    prefix under which it may see no name is refused.
    """
    selections = (
        ("secret", secrets or [], secret_prefixes or []),
        ("setting", settings or [], setting_prefixes or []),
    )
    reader = node._state_reader
    as_of_s = time.monotonic() - reader.get_age_s()  # The node may catch up during the read.
    view = node.view(consistency=consistency)
    if consistency == "stale" and not view.revision:
        raise NoLeader("this node has not received the cluster's state", hint="use another node")
    encoded: list[bytes] = []
    size_bytes = 0
    for kind, names, prefixes in selections:
        service = get_service(node, kind)
        for name, row in sorted(dict(_select_rows(view, actor, kind, names, prefixes)).items()):
            actor.check("read", kind, name)
            resource = service._decode_full_row(name, row)
            encoded.append(documents.encode_document(documents.serialize_resource(resource)))
            size_bytes += len(encoded[-1])
            if size_bytes > PAGE_BYTES:
                message = f"the selected values have more than {PAGE_BYTES} bytes"
                raise CommandRejected("too_large", message, hint="select a longer prefix")
    fields = b'"revision":%d,"items":[%b]' % (view.revision, b",".join(encoded))
    if consistency == "stale":
        age_s = time.monotonic() - as_of_s
        # A node that has had no leader since it started knows only when its state last changed.
        if math.isinf(age_s):
            age_s = max(0, reader.clock_ms() - view.time_ms) / 1000
        fields += b',"age_s":%.3f' % age_s
    return ApiReply(b"{%b}" % fields)


def _select_rows(
    view: View, actor: Actor, kind: str, names: list[str], prefixes: list[str]
) -> Iterator[tuple[str, bytes]]:
    """Yield the named rows, and the rows under the prefixes that the actor may see."""
    for count, limit, noun in (
        (len(names), limits.API_OPERATIONS, "names"),
        (len(prefixes), limits.VALUE_PREFIXES, "prefixes"),
    ):
        if count > limit:
            message = f"the selection has {count} {kind} {noun}, the limit is {limit}"
            raise CommandRejected("too_large", message)
    table = KINDS[kind].table
    for name in names:
        actor.check("read", kind, check_name(kind, name))  # A denial must not reveal what exists.
        if (row := view.get(table, name)) is not None:
            yield name, row
    for prefix in set(prefixes):
        check_list_permission(actor, kind, prefix)
        visible = [item for item in view.items(table, prefix) if actor.may_see(kind, item[0])]
        if not visible:
            check_prefix_is_granted(actor, kind, prefix)
        yield from visible
