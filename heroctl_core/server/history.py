"""Route handlers for version history: the retained versions, their authors and changes."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from itertools import zip_longest
from typing import Any, Final

from ..base.json_text import differences
from ..catalogue.access_control.authorization import Actor
from ..catalogue.resources.versions import Versioned
from ..errors import UsageError
from . import documents
from .node_interface import Node
from .route import Function
from .wire import Call, Reply

_SYSTEM_FIELDS: Final = ("kind", "name", "meta")
_REVISION_LIST: Final = re.compile(r"[0-9]{1,18}(,[0-9]{1,18})*")


def history(kind: str, get_service: Callable[[Node], Versioned[Any]]) -> Function:
    """Return a handler that lists the versions of a resource of this kind."""

    def list_versions(node: Node, actor: Actor, call: Call) -> Reply:
        """List the retained versions of the resource, newest first.

        `meta.changes` has the old and new value of each field that differs from the previous
        version. `meta.by` names the author if the audit log still has the record and the caller may
        read it.
        """
        versions = get_service(node).history(
            call.names["name"], consistency=call.consistency, actor=actor
        )
        items = [documents.make_encodable(documents.document(version)) for version in versions]
        authors = node.audit.authors([version.revision for version in versions], actor=actor)
        for item, previous in zip_longest(items, items[1:]):
            meta = item["meta"]
            if (by := authors.get(meta["revision"])) is not None:
                meta["by"] = by
            if previous is not None:
                meta["changes"] = differences(
                    _select_user_fields(previous), _select_user_fields(item)
                )
        return Reply({"kind": kind, "items": items, "next": None}, stale=call.is_stale)

    return list_versions


def _select_user_fields(document: Mapping[str, Any]) -> dict[str, Any]:
    """Return the fields of a document that the user wrote."""
    return {key: value for key, value in document.items() if key not in _SYSTEM_FIELDS}


def authors(node: Node, actor: Actor, call: Call) -> Reply:
    """Return the author of each given revision that is still in the audit log."""
    actor.check("read", "operator", "audit")
    text = call.query.get("revisions", "")
    if not _REVISION_LIST.fullmatch(text):
        raise UsageError("revisions must be comma-separated numbers, such as 17,42")
    by_revision = node.audit.authors([*map(int, text.split(","))], actor=actor)
    return Reply({"authors": {str(revision): by for revision, by in by_revision.items()}})
