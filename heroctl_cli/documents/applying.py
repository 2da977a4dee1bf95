"""Looks what documents would change, and does it: as one write where the API can, else in order.

Jobs, secrets, nodes and routes are one transaction, each row at the revision that the plan saw.
Policies and tokens come before it one by one: a transaction cannot hold them, and a new token's
text is in its own answer only.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from heroctl_core import limits
from heroctl_core.client.http_client import Client, path_of
from heroctl_core.errors import ArchiveError, CommandRejected, HeroctlError

from ..cluster.rows import Row, Rows, Told, read_rows, silent
from . import checks, owned, reading
from .checks import write_one
from .plan import Step, in_order, step_for
from .reading import Document
from .records import Owned, Record

_TRANSACTED: Final = frozenset({"node", "job", "secret", "setting", "ingress"})
_PARTS_OF_RECORD: Final = 2  # of its record tell of as many rows as one transaction writes
_PART: Final = re.compile(r"operation (\d+): ")


@dataclass(slots=True)
class Done:
    """What was written so far, in this order: row → revision, and the text of each new token."""

    rows: dict[Row, int] = field(default_factory=dict)
    tokens: dict[str, str] = field(default_factory=dict)

    def add(self, step: Step, answer: dict[str, Any]) -> None:
        """One more row; `answer` is that of the API."""
        self.rows[step.kind, step.name] = answer["revision"]
        if "token" in answer:
            self.tokens[step.name] = answer["token"]


def plan_steps(
    client: Client,
    found: Sequence[Document],
    record: Owned | None = None,
    unread: Sequence[str] = (),
    told: Told = silent,
) -> list[Step]:
    """What each document changes, and with the record of a set what is to be deleted: nothing while
    there are `unread` files."""
    named = [(document.kind, document.name) for document in found if document.kind != "metrics"]
    rows = read_rows(client, named, told)
    steps = [_step(rows, document) for document in found]
    if record is not None:
        steps = list(owned.with_prune(client, record, steps, unread))
    return in_order(steps)


def plan_missing(client: Client, documents: Sequence[Document]) -> list[Step]:
    """Plan to create the documents whose objects do not exist, and leave the others alone.

    Raises CommandRejected denied if the caller may not find out whether one exists.
    """
    rows = read_rows(client, [(document.kind, document.name) for document in documents])
    steps = []
    for document in documents:
        with suppress(ArchiveError):  # it exists, although its value cannot be decrypted
            if rows.get((document.kind, document.name)) is None:
                steps.append(step_for(document, None))
    return in_order(steps)


def _step(rows: Rows, document: Document) -> Step:
    place = document.kind, document.name
    if document.kind == "metrics":
        return Step("create", *place, document=document, why="samples are added")
    try:
        return step_for(document, rows.get(place))
    except ArchiveError:
        return Step("change", *place, document=document, why="its stored value cannot be decrypted")
    except CommandRejected as error:
        if error.reason != "denied":
            raise
        return Step("change", *place, document=document, why="you may not read it: always written")


def to_do(steps: Sequence[Step]) -> list[Step]:
    """Those that write something."""
    return [step for step in steps if step.action not in ("unchanged", "keep")]


def check(
    client: Client, steps: Sequence[Step], record: Owned | None = None, told: Told = silent
) -> None:
    """Nothing when the cluster would take what the steps write, and the record of the set; else the
    error that names all that it would refuse."""
    writes = to_do(steps)
    kept = Record(record, steps).probes(writes) if record else []
    checks.check(client, [*writes, *kept], told)


def execute(
    client: Client,
    steps: Sequence[Step],
    done: Done,
    record: Owned | None = None,
    told: Told = silent,
) -> None:
    """Writes what the steps say into the cluster, and into `done` what became of it, also when an
    error ends it halfway: that says which row it was."""
    writes = to_do(steps)
    kept = Record(record, steps) if record else None
    together = [step for step in writes if step.kind in _TRANSACTED]
    most = limits.TRANSACTION_OPERATIONS - _PARTS_OF_RECORD * bool(kept)
    try:
        for step in writes:
            if step.kind not in _TRANSACTED:
                _write(client, step, done)
                if kept:
                    kept.was_written([step], done.rows[step.kind, step.name])
                told(1)
        for first in range(0, len(together), most):
            part = together[first : first + most]
            _transact(client, part, done, kept)
            told(len(part))
    except BaseException:
        with suppress(HeroctlError):  # what ended it matters more
            _finish(client, kept)
        raise
    _finish(client, kept)


def _write(client: Client, step: Step, done: Done) -> None:
    """One row by itself."""
    try:
        if step.document is None:
            path = reading.place(step.kind, step.name)
            done.add(step, client.write("DELETE", path, expect=step.expect).body)
        else:
            done.add(step, write_one(client, step.document, expect=step.expect))
    except HeroctlError as error:
        raise _at(step, error) from error


def _transact(client: Client, steps: Sequence[Step], done: Done, kept: Record | None) -> None:
    """All of the steps or none, with what the record of the set says of them; in parts where they
    are too large for one entry of the log."""
    record = kept.steps_with(steps) if kept else []
    try:
        answer = _written(client, [*steps, *record])
    except HeroctlError as error:
        if error.reason != "too_large" or len(steps) + len(record) < 2:
            raise
        if len(steps) > 1:
            half = len(steps) // 2
            _transact(client, steps[:half], done, kept)
            _transact(client, steps[half:], done, kept)
            return
        record = []  # the row has no room beside the record, which follows
        answer = _written(client, steps)
    for step in steps:
        done.add(step, answer)
    if kept:
        kept.was_written([*steps, *record], answer["revision"])


def _finish(client: Client, kept: Record | None) -> None:
    """Writes what the record does not say yet: of rows that no transaction took along."""
    if kept:
        for step in kept.rest():
            kept.was_written([step], _written(client, [step])["revision"])


def _written(client: Client, steps: Sequence[Step]) -> dict[str, Any]:
    """The answer to one transaction of these steps. An error says which of them it was."""
    try:
        body = {"operations": [_operation(step) for step in steps]}
        answer: dict[str, Any] = client.write("POST", path_of("transaction"), body).body
    except HeroctlError as error:
        place = _PART.match(error.message)
        if len(steps) > 1 and (place is None or error.reason == "too_large"):
            raise
        error.message = error.message[place.end() if place else 0 :]
        raise _at(steps[int(place[1]) - 1 if place else 0], error) from error
    return answer


def _operation(step: Step) -> dict[str, Any]:
    action = "put" if step.document else "delete"
    body = step.document.body if step.document else {}
    return {**body, "action": action, "kind": step.kind, "name": step.name, "expect": step.expect}


def _at(step: Step, error: HeroctlError) -> HeroctlError:
    """The error, which now says where it was."""
    error.message = f"{step.place}: {error.message}"
    if error.reason == "conflict":
        error.hint = "somebody wrote it meanwhile: apply again"
    return error
