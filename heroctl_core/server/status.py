"""How a node is, as the API, the command line and the metrics show it."""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Final

from ..alerts.alert import Alert
from ..alerts.message import told_of
from ..alerts.notifier import Delivery
from ..alerts.visibility import visible_alerts
from ..backup.continuous.lag_summary import Outlook
from ..backup.recovery_point import RecoveryPoint
from ..base.clock import rfc3339
from ..base.formatting import counted
from ..base.json_text import HIDDEN
from ..catalogue.access_control.acl import ANONYMOUS
from ..catalogue.access_control.authorization import OPERATOR, Actor
from ..catalogue.members import shown
from ..catalogue.reads import may_see_table
from ..raft.interface import Member, Mode, RaftStatus
from ..version import __version__

STALLED_AFTER_S: Final = 10.0
_REHEARSAL: Final = (
    "REHEARSAL: this cluster makes no backups and sends no alerts. Do not use it in production"
)
_PAUSED: Final = (
    "PAUSED since the restore: no backups, no retention, no alerts, no scheduled tasks, nothing "
    "expires. When all is as it should be: heroctl cluster resume"
)


@dataclass(frozen=True, slots=True)
class TlsStatus:
    """Until when the certificates of a node are valid, and what is wrong with them."""

    node_expires_ms: int
    authority_expires_ms: int
    warnings: tuple[str, ...] = ()

    def to_json(self) -> dict[str, str]:
        """As the API shows it."""
        return {
            "certificate_expires": rfc3339(self.node_expires_ms),
            "authority_expires": rfc3339(self.authority_expires_ms),
        }


@dataclass(frozen=True, slots=True)
class Status:
    """One look at a node: what its engine last published, and where its state stands."""

    cluster: str
    node: str
    raft: RaftStatus
    revision: int
    epoch: int
    rows: Mapping[str, int] = field(default_factory=dict)
    tls: TlsStatus | None = None  # None: the nodes talk without TLS
    exposed: tuple[str, ...] = ()  # what callers without a token may do, see Acl.warnings
    alerts: tuple[Alert, ...] = ()  # those that hold now
    channels: Mapping[str, Delivery] = field(default_factory=dict)  # who hears of them
    is_paused: bool = False  # see StateMachine.is_paused
    backup: tuple[str, ...] = ()  # where the nodes do not agree, see Agreement.warnings
    backup_failures: Mapping[tuple[str, ...], int] = field(default_factory=dict)  # see NodeBackups
    backup_seconds: Mapping[str, float] = field(default_factory=dict)
    destinations: tuple[str, ...] = ()  # names of this node's configuration
    outlook: Outlook | None = None  # None: no continuous backup
    recovery_point: RecoveryPoint | None = None  # if everything burned now; None: not known yet
    tested_ms: int | None = None  # when a restore test last passed, 0: never; None: the same
    has_unit: bool = True  # systemd runs this node, as heroctl-server
    dropped_log_lines: int = 0  # since the process started
    process_warnings: tuple[str, ...] = ()  # listeners and periodic tasks that fail
    is_rehearsal: bool = False  # see StateMachine.is_rehearsal

    @property
    def mode(self) -> Mode:
        """What this node can do."""
        return self.raft.mode

    @property
    def has_quorum(self) -> bool:
        """True while this node hears a majority of voters that can elect a leader."""
        return self.raft.mode in (Mode.NORMAL, Mode.DEGRADED)

    @property
    def is_ready(self) -> bool:
        """True when a write sent to this node would be taken, and a read shows what is there: a
        node that starts has applied its committed log."""
        has_leader = self.has_quorum and self.raft.leader_id is not None
        return has_leader and self.age_s is not None and self.stall is None

    @property
    def stall(self) -> str | None:
        """A warning while the Raft thread is blocked, which makes the rest of the status old."""
        if self.raft.tick_age_s <= STALLED_AFTER_S or self.raft.role == "stopped":
            return None
        return (
            f"the Raft thread has been blocked for {self.raft.tick_age_s:.0f} s: check the disk of "
            "the data directory and, in an embedded node, log handlers and extensions"
        )

    @property
    def leader(self) -> str | None:
        """The leader's name, when one is known."""
        leader = self._member(self.raft.leader_id)
        return leader.name if leader else None

    @property
    def generation(self) -> int:
        """The number of the newest link of the lineage; 0 before the first start is done."""
        return self.raft.lineage[-1].number if self.raft.lineage else 0

    @property
    def age_s(self) -> float | None:
        """How many seconds this node's copy may be behind; None when it never was up to date."""
        age_s = self.raft.last_contact_s
        return age_s if math.isfinite(age_s) else None

    def _member(self, member_id: str | None) -> Member | None:
        return next((m for m in self.raft.members if m.member_id == member_id), None)

    def _safety(self) -> dict[str, Any]:
        """What is known of backups; nothing in the first seconds after a start."""
        if self.recovery_point is None or self.tested_ms is None:
            return {}
        tested_at = rfc3339(self.tested_ms) if self.tested_ms else None
        return {"recovery_point": self.recovery_point.to_json(), "restore_tested_at": tested_at}

    def to_json(self, actor: Actor = OPERATOR) -> dict[str, Any]:
        """The status as the API and the command line show it to the actor."""
        raft = self.raft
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
            "member_id": raft.member_id,
            "version": __version__,
            "mode": str(raft.mode),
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
            "revision": self.revision,
            "epoch": self.epoch,
            "first_index": raft.first_index,
            "last_index": raft.last_index,
            "commit_index": raft.commit_index,
            "applied_index": raft.applied_index,
            "age_s": None if self.age_s is None else round(self.age_s, 3),
            "tick_age_s": round(raft.tick_age_s, 3),
            "state_ahead_s": round(raft.state_ahead_s, 3),
            "members": shown(raft.members, actor),
            "leader_changes": raft.leader_changes,
            "failed_installs": raft.failed_installs,
            "peers_cut_off": raft.peers_cut_off,
            "rows": {kind: n for kind, n in self.rows.items() if may_see_table(actor, kind)},
            "tls": self.tls.to_json() if self.tls else None,
            **self._safety(),
            "alert_channels": [name if sees_channels else HIDDEN for name in self.channels],
            "exposure": self._backup_lag(actor),
            "alerts": [told_of(alert) for alert in visible_alerts(self.alerts, actor)],
            "warnings": [
                *([_REHEARSAL] if self.is_rehearsal else ()),
                *([_PAUSED] if self.is_paused else ()),
                *filter(None, [self.stall]),
                *self.process_warnings,
                *member_warnings(raft, actor),
                *_filter(self.tls.warnings if self.tls else (), "operator", actor),
                *_filter(self.exposed, "acl", actor, ANONYMOUS),
                *_filter(self.backup, "backup", actor),
                *_filter(failed_channels, "operator", actor, "alerts"),
            ],
        }

    def _backup_lag(self, actor: Actor) -> dict[str, Any] | None:
        """Render the state of continuous backup for the destinations that `actor` may see."""
        if self.outlook is None:
            return None
        lag = self.outlook.to_json()
        destinations = lag["destinations"]
        visible = {
            name: each for name, each in destinations.items() if actor.may_see("backup", name)
        }
        if len(visible) == len(destinations):
            return lag
        # The headline can name a destination; that of the recovery point never does.
        text = HIDDEN if self.recovery_point is None else self.recovery_point.text
        return {**lag, "text": text, "destinations": visible}


def member_warnings(raft: RaftStatus, actor: Actor) -> list[str]:
    """Return the warnings about Raft and other members, which can contain addresses."""
    return _filter(raft.warnings, "operator", actor)


def _filter(warnings: Sequence[str], resource: str, actor: Actor, name: str = "") -> list[str]:
    """Return the warnings if `actor` may read `name`, or else one line that counts them.

    Without a name the actor must be able to read all objects of the resource.
    """
    is_readable = actor.may_see(resource, name) if name else actor.sees_all(resource)
    if is_readable or not warnings:
        return list(warnings)
    return [f"{counted(len(warnings), 'warning')} hidden: needs read permission on {resource}"]
