"""Route handlers for version history: the retained versions, their authors and changes."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from itertools import zip_longest
from typing import Any, Final

from ..base.json_text import diff_fields
from ..catalogue.access_control.authorization import Actor
from ..catalogue.resources.versions import Versioned
from ..errors import UsageError
from . import documents
from .node_interface import ApiNode
from .route import RouteHandler
from .wire import ApiCall, ApiReply

_SYSTEM_FIELDS: Final = ("kind", "name", "meta")
_REVISION_LIST: Final = re.compile(r"[0-9]{1,18}(,[0-9]{1,18})*")


def make_history_handler(
    kind: str, get_service: Callable[[ApiNode], Versioned[Any]]
) -> RouteHandler:
    """Return a handler that lists the versions of a resource of this kind."""

    def list_versions(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
        """List the retained versions of the resource, newest first.

        `meta.changes` has the old and new value of each field that differs from the previous
        version. `meta.by` names the author if the audit log still has the record and the caller may
        read it.
        """
        versions = get_service(node).history(
            call.names["name"], consistency=call.consistency, actor=actor
        )
        items = [
            documents.make_encodable(documents.serialize_resource(version)) for version in versions
        ]
        authors = node.audit.authors([version.revision for version in versions], actor=actor)
        for item, previous in zip_longest(items, items[1:]):
            meta = item["meta"]
            if (by := authors.get(meta["revision"])) is not None:
                meta["by"] = by
            if previous is not None:
                meta["changes"] = diff_fields(
                    _select_user_fields(previous), _select_user_fields(item)
                )
        return ApiReply({"kind": kind, "items": items, "next": None}, stale=call.is_stale)

    return list_versions


def _select_user_fields(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a document that the user wrote."""
    return {key: value for key, value in document.items() if key not in _SYSTEM_FIELDS}


def get_revision_authors(node: ApiNode, actor: Actor, call: ApiCall) -> ApiReply:
    """Return the author of each given revision that is still in the audit log."""
    actor.check("read", "operator", "audit")
    text = call.query.get("revisions", "")
    if not _REVISION_LIST.fullmatch(text):
        raise UsageError("revisions must be comma-separated numbers, such as 17,42")
    by_revision = node.audit.authors([*map(int, text.split(","))], actor=actor)
    return ApiReply({"authors": {str(revision): by for revision, by in by_revision.items()}})
