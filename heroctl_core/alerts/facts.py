"""What a node knows of itself and its cluster, as values for the rules. Pure."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Final

from ..catalogue.backup_records import Archive, RestoreTest, Run
from ..values.tasks import Task

HOUR_MS: Final = 3_600_000
DAY_MS: Final = 24 * HOUR_MS


@dataclass(frozen=True, slots=True, kw_only=True)
class RestoreTests:
    """Restore tests, when they are scheduled or one has failed; the newest first."""

    max_age_ms: int | None  # None: there is no schedule
    failed: tuple[RestoreTest, ...] = ()  # failures that no later test has cleared
    ended: tuple[RestoreTest, ...] = ()
    again_ms: int | None = None  # next try of a test that came to no verdict


@dataclass(frozen=True, slots=True, kw_only=True)
class Backups:
    """Scheduled backups, when they are enabled or were; runs and archives with the newest first."""

    max_age_ms: int
    are_off: bool = False  # `archives` is the only other field with a value then
    destinations: tuple[str, ...] = ()  # every snapshot has to reach them
    has_key: bool = True
    unconfirmed_ms: int | None = None  # since when the generation has waited for confirmation
    uncopied_key: str | None = None  # id of a key that may exist on the nodes only
    runs: tuple[Run, ...] = ()
    archives: tuple[Archive, ...] = ()
    exposed: Mapping[str, float] = field(default_factory=dict)  # destination: for how many seconds
    troubles: Mapping[str, str] = field(default_factory=dict)  # the same: what is wrong there
    conflict: str | None = None  # why `restore --latest` would not select this cluster
    kept: Mapping[str, str] = field(default_factory=dict)  # destination: why it keeps what is old


@dataclass(frozen=True, slots=True, kw_only=True)
class Facts:
    """What one node knows. `since_ms`: when it began to look; before that nothing is overdue."""

    now_ms: int
    since_ms: int
    node: str
    read_only_ms: int | None = None  # since when this node takes no writes
    contested: bool = False
    diverged: str | None = None
    state_ahead_s: float = 0.0  # the state's time minus the real one
    clocks: Mapping[str, float] = field(default_factory=dict)  # members': seconds ahead of it
    silent: Mapping[str, float] = field(default_factory=dict)  # voter: seconds without an answer
    certificates: Mapping[str, int] = field(default_factory=dict)  # file: until when it is valid
    disk: tuple[int, int] = (1, 1)  # free bytes, all bytes
    data_dir: str = ""
    has_unit: bool = True  # systemd runs this node, and so the others
    failing: Mapping[str, str] = field(default_factory=dict)  # channel: why it takes nothing
    backups: Backups | None = None
    tests: RestoreTests | None = None
    tasks: tuple[Task, ...] = ()
    unheld: Mapping[str, float] = field(default_factory=dict)  # task: seconds without a process
    unreadable_records: tuple[str, ...] = ()  # names of backup records
    failures: Mapping[str, str] = field(default_factory=dict)  # fact or rule: why it failed
