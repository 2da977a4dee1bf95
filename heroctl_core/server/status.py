"""The status of a node, as reported by the API, the CLI and the metrics."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import field, replace
from typing import Final

from ..alerts.message import serialize_active_alert
from ..alerts.notifier import Delivery
from ..alerts.visibility import visible_alerts
from ..backup.health.lag import LagSummary
from ..backup.health.recovery_point import RecoveryPoint
from ..base.clock import rfc3339
from ..base.deferred import dataclass
from ..base.formatting import format_count
from ..base.recorded_phrases import UNREADABLE_RECOVERY_POINT
from ..base.redaction import HIDDEN
from ..raft.interface import Mode, RaftStatus
from ..responses.backups import LagJson, RecoveryPointJson
from ..responses.cluster import OptionalStatusJson, SizesJson, StatusJson, TlsJson
from ..services.access_control.acl import ANONYMOUS
from ..services.access_control.authorization import OPERATOR, Actor
from ..services.members import serialize_members
from ..services.reads import may_list_any, may_see_table
from ..state.permissions import RESOURCES
from ..values.alerts import Alert
from ..version import __version__

STALLED_AFTER_S: Final = 10.0
_REHEARSAL_WARNING: Final = (
    "REHEARSAL: this cluster makes no backups and sends no alerts. Do not use it in production"
)
_PAUSED_REHEARSAL_WARNING: Final = "PAUSED since the restore: tasks and expiry are suspended"
_PAUSED_WARNING: Final = (
    "PAUSED since the restore: backups, retention, alerts, scheduled tasks and expiry are "
    "suspended. After checking the restored state, run: heroctl cluster resume"
)


@dataclass(frozen=True, slots=True)
class TlsStatus:
    """The expiry times of a node's certificates, and any problems with them.

    Attributes:
        node_expires_ms: The expiry time of the node's certificate, in Unix milliseconds.
        authority_expires_ms: The expiry time of the CA certificate, in Unix milliseconds.
        warnings: Descriptions of problems with the certificates.
    """

    node_expires_ms: int
    authority_expires_ms: int
    warnings: tuple[str, ...] = ()

    def to_json(self) -> TlsJson:
        """Return the expiry times in the form that the API uses."""
        return {
            "certificate_expires": rfc3339(self.node_expires_ms),
            "authority_expires": rfc3339(self.authority_expires_ms),
        }


@dataclass(frozen=True, slots=True)
class Status:
    """An immutable report of a node's Raft status, state and backups at one moment.

    Attributes:
        cluster: The name of the cluster.
        node: The name of this node.
        raft: The status that the Raft thread last published.
        revision: The revision of this node's state.
        epoch: The epoch of this node's state.
        rows: The number of rows of each kind.
        tls: The status of the certificates, or None if the cluster does not use TLS.
        exposed: Warnings about what callers without a token may do.
        alerts: The active alerts.
        channels: The delivery state of each alert channel.
        is_paused: Whether background work is paused after a restore.
        backup: Warnings about backup settings that differ between nodes.
        backup_failures: The number of backup failures on this node, by destination and reason.
        backup_seconds: The duration of each phase of this node's latest backup.
        destinations: The names of the backup destinations in this node's configuration.
        outlook: The lag of continuous backup, or None if it is disabled.
        recovery_point: The data that would be lost if the site were lost now, or None if it is not
            known yet or the backups cannot be read.
        tested_ms: The time at which a restore test last passed, in Unix milliseconds. It is 0 if
            none has passed, and None if it is not known yet.
        has_unit: Whether systemd runs this node as the unit heroctl-server.
        dropped_log_lines: The number of log lines dropped since the process started.
        process_warnings: Warnings about failing listeners and periodic tasks.
        is_rehearsal: Whether the cluster was restored as a rehearsal, so that it makes no backups
            and sends no alerts.
        state_bytes: The total size of all rows, or None while the node does not have its state.
        state_limit_bytes: The size from which the node refuses writes that grow the state.
        memory_needed_bytes: The memory that a node needs to run and to recover this state.
        memory_limit_bytes: The memory of the node's machine or container, or None if unknown.
    """

    cluster: str
    node: str
    raft: RaftStatus
    revision: int
    epoch: int
    rows: Mapping[str, int] = field(default_factory=dict)
    tls: TlsStatus | None = None
    exposed: tuple[str, ...] = ()
    alerts: tuple[Alert, ...] = ()
    channels: Mapping[str, Delivery] = field(default_factory=dict)
    is_paused: bool = False
    backup: tuple[str, ...] = ()
    backup_failures: Mapping[tuple[str, ...], int] = field(default_factory=dict)
    backup_seconds: Mapping[str, float] = field(default_factory=dict)
    destinations: tuple[str, ...] = ()
    outlook: LagSummary | None = None
    recovery_point: RecoveryPoint | None = None
    tested_ms: int | None = None
    has_unit: bool = True
    dropped_log_lines: int = 0
    process_warnings: tuple[str, ...] = ()
    is_rehearsal: bool = False
    _is_config_shared: bool = False
    state_bytes: int | None = None
    state_limit_bytes: int | None = None
    memory_needed_bytes: int | None = None
    memory_limit_bytes: int | None = None
    _deny_mistakes: tuple[str, ...] = ()  # Stored deny rules that probably match nothing.
    _metric_point: RecoveryPoint | None = None  # See `Protection.metric_point`.

    @property
    def mode(self) -> Mode:
        """The node's operating mode, such as NORMAL, DEGRADED or READ_ONLY."""
        return self.raft.mode

    @property
    def has_quorum(self) -> bool:
        """Whether this node is in contact with a majority of voters that can elect a leader."""
        return self.raft.mode in (Mode.NORMAL, Mode.DEGRADED)

    @property
    def is_ready(self) -> bool:
        """Whether this node is a voter, accepts writes and has applied its committed log."""
        if self.raft.role == "learner":
            return False  # A rolling deploy that stopped the next member now would lose the quorum.
        has_leader = self.has_quorum and self.raft.leader_id is not None
        return has_leader and self.age_s is not None and self._write_obstacle is None

    @property
    def _write_obstacle(self) -> str | None:
        """Why this node cannot complete writes, if its mode does not already explain that."""
        return self.stall or (self.raft._write_obstacle if self.has_quorum else None)

    @property
    def stall(self) -> str | None:
        """A warning if the Raft thread is blocked, which makes the status outdated; else None."""
        if self.raft.tick_age_s <= STALLED_AFTER_S or self.raft.role == "stopped":
            return None
        return (
            f"the Raft thread has been blocked for {self.raft.tick_age_s:.0f} s: check the disk of "
            "the data directory and, in an embedded node, log handlers and extensions"
        )

    @property
    def leader(self) -> str | None:
        """The name of the leader, or None if no leader is known."""
        return find_leader_name(self.raft)

    @property
    def generation(self) -> int:
        """The current generation number, or 0 until the node's first start has completed."""
        return get_generation(self.raft)

    @property
    def age_s(self) -> float | None:
        """The seconds by which this node may be behind, or None if it was never up to date."""
        age_s = self.raft.last_contact_s
        return age_s if math.isfinite(age_s) else None

    @property
    def version(self) -> str:
        """The release that this node runs."""
        return __version__

    @property
    def warnings(self) -> list[str]:
        """All warnings that `heroctl status` shows."""
        return self.to_json()["warnings"]

    def _serialize_recovery_point(self) -> RecoveryPointJson | None:
        """Return the recovery point, or None if the node has no basis for one.

        While the backups cannot be read, it has no seconds but keeps its keys, so that a monitoring
        script reports the outage instead of crashing.
        """
        if self.recovery_point is not None:
            return self.recovery_point.to_json()
        if self._metric_point is None:
            return None
        unknown = RecoveryPoint(None, self._metric_point.is_offsite)
        return {**unknown.to_json(), "text": UNREADABLE_RECOVERY_POINT}

    def _serialize_recovery_status(self) -> OptionalStatusJson:
        known: OptionalStatusJson = {}
        if (point := self._serialize_recovery_point()) is not None:
            known["recovery_point"] = point
        if self.tested_ms is not None:
            known["restore_tested_at"] = rfc3339(self.tested_ms) if self.tested_ms else None
        return known

    def _serialize_sizes(self, actor: Actor) -> SizesJson:
        """Return the sizes, or none of them to an actor who may not see the alert about them.

        The exact size of the state would reveal the length of each value that is written.
        """
        is_visible = actor.may("read", "operator", "alerts")
        return {
            "state_bytes": self.state_bytes if is_visible else None,
            "state_limit_bytes": self.state_limit_bytes if is_visible else None,
            "memory_needed_bytes": self.memory_needed_bytes if is_visible else None,
            "memory_limit_bytes": self.memory_limit_bytes if is_visible else None,
        }

    def to_json(self, actor: Actor = OPERATOR) -> StatusJson:
        """Return the status in the form that the API and the CLI use.

        Args:
            actor: The caller. Details that it has no permission to see are hidden.

        Returns:
            The JSON object that `GET /v1/status` returns.
        """
        raft = self.raft
        lock_pause_s = self.raft._lock_pause_s
        sees_channels = actor.may("read", "operator", "alerts")
        failed_channels = [
            f"alert channel {name} failed: {delivery.problem}"
            for name, delivery in self.channels.items()
            if delivery.problem is not None
        ]
        return {
            "cluster": self.cluster,
            "cluster_id": raft.cluster_id,
            "node": self.node,
            "caller": actor.name,
            "caller_reads": _list_readable_resources(actor),
            "member_id": raft.member_id,
            "version": __version__,
            "mode": raft.mode.value,
            "mode_since": rfc3339(raft.mode_since_ms),
            "has_quorum": self.has_quorum,
            "is_ready": self.is_ready,
            "role": raft.role,
            "leader": self.leader,
            "term": raft.term,
            "generation": self.generation,
            "restore_id": raft.lineage[-1].restore_id if raft.lineage else None,
            "fencing": raft.fencing,
            "is_paused": self.is_paused,
            "is_rehearsal": self.is_rehearsal,
            "has_unit": self.has_unit,
            "lock_pause_s": None if math.isinf(lock_pause_s) else math.ceil(lock_pause_s),
            "is_config_shared": self._is_config_shared,
            "revision": self.revision,
            "epoch": self.epoch,
            "first_index": raft.first_index,
            "last_index": raft.last_index,
            "commit_index": raft.commit_index,
            "applied_index": raft.applied_index,
            "age_s": None if self.age_s is None else round(self.age_s, 3),
            "tick_age_s": round(raft.tick_age_s, 3),
            "state_ahead_s": round(raft.state_ahead_s, 3),
            "members": serialize_members(raft.members, actor),
            "leader_changes": raft.leader_changes,
            "failed_installs": raft.failed_installs,
            "peers_cut_off": raft.peers_cut_off,
            "rows": {kind: n for kind, n in self.rows.items() if may_see_table(actor, kind)},
            **self._serialize_sizes(actor),
            "tls": self.tls.to_json() if self.tls else None,
            **self._serialize_recovery_status(),
            "alert_channels": [name if sees_channels else HIDDEN for name in self.channels],
            "exposure": self._serialize_backup_lag(actor),
            "alerts": [
                serialize_active_alert(alert) for alert in visible_alerts(self.alerts, actor)
            ],
            "warnings": [
                *([_REHEARSAL_WARNING] if self.is_rehearsal else ()),
                *([_PAUSED_WARNING] if self.is_paused and not self.is_rehearsal else ()),
                *([_PAUSED_REHEARSAL_WARNING] if self.is_paused and self.is_rehearsal else ()),
                *filter(None, [self._write_obstacle]),
                *self.process_warnings,
                *get_member_warnings(
                    _omit_unconfirmed_restore_warning(raft) if self.is_rehearsal else raft, actor
                ),
                *_hide_warnings_unless_permitted(
                    self.tls.warnings if self.tls else (), "operator", actor
                ),
                *_hide_warnings_unless_permitted(self.exposed, "acl", actor, ANONYMOUS),
                *_hide_warnings_unless_permitted(self._deny_mistakes, "acl", actor),
                *_hide_warnings_unless_permitted(self.backup, "backup", actor),
                *_hide_warnings_unless_permitted(failed_channels, "operator", actor, "alerts"),
            ],
        }

    def _serialize_backup_lag(self, actor: Actor) -> LagJson | None:
        """Render the state of continuous backup for the destinations that `actor` may see."""
        if self.outlook is None:
            return None
        lag = self.outlook.to_json()
        destinations = lag["destinations"]
        visible = {
            name: entry for name, entry in destinations.items() if actor.may_see("backup", name)
        }
        if len(visible) == len(destinations):
            return lag
        # The summary text can name a destination, whereas the recovery point's text never does.
        text = "unknown" if self.recovery_point is None else self.recovery_point.text
        return {**lag, "text": text, "destinations": visible}


def _list_readable_resources(actor: Actor) -> list[str]:
    """Return the resource types that `actor` may list, and "audit" for the audit log."""
    is_readable = {resource: may_list_any(actor, resource) for resource in RESOURCES - {"*"}}
    # Unlike other lists, the backup status is not filtered by name.
    may_list_backups = actor.may("list", "backup", "*")
    is_readable["backup"] = may_list_backups and actor.may("read", "backup", "schedule")
    is_readable["audit"] = actor.may("read", "operator", "audit")
    return sorted(name for name in is_readable if is_readable[name])


def _omit_unconfirmed_restore_warning(raft: RaftStatus) -> RaftStatus:
    """Return the Raft status without the warning that old members have not rejoined.

    In a restore rehearsal, the old members are the production cluster and must keep running.
    """
    warnings = tuple(text for text in raft.warnings if text != raft._unconfirmed_warning)
    return replace(raft, warnings=warnings)


def get_member_warnings(raft: RaftStatus, actor: Actor) -> list[str]:
    """Return the warnings about Raft and other members, which can contain addresses."""
    return _hide_warnings_unless_permitted(raft.warnings, "operator", actor)


def _hide_warnings_unless_permitted(
    warnings: Sequence[str], resource: str, actor: Actor, name: str = ""
) -> list[str]:
    """Return the warnings if `actor` may read their subject, or else one line with a count.

    The subject is the object `name` of type `resource`, or all such objects if `name` is empty.
    """
    is_readable = actor.may_see(resource, name) if name else actor.sees_all(resource)
    if is_readable or not warnings:
        return list(warnings)
    return [f"{format_count(len(warnings), 'warning')} hidden: needs read permission on {resource}"]


def find_leader_name(raft: RaftStatus) -> str | None:
    return next((m.name for m in raft.members if m.member_id == raft.leader_id), None)


def get_generation(raft: RaftStatus) -> int:
    """Return the generation number, or 0 until the node's first start has completed."""
    return raft.lineage[-1].number if raft.lineage else 0
