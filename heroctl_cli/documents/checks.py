"""Writes documents one by one, and asks the cluster before what it would refuse.

Rules in the command line would be a second set of them, and refuse what a newer node takes. Whether
a name exists, a place is taken or a right is lacking is known to the cluster only.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Sequence, Set
from typing import Any, Final

from heroctl_core import limits
from heroctl_core.base.formatting import counted
from heroctl_core.client.http_client import Client, path_of
from heroctl_core.client.wire import error_of
from heroctl_core.errors import CommandRejected, HeroctlError

from ..cluster.rows import Row, Told, silent
from ..terminal import output
from . import reading
from .plan import Step

_MISTAKES_SHOWN: Final = 20
_REQUEST_BYTES: Final = limits.API_BODY_BYTES - limits.KIB
# What a document names, by its kind and field, and the least that stands for such a row.
_NAMES: Final = {
    "role": {"policies": "policy"},
    "token": {"policies": "policy", "roles": "role"},
    "ingress": {"job": "job"},
}
_LEAST: Final[dict[str, dict[str, Any]]] = {
    "policy": {"rules": []},
    "role": {"policies": []},
    "job": {"spec": {}},
}


def check(client: Client, steps: Sequence[Step], told: Told = silent) -> None:
    """Nothing when the cluster would take all steps, in this order; else the error of the first
    that it would refuse, which names all of them."""
    if not steps:
        return
    try:
        refused = list(_refused(client, steps, told))
    except CommandRejected as error:
        if error.reason != "not_found":
            raise
        output.warn("this node is of an older release: what is wrong shows when it is written")
        return
    if refused:
        lines = [f"{step.place}: {_bare(step, error)}" for step, error in refused]
        left = len(lines) - _MISTAKES_SHOWN
        more = [f"... and {left} more"] if left > 0 else []
        first = refused[0][1]
        first.message = "\n".join([*lines[:_MISTAKES_SHOWN], *more])
        raise first


def _bare(step: Step, error: HeroctlError) -> str:
    """What is wrong, without the row, which stands before it."""
    return error.message.removeprefix(f"{step.kind} {step.name}: ").removeprefix(f"{step.kind}: ")


def _refused(
    client: Client, steps: Sequence[Step], told: Told
) -> Iterator[tuple[Step, HeroctlError]]:
    """The steps that would be refused. What is too large for one request goes in several."""
    put = {(step.kind, step.name) for step in steps if step.document}
    for part in _parts(steps):
        yield from _refused_of(client, part, put, is_whole=len(part) == len(steps))
        told(len(part))


def _parts(steps: Sequence[Step]) -> Iterator[Sequence[Step]]:
    """What goes together into one request. Of several each has room for as much again, for the rows
    that its documents name."""
    sizes = [len(json.dumps(_operation(step))) + len(", ") for step in steps]
    most = _REQUEST_BYTES if sum(sizes) <= _REQUEST_BYTES else _REQUEST_BYTES // 2
    begin = size = 0
    for number, more in enumerate(sizes):
        if size + more > most and number > begin:
            yield steps[begin:number]
            begin, size = number, 0
        size += more
    yield steps[begin:]


def _refused_of(
    client: Client, steps: Sequence[Step], put: Set[Row], *, is_whole: bool
) -> Iterator[tuple[Step, HeroctlError]]:
    """Those of some steps of a plan that would be refused, when the rows `put` are there."""
    named = [] if is_whole else list(_named(steps, put))
    operations = [*named, *map(_operation, steps)]
    try:
        found = client.write("POST", path_of("check"), {"operations": operations}).body["items"]
    except CommandRejected as error:
        if error.reason != "too_large" or len(steps) < 2:
            raise
        half = len(steps) // 2  # the node takes less than most do
        yield from _refused_of(client, steps[:half], put, is_whole=False)
        yield from _refused_of(client, steps[half:], put, is_whole=False)
        return
    for each in found:
        number = each["operation"] - len(named) - 1
        # Who sees a part only cannot know whether rows will be in each other's way.
        if number >= 0 and (is_whole or each["reason"] != "conflict"):
            yield steps[number], error_of(each)


def _operation(step: Step) -> dict[str, Any]:
    if step.document is None:
        return {"action": "delete", "kind": step.kind, "name": step.name}
    return {**step.document.body, "action": "put"}


def _named(steps: Sequence[Step], put: Set[Row]) -> Iterator[dict[str, Any]]:
    """What stands for the rows that these documents name, and that are `put` by any step."""
    wanted = {
        (kind, str(name))
        for step in steps
        if step.document
        for field, kind in _NAMES.get(step.kind, {}).items()
        for name in _listed(step.document.body.get(field))
    }
    for kind, name in wanted & put:
        yield {"action": "put", "kind": kind, "name": name, **_LEAST[kind]}


def _listed(value: object) -> list[Any]:
    return value if isinstance(value, list) else [value]


def put_all(
    client: Client,
    found: Sequence[reading.Document],
    tell: Callable[[list[dict[str, Any]]], None],
    *,
    expect: int | None = None,
) -> None:
    """Writes documents, once the cluster has looked at all of them. Should one be refused after
    that, its error says which it was.

    `tell` gets what was written also then: it may be a new token, which is never shown again.
    """
    if len(found) > 1:
        check(client, [Step("create", d.kind, d.name, document=d) for d in found])
    written: list[dict[str, Any]] = []
    try:
        for document in found:
            written.append(write_one(client, document, expect=expect))
    except HeroctlError as error:
        if len(found) > 1:
            error.message = (
                f"{document}: {error.message} ({counted(len(written), 'document')} written)"
            )
        elif error.reason == "invalid":
            error.message = f"{document.place}: {error.message}"
        raise
    finally:
        if written:
            tell(written)


def write_one(client: Client, document: reading.Document, *, expect: int | None) -> dict[str, Any]:
    """Writes one document: its kind, name and revision; a new token also has its secret."""
    if document.kind == "metrics":
        path, method = reading.collection(document.kind), "POST"
    else:
        path, method = reading.place(document.kind, document.name), "PUT"
    # Only the first answer to a new token has its secret.
    retry = document.kind != "token"
    answer = client.write(method, path, document.body, expect=expect, retry=retry)
    for warning in answer.body.pop("warnings", ()):
        output.warn(warning)
    return {"kind": document.kind, "name": document.name, **answer.body}
