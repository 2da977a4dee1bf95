"""What a cluster remembers of its backups, as values; kept in the table `backups`, which is
replicated but in no archive. Pure.

The truth about an archive is its manifest, wherever it is stored; these records say what was tried,
what came of it and when a copy was last seen whole. They can be lost and made again from any
destination.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, fields, is_dataclass, replace
from enum import StrEnum
from typing import Any

from ..base.quoting import escape_surrogates
from ..config.retention_policy import Policy
from ..values.value import record_of

LOCAL = "local@"  # before the name of the node that keeps the archive in its data folder


class RunState(StrEnum):
    """Of one run. A run of a member that leads no more is abandoned by the next leader."""

    REQUESTED = "requested"  # by hand, at any node; the leader begins it
    RUNNING = "running"
    DONE = "done"  # an archive exists; its copies have states of their own
    FAILED = "failed"
    ABANDONED = "abandoned"


@dataclass(frozen=True, slots=True)
class Run:
    """One run of the schedule, or by hand. Times are milliseconds since 1970, UTC; `scheduled_ms`
    of one by hand is when it was asked for. One that ended without an archive is followed by the
    next attempt, with the same `scheduled_ms`."""

    scheduled_ms: int
    started_ms: int
    node: str  # its name
    member: str  # the id of the member that does it
    by_hand: bool = False
    state: RunState = RunState.RUNNING
    ended_ms: int | None = None
    archive: str | None = None  # the name of what it made
    error: str | None = None  # why there is no archive, or what it had to leave out
    reason: str | None = None  # of the error without an archive, see errors.py
    attempt: int = 1
    accepts_older: bool = False  # the state may be older than that of the newest backup
    by: str | None = None  # who asked for one by hand
    key_ids: str = ""  # of the keys that it encrypts for, separated by commas; empty if unknown

    @property
    def name(self) -> str:
        """Its own among all runs; sorted by time."""
        return f"{self.scheduled_ms:015d}-{self.attempt:04d}"


class CopyState(StrEnum):
    """Of one copy of one archive."""

    PENDING = "pending"  # is still to be stored, by the node that has the file
    UNVERIFIED = "unverified"  # stored, not confirmed yet
    OK = "ok"  # size and digest were confirmed, or see Copy.is_unread
    FAILED = "failed"  # nobody tries it any more
    MISSING = "missing"  # was there, and is not now


@dataclass(frozen=True, slots=True)
class Copy:
    """One archive at one destination."""

    state: CopyState
    tried_ms: int
    verified_ms: int | None = None  # size and digest, as the destination tells them
    opened_ms: int | None = None  # downloaded, decrypted, every record checked
    error: str | None = None
    failing_ms: int | None = None  # since when no try has helped

    @property
    def is_unread(self) -> bool:
        """Whether the destination compared the digest of all that came, and nobody here may read it
        back: as good as credentials that may only write can know it."""
        return self.state is CopyState.OK and self.verified_ms is None


@dataclass(frozen=True, slots=True)
class Archive:
    """One archive and its copies, by destination; `name` is that of its object everywhere."""

    name: str
    cluster_id: str
    generation: int
    revision: int
    created_ms: int
    size_bytes: int
    sha256: str
    stale: bool = False
    accepts_older: bool = False  # see Run
    run: str | None = None  # the name of the one that made it; None: it was found somewhere
    copies: Mapping[str, Copy] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Pruned:
    """What retention did last at one destination. `warning`: why old archives are still there."""

    time_ms: int
    deleted: int
    warning: str | None = None


@dataclass(frozen=True, slots=True)
class RetentionHold:
    """Protects the backups from before a restore into an empty directory, whose server.yaml may
    lack the retention settings of the lost cluster.

    The restored cluster began with `generation` and `revision` at `restored_ms`. `policy` was
    stored in the restored snapshot; without one, all older backups are kept. `ended_at` names the
    destinations where an operator has ended the hold.
    """

    generation: int
    revision: int
    restored_ms: int
    policy: Policy | None
    ended_at: tuple[str, ...] = ()

    def covers(self, generation: int, revision: int) -> bool:
        """Return whether a backup of that state was made before the restore."""
        return generation < self.generation or revision < self.revision


@dataclass(frozen=True, slots=True)
class Sent:
    """The changes that a destination has: all above the revision `after`, up to `revision`, when
    the state's time was `time_ms`. A snapshot of `after` or later makes a state of them.
    `rows_print` is that of state/journal.py at `revision`, where it is known.

    For the next leader: `segment_count` segments were written since the snapshot of the revision
    `counted_from`. A change of these two alone is not worth a write, so they are not compared."""

    after: int
    revision: int
    time_ms: int
    rows_print: str = ""
    segment_count: int = field(default=0, compare=False)
    counted_from: int = field(default=0, compare=False)


class Verdict(StrEnum):
    """Of one restore test."""

    PASSED = "passed"
    FAILED = "failed"  # the backup is bad
    ERROR = "error"  # nobody knows: the test did not get to its end
    CANNOT_TEST = "cannot_test"


@dataclass(frozen=True, slots=True)
class Check:
    """One question about what was restored, and what was found."""

    name: str
    passed: bool
    told: str


@dataclass(frozen=True, slots=True)
class RestoreTest:
    """One restore test that ended. `seconds` are those of each phase; together they are the
    recovery time, from the first byte of the download to the first acknowledged write."""

    started_ms: int
    ended_ms: int
    verdict: Verdict
    archive: str | None = None  # the name of what was restored
    sha256: str | None = None  # and its digest
    error: str | None = None  # what was wrong, None: nothing
    scheduled_ms: int | None = None  # None: by hand
    by: str | None = None  # who asked for one by hand
    node: str = ""  # that led it
    destination: str | None = None  # of the copy
    target: str | None = None  # where it was restored
    checks: tuple[Check, ...] = ()
    seconds: Mapping[str, float] = field(default_factory=dict)

    @property
    def name(self) -> str:
        """Its own among all tests; sorted by time."""
        return self.name_of(self.started_ms)

    @staticmethod
    def name_of(started_ms: int) -> str:
        """The name of the test that began then."""
        return f"{started_ms:015d}"


@dataclass(frozen=True, slots=True)
class Acknowledgement:
    """Who said that they are on an alert, and when. `node` is that which alone can know the alert,
    "" for one that every node sees. It stays on record when the alert `is_over`."""

    alert: str
    subject: str
    by: str
    at_ms: int
    node: str = ""
    is_over: bool = False


def with_copy(place: str, copy: Copy, archive: Archive | None) -> Archive | None:
    """The archive with another state of one copy; None when it was forgotten meanwhile."""
    return None if archive is None else replace(archive, copies={**archive.copies, place: copy})


def places_in_use(destinations: Iterable[str], nodes: Iterable[str]) -> frozenset[str]:
    """Where somebody would look for a copy: at `destinations`, which are those of the
    configuration, and in the folders of `nodes`, which are members."""
    return frozenset({*destinations, *(LOCAL + node for node in nodes)})


def within_reach(archives: Iterable[Archive], places: Container[str]) -> Iterator[Archive]:
    """The archives with their copies at `places` alone. What is on record of others, as of a
    destination that has a new name now, stays as it was for ever."""
    for archive in archives:
        copies = {name: copy for name, copy in archive.copies.items() if name in places}
        yield replace(archive, copies=copies)


def to_json(value: object) -> Any:
    """A record as JSON has it, and as it is kept."""
    if isinstance(value, StrEnum):
        return str(value)
    if isinstance(value, str):  # An error may quote a path that is not UTF-8.
        return escape_surrogates(value)
    if is_dataclass(value):
        return {each.name: to_json(getattr(value, each.name)) for each in fields(value)}
    if isinstance(value, Mapping):
        return {key: to_json(item) for key, item in value.items()}
    if isinstance(value, tuple):
        return [to_json(item) for item in value]
    return value


def run_of(kept: Mapping[str, Any]) -> Run:
    """The run that `to_json` was given; KeyError, TypeError or ValueError for anything else."""
    return record_of(Run, {**kept, "state": RunState(kept["state"])})


def archive_of(kept: Mapping[str, Any]) -> Archive:
    """The archive that `to_json` was given; errors as of `run_of`."""
    copies = {
        destination: record_of(Copy, {**copy, "state": CopyState(copy["state"])})
        for destination, copy in kept["copies"].items()
    }
    return record_of(Archive, {**kept, "copies": copies})


def pruned_of(kept: Mapping[str, Any]) -> Pruned:
    """What retention did, of `to_json`; errors as of `run_of`."""
    return record_of(Pruned, kept)


def parse_hold(record: Mapping[str, Any]) -> RetentionHold:
    """Read a hold from the form that `to_json` gives it."""
    policy = None if record["policy"] is None else Policy.parse(record["policy"])
    ended_at = tuple(record["ended_at"])
    return record_of(RetentionHold, {**record, "policy": policy, "ended_at": ended_at})


def sent_of(kept: Mapping[str, Any]) -> Sent:
    """The changes that a destination has, of `to_json`; errors as of `run_of`."""
    return record_of(Sent, kept)


def acknowledgement_of(kept: Mapping[str, Any]) -> Acknowledgement:
    """Who is on an alert, of `to_json`; errors as of `run_of`."""
    return record_of(Acknowledgement, kept)


def restore_test_of(kept: Mapping[str, Any]) -> RestoreTest:
    """The restore test that `to_json` was given; errors as of `run_of`."""
    checks = tuple(record_of(Check, check) for check in kept.get("checks", ()))
    return record_of(RestoreTest, {**kept, "verdict": Verdict(kept["verdict"]), "checks": checks})
