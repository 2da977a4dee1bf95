"""The permissions that a route needs beyond `write` on its own name.

A route publishes a job, and can take traffic from other routes of its host.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from ...base.codec import unpack
from ...state.command_kinds import from_operation
from ...state.commands import Command, PutIngress, Transaction
from ...state.machine import StateMachine
from ...values.permissions import Rule
from .authorization import Actor
from .grants import find_excess_rule

_WRITE_ALL_ROUTES: Final = (Rule("ingress", "*", ("write",)),)


def check_route_permissions(actor: Actor, command: Command, machine: StateMachine) -> None:
    """Raise Denied if the command gives a route a job or a host that is not the actor's."""
    puts = list(_iter_route_puts(command))
    if not puts or find_excess_rule(actor, _WRITE_ALL_ROUTES) is None:
        return
    foreign_hosts = {
        unpack(row)["host"].lower()
        for part in filter(None, machine.current_rows("ingress").parts)
        for name, row in part.copy().items()  # Another thread may be applying a write.
        if not actor.may("write", "ingress", name)
    }
    for put in puts:
        row, job, host = machine.get("ingress", put.name), put.spec["job"], put.spec["host"]
        old = {} if row is None else unpack(row)
        changed = {key for key in ("host", "path", "job", "port") if old.get(key) != put.spec[key]}
        if changed and not actor.may("write", "job", job):
            raise actor.build_denial(f"write ingress {put.name}: that needs write on job {job}")
        is_shared = any(_covers(host, other) or _covers(other, host) for other in foreign_hosts)
        if changed - {"port"} and is_shared and not actor.may("write", "ingress", f"host:{host}"):
            raise actor.build_denial(
                f"write ingress {put.name}: other routes match its host, so that needs write on "
                f"them or on ingress host:{host}"
            )


def _iter_route_puts(command: Command) -> Iterator[PutIngress]:
    if isinstance(command, PutIngress):
        yield command
    elif isinstance(command, Transaction):
        for operation in command.operations:
            if operation[0] == PutIngress.kind:
                yield from _iter_route_puts(from_operation(operation))


def _covers(pattern: str, host: str) -> bool:
    """Return whether a route for `pattern` matches requests for `host`."""
    return pattern in ("*", host, f"*.{host.partition('.')[2]}")
