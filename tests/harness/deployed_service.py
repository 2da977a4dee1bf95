"""The releases of a service with two typed extensions, one with dataclass rows and one with models.

Every call counts a visit. Code that knows the field `points` also awards a point, so the results
say what each row must hold in the end.

Run as `python -m tests.harness.deployed_service RELEASE FOLDER NAME LISTEN PEER...`.
"""

from __future__ import annotations

import signal
import sys
from collections.abc import Mapping
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import Any

from pydantic import BaseModel

from heroctl_core import CallStamp, Conflict, ControlPlane, Reply, TypedExtension


@dataclass(frozen=True, slots=True)
class User:
    visits: int = 0


@dataclass(frozen=True, slots=True)
class UserWithPoints:
    visits: int = 0
    points: int = 0


class UserModel(BaseModel):
    visits: int = 0


class UserModelWithPoints(BaseModel):
    visits: int = 0
    points: int = 0


@dataclass(frozen=True, slots=True)
class Totals:
    """The row of version 2."""

    visit_count: int = 0
    point_count: int = 0


@dataclass(frozen=True, slots=True)
class Receipt:
    """The result of a call: the number of the visit, and who counted it."""

    visit: int
    has_point: bool
    node: str


def _visit(
    row_type: Any, node: str, rows: Mapping[str, Any], key: str, _: CallStamp
) -> Reply[Any, Receipt]:
    user = rows.get(key) or row_type()
    changes = {"visits": user.visits + 1}
    if hasattr(user, "points"):
        changes["points"] = user.points + 1
    is_model = isinstance(user, BaseModel)
    changed = user.model_copy(update=changes) if is_model else replace(user, **changes)
    return Reply({key: changed}, Receipt(changed.visits, "points" in changes, node))


def _visit_v2(
    node: str, rows: Mapping[str, Totals], key: str, _: CallStamp
) -> Reply[Totals, Receipt]:
    old = rows.get(key, Totals())
    new = Totals(old.visit_count + 1, old.point_count + 1)
    return Reply({key: new}, Receipt(new.visit_count, has_point=True, node=node))


def _upgrade(user: Any, _version: int) -> Totals:
    return Totals(user.visits, user.points)


RELEASES = ("original", "added field", "registers v2", "calls v2")
TABLES = ("dataclass", "pydantic")
_ORIGINAL_ROWS = {"dataclass": User, "pydantic": UserModel}
_EXTENDED_ROWS = {"dataclass": UserWithPoints, "pydantic": UserModelWithPoints}
Definition = TypedExtension[str, Any, Receipt]


def define(release: str, table: str, node: str = "") -> Definition:
    """Return the definition of a table that a release registers."""
    row_type = (_ORIGINAL_ROWS if release == "original" else _EXTENDED_ROWS)[table]
    types: dict[str, Any] = {"command_type": str, "result_type": Receipt}
    first = TypedExtension(table, partial(_visit, row_type, node), row_type=row_type, **types)
    if release in ("original", "added field"):
        return first
    return TypedExtension(
        table,
        partial(_visit_v2, node),
        row_type=Totals,
        version=2,
        previous=first,
        upgrade=_upgrade,
        **types,
    )


def visit(release: str, table: str, cp: Any, key: str) -> Receipt:
    """Make a call as a release does. For version 2, this follows docs/how-to/extensions.md."""

    def call(defining_release: str) -> Receipt:
        receipt: Receipt = define(defining_release, table).bind(cp).call(key).result
        return receipt

    if release != "registers v2":
        return call(release)
    try:
        return call("added field")
    except Conflict:  # The next deploy has begun, and version 2 wrote the row.
        return call(release)


def compute_totals(receipts: list[Receipt]) -> Totals:
    """Return the row that these calls must have left, and check that each counted exactly once."""
    assert sorted(receipt.visit for receipt in receipts) == list(range(1, len(receipts) + 1))
    return Totals(len(receipts), sum(receipt.has_point for receipt in receipts))


def main(release: str, folder: str, name: str, listen: str, *peers: str) -> None:
    stop = {signal.SIGTERM}
    signal.pthread_sigmask(signal.SIG_BLOCK, stop)
    with ControlPlane.open(
        data_dir=Path(folder, name),
        key_file=Path(folder, "key"),
        name=name,
        listen=listen,
        peers=list(peers),
        extensions=[define(release, table, name) for table in TABLES],
        socket=True,
        wait_s=0,
    ):
        signal.sigwait(stop)


if __name__ == "__main__":
    main(*sys.argv[1:])
