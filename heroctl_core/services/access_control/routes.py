"""The permissions that a route needs beyond `write` on its own name.

A route publishes a job, and can take traffic from other routes of its host.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from ...base.codec import unpack
from ...state.command_kinds import from_operation, to_operation
from ...state.commands import ClaimIngress, Command, PutIngress, Transaction
from ...state.ingress import describe_claim, is_claim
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
    for put in puts:
        row = machine.get("ingress", put.name)
        job = put.spec["job"]
        host = put.spec["host"]
        old = {} if row is None else unpack(row)
        is_changed = is_claim(old, put.spec) or old["port"] != put.spec["port"]
        if is_changed and not actor.may("write", "job", job):
            raise actor.build_denial(f"write ingress {put.name}: that needs write on job {job}")
        if not is_claim(old, put.spec) or actor.may("write", "ingress", f"host:{host}"):
            continue
        names = machine._list_routes_of_host(host)
        if any(not actor.may("write", "ingress", n) and machine.get("ingress", n) for n in names):
            raise actor.build_denial(describe_claim(put.name, host))


def convert_to_claims(actor: Actor, command: Command) -> Command:
    """Return the command with its route puts changed so that the state machine checks the hosts.

    Otherwise two actors could both claim a host before either write has been applied.
    """
    if not any(_iter_route_puts(command)) or find_excess_rule(actor, _WRITE_ALL_ROUTES) is None:
        return command
    rules = [r for p in actor.policies for r in p.rules if r.covers_action("write", "ingress")]
    allowed = [rule.name for rule in rules if rule.effect != "deny"]
    denied = [rule.name for rule in rules if rule.effect == "deny"]

    def convert(operation: list[Any]) -> list[Any]:
        kind, body = operation
        if kind != PutIngress.kind or actor.may("write", "ingress", f"host:{body[1]['host']}"):
            return operation
        return [ClaimIngress.kind, [*body, allowed, denied]]

    if isinstance(command, Transaction):
        return Transaction([convert(operation) for operation in command.operations])
    return from_operation(convert(to_operation(command)))


def _iter_route_puts(command: Command) -> Iterator[PutIngress]:
    if isinstance(command, PutIngress):
        yield command
    elif isinstance(command, Transaction):
        for operation in command.operations:
            if operation[0] == PutIngress.kind:
                yield from _iter_route_puts(from_operation(operation))
