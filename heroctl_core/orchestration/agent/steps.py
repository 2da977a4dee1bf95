"""Decide what a machine does next for one job. Everything here is pure."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping
from enum import StrEnum
from typing import Final, NamedTuple

from ..drivers.interface import Instance
from .orders import Order

FIRST_BACKOFF_S: Final = 0.5
MAX_BACKOFF_S: Final = 60.0


class Action(StrEnum):
    """What a step does to an instance."""

    CREATE = "create"
    START = "start"
    STOP = "stop"
    REMOVE = "remove"


class Step(NamedTuple):
    """One action on the instance of one version."""

    action: Action
    digest: str


def select_retiring(
    order: Order,
    instances: Mapping[str, Instance],
    ready: Collection[str],
    once_ready: Collection[str],
) -> set[str]:
    """Return the digests of the running instances that must lose their traffic and stop."""
    others = {digest for digest in _select_running(instances) if digest != order.digest}
    if order.digest is None or order.digest in ready:
        return others
    if order.digest not in instances:
        return set()  # Nothing stops before its replacement has been pulled and created.
    abandoned = others - {*once_ready, order.allocation.stable}
    return abandoned | _select_conflicting(instances, order.digest)


def plan_steps(
    order: Order,
    instances: Mapping[str, Instance],
    drained: Collection[str],
    never_ready: Collection[str],
) -> Iterator[Step]:
    """Yield the steps that are possible now, the most urgent first.

    `drained` are the retiring instances that no longer get traffic.

    An old replica that exits before its replacement is ready is restarted if the job may overlap,
    unless the agent has restarted since it created the replacement. Otherwise it waits for the
    rollback.
    """
    wanted = order.digest
    stable = order.allocation.stable
    running = _select_running(instances)
    if wanted is not None and wanted not in running:
        if wanted not in instances:
            yield Step(Action.CREATE, wanted)
        elif not _select_conflicting(instances, wanted):
            yield Step(Action.START, wanted)
    is_pending = wanted not in (None, stable) and (wanted in never_ready or wanted not in instances)
    if is_pending and stable and stable in instances and running <= {wanted}:
        pair = [item for digest, item in instances.items() if digest in (stable, wanted)]
        if all(item.config.version.spec.may_overlap for item in pair):
            yield Step(Action.START, stable)  # It has exited, and its replacement may never serve.
    for digest in sorted(drained):
        yield Step(Action.STOP, digest)
    # The stable version is kept during a rollout, so that a rollback needs no registry or secret.
    kept = set() if wanted is None else {wanted, stable}
    for digest in sorted(instances.keys() - running - kept):
        yield Step(Action.REMOVE, digest)


def compute_backoff_s(failures: int) -> float:
    """Return the delay before the next attempt after this many failures in a row."""
    return min(FIRST_BACKOFF_S * 2.0 ** min(failures - 1, 16), MAX_BACKOFF_S)


def _select_running(instances: Mapping[str, Instance]) -> set[str]:
    return {digest for digest, instance in instances.items() if instance.is_running}


def _select_conflicting(instances: Mapping[str, Instance], wanted: str) -> set[str]:
    """Return the running instances that may not run together with `wanted`."""
    return {
        digest
        for digest in _select_running(instances) - {wanted}
        if not all(instances[item].config.version.spec.may_overlap for item in (digest, wanted))
    }
