"""Give a reader of backups the contents that the cluster expects, and record its findings."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, replace
from functools import partial

from ...config.model import Config, Storage
from ...raft.interface import RaftStatus
from ...services.backup_records.backup_records import (
    LOCAL_PREFIX,
    Archive,
    Copy,
    CopyState,
    UploadedChanges,
    replace_archive_copy,
)
from ...services.backup_records.backup_store import Backups, change_damage, read_damage
from ...services.backup_records.declarations import DESTINATIONS
from ...values.timeline_ids import format_timeline_id
from ..inventory.destination_records import compute_url_id
from ..inventory.findings import ExpectedContents, Judgement, build_finding
from ..naming.names import parse_archive_name
from ..storage.sources import local_backup_destination
from .lag import DestinationLag


@dataclass(frozen=True, slots=True)
class DamageRecorder:
    """The connection of a reader to the running cluster, in a node or through its API."""

    read_expectations: Callable[[], Mapping[str, ExpectedContents]]
    record: Callable[[str, Judgement], None]

    def restrict(self, config: Config) -> DamageRecorder:
        """Return a recorder without the records that describe other backups than `config` does."""

        def is_applicable(storage: Storage, expected: ExpectedContents) -> bool:
            snapshot = parse_archive_name(expected.snapshot or "")
            is_same_cluster = snapshot is None or snapshot.cluster == config.cluster.name
            return is_same_cluster and expected.url_id in (None, compute_url_id(storage))

        def read_applicable() -> dict[str, ExpectedContents]:
            recorded = self.read_expectations()
            local = local_backup_destination(config.node.name, config.node.data_dir)
            return {
                storage.name: expected
                for storage in (local, *config.backup.storage)
                if (expected := recorded.get(storage.name)) and is_applicable(storage, expected)
            }

        return DamageRecorder(read_applicable, self.record)

    def report_snapshot(self, storage: Storage, name: str, *, is_missing: bool) -> None:
        """Record that a snapshot is damaged or lost, if the cluster has stored it at `storage`."""
        for destination, expected in self.read_expectations().items():
            if expected.url_id == compute_url_id(storage) and name in expected.snapshot_sizes:
                finding = build_finding(name, 0, "verification", is_missing=is_missing)
                self.record(destination, Judgement((finding,)))


def read_expectations(
    backups: Backups, raft: RaftStatus, destinations: Iterable[str], lags: Iterable[DestinationLag]
) -> dict[str, ExpectedContents]:
    """Return what each destination holds according to this node's records.

    Nothing is expected in a node's own directory, because an operator may delete files there.
    """
    if not raft.lineage:
        return {}
    current = raft.lineage[-1]
    expectations = {}
    timeline = format_timeline_id(raft.cluster_id, current.number, current.restore_id)
    uploads = {lag.destination: lag.uploaded for lag in lags}
    urls = DESTINATIONS.read(backups)
    for name in destinations:
        stored = {
            archive.name: archive.size_bytes
            for archive in backups.archives()
            if (copy := archive.copies.get(name))
            and copy.state in (CopyState.OK, CopyState.MISSING)
            and not name.startswith(LOCAL_PREFIX)
        }
        uploaded = uploads.get(name) or UploadedChanges(0, 0, 0)
        expectations[name] = ExpectedContents(
            timeline,
            current.number,
            next(iter(stored), None),
            uploaded.after,
            uploaded.revision,
            read_damage(backups, name).findings,
            stored,
            urls.url_ids.get(name) if urls else None,
        )
    return expectations


def record_judgement(
    backups: Backups, destination: str, judgement: Judgement, revision: int, now_ms: int
) -> None:
    """Update the damage record of a destination, and wait for a quorum.

    Findings beyond the cluster's `revision` are ignored. The cluster cannot have written those
    objects, and no snapshot would ever answer them. A snapshot whose damage is disproved has been
    read in full, so its copy is no longer unverified.
    """
    found = [replace(new, found_ms=now_ms) for new in judgement.found if new.revision <= revision]
    change_damage(
        backups,
        destination,
        lambda damage: damage.remove(lambda known: known in judgement.disproved).add(found),
    )
    intact = {finding.name for finding in judgement.disproved}
    confirm = partial(_confirm_unverified_copy, destination, now_ms)
    for archive in backups.archives():
        if archive.name in intact and confirm(archive) != archive:
            backups._change_archive(archive.name, confirm)


def _confirm_unverified_copy(
    destination: str, now_ms: int, archive: Archive | None
) -> Archive | None:
    copy = archive.copies.get(destination) if archive else None
    if copy is None or copy.state is not CopyState.UNVERIFIED:
        return archive
    verified = Copy(CopyState.OK, copy.tried_ms, verified_ms=now_ms, opened_ms=now_ms)
    return replace_archive_copy(destination, verified, archive)
