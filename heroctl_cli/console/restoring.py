"""The restore panel of the backups page: a preview of the restore and the commands to run."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from threading import Lock
from typing import Final, Literal

from heroctl_core.base.formatting import format_age, shell_quote
from heroctl_core.errors import HeroctlError
from heroctl_core.kinds import EXTRA_SECTIONS
from heroctl_core.responses.backups import DestinationJson, RestoreTestJson
from heroctl_core.responses.restores import LossJson, PlanJson

from ..backups.revived_tokens import describe_revived_tokens
from .cluster import ClusterApi
from .copies import BackupRow
from .formatting import format_number
from .recovery import find_last_recovery_time_s
from .restore_methods import RestoreMethod, build_disaster_method

_PREVIEW_TTL_MS: Final = 10 * 60_000  # A preview is cached for this long.
# Singular and plural labels by kind. Metrics are left out because they change every minute.
_KINDS: Final = {
    "jobs": ("job", "jobs"),
    "secrets": ("secret", "secrets"),
    **{table: (kind.name, kind.plural) for table, kind in EXTRA_SECTIONS.items()},
    "ingress": ("route", "routes"),
    "nodes": ("machine", "machines"),
    "acl_rules": ("ACL rule", "ACL rules"),
    "acl": ("ACL entry", "ACL entries"),
}
_Effect = Literal["dropped", "changed", "returned"]
_EFFECT_LABELS: Final[Mapping[_Effect, str]] = {
    "dropped": "lost",
    "changed": "rolled back",
    "returned": "restored",
}


@dataclass(frozen=True, slots=True)
class RestorePreview:
    """A preview of a restore, computed at `at_ms`. `refused` is the reason if it would fail."""

    restored: str
    losses: tuple[str, ...]
    refused: str
    at_ms: int
    revived_tokens: tuple[str, ...] = ()


@dataclass(frozen=True, slots=True)
class RestorePanel:
    """The restore panel for the selected backup. `plan` is None until it is requested."""

    backup: BackupRow
    plan: RestorePreview | None
    duration: str
    methods: tuple[RestoreMethod, ...]


class RestorePreviewCache:
    """A thread-safe cache of the most recent restore preview.

    The page reloads every few seconds, and a node has to read the whole archive to compute a
    preview.
    """

    def __init__(self) -> None:
        self._lock = Lock()
        self._previews: dict[str, RestorePreview] = {}

    def get(self, name: str, now_ms: int) -> RestorePreview | None:
        """Return the cached preview for a backup, or None if there is none or it has expired."""
        plan = self._previews.get(name)
        return plan if plan is not None and now_ms - plan.at_ms < _PREVIEW_TTL_MS else None

    def request_preview(self, cluster: ClusterApi, name: str, now_ms: int) -> None:
        """Ask the node for a preview unless one is cached. Only one request runs at a time."""
        with self._lock:
            if self.get(name, now_ms) is not None:
                return
            try:
                plan = build_restore_preview(cluster.preview_restore(name), now_ms)
            except HeroctlError as error:
                plan = RestorePreview("", (), error.message, now_ms)
            self._previews = {name: plan}


def build_restore_preview(response: PlanJson, now_ms: int) -> RestorePreview:
    """Summarize the response of a restore dry run for display."""
    counts = response["counts"]
    refusals = response["refusals"]
    restored = [_format_resource_count(counts[kind], kind) for kind in _KINDS if counts.get(kind)]
    lost = [
        _describe_restore_data_loss(loss) for loss in response["lost"] if loss["kind"] in _KINDS
    ]
    refused = "; ".join(refusal["message"] for refusal in refusals)
    return RestorePreview(
        ", ".join(restored) or "nothing",
        tuple(filter(None, lost)),
        refused,
        now_ms,
        tuple(describe_revived_tokens(response)),
    )


def _describe_restore_data_loss(loss: LossJson) -> str:
    """Describe what a restore does to the rows of one kind, naming them if there are few."""
    descriptions = []
    for effect, label in _EFFECT_LABELS.items():
        if loss[effect]:
            names = loss["names"].get(effect)
            name_list = f": {', '.join(names)}" if names else ""
            descriptions.append(
                f"{_format_resource_count(loss[effect], loss['kind'])} {label}{name_list}"
            )
    return "; ".join(descriptions)


def _format_resource_count(count: int, kind: str) -> str:
    return f"{format_number(count)} {_KINDS[kind][count != 1]}"


def build_restore_panel(
    backup: BackupRow,
    tests: Sequence[RestoreTestJson],
    plan: RestorePreview | None,
    destinations: Mapping[str, DestinationJson],
) -> RestorePanel:
    """Build the restore panel for a backup.

    The commands name the backup, because its time would also select later writes of that second.
    """
    seconds = find_last_recovery_time_s(tests)
    file = shell_quote(f"{backup.source}/{backup.name}")
    return RestorePanel(
        backup,
        plan,
        "" if seconds is None else f"about {format_age(seconds)}",
        (
            RestoreMethod(
                "Preview the restore",
                "A dry run changes nothing.",
                f"heroctl snapshot restore --online --dry-run {file}",
            ),
            RestoreMethod(
                "Restore the running cluster",
                "The previous state is saved, so you can undo the restore.",
                f"heroctl snapshot restore --online {file}",
            ),
            build_disaster_method(backup, destinations),
        ),
    )
