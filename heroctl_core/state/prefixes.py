"""Apply the deletion of all settings or secrets under a prefix, at one revision."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from hashlib import sha256
from itertools import accumulate, islice
from typing import Any

from .. import limits
from ..base.kinds import Kind
from .rows import RuleViolation, StateRows, require_text
from .table_view import TableView


def delete_prefix(kind: Kind, rows: StateRows, body: list[Any]) -> None:
    """Delete the rows of `kind` under a prefix. The body is [prefix, digest]."""
    prefix, digest = body
    require_text("the prefix", prefix)
    matches = rows.tables[kind.table].find_rows(prefix, limits.PREFIX_ROWS + 1)
    if len(matches) > limits.PREFIX_ROWS or sum(map(len, matches.values())) > limits.PREFIX_BYTES:
        raise RuleViolation("too_large", describe_excess(kind, prefix, len(matches)))
    names = sorted(matches)
    if digest is not None and digest != hash_names(names):
        raise RuleViolation(
            "conflict",
            f"{kind.collection} under {prefix} have been added or removed, so none was deleted",
        )
    rows.delete_all(kind.table, {name: matches[name] for name in names})


def select_names(table: TableView, prefix: str) -> tuple[list[str], str | None]:
    """Return the first names under a prefix that one deletion can take, and the next one if any."""
    rows = dict(islice(table.by_name(prefix), limits.PREFIX_ROWS + 1))
    sizes = list(accumulate(map(len, rows.values())))
    count = min(limits.PREFIX_ROWS, bisect_right(sizes, limits.PREFIX_BYTES))
    names = list(rows)
    return names[:count], names[count] if count < len(names) else None


def hash_names(names: Iterable[str]) -> bytes:
    """Return the digest that ties a deletion to the sorted `names`."""
    return sha256("\0".join(names).encode()).digest()


def describe_excess(kind: Kind, prefix: str, row_count: int) -> str:
    """Describe the limit that the first `row_count` rows under a prefix exceed."""
    limit = f"{limits.PREFIX_ROWS}"
    if row_count <= limits.PREFIX_ROWS:
        limit = f"{limits.PREFIX_BYTES // limits.MIB} MiB of"
    return f"more than {limit} {kind.collection} start with {prefix}, the limit for one deletion"
