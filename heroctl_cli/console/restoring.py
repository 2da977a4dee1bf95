"""What a restore of one backup would do, and what to type for it."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from threading import Lock
from typing import Any, Final

from heroctl_core.base.formatting import age, in_command
from heroctl_core.errors import HeroctlError

from .cluster import Cluster
from .copies import Backup
from .formatting import number
from .recovery import last_recovery_s

_PLAN_MS: Final = 10 * 60_000  # a plan is shown for so long
# What comes back and is lost, as people call it; metrics come every minute.
_KINDS: Final = {
    "jobs": ("job", "jobs"),
    "secrets": ("secret", "secrets"),
    "ext-heroctl-settings": ("setting", "settings"),
    "ingress": ("route", "routes"),
    "nodes": ("machine", "machines"),
    "acl_rules": ("acl rule", "acl rules"),
    "acl": ("right", "rights"),
    "ext-heroctl-tasks": ("task", "tasks"),
}
_FATES: Final = {"dropped": "lost", "changed": "as it was", "returned": "back again"}


@dataclass(frozen=True, slots=True)
class Plan:
    """What a restore of one backup would do, seen at `at_ms`; `refused`: why it would not."""

    comes_back: str
    is_lost: tuple[str, ...]
    refused: str
    at_ms: int


@dataclass(frozen=True, slots=True)
class Way:
    """A way to restore it: what it is for, and what to type."""

    title: str
    text: str
    command: str


@dataclass(frozen=True, slots=True)
class Restore:
    """That of the backup that was chosen. `plan` is None until somebody has asked for it."""

    backup: Backup
    plan: Plan | None
    takes: str
    ways: tuple[Way, ...]


class Plans:
    """Those that were worked out lately, by backup. The page is loaded again every few seconds, and
    a node reads the whole archive for a plan. Any thread."""

    def __init__(self) -> None:
        self._lock = Lock()
        self._known: dict[str, Plan] = {}

    def get(self, name: str, now_ms: int) -> Plan | None:
        """The plan; None when there is none, or an old one."""
        plan = self._known.get(name)
        return plan if plan is not None and now_ms - plan.at_ms < _PLAN_MS else None

    def ask(self, cluster: Cluster, name: str, now_ms: int) -> None:
        """Has the node work it out; one at a time."""
        with self._lock:
            if self.get(name, now_ms) is not None:
                return
            try:
                plan = plan_of(cluster.plan(name), now_ms)
            except HeroctlError as error:
                plan = Plan("", (), error.message, now_ms)
            self._known = {name: plan}


def plan_of(answer: Mapping[str, Any], now_ms: int) -> Plan:
    """The plan in words, of the answer to a dry run."""
    counts, refusals = answer["counts"], answer["refusals"]
    back = [_counted(counts[kind], kind) for kind in _KINDS if counts.get(kind)]
    lost = [_lost(loss) for loss in answer["lost"] if loss["kind"] in _KINDS]
    refused = "; ".join(refusal["message"] for refusal in refusals)
    return Plan(", ".join(back) or "nothing", tuple(filter(None, lost)), refused, now_ms)


def _lost(loss: Mapping[str, Any]) -> str:
    """What becomes of one kind, with names where they are few."""
    told = []
    for fate, words in _FATES.items():
        if loss[fate]:
            names = loss["names"].get(fate)
            named = f": {', '.join(names)}" if names else ""
            told.append(f"{_counted(loss[fate], loss['kind'])} {words}{named}")
    return "; ".join(told)


def _counted(count: int, kind: str) -> str:
    return f"{number(count)} {_KINDS[kind][count != 1]}"


def restore_of(backup: Backup, tests: Sequence[Mapping[str, Any]], plan: Plan | None) -> Restore:
    """What to type for a backup: its time is shorter than its name."""
    seconds, at = last_recovery_s(tests), in_command(backup.created_at)
    return Restore(
        backup,
        plan,
        "" if seconds is None else f"about {age(seconds)}",
        (
            Way(
                "See the plan first",
                "It changes nothing.",
                f"heroctl snapshot restore --online --dry-run --at {at}",
            ),
            Way(
                "All of it, while the cluster runs",
                "The state before is kept, so there is a way back.",
                f"heroctl snapshot restore --online --at {at}",
            ),
            Way(
                "When every node is lost",
                "On a new machine with server.yaml and the backup key.",
                f"heroctl snapshot restore --at {at}",
            ),
        ),
    )
