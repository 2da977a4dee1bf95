"""What the routes of former versions do: which there are, who wrote each, and what it changed."""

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

_OF_THE_CLUSTER: Final = ("kind", "name", "meta")
_NUMBERS: Final = re.compile(r"[0-9]{1,18}(,[0-9]{1,18})*")


def history(kind: str, of: Callable[[Node], Versioned[Any]]) -> Function:
    def run(node: Node, actor: Actor, call: Call) -> Reply:
        """The versions that are kept, the present one first. `meta.changes` has the fields that
        differ from the version before, with both values; `meta.by` who wrote it, as far as the
        audit log reaches and the caller may read it."""
        found = of(node).history(call.names["name"], consistency=call.consistency, actor=actor)
        shown = [documents.make_encodable(documents.document(each)) for each in found]
        authors = node.audit.authors([each.revision for each in found], actor=actor)
        for item, before in zip_longest(shown, shown[1:]):
            meta = item["meta"]
            if (by := authors.get(meta["revision"])) is not None:
                meta["by"] = by
            if before is not None:
                meta["changes"] = differences(_written(before), _written(item))
        return Reply({"kind": kind, "items": shown, "next": None}, stale=call.is_stale)

    return run


def _written(document: Mapping[str, Any]) -> dict[str, Any]:
    """What its owner wrote."""
    return {key: value for key, value in document.items() if key not in _OF_THE_CLUSTER}


def authors(node: Node, actor: Actor, call: Call) -> Reply:
    """Who made each of some revisions, as far as the audit log reaches."""
    actor.check("read", "operator", "audit")
    text = call.query.get("revisions", "")
    if not _NUMBERS.fullmatch(text):
        raise UsageError("revisions must be numbers with commas between them, as in 17,42")
    found = node.audit.authors([*map(int, text.split(","))], actor=actor)
    return Reply({"authors": {str(revision): by for revision, by in found.items()}})
