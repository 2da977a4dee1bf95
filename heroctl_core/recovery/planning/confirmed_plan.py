"""Check that a restore still has the effect that the operator confirmed.

Changes to metrics, locks, and the status of jobs and nodes do not invalidate a plan.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from ...base.kinds import EXTRA_SECTIONS
from ...errors import CommandRejected
from ...state.extensions import is_extension
from ..facts import METRICS, Loss
from .content import is_loss_of_saved_copy
from .plan import RestorePlan

_REPLAN_HINT: Final = "the restore has changed nothing: run it again and review the new plan"
_ACCEPT_LOSS_HINT: Final = (
    "; or, with --yes --confirm-cluster NAME, writes made in the meantime are lost and counted in "
    "the report"
)


def check_plan_unchanged(confirmed: RestorePlan, plan: RestorePlan) -> None:
    """Raise CommandRejected if `plan` differs in effect from the confirmed plan."""
    check_losses_unchanged(confirmed, plan.losses)
    if _build_plan_comparison_key(confirmed) != _build_plan_comparison_key(plan):
        raise CommandRejected(
            "conflict",
            "the state has changed since this plan was made",
            hint=_REPLAN_HINT,
        )


def check_losses_unchanged(confirmed: RestorePlan, losses: Sequence[Loss]) -> None:
    """Raise CommandRejected if `losses` differ from those of the confirmed plan.

    Metrics and the copy of a `SnapshotHooks` are ignored, because they change every minute. The
    plan already says that the restore replaces the service's present data.
    """
    before = _map_compared_losses_by_kind(confirmed.losses)
    now = _map_compared_losses_by_kind(losses)
    kinds = sorted(before.keys() | now.keys(), key=lambda kind: (is_extension(kind), kind))
    changed = [
        EXTRA_SECTIONS[kind].plural if kind in EXTRA_SECTIONS else kind
        for kind in kinds
        if before.get(kind) != now.get(kind)
    ]
    if changed:
        raise CommandRejected(
            "conflict",
            f"{' and '.join(changed)} changed since this plan was made",
            hint=_REPLAN_HINT + (_ACCEPT_LOSS_HINT if confirmed.options.online else ""),
        )


def _map_compared_losses_by_kind(losses: Sequence[Loss]) -> dict[str, Loss]:
    compared = (loss for loss in losses if loss.kind != METRICS and not is_loss_of_saved_copy(loss))
    return {loss.kind: loss for loss in compared}


def _build_plan_comparison_key(plan: RestorePlan) -> object:
    """Return the parts of a plan that must not change after the operator confirms it.

    For an online restore, the current state is left out, because a running cluster is written to
    constantly; the data loss is compared separately. The number of uncommitted writes is always
    ignored.
    """
    if plan.options.online:
        return plan.archive, plan.options, plan.lineage, plan.revived, plan.revoked
    target_facts = replace(plan.present, doubtful=0)
    return replace(plan, present=target_facts, warnings=(), was_shown=False)
