"""The permissions that involve the orchestrator's settings. This module is imported on demand.

An allocation tells agents what to run and lets them read secrets, so writing one takes more than
the permission to write settings.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from ...base.codec import unpack
from ...base.kinds import KINDS
from ...errors import Invalid
from ...values.jobs.allocation import (
    ALLOCATIONS_PREFIX,
    DRAINS_PREFIX,
    RUNNING_PREFIX,
    Allocation,
    parse_order,
)
from ...values.jobs.secrets import is_shared_with_job
from ..backup_records.declarations import RESTORED, UPGRADED
from ..backup_records.milestones import find_milestone
from ..reads import Fields
from .authorization import Actor

if TYPE_CHECKING:
    from ...state.view import View


def check_reserved_setting(actor: Actor, action: str, name: str) -> None:
    """Raise Denied unless the actor has the extra permission to write or delete this setting."""
    if name.startswith((ALLOCATIONS_PREFIX, DRAINS_PREFIX)):
        if not actor.may("write", "operator", "*"):
            raise actor.build_denial(f"{action} setting {name}: that needs write on operator")
    elif name.startswith(RUNNING_PREFIX) and action == "write":
        machine = name.removeprefix(RUNNING_PREFIX).rpartition("/")[0]
        if not actor.may("run", "node", machine):
            raise actor.build_denial(f"write setting {name}: that needs run on node {machine}")


def find_machine_using_secret(
    actor: Actor, view: View, name: str, current: Fields, wanted: Fields
) -> str | None:
    """Return a machine of the actor whose job may use a version of the secret `name`, or None.

    `current` holds the fields of the secret's current version, and `wanted` those of the requested
    one. Both must be shared with the job, and an earlier version must be the allocated one.
    """
    for job, allocation in _iter_orders_that_mention(view, name):
        if not all(is_shared_with_job(fields["metadata"], job) for fields in (current, wanted)):
            continue
        for machine, digest in allocation.machines.items():
            if not digest or allocation.keeps(machine) or not actor.may("run", "node", machine):
                continue
            # A rollback may return to the stable version at any time.
            for used in filter(None, (digest, allocation.stable)):
                stamp = allocation.versions[used].secrets.get(name)
                if stamp is not None and wanted["version"] in (current["version"], stamp.version):
                    return machine
    return None


def _iter_orders_that_mention(view: View, text: str) -> Iterator[tuple[str, Allocation]]:
    """Yield the job and the allocation of each row that agents act on and that contains `text`."""
    upgraded = find_milestone(view, UPGRADED)
    restored = find_milestone(view, RESTORED)
    encoded = text.encode()
    for key, row in view.by_name(KINDS["setting"].table, ALLOCATIONS_PREFIX):
        if encoded not in row:  # Parsing every allocation would make each read slow.
            continue
        job = key.removeprefix(ALLOCATIONS_PREFIX)
        fields = unpack(row)
        try:
            allocation = parse_order(
                job,
                unpack(fields["value"]),
                fields["revision"],
                upgraded_revision=upgraded,
                restored_revision=restored,
            )
        except (Invalid, ValueError):
            continue  # A malformed allocation places nothing.
        if allocation is not None:
            yield job, allocation
