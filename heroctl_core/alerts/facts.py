"""The inputs of the alert rules: a node's view of itself and its cluster, as plain values."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Final

from ..crypto.renewal import Renewal
from ..services.backup_records.backup_records import Archive, RestoreTest, Run
from ..services.backup_records.collisions import Collision
from ..services.backup_records.damage import DamageFinding
from ..services.backup_records.earlier_cluster import EarlierCluster
from ..services.backup_records.record_types import FormerDestination, MissedWrites
from ..values.tasks import Task

if TYPE_CHECKING:
    from ..values.jobs.status import JobStatus

HOUR_MS: Final = 3_600_000


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreTestFacts:
    """The restore test history, newest first. Present if tests are scheduled or one failed."""

    max_age_ms: int | None  # None if no tests are scheduled.
    failed: tuple[RestoreTest, ...] = ()  # Failures that no later test has cleared.
    ended: tuple[RestoreTest, ...] = ()
    again_ms: int | None = None  # When an inconclusive test will be retried.
    catch_up_ms: int = 0  # While this node is starting, when a test was last due.

    @property
    def last_ended(self) -> RestoreTest | None:
        return self.ended[0] if self.ended else None


@dataclass(frozen=True, slots=True, kw_only=True)
class BackupFacts:
    """The state of scheduled backups, if they are or once were enabled. Lists are newest first.

    Attributes:
        max_age_ms: The age at which the newest verified snapshot becomes overdue.
        are_off: Whether backups are disabled. If so, `archives` is the only other field that is
            set.
        destinations: The destinations that must receive every snapshot.
        directories: Those of them that are directories, whose disk may not be mounted.
        has_key: Whether a backup key or a recipient is configured.
        unconfirmed_ms: When the generation started waiting for confirmation.
        uncopied_key: The id of a key that may exist only on the nodes.
        former_destinations: The destinations that still need a move marker, by URL id.
        key_problem: Why this node cannot encrypt with the cluster's current key.
        lag_s: The continuous backup lag of each destination.
        collision: A stored state that the cluster does not have, which stops all backups.
        damage: The findings at each destination that no repair or newer snapshot has answered.
        losses: The findings at each destination that have made revisions unrestorable.
        repaired: The latest loss that this node has seen repaired at each location.
        conflict: The reason why `restore --latest` would not select this cluster.
        earlier_cluster: The cluster over whose backups this one started empty.
        missed_writes: The record of stored writes that the last restore did not see.
        retention_warnings: The reason why each destination keeps old snapshots.
        catch_up_ms: While this node is starting, when a backup was last due. Otherwise 0.
    """

    max_age_ms: int
    are_off: bool = False
    destinations: tuple[str, ...] = ()
    directories: tuple[str, ...] = ()
    has_key: bool = True
    unconfirmed_ms: int | None = None
    uncopied_key: str | None = None
    former_destinations: Mapping[str, FormerDestination] = field(default_factory=dict)
    key_problem: str | None = None
    runs: tuple[Run, ...] = ()
    archives: tuple[Archive, ...] = ()
    lag_s: Mapping[str, float] = field(default_factory=dict)
    collision: Collision | None = None
    damage: Mapping[str, Sequence[DamageFinding]] = field(default_factory=dict)
    losses: Mapping[str, Sequence[DamageFinding]] = field(default_factory=dict)
    repaired: Mapping[str, DamageFinding] = field(default_factory=dict)
    conflict: str | None = None
    earlier_cluster: EarlierCluster | None = None
    missed_writes: MissedWrites | None = None
    retention_warnings: Mapping[str, str] = field(default_factory=dict)
    catch_up_ms: int = 0


@dataclass(frozen=True, slots=True)
class RecoveryFacts:
    """The state of automatic recovery on a node with `cluster.recover`.

    Each problem is a reason and a hint.

    Attributes:
        wait: Why the node has no state, or has not confirmed the one that it has restored.
        waited_s: For how long it has been waiting, for whatever reasons.
        sign_obstacle: The lasting problem with this node's sign of life.
    """

    wait: tuple[str, str] | None = None
    waited_s: float = 0.0
    sign_obstacle: tuple[str, str] | None = None


@dataclass(frozen=True, slots=True)
class ExpiringToken:
    """A long-lived token with an expiry time."""

    name: str
    modified_ms: int  # The first write with this expiry that this node has seen.
    expires_ms: int


@dataclass(frozen=True, slots=True)
class LimitUsage:
    """How much of a limit is used. `list_command` shows what uses it.

    `is_local` marks a limit of this node, which the other members may not have.
    """

    name: str
    used: int
    limit: int
    unit: str
    list_command: str
    is_local: bool = False

    @property
    def fraction(self) -> float:
        """The used part of the limit, where 1 is all of it."""
        return self.used / self.limit


@dataclass(frozen=True, slots=True, kw_only=True)
class AlertFacts:
    """One node's view of itself and its cluster at `now_ms`.

    `since_ms` is when monitoring started. Nothing counts as overdue from before then.
    """

    now_ms: int
    since_ms: int
    node: str
    read_only_ms: int | None = None  # When this node stopped accepting writes.
    is_joining: bool = False  # This node has found its cluster, but has not been added.
    is_catching_up: bool = False  # This node has a leader, but not yet its data.
    is_state_incomplete: bool = False  # A record that this node does not have may still exist.
    is_starting: bool = False  # Whether work that was missed during a stop may still be pending.
    contested: bool = False
    diverged: str | None = None
    state_ahead_s: float = 0.0  # The state machine's time minus the wall-clock time.
    # The number of seconds by which each member's clock is ahead.
    clocks: Mapping[str, float] = field(default_factory=dict)
    # The number of seconds since each voter last responded.
    silent: Mapping[str, float] = field(default_factory=dict)
    voter_count: int = 0  # This includes the silent voters. It is 0 if the members are unknown.
    # The latest sync or round-trip time of each member whose disk or link has stayed slow.
    slow_disks: Mapping[str, float | None] = field(default_factory=dict)
    slow_links: Mapping[str, float | None] = field(default_factory=dict)
    stalling_links: tuple[str, ...] = ()  # The members whose connections keep losing their data.
    joined: Mapping[str, int] = field(default_factory=dict)  # When each new member joined.
    removed: frozenset[str] = frozenset()  # Those of `joined` that are no longer members.
    certificates: Mapping[str, int] = field(default_factory=dict)  # The expiry time of each file.
    renewals: Mapping[str, Renewal] = field(default_factory=dict)  # How to renew each file.
    tokens: tuple[ExpiringToken, ...] = ()
    token_time_ms: int = 0  # The time against which tokens expire.
    usage: tuple[LimitUsage, ...] = ()
    # When each alert was last acknowledged, by name and subject, even if it has ended since.
    acknowledged_ms: Mapping[tuple[str, str], int] = field(default_factory=dict)
    disk: tuple[int, int] = (1, 1)  # The free and total bytes.
    data_dir: str = ""
    refused_requests: int = 0  # Since the last minute in which this node refused none.
    has_unit: bool = True  # Whether systemd runs this node, and so presumably the others.
    is_from_arguments: bool = False  # Whether a program opened this node without a server.yaml.
    failing: Mapping[str, str] = field(default_factory=dict)  # The error of each failing channel.
    # The failing or hanging hook of each extension on this node.
    hook_problems: Mapping[str, str] = field(default_factory=dict)
    key_file_problem: str | None = None  # Why a restart may not find the keys in use.
    backups: BackupFacts | None = None
    recovery: RecoveryFacts | None = None
    tests: RestoreTestFacts | None = None
    tasks: tuple[Task, ...] = ()
    # The number of seconds for which no process has held each task.
    unheld: Mapping[str, float] = field(default_factory=dict)
    jobs: Mapping[str, JobStatus] = field(default_factory=dict)  # those with `run_by: heroctl`
    # The number of seconds for which each job has had too few ready replicas.
    short_of_replicas: Mapping[str, float] = field(default_factory=dict)
    agent_warnings: Mapping[str, Sequence[str]] = field(default_factory=dict)  # by machine
    unreadable_records: tuple[str, ...] = ()  # The names of undecodable backup records.
    # The error of each fact or rule that could not be evaluated.
    failures: Mapping[str, str] = field(default_factory=dict)
